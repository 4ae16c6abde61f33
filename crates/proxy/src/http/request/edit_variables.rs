//! The values of `{header:NAME}`, `{backend}`, `{backend_host}` and `{trace_id}` in header edits.

use std::io::Write as _;

use tidegate_base::common::BackendSocket;
use tidegate_http::headers::dashboard_cookie::is_misdirected;
use tidegate_http::headers::trace_context::with_trace_id_text;
use tidegate_http::message::Field;
use tidegate_http::template::EditVariable;

use super::Request;

impl Request {
    /// Writes the value of `variable`, if it has one. `backend` belongs to the latest attempt.
    pub(in crate::http) fn write_variable(
        &self,
        out: &mut Vec<u8>,
        variable: &EditVariable,
        backend: &Option<BackendSocket>,
    ) {
        match (variable, backend) {
            // HTTP/2 has `:authority` instead of the header.
            (EditVariable::Header(name), _) if name == "host" => out.extend(self.host().bytes()),
            (EditVariable::Header(name), _) => self.write_header_values(out, name),
            (EditVariable::TraceId, _) => {
                let id = self.trace.as_ref().map(|trace| &trace.context.trace_id);
                with_trace_id_text(id, |text| out.extend(text.bytes()));
            }
            (EditVariable::ConfiguredHost, _) => {
                out.extend(self.backend_host.as_deref().unwrap_or_default().bytes())
            }
            (EditVariable::BackendHost, Some(BackendSocket::Unix(_))) => out.extend(b"localhost"),
            // Writing to a vector cannot fail.
            (EditVariable::Backend | EditVariable::BackendHost, Some(address)) => {
                _ = write!(out, "{address}")
            }
            (EditVariable::Backend | EditVariable::BackendHost, None) => {}
        }
    }

    /// Writes the lowercase header `name`. A reserved header has only the value that authentication
    /// has verified, so that a client cannot forge the copy.
    fn write_header_values(&self, out: &mut Vec<u8>, name: &str) {
        if self.route.as_ref().is_some_and(|route| route.is_reserved_header(name)) {
            join_values(out, name, self.edits.added_headers.iter());
        } else if name == "cookie" {
            self.write_cookies(out);
        } else {
            join_values(out, name, self.head.fields());
        }
    }

    /// Writes the client's cookies, except for the session cookie of a dashboard at another host.
    fn write_cookies(&self, out: &mut Vec<u8>) {
        let mut joined = Vec::new();
        join_values(&mut joined, "cookie", self.head.fields());
        let mut kept: Vec<&[u8]> = Vec::new();
        for cookie in joined.split(|byte| *byte == b';') {
            let name = cookie.split(|byte| *byte == b'=').next().unwrap_or_default();
            if !is_misdirected(name.trim_ascii(), self.host()) {
                kept.push(cookie);
            }
        }
        out.extend_from_slice(kept.join(&b';').trim_ascii_start());
    }
}

/// Joins the values of the lowercase header `name` (RFC 9110, section 5.3).
fn join_values<'f>(out: &mut Vec<u8>, name: &str, fields: impl Iterator<Item = Field<'f>>) {
    let separator = if name == "cookie" { b"; " } else { b", " };
    let copies = fields.filter(|field| field.name.eq_ignore_ascii_case(name));
    for (index, field) in copies.enumerate() {
        if index > 0 {
            out.extend_from_slice(separator);
        }
        out.extend_from_slice(field.value);
    }
}
