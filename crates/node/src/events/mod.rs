//! This node's bounded event log, the history of changes, and the merging of both with the logs of
//! all nodes.
//!
//! ```text
//!                              the peers' rings ─ calls ─┐
//!   upstream, cluster, node ─ sink ─┬▶ EventRing ─ read ─┼─▶ merge ─▶ Events ─▶ `tidegate events`
//!                           changes └▶ History ── Page ──┘
//! ```
//!
//! Rings are exchanged only on request. A follower holds a [`Cursor`] with its position in each
//! node's ring, so it can resume at any node, even after a restart.

mod cursor;
pub(crate) mod history;
mod line;
mod merge;
mod page;
mod sink;

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use tidegate_admin::api_types::Author;
use tidegate_base::common::events::Event;

pub(crate) use self::cursor::Cursor;
pub(crate) use self::history::History;
use self::line::sanitize_line;
use self::merge::merge;
pub(crate) use self::page::Page;
pub(crate) use self::sink::{detect_record, sink};

/// Maximum number of events that a node keeps.
const MAX_STORED_EVENTS: usize = 4096;
/// Maximum number of events per response, which must fit in a peer call.
const MAX_EVENTS_PER_READ: usize = 1024;
/// Events are held back for this long, so that other nodes can observe the same thing and it is
/// reported once with all their names.
pub(crate) const HOLD_BACK_DELAY: Duration = Duration::from_millis(500);
/// Events with the same kind and subject from different nodes are merged within this many
/// milliseconds.
const MERGE_WINDOW_MS: u64 = 10_000;
/// Turns the ID of a ring into the ID under which a cursor tracks its records while the ring does not
/// respond. The position in the ring itself must not advance, because it has other events too.
const RECORDS_ONLY: u64 = 1 << 48;

/// The most recent events since this node started.
#[derive(Debug)]
pub(crate) struct EventRing {
    /// A random ID that distinguishes restarts.
    id: u64,
    /// The sequence number of the latest event, starting at 1.
    last_number: u64,
    entries: VecDeque<(Instant, NodeEvent)>,
    /// The number of evicted events that are not in the history.
    lost: u64,
    /// The node is shutting down, so events are no longer held back.
    shutting_down: bool,
}

/// An event of one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeEvent {
    /// The sequence number within its ring.
    number: u64,
    /// The time by the node's clock, in Unix milliseconds.
    unix_ms: u64,
    /// The kind, as a string because newer versions may add kinds.
    kind: String,
    subject: String,
    text: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    cause: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    author: Option<Author>,
    /// Whether the history has a record of the event.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_change: bool,
}

/// One node's response to an event query. The field names are a wire format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeEvents {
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
    /// Events that are still held back. They show which other nodes observed a released event.
    #[serde(default)]
    new: Vec<NodeEvent>,
}

impl NodeEvents {
    /// Whether any event is still held back.
    pub(crate) fn has_held_back(&self) -> bool {
        !self.new.is_empty()
    }

    /// Whether the events come from the history, in place of a ring that has not responded.
    fn has_only_records(&self) -> bool {
        self.ring & RECORDS_ONLY != 0
    }
}

impl EventRing {
    /// Creates an empty event log. The top 48 bits of the random `id` identify it in cursors.
    pub(crate) fn new(id: u64) -> EventRing {
        let entries = VecDeque::new();
        EventRing { id: id >> 16, last_number: 0, entries, lost: 0, shutting_down: false }
    }

    /// Stops holding events back, because the node is shutting down.
    pub(crate) fn stop_holding_back(&mut self) {
        self.shutting_down = true;
    }

    /// Stores an event that occurred at `now` and `unix_ms`.
    fn add(
        &mut self,
        now: Instant,
        unix_ms: u64,
        event: Event,
        author: Option<Author>,
    ) -> &NodeEvent {
        self.last_number += 1;
        if self.entries.len() == MAX_STORED_EVENTS
            && let Some((_, evicted)) = self.entries.pop_front()
        {
            self.lost += u64::from(!evicted.is_change);
        }
        let event = NodeEvent {
            number: self.last_number,
            unix_ms,
            kind: event.kind.name().to_owned(),
            subject: sanitize_line(&event.subject),
            text: sanitize_line(&event.text),
            cause: event.cause.as_deref().map(sanitize_line),
            author,
            is_change: event.is_change,
        };
        self.entries.push_back((now, event));
        &self.entries[self.entries.len() - 1].1
    }

    /// Returns the events that a client at `cursor` has not seen. The response also has recent
    /// events that the client knows, and events younger than `HOLD_BACK_DELAY` (in `new`), so that
    /// duplicates from other nodes can be merged. If they do not all fit, only the events of the
    /// requested `kinds` remain.
    pub(crate) fn read(&self, now: Instant, cursor: &Cursor, kinds: &[String]) -> NodeEvents {
        let hold_back = if self.shutting_down { Duration::ZERO } else { HOLD_BACK_DELAY };
        let mut released: Vec<&NodeEvent> = Vec::new();
        for (recorded_at, event) in &self.entries {
            if now.saturating_duration_since(*recorded_at) < hold_back {
                break;
            }
            released.push(event);
        }
        let held_back = self.entries.iter().skip(released.len()).map(|(_, event)| event);
        let evicted = self.last_number - self.entries.len() as u64;
        let last = released.last().map_or(evicted, |event| event.number);
        let position = cursor.position(self.id);
        // For a ring that the follower has not read yet, start at its `since` time.
        let known = position.unwrap_or_else(|| {
            let too_old = released.iter().take_while(|event| event.unix_ms <= cursor.since_ms);
            too_old.last().map_or(0, |event| event.number)
        });
        let overlap_start_ms = cursor.read_ms.saturating_sub(MERGE_WINDOW_MS);
        released.retain(|event| event.number > known || event.unix_ms >= overlap_start_ms);
        if released.len() > MAX_EVENTS_PER_READ && !kinds.is_empty() {
            released.retain(|event| kinds.contains(&event.kind));
        }
        let excess = released.len().saturating_sub(MAX_EVENTS_PER_READ);
        // The history supplies the changes that this response lacks.
        let is_lost = |event: &&&NodeEvent| event.number > known && !event.is_change;
        let omitted = released[..excess].iter().filter(is_lost).count() as u64;
        let events = Vec::from_iter(released.into_iter().skip(excess).cloned());
        let held_back = held_back.take(MAX_EVENTS_PER_READ - events.len()).cloned().collect();
        NodeEvents {
            ring: self.id,
            last: last.max(known.min(self.last_number)),
            events,
            known,
            left_off: evicted.saturating_sub(known).min(self.lost) + omitted,
            new: held_back,
        }
    }
}

#[cfg(test)]
mod tests;
