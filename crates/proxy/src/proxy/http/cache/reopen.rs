//! Moves an uncacheable stream from the owner to a direct backend connection.
//!
//! Such a stream cannot be resumed, so it would end when the owner stops. It is therefore requested
//! again before the client has received anything. The owner's response stays open until the second
//! response has repeated its start, because a backend may accept a URL, or deliver an event, only once.

use std::collections::VecDeque;
use std::io;
use std::pin::pin;
use std::time::Duration;

use tokio::io::AsyncBufReadExt as _;
use tokio::time::{Instant, timeout, timeout_at};

use crate::base::time;
use crate::cache::peer::message::{Message, PeerResponse};
use crate::cache::peer::{PeerStream, PeerTimeouts};
use crate::http::cache::stored_head::StoredHead;
use crate::http::message::Framing;

use super::origin;
use super::sink::FillSink;

/// A body that reaches this size while it is held back counts as a download, and is relayed. The held
/// bytes stay in memory while the stream lasts.
const MAX_HELD_BYTES: usize = 64 * 1024;

/// Whether `response` could be the head of an uncacheable stream. HTML is excluded, because pages are
/// often sent in parts while they are rendered. Personal requests are excluded, because a second request
/// could take events from the user's queue.
pub(super) fn may_be_stream(sink: &FillSink, response: &PeerResponse) -> bool {
    let content_type = response.fields.get("content-type").unwrap_or_default();
    let media_type = content_type.split(|byte| *byte == b';').next().unwrap_or_default();
    if response.status != 200
        || sink.request.is_personal()
        || !matches!(response.framing, Framing::Chunked | Framing::UntilClose)
        || media_type.trim_ascii().eq_ignore_ascii_case(b"text/html")
    {
        return false;
    }
    let stored = StoredHead { status: 200, reason: "".into(), fields: response.fields.clone() };
    let fields = Vec::from_iter(stored.fields.iter());
    let head = stored.with_fields(&fields, response.framing);
    sink.evaluate(&head, &sink.request.stored_head(&head)).is_err()
}

/// Reads the start of the body into `held`, and returns whether the body is a stream.
pub(super) async fn detect_stream(
    stream: &mut PeerStream,
    held: &mut VecDeque<Message>,
    timeouts: PeerTimeouts,
) -> io::Result<bool> {
    let deadline = Instant::from_std(time::now()) + timeouts.short_body;
    let mut held_bytes = 0;
    while held_bytes < MAX_HELD_BYTES {
        // `Message::read` is not cancel safe, so the deadline applies only between messages.
        let Ok(readable) = timeout_at(deadline, stream.fill_buf()).await else { return Ok(true) };
        readable?;
        match timeout(timeouts.silence, Message::read(stream)).await?? {
            Message::Heartbeat => {}
            Message::Data(data) => {
                held_bytes += size_of::<Message>() + data.len();
                held.push_back(Message::Data(data));
            }
            last => {
                held.push_back(last);
                break;
            }
        }
    }
    Ok(false)
}

/// Requests the stream from a backend. If the backend repeats the `held` data within `limit`, this
/// drops `relay` and passes the response to `sink`. Otherwise it returns `relay`, and `sink` can take
/// another response.
pub(super) async fn replace_relay<T>(
    sink: &mut FillSink,
    relay: T,
    held: &VecDeque<Message>,
    limit: Duration,
) -> Option<T> {
    let mut prefix = Vec::new();
    for message in held {
        if let Message::Data(data) = message {
            prefix.extend_from_slice(data);
        }
    }
    let mut waiter = sink.fill.subscribe();
    {
        let mut fetch = pin!(origin::try_fetch_from_backend(sink, &prefix));
        let has_ended = tokio::select! {
            biased;
            () = &mut fetch => true,
            _ = timeout(limit, waiter.outcome()) => false,
        };
        if waiter.has_outcome() {
            drop((relay, waiter));
            if !has_ended {
                fetch.await;
            }
            return None;
        }
    }
    sink.discard_response();
    Some(relay)
}
