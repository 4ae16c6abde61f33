//! The access log formats. Fields keep their names and order, and new ones are added at the end.

use std::borrow::Cow;
use std::fmt::{self, Display, Write as _};
use std::io::Write;
use std::time::Duration;

use super::{Record, RequestDetails, TlsDetails};
use crate::base::redact::{Syntax, redact_userinfo};
use crate::base::text::escape_controls;
use crate::base::time;
use crate::proxy::http::RequestStrings;
use crate::proxy::plan::AccessLogFormat;

/// Appends the line for `record`, including the newline.
pub(super) fn write_line(format: AccessLogFormat, record: &Record, out: &mut Vec<u8>) {
    let Record { rule, client, listener, wait, connect, total, up, down, attempts, .. } = record;
    let [handshake, wait, connect, total] =
        [record.handshake, *wait, *connect, *total].map(FractionalMillis);
    let request = record.request.as_deref();
    let reason = request.map_or(record.outcome.reason.label(), |request| request.reason);
    let side = record.outcome.side.label();
    let backend = OrDash(record.backend);
    let time = time::rfc3339(record.ended_ms);
    let no_tls = TlsDetails::default();
    let TlsDetails { version, server_name, identity, denied_by, error } =
        record.tls.as_deref().unwrap_or(&no_tls);
    let identity = request.and_then(|request| request.user.as_deref()).or(identity.as_deref());
    let tls = OrDash(*version);
    // Writing to a Vec cannot fail.
    let _ = match format {
        AccessLogFormat::Json => {
            let rule = json_string(Some(&rule.0));
            let quote = if record.backend.is_some() { "\"" } else { "" };
            let backend: &dyn Display = if record.backend.is_some() { &backend } else { &"null" };
            writeln!(
                out,
                "{{\"time\":\"{time}\",\"rule\":{rule},\"client\":\"{client}\",\
                 \"listener\":\"{listener}\",\"backend\":{quote}{backend}{quote},\
                 \"wait_ms\":{wait},\"connect_ms\":{connect},\"total_ms\":{total},\
                 \"bytes_up\":{up},\"bytes_down\":{down},\"attempts\":{attempts},\
                 \"reason\":\"{reason}\",\"side\":\"{side}\",\"tls\":{tls},\
                 \"server_name\":{server_name},\"identity\":{identity},\"denied_by\":{denied_by},\
                 \"fault\":{fault},\"handshake_ms\":{handshake}{request}}}",
                tls = json_string(*version),
                server_name = json_string(server_name.as_deref()),
                identity = json_string(identity),
                denied_by = json_string(denied_by.as_deref()),
                fault = json_string(error.as_deref()),
                request = JsonRequest(request),
            )
        }
        AccessLogFormat::Text => writeln!(
            out,
            "time={time} rule={rule:?} client={client} listener={listener} backend={backend} \
             wait_ms={wait} connect_ms={connect} total_ms={total} bytes_up={up} \
             bytes_down={down} attempts={attempts} reason={reason} side={side} tls={tls} \
             server_name={server_name} identity={identity} denied_by={denied_by} fault={fault} \
             handshake_ms={handshake}{request}",
            rule = &*rule.0,
            server_name = Quoted(server_name.as_deref()),
            identity = Quoted(identity),
            denied_by = Quoted(denied_by.as_deref()),
            fault = Quoted(error.as_deref()),
            request = TextRequest(request),
        ),
        AccessLogFormat::Combined => {
            write!(
                out,
                "{ip} - {user} [{date}] ",
                ip = client.ip(),
                user = UnquotedField(identity),
                date = ClfDate(record.ended_ms),
            )
            .and_then(|()| match request {
                Some(request) => writeln!(out, "{}", CombinedRequest(request, *down)),
                // Parsers expect three words in the request field. A TCP session has no status.
                None => writeln!(out, "\"TCP {listener} -\" - {down} \"{backend}\" \"{reason}\""),
            })
        }
    };
}

/// The JSON fields of a request, which follow those of a session.
struct JsonRequest<'a>(Option<&'a RequestDetails>);

impl Display for JsonRequest<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(details) = self.0 else { return Ok(()) };
        let RequestDetails { strings, version, route, status, first_byte, grpc_status, .. } =
            details;
        let encoding = details.encoding;
        write!(
            f,
            ",\"method\":{},\"host\":{},\"path\":{},\"status\":{status},\"route\":{},\
             \"request_id\":{},\"user_agent\":{},\"referer\":{},\"first_byte_ms\":{},\
             \"protocol\":\"HTTP/{}\",\"grpc_status\":{}",
            json_string(non_empty(strings.method())),
            json_string(non_empty(&redact_userinfo(strings.host(), Syntax::Malformed))),
            json_string(non_empty(&redacted_target(strings))),
            json_string(route.as_deref()),
            json_string(non_empty(strings.request_id())),
            json_string(non_empty(strings.user_agent())),
            json_string(non_empty(&redacted_referer(strings))),
            FractionalMillis(*first_byte),
            version.number(),
            json_string(*grpc_status),
        )?;
        // Omitted when absent, because few responses are compressed.
        encoding.map_or(Ok(()), |encoding| write!(f, ",\"encoding\":\"{encoding}\""))
    }
}

/// The `key=value` fields of a request.
struct TextRequest<'a>(Option<&'a RequestDetails>);

impl Display for TextRequest<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(details) = self.0 else { return Ok(()) };
        let RequestDetails { strings, version, route, status, first_byte, grpc_status, .. } =
            details;
        let encoding = details.encoding;
        write!(
            f,
            " method={} host={} path={} status={status} route={} request_id={} user_agent={} \
             referer={} first_byte_ms={} protocol=HTTP/{} grpc_status={}",
            Quoted(non_empty(strings.method())),
            Quoted(non_empty(&redact_userinfo(strings.host(), Syntax::Malformed))),
            Quoted(non_empty(&redacted_target(strings))),
            Quoted(route.as_deref()),
            Quoted(non_empty(strings.request_id())),
            Quoted(non_empty(strings.user_agent())),
            Quoted(non_empty(&redacted_referer(strings))),
            FractionalMillis(*first_byte),
            version.number(),
            OrDash(*grpc_status),
        )?;
        encoding.map_or(Ok(()), |encoding| write!(f, " encoding={encoding}"))
    }
}

/// The part of the combined log format after the date. The second field is the bytes sent.
struct CombinedRequest<'a>(&'a RequestDetails, u64);

impl Display for CombinedRequest<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let RequestDetails { strings, status, version, .. } = self.0;
        let (target, referer) = (redacted_target(strings), redacted_referer(strings));
        let request_line = [strings.method(), " ", &target, " HTTP/", version.number()].concat();
        let request_line = if strings.method().is_empty() { None } else { Some(&*request_line) };
        let (referer, user_agent) = (non_empty(&referer), non_empty(strings.user_agent()));
        let [request_line, referer, user_agent] = [request_line, referer, user_agent].map(Escaped);
        // Without a response, log nginx's 499 (client closed request), which log tools recognize.
        let status = if *status == 0 { 499 } else { *status };
        write!(f, "\"{request_line}\" {status} {} \"{referer}\" \"{user_agent}\"", self.1)
    }
}

/// Text for a quoted field, escaped as nginx does it, or a dash.
struct Escaped<'a>(Option<&'a str>);

impl Display for Escaped<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(text) = self.0 else { return f.write_str("-") };
        text.bytes().try_for_each(|byte| match byte {
            b' '..=b'~' if !b"\"\\".contains(&byte) => f.write_char(char::from(byte)),
            _ => write!(f, "\\x{byte:02X}"),
        })
    }
}

/// `None` if `text` is empty.
fn non_empty(text: &str) -> Option<&str> {
    Some(text).filter(|text| !text.is_empty())
}

/// Displays the value, or a dash if there is none.
struct OrDash<T>(Option<T>);

impl<T: Display> Display for OrDash<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Some(value) => value.fmt(f),
            None => f.write_str("-"),
        }
    }
}

/// Encodes `text` as a JSON string, or `null`. JSON permits DEL, C1 controls and bidirectional
/// overrides in a string, but they are escaped too, because logs are read in terminals.
fn json_string(text: Option<&str>) -> String {
    let json = serde_json::to_string(&text).unwrap_or_default();
    match escape_controls(&json) {
        Cow::Borrowed(_) => json,
        Cow::Owned(escaped) => escaped,
    }
}

/// The request target without userinfo. A rejected target may be a full URL with a password.
fn redacted_target(strings: &RequestStrings) -> String {
    let target = strings.target();
    if target.starts_with('/') {
        target
    } else {
        redact_userinfo(&target, Syntax::Malformed).into_owned()
    }
}

/// The `Referer` without the userinfo that some clients leave in it (RFC 9110, section 10.1.3).
fn redacted_referer(strings: &RequestStrings) -> Cow<'_, str> {
    let url = strings.referer();
    redact_userinfo(url, if url.contains("://") { Syntax::Valid } else { Syntax::Malformed })
}

/// A text in quotes, or a dash.
struct Quoted<'a>(Option<&'a str>);

impl Display for Quoted<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(text) => write!(f, "{text:?}"),
            None => f.write_str("-"),
        }
    }
}

/// Text with spaces, quotes and brackets replaced so that it stays one field, or a dash.
struct UnquotedField<'a>(Option<&'a str>);

impl Display for UnquotedField<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sanitize = |c: char| if c.is_ascii_graphic() && !"\"[]".contains(c) { c } else { '_' };
        match self.0 {
            Some(text) => text.chars().try_for_each(|c| f.write_char(sanitize(c))),
            None => f.write_str("-"),
        }
    }
}

/// Formats milliseconds with three decimals.
struct FractionalMillis(Duration);

impl Display for FractionalMillis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let micros = self.0.as_micros();
        write!(f, "{}.{:03}", micros / 1000, micros % 1000)
    }
}

/// Formats Unix milliseconds as `21/Nov/2026:04:00:00 +0000`.
struct ClfDate(u64);

impl Display for ClfDate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const MONTHS: [&str; 12] =
            ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"];
        // 2026-11-21T04:00:00.000Z
        let time = time::rfc3339(self.0);
        let month: usize = time[5..7].parse().map_err(|_| fmt::Error)?;
        let (year, day, time_of_day) = (&time[..4], &time[8..10], &time[11..19]);
        write!(f, "{day}/{}/{year}:{time_of_day} +0000", MONTHS[month - 1])
    }
}
