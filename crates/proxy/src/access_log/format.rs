//! The access log formats. Fields keep their names and order, and new ones are added at the end.

use std::borrow::Cow;
use std::io::Write as _;

use tidegate_base::common::BackendSocket;
use tidegate_base::common::redact::{Syntax, redact_userinfo};
use tidegate_http::headers::trace_context::with_trace_id_text;
use tidegate_http::message::{Version, encode};

use super::fields::{FieldWriter, is_all_plain, is_plain};
use super::timestamps::Timestamps;
use super::{Record, RequestDetails, TlsDetails};
use crate::http::RequestStrings;
use crate::plan::AccessLogFormat;

const BUILT_IN_FIELDS: &str = "time rule client listener backend wait_ms connect_ms total_ms \
    bytes_up bytes_down attempts reason side tls server_name identity denied_by fault handshake_ms \
    method host path status route request_id user_agent referer first_byte_ms protocol grpc_status \
    encoding cache charged shadow_rejected_by rejected_by upstream backend_name datagrams_up datagrams_down \
    trace_id";

/// Whether the log has a field called `name`. Letter case is ignored, as in some log parsers.
pub fn is_built_in_field(name: &str) -> bool {
    BUILT_IN_FIELDS.split(' ').any(|field| field.eq_ignore_ascii_case(name))
}

/// Appends the line for `record`, including the newline.
pub(super) fn write_line(
    format: AccessLogFormat,
    record: &Record,
    times: &mut Timestamps,
    out: &mut Vec<u8>,
) {
    match format {
        AccessLogFormat::Json => write_fields(FieldWriter::json(out), record, times),
        AccessLogFormat::Text => write_fields(FieldWriter::key_value(out), record, times),
        AccessLogFormat::Combined => {
            write_combined(out, record, times);
            for (name, value) in &record.added_fields {
                out.push(b' ');
                out.extend_from_slice(name.as_bytes());
                out.push(b'=');
                write_quoted(out, value);
            }
        }
    }
    out.push(b'\n');
}

/// Writes the fields of the JSON and text formats.
fn write_fields(mut line: FieldWriter<'_>, record: &Record, times: &mut Timestamps) {
    let tls = record.tls.as_deref();
    let tls_text = |field: fn(&TlsDetails) -> Option<&str>| tls.and_then(field);
    line.start("time", times.rfc3339(record.ended_ms));
    line.text("rule", Some(&record.rule.0));
    line.address("client", Some(record.client.0));
    line.address("listener", Some(record.listener.0));
    match &record.backend {
        Some(socket @ BackendSocket::Unix(_)) => line.text("backend", Some(&socket.to_string())),
        other => line.address("backend", other.as_ref().and_then(BackendSocket::tcp)),
    }
    line.millis("wait_ms", record.wait);
    line.millis("connect_ms", record.connect);
    line.millis("total_ms", record.total);
    line.number("bytes_up", record.up);
    line.number("bytes_down", record.down);
    line.number("attempts", record.attempts.into());
    line.label("reason", Some(reason(record)));
    line.label("side", Some(record.outcome.side.label()));
    line.label("tls", tls.and_then(|tls| tls.version));
    line.text("server_name", tls_text(|tls| tls.server_name.as_deref()));
    line.text("identity", identity(record));
    line.text("denied_by", tls_text(|tls| tls.denied_by.as_deref()));
    line.text("fault", tls_text(|tls| tls.error.as_deref()));
    line.millis("handshake_ms", record.handshake);
    if let Some(request) = &record.request {
        write_request_fields(&mut line, request);
    } else if let Some((up, down)) = tls.and_then(|details| details.datagrams) {
        line.label("protocol", Some("UDP"));
        line.number("datagrams_up", up);
        line.number("datagrams_down", down);
    } else if tls.is_some_and(|details| details.is_quic) {
        line.label("protocol", Some("QUIC"));
    }
    if tls.is_some_and(|details| details.is_kernel) {
        line.label("forwarding", Some("kernel"));
    }
    // Unlike the fixed fields above, these fields are omitted when they have no value.
    for (name, value) in [
        ("shadow_rejected_by", record.shadow_limits.as_deref()),
        ("rejected_by", record.request.as_ref().and_then(|request| request.rejected_by.as_deref())),
        ("upstream", record.names.upstream.as_deref()),
        ("backend_name", record.names.backend.as_deref()),
    ] {
        if value.is_some() {
            line.text(name, value);
        }
    }
    for (name, value) in &record.added_fields {
        line.text(name, non_empty(value));
    }
    line.finish();
}

/// Writes the fields of a request, which follow those of a session.
fn write_request_fields(line: &mut FieldWriter<'_>, request: &RequestDetails) {
    let strings = &request.strings;
    line.text("method", non_empty(strings.method()));
    line.text("host", non_empty(&redact_userinfo(strings.host(), Syntax::Malformed)));
    line.text("path", non_empty(&redacted_target(strings)));
    line.number("status", request.status.into());
    line.text("route", request.route.as_deref());
    line.text("request_id", non_empty(strings.request_id()));
    line.text("user_agent", non_empty(strings.user_agent()));
    line.text("referer", non_empty(&redacted_referer(strings)));
    line.millis("first_byte_ms", request.first_byte);
    line.label("protocol", Some(protocol(request.version)));
    line.label("grpc_status", request.grpc_status);
    // Omitted when absent, because few responses are compressed.
    if request.encoding.is_some() {
        line.label("encoding", request.encoding);
    }
    if request.cache.is_some() {
        line.label("cache", request.cache);
    }
    if let Some(tokens) = request.charged {
        line.number("charged", tokens.into());
    }
    if let Some(id) = &request.trace_id {
        with_trace_id_text(Some(id), |id| line.text("trace_id", Some(id)));
    }
}

/// Writes the combined log format of Apache and nginx.
fn write_combined(out: &mut Vec<u8>, record: &Record, times: &mut Timestamps) {
    encode::address(out, record.client.ip());
    out.extend_from_slice(b" - ");
    match identity(record).and_then(non_empty) {
        Some(identity) => write_unquoted(out, identity),
        None => out.push(b'-'),
    }
    out.extend_from_slice(b" [");
    out.extend_from_slice(times.clf(record.ended_ms).as_bytes());
    out.extend_from_slice(b"] ");
    let Some(RequestDetails { strings, status, version, .. }) = &record.request else {
        let Record { listener, down, .. } = record;
        let backend = record.backend.as_ref().map_or("-".to_owned(), |backend| backend.to_string());
        let protocol = match record.tls.as_deref() {
            Some(TlsDetails { datagrams: Some(_), .. }) => "UDP",
            Some(TlsDetails { is_quic: true, .. }) => "QUIC",
            _ => "TCP",
        };
        let reason = reason(record);
        // Parsers expect three words in the request field. A TCP session has no status.
        let session = format!("\"{protocol} {listener} -\" - {down} \"{backend}\" \"{reason}\"");
        return out.extend_from_slice(session.as_bytes());
    };
    out.push(b'"');
    match strings.method() {
        "" => out.push(b'-'),
        method => {
            for part in [method, &redacted_target(strings)] {
                write_escaped(out, part);
                out.push(b' ');
            }
            out.extend_from_slice(protocol(*version).as_bytes());
        }
    }
    out.push(b'"');
    // Without a response, log nginx's 499 (client closed request), which log tools recognize.
    let status = if *status == 0 { 499 } else { *status };
    for number in [status.into(), record.down] {
        out.push(b' ');
        encode::number(out, number);
    }
    for header in [&*redacted_referer(strings), strings.user_agent()] {
        out.push(b' ');
        write_quoted(out, header);
    }
}

/// Writes `text` as a quoted field, or `"-"` if it is empty.
fn write_quoted(out: &mut Vec<u8>, text: &str) {
    if text.is_empty() {
        return out.extend_from_slice(b"\"-\"");
    }
    out.push(b'"');
    write_escaped(out, text);
    out.push(b'"');
}

/// Writes `text`, escaped as nginx does it.
fn write_escaped(out: &mut Vec<u8>, text: &str) {
    if is_all_plain(text) {
        return out.extend_from_slice(text.as_bytes());
    }
    for byte in text.bytes() {
        match is_plain(byte) {
            true => out.push(byte),
            // Writing to a vector cannot fail.
            false => _ = write!(out, "\\x{byte:02X}"),
        }
    }
}

/// Writes `text` with spaces, quotes and brackets replaced, so that it stays one field.
fn write_unquoted(out: &mut Vec<u8>, text: &str) {
    let is_allowed = |c: char| c.is_ascii_graphic() && !"\"[]".contains(c);
    out.extend(text.chars().map(|c| if is_allowed(c) { c as u8 } else { b'_' }));
}

/// The `reason` label of the request or session.
pub(super) fn reason(record: &Record) -> &'static str {
    record.request.as_ref().map_or(record.outcome.reason.label(), |request| request.reason)
}

/// The request's user, or else the identity in the client certificate.
pub(super) fn identity(record: &Record) -> Option<&str> {
    let user = record.request.as_ref().and_then(|request| request.user.as_deref());
    user.or_else(|| record.tls.as_ref()?.identity.as_deref())
}

fn protocol(version: Version) -> &'static str {
    match version {
        Version::Http10 => "HTTP/1.0",
        Version::Http11 => "HTTP/1.1",
        Version::Http2 => "HTTP/2.0",
        Version::Http3 => "HTTP/3.0",
    }
}

/// `None` if `text` is empty.
fn non_empty(text: &str) -> Option<&str> {
    Some(text).filter(|text| !text.is_empty())
}

/// The request target without userinfo. A rejected target may be a full URL with a password.
pub(super) fn redacted_target(strings: &RequestStrings) -> Cow<'_, str> {
    let target = strings.target();
    if target.starts_with('/') { target.into() } else { redact_userinfo(target, Syntax::Malformed) }
}

/// The `Referer` without the userinfo that some clients leave in it (RFC 9110, section 10.1.3).
fn redacted_referer(strings: &RequestStrings) -> Cow<'_, str> {
    let url = strings.referer();
    if !url.as_bytes().contains(&b'@') {
        return url.into();
    }
    redact_userinfo(url, if url.contains("://") { Syntax::Valid } else { Syntax::Malformed })
}
