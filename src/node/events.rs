//! This node's bounded event log, and the merging of all nodes' logs.
//!
//! ```text
//!   upstream, cluster, node ─ tell ─▶ EventRing ─ read ─┐
//!                              the peers' rings ─ calls ─┴─▶ merge ─▶ Events ─▶ `tidegate events`
//! ```
//!
//! Events are exchanged only on request. A follower holds a [`Cursor`] with its position in each
//! node's ring, so it can resume at any node, even after a restart.

mod cursor;
mod merge;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

pub(super) use self::cursor::Cursor;
pub(super) use self::merge::merge;
use crate::base::events::{Event, EventSink};
use crate::base::text::push_printable;
use crate::base::time;

/// Maximum number of events that a node keeps.
const MAX_KEPT: usize = 4096;
/// Maximum number of events per response, which must fit in a peer call.
const MAX_READ: usize = 1024;
/// Maximum length of a subject or text, in bytes.
const MAX_TEXT_BYTES: usize = 300;
/// Events are held back for this long, so that other nodes can observe the same thing and it is
/// reported once with all their names.
pub(super) const SETTLE: Duration = Duration::from_millis(500);
/// Events with the same kind and subject from different nodes are merged within this many
/// milliseconds.
const MERGE_WINDOW_MS: u64 = 10_000;

/// The most recent events since this node started.
#[derive(Debug)]
pub(super) struct EventRing {
    /// A random ID that distinguishes restarts.
    id: u64,
    /// The sequence number of the latest event, starting at 1.
    last: u64,
    kept: VecDeque<(Instant, NodeEvent)>,
    /// The node is shutting down, so events are no longer held back.
    ending: bool,
}

/// An event of one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct NodeEvent {
    /// The sequence number within its ring.
    number: u64,
    /// The time by the node's clock, in Unix milliseconds.
    unix_ms: u64,
    /// The kind, as a string because newer versions may add kinds.
    kind: String,
    subject: String,
    text: String,
}

/// One node's response to an event query. The field names are a wire format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct NodeEvents {
    /// The ID of the ring.
    ring: u64,
    /// The sequence number up to which the ring was read.
    last: u64,
    /// Events that are new to the follower, preceded by some known ones for deduplication.
    events: Vec<NodeEvent>,
    /// Events up to this number are known to the follower, or older than it requested.
    known: u64,
    /// Number of events omitted because they were evicted or exceed the response limit.
    left_off: u64,
    /// Events that have not settled yet. They show who else observed another node's event.
    #[serde(default)]
    new: Vec<NodeEvent>,
}

impl NodeEvents {
    /// Whether any event is still settling.
    pub(super) fn has_new(&self) -> bool {
        !self.new.is_empty()
    }
}

impl EventRing {
    pub(super) fn new(id: u64) -> EventRing {
        EventRing { id: id >> 16, last: 0, kept: VecDeque::new(), ending: false }
    }

    /// Stops holding events back, because the node is shutting down.
    pub(super) fn end(&mut self) {
        self.ending = true;
    }

    /// Stores an event that occurred at `now` and `unix_ms`.
    pub(super) fn add(&mut self, now: Instant, unix_ms: u64, event: Event) {
        self.last += 1;
        if self.kept.len() == MAX_KEPT {
            self.kept.pop_front();
        }
        let event = NodeEvent {
            number: self.last,
            unix_ms,
            kind: event.kind.name().to_owned(),
            subject: line(&event.subject),
            text: line(&event.text),
        };
        self.kept.push_back((now, event));
    }

    /// Returns the events that a follower at `cursor` has not seen.
    pub(super) fn read(&self, now: Instant, cursor: &Cursor) -> NodeEvents {
        let settle = if self.ending { Duration::ZERO } else { SETTLE };
        let is_settled =
            |(at, _): &(Instant, NodeEvent)| now.saturating_duration_since(*at) >= settle;
        let settled = self.kept.iter().take_while(|one| is_settled(one));
        let settled: Vec<&NodeEvent> = settled.map(|(_, event)| event).collect();
        let new = self.kept.iter().skip(settled.len()).map(|(_, event)| event);
        let before = self.last - self.kept.len() as u64;
        let last = settled.last().map_or(before, |event| event.number);
        let position = cursor.position(self.id);
        // For a ring that the follower has not read yet, start at its `since` time.
        let known = position.unwrap_or_else(|| {
            let old = settled.iter().take_while(|event| event.unix_ms <= cursor.since_ms);
            old.last().map_or(0, |event| event.number)
        });
        let overlap = cursor.read_ms.saturating_sub(MERGE_WINDOW_MS);
        let wanted = |event: &&&NodeEvent| event.number > known || event.unix_ms >= overlap;
        let unseen = settled.iter().filter(|event| event.number > known).count();
        let mut events: Vec<_> =
            settled.iter().filter(wanted).map(|event| (*event).clone()).collect();
        events.drain(..events.len().saturating_sub(MAX_READ));
        let new = new.take(MAX_READ - events.len()).cloned().collect();
        NodeEvents {
            ring: self.id,
            last: last.max(known.min(self.last)),
            events,
            known,
            left_off: before.saturating_sub(known) + unseen.saturating_sub(MAX_READ) as u64,
            new,
        }
    }
}

/// Returns a sink that timestamps events and stores them in `ring`.
pub(super) fn sink(ring: &Arc<Mutex<EventRing>>) -> EventSink {
    let ring = Arc::clone(ring);
    EventSink::new(move |event| ring.lock().add(time::now(), time::unix_ms(), event))
}

/// Converts `text` to one printable line of bounded length.
fn line(text: &str) -> String {
    let mut out = String::new();
    for c in text.trim().chars() {
        let c = if c.is_whitespace() { ' ' } else { c };
        if out.len() + c.len_utf8() > MAX_TEXT_BYTES {
            out.push('…');
            break;
        }
        push_printable(&mut out, c);
    }
    out
}

#[cfg(test)]
mod tests;
