//! Adds `Cache-Status` to responses. [`crate::http::cache`] serves the requests.

use tidegate_http::message::sink::FieldSink as _;

use super::response::Response;
use crate::http::request::Request;

pub(super) fn on_response(request: &Request, response: &mut Response<'_>) {
    // A local response gets no member (RFC 9211, section 2).
    if let Some(status) = &request.cache_status
        && response.backend_head().is_some()
        && !response.edits.replaces("Cache-Status")
    {
        response.added_headers.reserve_value(80);
        response.added_headers.add_with("Cache-Status", |out| status.write(out));
    }
}
