//! Builds responses: JSON, HTML pages, errors and stream headers.

use std::convert::Infallible;

use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full};
use hyper::body::Bytes;
use hyper::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HeaderName, HeaderValue,
    WWW_AUTHENTICATE, X_CONTENT_TYPE_OPTIONS,
};
use hyper::{Response, StatusCode};
use serde::Serialize;
use serde_json::json;

use crate::api::commands::CommandError;
use crate::assets;
use crate::guard::Rejection;

/// A response.
pub type HttpResponse = Response<Body>;

/// A response body. Only event streams are not fully buffered.
pub type Body = UnsyncBoxBody<Bytes, Infallible>;

/// The content type of server-sent events.
pub(crate) const EVENT_STREAM: &str = "text/event-stream";
pub(crate) const HTML: &str = "text/html; charset=utf-8";

pub(crate) fn command_error_response(rejection: &CommandError) -> HttpResponse {
    let status = match rejection {
        CommandError::Invalid(_) => StatusCode::BAD_REQUEST,
        CommandError::Forbidden(_) => StatusCode::FORBIDDEN,
        CommandError::NotFound(_) => StatusCode::NOT_FOUND,
        CommandError::Conflict(_) => StatusCode::CONFLICT,
        CommandError::Unavailable(_) => StatusCode::SERVICE_UNAVAILABLE,
        CommandError::LastUsableBackend(pools) => {
            let body = json!({ "error": rejection.message(), "last_of": pools });
            return json(StatusCode::CONFLICT, &body);
        }
    };
    error(status, &rejection.message())
}

/// An empty event stream response that tells nginx not to buffer it.
pub(crate) fn event_stream_response() -> HttpResponse {
    let mut response = respond(StatusCode::OK, EVENT_STREAM, "");
    let buffering_header = HeaderName::from_static("x-accel-buffering");
    response.headers_mut().insert(buffering_header, HeaderValue::from_static("no"));
    response
}

/// The response to a body that is larger than its route allows.
pub fn body_too_large(max_bytes: usize) -> HttpResponse {
    let message = format!("the body is larger than {max_bytes} bytes");
    error(StatusCode::PAYLOAD_TOO_LARGE, &message)
}

/// The response to a body that did not arrive in time.
pub fn body_timeout() -> HttpResponse {
    error(StatusCode::REQUEST_TIMEOUT, "timed out reading the request body")
}

/// Replaces the body of `response` with an HTML page.
pub(crate) fn with_html_page(mut response: HttpResponse, html: impl Into<Bytes>) -> HttpResponse {
    *response.body_mut() = Full::new(html.into()).boxed_unsync();
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(HTML));
    headers.insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static(assets::CSP));
    response
}

pub(crate) fn rejection_response(rejection: Rejection) -> HttpResponse {
    let challenge = match rejection {
        Rejection::NoToken | Rejection::NoGeneratedToken | Rejection::InvalidSignInLink => {
            r#"Bearer realm="tidegate""#
        }
        Rejection::WrongToken => r#"Bearer realm="tidegate", error="invalid_token""#,
        Rejection::ForeignHost
        | Rejection::ForeignOrigin
        | Rejection::NotSignedIn
        | Rejection::NoTls
        | Rejection::TlsRequired
        | Rejection::MissingChangeToken
        | Rejection::ReadOnlyToken
        | Rejection::SupportToken
        | Rejection::UnknownProxy => {
            return error(StatusCode::FORBIDDEN, rejection.message());
        }
    };
    let mut response = error(StatusCode::UNAUTHORIZED, rejection.message());
    response.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static(challenge));
    response
}

pub(crate) fn error(status: StatusCode, message: &str) -> HttpResponse {
    json(status, &json!({ "error": message }))
}

pub(crate) fn json(status: StatusCode, value: &impl Serialize) -> HttpResponse {
    match serde_json::to_vec(value) {
        Ok(mut body) => {
            body.push(b'\n');
            respond(status, "application/json", body)
        }
        // Unreachable for the API types, which always serialize.
        Err(cause) => {
            let body = format!(
                "{{\"error\":\"cannot serialize the response as JSON, at line {}\"}}\n",
                cause.line()
            );
            respond(StatusCode::INTERNAL_SERVER_ERROR, "application/json", body)
        }
    }
}

pub(crate) fn respond(
    status: StatusCode,
    content_type: &'static str,
    body: impl Into<Bytes>,
) -> HttpResponse {
    let mut response = Response::new(Full::new(body.into()).boxed_unsync());
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}
