//! Turns a response from the cache into the response for one client: applies its conditions and
//! range, runs the route's filters, and sends the result.

use std::future::poll_fn;
use std::ops::Range;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;

use crate::base::time;
use crate::cache::{Entry, resource_url};
use crate::http::cache::conditional::{
    is_not_modified, is_omitted_from_not_modified, satisfies_if_range,
};
use crate::http::cache::range::{self, Selected};
use crate::http::cache::request::RequestHeaders;
use crate::http::cache::status::CacheResult;
use crate::http::forward::ClientFraming;
use crate::http::message::{Field, Framing, ResponseHead};
use crate::proxy::http::disposition::Disposition;
use crate::proxy::http::error::ProxyError;
use crate::proxy::http::fetch::FetchOutcome;
use crate::proxy::http::filter::RequestContext;
use crate::proxy::http::respond::{EncodedHead, encode_cached_head};
use crate::proxy::http::response_end::{abort, finish};
use crate::proxy::http::route::{Route, RouteCache};

use super::recording::RecordingCompressor;
use super::response::{Body, CachedResponse, Head, framing_of};
use super::send_body::BodySender;

/// Sends `response` to the client of `cx`, and logs the request.
pub(super) async fn deliver(
    cx: &mut RequestContext<'_>,
    route: &Route,
    cache: &RouteCache,
    mut response: CachedResponse,
    headers: &RequestHeaders,
) -> Disposition {
    let (_interest, is_hit) = (response.interest.take(), response.status.result.is_hit());
    let bandwidth = cx.bandwidth(route);
    let mut response = Some(response);
    let (mut sender, framing, mut result) = poll_fn(|task| match response.take() {
        Some(response) => {
            Poll::Ready(start(task, cx, (route, cache), response, headers, bandwidth.is_some()))
        }
        None => Poll::Pending,
    })
    .await;
    if result.is_ok() && !sender.is_done(cx) {
        // The rest may take hours.
        cx.request.head.release_fields();
        // Boxed, because most bodies are sent with their head.
        result = Box::pin(sender.send_rest(cx, bandwidth.as_deref())).await;
    }
    if is_hit {
        cache.counters.count_hit_bytes(cx.session.listener.worker.index, sender.sent_bytes());
    }
    match result {
        Ok(()) => finish(cx, framing, FetchOutcome { is_request_sent: true, last_failure: None }),
        Err(error) => abort(cx, framing, error),
    }
}

/// Sends the head, with the start of the body unless a bandwidth limit applies.
fn start(
    task: &mut Context<'_>,
    cx: &mut RequestContext<'_>,
    (route, cache): (&Route, &RouteCache),
    CachedResponse { head, mut body, status, .. }: CachedResponse,
    headers: &RequestHeaders,
    is_paced: bool,
) -> (BodySender, ClientFraming, Result<(), ProxyError>) {
    let now = time::now();
    body.settle();
    let (encoded, final_status, mut range) = match &head {
        Head::Shared(entry) => {
            encode_shared(cx, route, (entry, &body), headers, (status.result, now))
        }
        Head::Private(head, framing) => {
            let framing = if cx.request.is_head { Framing::None } else { *framing };
            let fields = Vec::from_iter(head.fields.iter());
            let encoded = encode_cached_head(cx, route, &head.with_fields(&fields, framing), None);
            (encoded, head.status, 0..body.length().unwrap_or(u64::MAX))
        }
    };
    let EncodedHead { head, framing, coding, mut compressor } = encoded;
    if let (Some(coding), Body::Complete(content)) = (coding, &body) {
        if let Some(encoder) = compressor.take() {
            let request = &*cx.request;
            let url =
                resource_url(request.public_host(), request.head.path(), request.head.query());
            compressor = Some(RecordingCompressor::wrap(
                encoder,
                content.record_encoding(coding),
                (&cache.store, url),
            ));
        } else if let Some(stored) = content.encoded(coding) {
            range = 0..stored.length();
            body = Body::Complete(Arc::clone(stored));
        }
    }
    cx.record.record_response_start(final_status, now, coding);
    let mut sender = BodySender::new(cx, body, range, framing.framing, compressor);
    let result = sender.start(task, cx, head, is_paced, !framing.keep_alive);
    (sender, framing, result)
}

/// Encodes the head of a shared response for this client. Returns it with its status, and the part of
/// the body to send.
fn encode_shared(
    cx: &RequestContext<'_>,
    route: &Route,
    (entry, body): (&Entry, &Body),
    headers: &RequestHeaders,
    (result, now): (CacheResult, Instant),
) -> (EncodedHead, u16, Range<u64>) {
    let (stored, request, length) = (&entry.head, || cx.request.head.fields(), body.length());
    let is_not_modified = headers.is_conditional && is_not_modified(request(), stored);
    let selected = match length {
        Some(length)
            if headers.has_range
                && stored.status == 200
                && !cx.request.is_head
                && satisfies_if_range(request(), stored) =>
        {
            range::select(request(), length)
        }
        _ => Selected::Whole,
    };
    let total = length.unwrap_or(u64::MAX);
    let (status, reason, range, content_range) = match selected {
        _ if is_not_modified => (304, "Not Modified", 0..0, None),
        Selected::Whole => (stored.status, &*stored.reason, 0..total, None),
        Selected::Part(part) => {
            let text = format!("bytes {}-{}/{total}", part.start, part.end - 1);
            (206, "Partial Content", part, Some(text))
        }
        Selected::Unsatisfiable => {
            (416, "Range Not Satisfiable", 0..0, Some(format!("bytes */{total}")))
        }
    };
    let is_sent = |field: &Field<'_>| match status {
        _ if field.name.eq_ignore_ascii_case("age") => false,
        304 => !is_omitted_from_not_modified(field.name),
        206 => !["content-range", "content-md5", "content-digest"]
            .iter()
            .any(|name| field.name.eq_ignore_ascii_case(name)),
        // The other headers describe the content, and would let a downstream cache store the error.
        416 => false,
        _ => true,
    };
    let mut fields = Vec::with_capacity(24);
    fields.extend(stored.fields.iter().filter(is_sent));
    let (mut age_digits, mut length_digits) = (itoa::Buffer::new(), itoa::Buffer::new());
    // `Age` tells the client that the backend did not generate the response for this request.
    if result != CacheResult::Miss || !entry.freshness.reported_age.is_zero() {
        let age = entry.age(now).as_secs().min(1 << 31);
        fields.push(Field { name: "Age", value: age_digits.format(age).as_bytes() });
    }
    fields.extend(
        content_range.iter().map(|text| Field { name: "Content-Range", value: text.as_bytes() }),
    );
    let sent_length = length.map(|_| range.end - range.start);
    if let Some(sent_length) = sent_length.filter(|_| status != 304) {
        fields.push(Field {
            name: "Content-Length",
            value: length_digits.format(sent_length).as_bytes(),
        });
    }
    let has_body = !cx.request.is_head && status != 304;
    let framing = if has_body { framing_of(sent_length) } else { Framing::None };
    let head = ResponseHead { status, reason, ..stored.with_fields(&fields, framing) };
    let content = match body {
        Body::Complete(content) => Some(&**content),
        Body::Streaming(_) => None,
    };
    (encode_cached_head(cx, route, &head, content), status, range)
}
