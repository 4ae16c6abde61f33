//! Responses as this listener writes them: JSON, pages, refusals and the heads of streams.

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

use crate::admin::assets;
use crate::admin::commands::{self, CommandError};
use crate::admin::guard::Refusal;

/// A response.
pub type HttpResponse = Response<Body>;

/// Whole in memory, but for a stream of events.
pub type Body = UnsyncBoxBody<Bytes, Infallible>;

/// The type of server-sent events.
pub(super) const EVENT_STREAM: &str = "text/event-stream";
pub(super) const HTML: &str = "text/html; charset=utf-8";

pub(super) fn refused_command(refused: &CommandError) -> HttpResponse {
    let status = match refused {
        CommandError::Invalid(_) => StatusCode::BAD_REQUEST,
        CommandError::NotFound(_) => StatusCode::NOT_FOUND,
        CommandError::Conflict(_) => StatusCode::CONFLICT,
        CommandError::LastUsable(of) => {
            let body = json!({ "error": refused.text(), "last_of": of });
            return json(StatusCode::CONFLICT, &body);
        }
    };
    error(status, &refused.text())
}

/// A response that proxies on the way are to pass on as it comes: nginx would keep it back.
pub(super) fn streamed() -> HttpResponse {
    let mut response = respond(StatusCode::OK, EVENT_STREAM, "");
    let unbuffered = HeaderName::from_static("x-accel-buffering");
    response.headers_mut().insert(unbuffered, HeaderValue::from_static("no"));
    response
}

/// The response to a body that is larger than any command.
pub fn too_large() -> HttpResponse {
    let what = format!("the body is larger than {} bytes", commands::MAX_BODY);
    error(StatusCode::PAYLOAD_TOO_LARGE, &what)
}

/// The response to a body that did not arrive in time.
pub fn too_slow() -> HttpResponse {
    error(StatusCode::REQUEST_TIMEOUT, "timed out reading the request body")
}

/// `response` with a page of the dashboard in place of its body.
pub(super) fn page_with(mut response: HttpResponse, html: impl Into<Bytes>) -> HttpResponse {
    *response.body_mut() = Full::new(html.into()).boxed_unsync();
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(HTML));
    headers.insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static(assets::POLICY));
    response
}

pub(super) fn refused(refusal: Refusal) -> HttpResponse {
    let challenge = match refusal {
        Refusal::NoToken => r#"Bearer realm="tidegate""#,
        Refusal::WrongToken => r#"Bearer realm="tidegate", error="invalid_token""#,
        Refusal::ForeignHost
        | Refusal::ForeignOrigin
        | Refusal::TokenNeeded
        | Refusal::NoTls
        | Refusal::Careless
        | Refusal::CookieAlone
        | Refusal::UnknownProxy => {
            return error(StatusCode::FORBIDDEN, refusal.text());
        }
    };
    let mut response = error(StatusCode::UNAUTHORIZED, refusal.text());
    response.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static(challenge));
    response
}

pub(super) fn error(status: StatusCode, what: &str) -> HttpResponse {
    json(status, &json!({ "error": what }))
}

pub(super) fn json(status: StatusCode, value: &impl Serialize) -> HttpResponse {
    match serde_json::to_vec(value) {
        Ok(mut body) => {
            body.push(b'\n');
            respond(status, "application/json", body)
        }
        // The types of the API always serialize; if one did not, the response says so.
        Err(fault) => {
            let body = format!(
                "{{\"error\":\"cannot serialize the response as JSON, at line {}\"}}\n",
                fault.line()
            );
            respond(StatusCode::INTERNAL_SERVER_ERROR, "application/json", body)
        }
    }
}

pub(super) fn respond(
    status: StatusCode,
    kind: &'static str,
    body: impl Into<Bytes>,
) -> HttpResponse {
    let mut response = Response::new(Full::new(body.into()).boxed_unsync());
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}
