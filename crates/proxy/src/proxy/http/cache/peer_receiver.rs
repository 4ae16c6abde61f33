//! Receives a response from another node: the reply of an owner, or the upload of a lease holder.

use std::future::poll_fn;
use std::io;
use std::time::{Duration, Instant};

use tokio::io::AsyncRead;
use tokio::time::timeout;

use crate::base::time;
use crate::cache::FetchTimes;
use crate::cache::peer::PeerTimeouts;
use crate::cache::peer::message::{Message, PeerResponse};
use crate::http::cache::status::CacheResult;
use crate::http::cache::stored_head::StoredHead;
use crate::proxy::http::fetch::BodyEnd;

use super::sink::FillSink;

/// How long the sender may be silent once clients are receiving the body.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a head without a body is held back. Only then can later requests see that it has stalled.
const MAX_HOLD: Duration = Duration::from_secs(5);

/// Reads the next message that is not a heartbeat.
pub(super) async fn skip_heartbeats(
    stream: &mut (impl AsyncRead + Unpin),
    timeouts: PeerTimeouts,
) -> io::Result<Message> {
    loop {
        match timeout(timeouts.silence, Message::read(stream)).await?? {
            Message::Heartbeat => {}
            message => return Ok(message),
        }
    }
}

/// Passes the head to `sink`, and returns it. Returns `None` if this node has purged the response since
/// it was fetched. `sent_at` is when this node sent its fetch or lease.
pub(super) fn receive_head(
    sink: &mut FillSink,
    response: PeerResponse,
    sent_at: Instant,
) -> Option<StoredHead> {
    // The sender measured these after `sent_at`, so the results are never too late.
    let time_of = |ago_us| sent_at.checked_sub(Duration::from_micros(ago_us));
    let head = time_of(response.fetched_ago_us)?;
    let arrival = head.checked_add(Duration::from_micros(response.age_offset_us))?;
    let times = FetchTimes {
        head,
        body: time_of(response.body_fetched_ago_us)?,
        arrival: (!response.is_arriving).then(|| arrival.min(time::now())),
    };
    let PeerResponse { status, reason, fields, framing, replaces_error, purged_at_age_us, .. } =
        response;
    let (store, url) = (&sink.request.store, &sink.request.key.url);
    if store.is_purged(url, fields.iter(), times.body)
        || !replaces_error && store.is_soft_purged(url, fields.iter(), times.head)
    {
        return None;
    }
    let head = StoredHead { status, reason: reason.into(), fields };
    let fields = Vec::from_iter(head.fields.iter());
    let entry = sink.start(&head.with_fields(&fields, framing), times, CacheResult::Peer);
    if let Some(entry) = entry.as_ref().filter(|_| replaces_error) {
        entry.record_failure(time::now());
    }
    if let Some((entry, age_us)) = entry.zip(purged_at_age_us) {
        entry.mark_stale_at_age(age_us);
        if let Some(Ok(response)) = sink.result().map(|result| &mut result.response) {
            response.status.ttl =
                Some(entry.current_freshness().ttl_seconds(entry.age(time::now())));
        }
    }
    Some(head)
}

/// Passes the body to `sink`. An incomplete storable response is published only once its body has
/// started and `hold` has passed. Until then, another fetch can replace it without affecting a client.
pub(super) async fn receive_body(
    sink: &mut FillSink,
    stream: &mut (impl AsyncRead + Unpin),
    hold: Duration,
    timeouts: PeerTimeouts,
) -> io::Result<BodyEnd> {
    let started_at = time::now();
    let mut publish_at = started_at + MAX_HOLD.max(hold);
    loop {
        // The request for an uncacheable response must not be repeated: its URL may be valid only once.
        if !sink.is_storing() || time::now() >= publish_at {
            sink.publish();
        }
        if !sink.is_body_complete() && !poll_fn(|cx| sink.poll_demand(cx)).await {
            return Ok(BodyEnd::Abandoned);
        }
        let silence = if sink.is_published() { BODY_TIMEOUT } else { timeouts.silence };
        match timeout(silence, Message::read(stream)).await?? {
            Message::Heartbeat => {}
            Message::Data(data) => {
                sink.append(&data);
                publish_at = started_at + hold;
            }
            Message::End(trailers) => {
                sink.finish(Some(trailers).filter(|trailers| !trailers.is_empty()));
                sink.publish();
                return Ok(BodyEnd::Complete);
            }
            _ => return Err(io::ErrorKind::InvalidData.into()),
        }
    }
}
