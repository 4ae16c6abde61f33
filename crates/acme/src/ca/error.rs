//! Classifies errors from the CA, and preserves the CA's own description of them.

use std::time::Duration;

use http::StatusCode;
use instant_acme::{Error, Problem};
use tidegate_base::common::text::printable;

use crate::order::{Failure, FailureKind};

/// Maximum number of characters that are quoted from one response.
const MAX_QUOTE: usize = 600;
const PROBLEM_PREFIX: &str = "urn:ietf:params:acme:error:";

/// A failed HTTP request. It passes through `instant-acme` as an opaque error, because the
/// library's own errors omit the `Retry-After` header.
#[derive(Debug, thiserror::Error)]
#[error("{failure}")]
pub(super) struct RequestError {
    /// `None` if no complete response arrived.
    pub(super) status: Option<StatusCode>,
    /// The ACME problem type without its prefix. Empty if the response has none.
    problem_type: String,
    pub(super) failure: Failure,
}

impl RequestError {
    pub(super) fn new(kind: FailureKind, message: String) -> RequestError {
        RequestError {
            status: None,
            problem_type: String::new(),
            failure: Failure::new(kind, message),
        }
    }

    /// Describes a response that is not 2xx. The body may be a problem document (RFC 8555, section
    /// 6.7) or an error page from a proxy.
    pub(super) fn from_response(
        status: StatusCode,
        retry_after: Option<Duration>,
        body: &[u8],
    ) -> RequestError {
        let problem = parse_problem(body);
        let problem_type = problem.as_ref().map_or("", short_type).to_owned();
        let kind = match (status.as_u16(), problem.as_ref().map(classify)) {
            (429, _) | (_, Some(FailureKind::RateLimited)) => FailureKind::RateLimited,
            (408 | 500.., _) => FailureKind::Unavailable,
            // The request may not have reached the CA, and another node may get through.
            _ if problem_type.is_empty() => FailureKind::Unavailable,
            (_, kind) => kind.unwrap_or(FailureKind::Rejected),
        };
        let message = match problem {
            Some(problem) => format!("the CA returned {}: {}", status.as_u16(), describe(&problem)),
            None => format!("the CA returned {status}"),
        };
        RequestError {
            status: Some(status),
            failure: Failure { kind, message, retry_after, is_error_page: problem_type.is_empty() },
            problem_type,
        }
    }
}

/// Converts the error of the step `action`, such as "create the order".
pub(super) fn failed(action: &str, error: Error) -> Failure {
    let invalid = |error: &dyn std::fmt::Display| {
        let error = printable(&error.to_string(), MAX_QUOTE);
        Failure::new(FailureKind::Rejected, format!("invalid response from the CA: {error}"))
    };
    let failure = match error {
        Error::Other(error) => match error.downcast::<RequestError>() {
            Ok(error) => error.failure,
            Err(error) => invalid(&error),
        },
        Error::Api(problem) => Failure::new(classify(&problem), describe(&problem)),
        Error::KeyRejected => {
            Failure::new(FailureKind::AccountInvalid, "the stored account key is invalid")
        }
        Error::Crypto => Failure::new(FailureKind::Local, "cannot sign the request"),
        error => invalid(&error),
    };
    Failure { message: format!("cannot {action}: {}", failure.message), ..failure }
}

/// Like [`failed`], for a step of an existing order. Only an ACME problem ends the order, because
/// any other unusable response may come from a proxy.
pub(super) fn order_step_failed(action: &str, error: Error) -> Failure {
    let is_from_ca = request_error(&error).is_some_and(|error| !error.problem_type.is_empty());
    let failure = failed(action, error);
    if is_from_ca { failure } else { keep_order(failure) }
}

/// Makes a rejection temporary, so that the order is resumed.
pub(super) fn keep_order(failure: Failure) -> Failure {
    match failure.kind {
        FailureKind::Rejected => Failure { kind: FailureKind::Unavailable, ..failure },
        _ => failure,
    }
}

/// The HTTP status that caused `error`.
pub(super) fn status_of(error: &Error) -> Option<StatusCode> {
    request_error(error)?.status
}

pub(super) fn is_unauthorized(error: &Error) -> bool {
    request_error(error).is_some_and(|error| {
        error.problem_type == "unauthorized" && error.failure.kind == FailureKind::Rejected
    })
}

fn request_error(error: &Error) -> Option<&RequestError> {
    let Error::Other(error) = error else { return None };
    error.downcast_ref()
}

/// Parses an ACME problem document. All of its fields are optional, so a JSON object counts as a
/// problem only if it has a type or a detail.
pub(super) fn parse_problem(body: &[u8]) -> Option<Problem> {
    let problem = serde_json::from_slice::<Problem>(body).ok()?;
    (problem.r#type.is_some() || problem.detail.is_some()).then_some(problem)
}

pub(super) fn is_bad_nonce(problem: &Problem) -> bool {
    short_type(problem) == "badNonce"
}

pub(super) fn is_dns_error(problem: &Problem) -> bool {
    short_type(problem) == "dns"
}

/// Formats a problem and its subproblems on one line.
pub(super) fn describe(problem: &Problem) -> String {
    let part = |kind: &Option<String>, detail: &Option<String>| match (kind, detail) {
        (Some(kind), Some(detail)) => format!("{} ({kind})", detail.trim()),
        (Some(text), None) | (None, Some(text)) => text.clone(),
        (None, None) => "no details".to_owned(),
    };
    let mut parts = vec![part(&problem.r#type, &problem.detail)];
    parts.extend(problem.subproblems.iter().map(|sub| part(&sub.r#type, &sub.detail)));
    printable(&parts.join(", "), MAX_QUOTE)
}

fn short_type(problem: &Problem) -> &str {
    problem.r#type.as_deref().and_then(|kind| kind.strip_prefix(PROBLEM_PREFIX)).unwrap_or("")
}

fn classify(problem: &Problem) -> FailureKind {
    match short_type(problem) {
        "rateLimited" => FailureKind::RateLimited,
        // The library has already retried a bad nonce twice.
        "serverInternal" | "badNonce" => FailureKind::Unavailable,
        "accountDoesNotExist" => FailureKind::AccountInvalid,
        _ => FailureKind::Rejected,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failure(status: u16, kind: &str, detail: &str) -> Failure {
        let body = serde_json::json!({"type": format!("{PROBLEM_PREFIX}{kind}"), "detail": detail});
        let (status, wait) = (StatusCode::from_u16(status).unwrap(), Duration::from_secs(7));
        let error = RequestError::from_response(status, Some(wait), body.to_string().as_bytes());
        failed("create the order", Error::Other(Box::new(error)))
    }

    #[test]
    fn responses_are_classified_by_status_and_problem_type() {
        for (status, kind, detail, expected) in [
            (429, "malformed", "", FailureKind::RateLimited),
            (503, "rateLimited", "", FailureKind::RateLimited),
            (503, "malformed", "", FailureKind::Unavailable),
            (400, "badNonce", "", FailureKind::Unavailable),
            (400, "accountDoesNotExist", "", FailureKind::AccountInvalid),
            (403, "unauthorized", "deactivated-account.test is blocked", FailureKind::Rejected),
            (403, "unauthorized", "Account does not own the order", FailureKind::Rejected),
            (409, "alreadyReplaced", "", FailureKind::Rejected),
        ] {
            assert_eq!(failure(status, kind, detail).kind, expected, "{status} {kind}");
        }
    }

    #[test]
    fn failure_keeps_retry_after_and_the_text_of_the_ca() {
        let failure = failure(429, "rateLimited", "too many certificates");
        assert_eq!(failure.retry_after, Some(Duration::from_secs(7)));
        assert_eq!(
            failure.message,
            "cannot create the order: the CA returned 429: too many certificates \
             (urn:ietf:params:acme:error:rateLimited)"
        );
    }

    #[test]
    fn text_from_the_ca_is_escaped_and_truncated() {
        let message = failure(400, "malformed", &"a\n\x1b[2J".repeat(10_000)).message;
        assert!(!message.contains(['\n', '\x1b']) && message.len() < 5000, "{message}");
    }

    #[test]
    fn error_page_is_reported_by_its_status() {
        let error = RequestError::from_response(StatusCode::BAD_GATEWAY, None, b"<html>");
        assert!(error.failure.is_error_page && !failure(503, "serverInternal", "").is_error_page);
        assert_eq!(error.failure.kind, FailureKind::Unavailable);
        assert_eq!(error.failure.message, "the CA returned 502 Bad Gateway");
    }
}
