//! Compresses the responses of backends for clients that accept a content encoding.

use std::io;
use std::sync::Arc;

use crate::http::body::BodyFilter;
use crate::http::compression::{CompressionPlan, Encoder, is_digest};
use crate::http::field_name::names_equal;
use crate::http::header_list::HeaderList;
use crate::http::message::{Framing, ResponseHead};
use crate::http::sink::FieldSink as _;
use crate::proxy::http::request::Request;

use super::context::HeadersContext;
use super::response::Response;

pub(in crate::proxy::http) struct CompressionFilter(pub(super) Arc<CompressionPlan>);

impl CompressionFilter {
    /// Selects the content encoding for the response from the request's headers.
    pub(super) fn on_headers(&self, cx: &HeadersContext<'_>, request: &mut Request) {
        request.coding =
            self.0.select_encoding(cx.head.fields, cx.origin.host.unwrap_or(cx.head.host));
    }

    /// Sets up the compression of an eligible backend response, and the matching header changes.
    pub(super) fn on_response(&self, request: &Request, response: &mut Response<'_>) {
        // A route that sets `Content-Encoding` declares how its backends encode their responses.
        let head = response.backend_head().filter(|_| !response.edits.writes("Content-Encoding"));
        let Some(head) = head else { return };
        let Some(change) =
            self.0.header_changes(head, request.coding, || if_none_match_tags(request))
        else {
            return;
        };
        if let Some(coding) = change.encoding {
            if head.body != Framing::None {
                // If the encoder cannot be allocated, the response passes unchanged.
                let Ok(encoder) = Encoder::new(coding, size_hint(head)) else { return };
                response.body_filter = Some(Box::new(Compressor::new(encoder)));
            }
            response.exempt_from_edits(|name| names_equal(name, "content-encoding"));
        }
        if response.edits.replaces("Vary") {
            // Otherwise a cache would serve the encoded response to every client.
            response.added_headers.add("Vary", b"Accept-Encoding");
        }
        response.encoding = Some(change);
    }
}

/// The entity tags in the request's `If-None-Match` headers.
fn if_none_match_tags(request: &Request) -> Vec<u8> {
    let tags = request.head.fields().filter(|field| names_equal(field.name, "if-none-match"));
    tags.flat_map(|field| [field.value, b","]).flatten().copied().collect()
}

/// The body size for which to size the encoder's window, if it is known.
fn size_hint(head: &ResponseHead<'_>) -> Option<u64> {
    let is_event_stream = |value: &[u8]| {
        value
            .get(..17)
            .is_some_and(|media_type| media_type.eq_ignore_ascii_case(b"text/event-stream"))
    };
    let mut content_types =
        head.fields.iter().filter(|field| names_equal(field.name, "content-type"));
    match head.body {
        Framing::Length(length) => Some(length),
        // Thousands of event streams may be idle, and each event resembles the one before.
        _ => content_types.any(|field| is_event_stream(field.value)).then_some(0),
    }
}

/// Compresses one body.
pub(in crate::proxy::http) struct Compressor {
    encoder: Encoder,
    has_unflushed_data: bool,
}

impl Compressor {
    pub(in crate::proxy::http) fn new(encoder: Encoder) -> Self {
        Compressor { encoder, has_unflushed_data: false }
    }
}

impl BodyFilter for Compressor {
    fn on_data(&mut self, data: &[u8], end: bool, out: &mut Vec<u8>) -> io::Result<()> {
        self.has_unflushed_data = !end && (self.has_unflushed_data || !data.is_empty());
        if end { self.encoder.finish(data, out) } else { self.encoder.write(data, out) }
    }

    fn flush(&mut self, out: &mut Vec<u8>) -> io::Result<()> {
        match std::mem::take(&mut self.has_unflushed_data) {
            true => self.encoder.flush(out),
            false => Ok(()),
        }
    }

    /// Removes digest trailers, which describe the body before compression.
    fn on_trailers(&mut self, trailers: &mut HeaderList) {
        trailers.retain(|name| !is_digest(name));
    }
}
