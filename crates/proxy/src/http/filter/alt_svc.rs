//! Advertises HTTP/3 with `Alt-Svc` (RFC 7838).

use tidegate_http::forward::client::Scheme;
use tidegate_http::message::encode;
use tidegate_http::message::field_name::names_equal;
use tidegate_http::message::sink::FieldSink as _;

use super::response::Response;
use crate::http::request::Request;
use crate::plan::http_plan::{HeaderEdits, Http3Plan, HttpOptions};

/// Adds the header. The route's compiled edits remove the backend's value.
pub(in crate::http) struct AltSvcFilter(Http3Plan);

impl AltSvcFilter {
    /// Returns `None` without HTTP/3, or if `response_headers` sets or removes the header.
    pub(super) fn new(options: &HttpOptions, edits: &HeaderEdits) -> Option<Self> {
        let plan = options.http3?;
        let mut replaced = edits.set.iter().map(|(name, _)| name).chain(&edits.remove);
        replaced.all(|name| !names_equal(name, "alt-svc")).then_some(AltSvcFilter(plan))
    }

    /// Adds `Alt-Svc` with the HTTP/3 port. If `advertise_for` is zero, the header makes clients
    /// forget an earlier advertisement instead.
    #[inline(never)]
    pub(super) fn on_response(&self, request: &Request, response: &mut Response<'_>) {
        let Http3Plan { advertise_port, advertise_for } = self.0;
        let connection = request.origin().connection;
        // A `tls.plaintext` listener has no UDP port, and HTTP/3 serves only HTTPS URLs.
        if connection.scheme == Scheme::Http {
            return;
        }
        if advertise_for.is_zero() {
            response.added_headers.add("Alt-Svc", b"clear");
            return;
        }
        let port = advertise_port.unwrap_or(connection.port);
        response.added_headers.add_with("Alt-Svc", |out| {
            out.extend_from_slice(b"h3=\":");
            encode::number(out, port.into());
            out.extend_from_slice(b"\"; ma=");
            encode::number(out, advertise_for.as_secs().max(1));
        });
    }
}
