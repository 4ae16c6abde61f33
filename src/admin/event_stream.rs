//! Streams events as server-sent events (HTML standard, section 9.2).

use std::convert::Infallible;
use std::future::ready;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::stream::{Stream, StreamExt, once, select, unfold};
use hyper::body::{Bytes, Frame};
use tokio::time::timeout_at;

use super::api_types::Events;
use super::event_query::EventQuery;
use super::node_api::NodeApi;
use crate::base::time;

/// The keepalive interval of an idle stream.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);
/// The reconnection delay for browsers, in milliseconds.
const RETRY_MS: u32 = 1000;
/// The event name in a stream that also carries other messages.
const EVENT_NAME: &str = "event: happened\n";

/// Streams `first` and all later events until `ends`, after which the client reconnects.
pub(super) fn stream(
    api: Arc<dyn NodeApi>,
    query: EventQuery,
    first: Events,
    ends: Instant,
) -> impl Stream<Item = Result<Frame<Bytes>, Infallible>> {
    named_stream(api, query, first, ends, "")
}

/// Streams the events that match `query` under the name `happened`, for merging with another
/// stream.
pub(super) fn named_events(
    api: Arc<dyn NodeApi>,
    query: EventQuery,
    ends: Instant,
) -> impl Stream<Item = Result<Frame<Bytes>, Infallible>> {
    let begin = async move {
        // The response has already started, so an invalid cursor cannot be reported. Ignore it
        // instead.
        let from_now = EventQuery { after: None, ..query.clone() };
        let first = match api.events(&query).await {
            Ok(first) => first,
            Err(_) => api.events(&from_now).await.ok()?,
        };
        Some(named_stream(api, query, first, ends, EVENT_NAME))
    };
    once(begin).filter_map(ready).flatten()
}

fn named_stream(
    api: Arc<dyn NodeApi>,
    query: EventQuery,
    first: Events,
    ends: Instant,
    name: &'static str,
) -> impl Stream<Item = Result<Frame<Bytes>, Infallible>> {
    let begin = format!("retry: {RETRY_MS}\n\n{}", encode(&first, name));
    let begin = Frame::data(Bytes::from(begin));
    let query = EventQuery { after: Some(first.next), wait: KEEPALIVE_INTERVAL, ..query };
    unfold((api, query, Some(begin), ends), move |(api, mut query, begin, ends)| async move {
        if let Some(begin) = begin {
            return Some((Ok(begin), (api, query, None, ends)));
        }
        if time::now() >= ends {
            return None;
        }
        let started = time::now();
        let events = timeout_at(ends.into(), api.events(&query)).await.ok()?.ok()?;
        // A node that is shutting down returns early without events. End the stream then.
        let is_shutting_down =
            events.events.is_empty() && time::now() - started < KEEPALIVE_INTERVAL / 2;
        let ends = if is_shutting_down { started } else { ends };
        let frame = Frame::data(Bytes::from(encode(&events, name)));
        query.after = Some(events.next);
        Some((Ok(frame), (api, query, None, ends)))
    })
}

/// Merges two streams until either ends.
pub(super) fn merge<T: Send>(
    one: impl Stream<Item = T> + Send,
    other: impl Stream<Item = T> + Send,
) -> impl Stream<Item = T> + Send {
    let one = one.map(Some).chain(once(ready(None)));
    let other = other.map(Some).chain(once(ready(None)));
    select(one, other).take_while(|item| ready(item.is_some())).filter_map(ready)
}

/// Encodes one message per event, followed by the cursor of the whole batch as the ID.
fn encode(events: &Events, name: &str) -> String {
    let mut out = String::new();
    for event in &events.events {
        // The API types always serialize, and compact JSON contains no newlines.
        let data = serde_json::to_string(event).unwrap_or_default();
        // The plain event stream uses no name, because `onmessage` only receives unnamed events.
        out += &format!("{name}data: {data}\n\n");
    }
    // An ID without data dispatches no message, but the browser still stores it.
    out + &format!("id: {}\n\n", events.next)
}
