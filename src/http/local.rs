//! Answers of this proxy's own: refusals, redirects, and the fixed ones of a route.
//!
//! A refusal has a short body in the form that the client reads best, with the reason's label and
//! the request's id; the log has both as well. Nothing that a client sent is in it.

mod grpc;

use std::borrow::Cow;

use super::accept::Format;
use super::compression::is_digest;
use super::edits::{Edits, Values};
use super::encode;
use super::error_page::ErrorPage;
use super::field_name::{begins, is};
use super::forward::write_connection;
use super::grpc::GrpcStatus;
use super::header_list::HeaderList;
use super::message::Version;
use super::sink::{FieldSink, HeadSink};
use super::status::phrase;

/// What goes into an answer from the request and its connection.
#[derive(Clone, Copy)]
pub struct LocalHop<'a> {
    /// The client's version.
    pub version: Version,
    /// Whether the client may ask again on its connection.
    pub keep_alive: bool,
    /// Whether the client asked by HEAD, so that there is no body.
    pub is_head: bool,
    /// The form that the client prefers.
    pub format: Format,
    /// The request's id.
    pub request_id: &'a str,
    /// The time, as `Date` has it.
    pub date: &'a str,
    /// What a refusal becomes for a client of gRPC; `None`: it speaks HTTP.
    pub grpc: Option<GrpcStatus>,
    /// The user's page for this status.
    pub page: Option<&'a ErrorPage>,
    /// The rate limits to report. A 429 without [`LocalResponse::retry_after`] tells the client to
    /// wait until the exhausted ones have reset.
    pub limits: &'a [RateLimit<'a>],
    /// The route's changes: without its CORS fields, for one, a script cannot even see a 429.
    pub edits: &'a Edits,
    /// The values of these.
    pub values: Values<'a>,
    /// Headers that filters added.
    pub added_fields: &'a HeaderList,
}

/// A limit that a request has met, as clients are told of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RateLimit<'a> {
    /// The limit's name.
    pub name: &'a str,
    /// Requests that it lets through in a window.
    pub quota: u64,
    /// The window, in seconds.
    pub window: u64,
    /// Requests that are left.
    pub remaining: u64,
    /// Seconds for which these must do.
    pub reset: u64,
}

/// An answer.
#[derive(Clone, Copy, Debug)]
pub struct LocalResponse<'a> {
    status: u16,
    content: Content<'a>,
    allow: &'a [&'a str],
    realm: Option<&'a str>,
    retry_after: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
enum Content<'a> {
    Error { reason: &'a str },
    Redirect { location: &'a [u8] },
    Fixed { content_type: &'a str, body: &'a [u8] },
}

impl<'a> LocalResponse<'a> {
    /// A refusal. `reason` is a stable label, such as `no_route`.
    pub const fn error(status: u16, reason: &'a str) -> Self {
        Self::new(status, Content::Error { reason })
    }

    /// A redirect to `location`, which may hold what a client wrote.
    pub const fn redirect(status: u16, location: &'a [u8]) -> Self {
        Self::new(status, Content::Redirect { location })
    }

    /// What a route answers by itself.
    pub const fn fixed(status: u16, content_type: &'a str, body: &'a [u8]) -> Self {
        Self::new(status, Content::Fixed { content_type, body })
    }

    const fn new(status: u16, content: Content<'a>) -> Self {
        Self { status, content, allow: &[], realm: None, retry_after: None }
    }

    /// The methods that would be taken, with a 405.
    pub const fn allow(self, methods: &'a [&'a str]) -> Self {
        Self { allow: methods, ..self }
    }

    /// For what a name and a password are wanted, with a 401 (RFC 7617).
    pub const fn realm(self, realm: Option<&'a str>) -> Self {
        Self { realm, ..self }
    }

    /// When to try again, in seconds.
    pub const fn retry_after(self, seconds: u64) -> Self {
        Self { retry_after: Some(seconds), ..self }
    }

    /// Writes the head, and returns the body to send after it.
    pub fn write(&self, out: &mut impl HeadSink, hop: &LocalHop<'_>) -> Cow<'a, [u8]> {
        let edits = hop.edits.sparing(|name| self.needs(name, hop.limits));
        let hop = &LocalHop { edits: &edits, ..*hop };
        let body = match (self.content, hop.grpc) {
            (Content::Error { reason }, Some(status)) => {
                self.write_grpc_error(out, hop, status, reason);
                Cow::Borrowed(&[][..])
            }
            _ => self.write_http(out, hop),
        };
        write_limits(out, hop.limits);
        add_default(out, hop, "X-Request-Id", hop.request_id.as_bytes());
        write_connection(out, hop.version, hop.keep_alive);
        hop.edits.write(out, hop.values);
        out.add_all(hop.added_fields.iter());
        out.end_head();
        body
    }

    fn write_http(&self, out: &mut impl HeadSink, hop: &LocalHop<'_>) -> Cow<'a, [u8]> {
        let (content_type, body) = match self.content {
            Content::Error { reason } => {
                let mut body = Vec::new();
                (self.compose(&mut body, reason, hop), Cow::Owned(body))
            }
            Content::Redirect { .. } => ("", Cow::Borrowed(&[][..])),
            Content::Fixed { content_type, body } => (content_type, Cow::Borrowed(body)),
        };
        let has_body = !matches!(self.status, 100..=199 | 204 | 304);

        out.start_response(self.status, phrase(self.status));
        add_default(out, hop, "Server", b"tidegate");
        add_default(out, hop, "Date", hop.date.as_bytes());
        if has_body {
            if !content_type.is_empty() {
                add_default(out, hop, "Content-Type", content_type.as_bytes());
            }
            out.add_number("Content-Length", body.len() as u64);
        }
        match self.content {
            // Caches may store a 404 or 405 by default. If the route also sets `Cache-Control`, the
            // stricter directive applies (RFC 9111, section 4.2.1).
            Content::Error { .. } => out.add("Cache-Control", b"no-store"),
            Content::Redirect { location } => {
                let mut uri = Vec::with_capacity(location.len());
                encode::uri(&mut uri, location);
                add_default(out, hop, "Location", &uri);
            }
            Content::Fixed { .. } => {}
        }
        // The 204 is the response to an OPTIONS request with `Max-Forwards: 0`.
        if self.status == 405 || (self.status == 204 && !self.allow.is_empty()) {
            add_default(out, hop, "Allow", self.allow.join(", ").as_bytes());
        }
        if let Some(realm) = self.realm.filter(|_| self.status == 401) {
            let mut challenge = b"Basic realm=".to_vec();
            encode::quoted(&mut challenge, realm);
            challenge.extend_from_slice(b", charset=\"UTF-8\"");
            add_default(out, hop, "WWW-Authenticate", &challenge);
        }
        if let Some(seconds) = self.wait(hop.limits) {
            add_default(out, hop, "Retry-After", seconds.to_string().as_bytes());
        }
        if has_body && !hop.is_head { body } else { Cow::Borrowed(&[]) }
    }

    /// Whether the answer would not do its work, or would lie, if the route changed the field `name` in
    /// it. What a route answers by itself is the user's, with all its fields.
    fn needs(&self, name: &str, limits: &[RateLimit<'_>]) -> bool {
        match self.content {
            Content::Fixed { .. } => false,
            Content::Redirect { .. } => is(name, "location") || describes_content(name),
            Content::Error { .. } => {
                (is(name, "www-authenticate") && self.status == 401 && self.realm.is_some())
                    || (is(name, "allow") && self.status == 405)
                    || (is(name, "retry-after") && self.wait(limits).is_some())
                    || (begins(name, "ratelimit") && !limits.is_empty())
                    || begins(name, "grpc-")
                    || describes_content(name)
            }
        }
    }

    /// Seconds after which to try again, if that is known.
    fn wait(&self, limits: &[RateLimit<'_>]) -> Option<u64> {
        // Whoever was admitted may take the last of it, and has nothing to try again.
        let spent = limits.iter().filter(|limit| self.status == 429 && limit.remaining == 0);
        let seconds = self.retry_after.or_else(|| spent.map(|limit| limit.reset).max());
        // Zero would be taken for "at once", again and again.
        seconds.map(|seconds| seconds.max(1))
    }

    /// Writes the body of a refusal, and gives its type.
    fn compose<'h>(&self, out: &mut Vec<u8>, reason: &str, hop: &LocalHop<'h>) -> &'h str {
        if let Some(page) = hop.page {
            page.write(out, self.status, reason, hop.request_id);
            return page.format().content_type();
        }
        let (status, phrase, id) = (self.status, phrase(self.status), hop.request_id);
        let mut safe = |escape: fn(&mut Vec<u8>, &str), parts: &[(&str, &str)]| {
            for (fixed, filled) in parts {
                out.extend_from_slice(fixed.as_bytes());
                escape(out, filled);
            }
        };
        let number = status.to_string();
        match hop.format {
            Format::Text => safe(
                |out, text| out.extend_from_slice(text.as_bytes()),
                &[
                    ("", &number),
                    (" ", phrase),
                    ("\nreason: ", reason),
                    ("\nrequest: ", id),
                    ("\n", ""),
                ],
            ),
            Format::Json => safe(
                encode::json,
                &[
                    ("{\"status\":", &number),
                    (",\"error\":\"", phrase),
                    ("\",\"reason\":\"", reason),
                    ("\",\"request_id\":\"", id),
                    ("\"}\n", ""),
                ],
            ),
            Format::Html => safe(
                encode::html,
                &[
                    ("<!doctype html>\n<html lang=\"en\"><title>", &number),
                    (" ", phrase),
                    ("</title>\n<h1>", &number),
                    (" ", phrase),
                    ("</h1>\n<p>Reason: ", reason),
                    ("<br>Request: ", id),
                    ("</p></html>\n", ""),
                ],
            ),
        }
        hop.format.content_type()
    }
}

/// Whether the field `name` says something of the very body that comes with it. What a route says there
/// holds for the answers of its backends.
pub(crate) fn describes_content(name: &str) -> bool {
    (begins(name, "content-") && !begins(name, "content-security-policy"))
        || is(name, "etag")
        || is(name, "last-modified")
        || is_digest(name)
}

/// Adds a header unless the route sets or removes it.
fn add_default(out: &mut impl FieldSink, hop: &LocalHop<'_>, name: &str, value: &[u8]) {
    if !hop.edits.replaces(name) {
        out.add_with(name, |out| {
            let start = out.len();
            out.extend_from_slice(value);
            // Content types and realms come from the configuration.
            encode::clean(out, start);
        });
    }
}

/// Writes `RateLimit-Policy` and `RateLimit` (draft-ietf-httpapi-ratelimit-headers), which suit any
/// answer but a redirect.
///
/// Draft 12 has renamed the parameters `r` and `t` of drafts 8 to 11 to `a` and `w`. Both are
/// written: each revision has its readers pass over parameters that it does not know.
pub fn write_limits(out: &mut impl FieldSink, limits: &[RateLimit<'_>]) {
    if limits.is_empty() {
        return;
    }
    let mut list = |name: &str, parameters: fn(&RateLimit<'_>) -> [(&'static str, u64); 4]| {
        out.add_with(name, |out| {
            for (place, limit) in limits.iter().enumerate() {
                if place > 0 {
                    out.extend_from_slice(b", ");
                }
                encode::quoted(out, limit.name);
                for (key, value) in parameters(limit).into_iter().filter(|(key, _)| !key.is_empty())
                {
                    out.extend_from_slice(key.as_bytes());
                    // The most that an integer of a structured field may be.
                    encode::number(out, value.min(999_999_999_999_999));
                }
            }
        });
    };
    list("RateLimit-Policy", |limit| {
        [(";q=", limit.quota), (";w=", limit.window.max(1)), ("", 0), ("", 0)]
    });
    list("RateLimit", |limit| {
        let RateLimit { remaining, reset, .. } = *limit;
        [(";r=", remaining), (";t=", reset), (";a=", remaining), (";w=", reset)]
    });
}

#[cfg(test)]
mod tests;
