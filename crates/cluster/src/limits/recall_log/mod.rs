//! An owner's log of recalls, and each node's progress through it.
//!
//! A log belongs to one **term**. The start of a term ends all leases, the first entries list the
//! keys that are already low, and the grant then lets the nodes use all other leases. An entry is
//! dropped once every node has confirmed it, because nodes keep a recall until it expires.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use tidegate_base::common::Actor;

use crate::wire::usage::{MAX_RECALLS, RecallProgress, RecallRow, Recalls};

/// A node blocks its lease for at most this time, even if it responds without confirming. This is
/// shorter than the longest wait of a request.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(2);
/// The range of the pause before a node is asked again for a missing confirmation.
const POLL_INTERVALS: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(20));

/// An entry of the log, which every node must confirm.
#[derive(Clone, Copy, Debug)]
pub(super) struct Position {
    index: u32,
    logged_at: Instant,
    /// The log's `total_stall` at `logged_at`.
    earlier_stall: Duration,
}

#[derive(Debug, Default)]
pub(super) struct RecallLog {
    term: u32,
    /// The term that followed the last grant. A node that confirms any later term holds no lease.
    first_ungranted_term: u32,
    /// The index before the first of the `entries`.
    dropped: u32,
    entries: VecDeque<(Instant, RecallRow)>,
    /// The length of the log when the leases were granted.
    granted_at: Option<u32>,
    /// The nodes that can hold leases, including this one.
    readers: BTreeMap<Actor, Reader>,
    /// The lowest confirmed index among the `readers`.
    confirmed_by_all: Option<u32>,
    /// All `readers` know the term, and its grant if there is one.
    is_announced: bool,
    /// The term has ended leases, or a request has waited for its confirmation.
    is_term_urgent: bool,
    /// The sum of this node's stalls, during which it could receive no confirmation.
    total_stall: Duration,
}

#[derive(Debug)]
struct Reader {
    progress: RecallProgress,
    has_grant: bool,
    /// Since when the node may hold leases that the current term has ended.
    unconfirmed_since: Instant,
    /// The end of the log when the node was last unresponsive.
    missed_through: Option<u32>,
    is_in_flight: bool,
    responded_at: Instant,
    /// When to repeat a message that has caused no progress.
    poll_at: Instant,
}

impl RecallLog {
    pub(super) fn is_granted(&self) -> bool {
        self.granted_at.is_some()
    }

    /// The number of entries that some node has not confirmed.
    pub(super) fn backlog(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn readers(&self) -> impl Iterator<Item = Actor> {
        self.readers.keys().copied()
    }

    /// Starts the next term, which ends all leases.
    pub(super) fn start_term(&mut self, now: Instant) {
        self.term += 1;
        let was_granted = self.granted_at.take().is_some();
        if was_granted {
            self.first_ungranted_term = self.term;
            self.is_term_urgent = true;
        }
        (self.dropped, self.entries) = (0, VecDeque::new());
        for reader in self.readers.values_mut() {
            if was_granted {
                reader.forget_progress(now);
            }
            reader.progress = RecallProgress {
                received: None,
                confirmed: reader.progress.confirmed.min(Some(0)),
            };
            reader.has_grant = false;
            reader.missed_through = reader.missed_through.min(Some(0));
        }
        self.drop_confirmed();
    }

    /// Sets the nodes that can hold leases. A new node may have leases from before it knew this one.
    pub(super) fn set_readers(&mut self, now: Instant, nodes: impl Iterator<Item = Actor>) {
        let mut known = std::mem::take(&mut self.readers);
        self.readers = nodes
            .map(|node| (node, known.remove(&node).unwrap_or_else(|| Reader::new(now))))
            .collect();
        self.drop_confirmed();
    }

    /// Whether `node` has accepted the current term.
    pub(super) fn has_reached(&self, node: Actor) -> bool {
        self.readers.get(&node).is_some_and(|reader| reader.progress.received.is_some())
    }

    /// Starts the next term because `node` has forgotten this one, and may have used leases since.
    pub(super) fn restart_for(&mut self, now: Instant, node: Actor) {
        self.readers.entry(node).and_modify(|reader| reader.forget_progress(now));
        self.start_term(now);
        self.first_ungranted_term = self.term;
        self.is_term_urgent = true;
    }

    /// Records that a request waits for the nodes that have not confirmed the term.
    pub(super) fn hasten_term(&mut self) {
        self.is_term_urgent = true;
    }

    /// Appends a recall. Before the grant, no node has a lease, so the entry needs no confirmation.
    pub(super) fn append(&mut self, now: Instant, row: RecallRow) -> Position {
        self.entries.push_back((now, row));
        let index = if self.is_granted() { self.end() } else { 0 };
        Position { index, logged_at: now, earlier_stall: self.total_stall }
    }

    /// Postpones the timeouts of all confirmations by the time that this node was stalled.
    pub(super) fn postpone(&mut self, stall: Duration) {
        self.total_stall += stall;
        self.readers.values_mut().for_each(|reader| reader.unconfirmed_since += stall);
    }

    /// Lets each node use the leases once it has received the entries so far.
    pub(super) fn grant(&mut self) {
        self.granted_at = Some(self.end());
        self.is_announced = false;
    }

    /// The number of nodes that may still spend a lease that the entry at `position` has recalled.
    pub(super) fn unconfirmed(
        &self,
        now: Instant,
        position: Position,
        is_awaited: impl Fn(Actor) -> bool,
    ) -> u32 {
        let timeout = CONFIRMATION_TIMEOUT + (self.total_stall - position.earlier_stall);
        if self.is_confirmed(position) || now >= position.logged_at + timeout {
            return 0;
        }
        let owing = self.readers.iter().filter(|(node, reader)| {
            reader.progress.confirmed < Some(position.index) && is_awaited(**node)
        });
        owing.count() as u32
    }

    /// The number of nodes that may still spend the leases of an earlier term.
    pub(super) fn unconfirmed_term(&self, now: Instant, is_awaited: impl Fn(Actor) -> bool) -> u32 {
        if self.is_term_confirmed() {
            return 0;
        }
        let owing = self.readers.iter().filter(|(node, reader)| {
            reader.progress.confirmed.is_none()
                && now < reader.unconfirmed_since + CONFIRMATION_TIMEOUT
                && is_awaited(**node)
        });
        owing.count() as u32
    }

    /// Whether all nodes have stopped using the leases of earlier terms, and reported them.
    pub(super) fn is_term_confirmed(&self) -> bool {
        self.confirmed_by_all.is_some()
    }

    pub(super) fn is_confirmed(&self, position: Position) -> bool {
        self.confirmed_by_all >= Some(position.index)
    }

    /// Whether [`RecallLog::is_urgent_for`] can be true for any node.
    pub(super) fn may_be_urgent(&self) -> bool {
        self.is_term_urgent || !self.entries.is_empty()
    }

    /// Whether requests may be waiting for the confirmation of `node`.
    pub(super) fn is_urgent_for(&self, now: Instant, node: Actor) -> bool {
        self.readers.get(&node).is_some_and(|reader| match reader.progress.confirmed {
            Some(confirmed) => confirmed < self.end(),
            None => self.is_term_urgent && now < reader.unconfirmed_since + CONFIRMATION_TIMEOUT,
        })
    }

    /// Whether all nodes know the term, and its grant if there is one.
    pub(super) fn is_announced(&self) -> bool {
        self.is_announced
    }

    /// Records that this owner does not wait for the nodes that are unresponsive.
    pub(super) fn record_silence(&mut self, is_silent: impl Fn(Actor) -> bool) {
        let end = self.end();
        for (node, reader) in &mut self.readers {
            if reader.progress.received < Some(end) && is_silent(*node) {
                reader.missed_through = Some(end);
            }
        }
    }

    /// Whether `node` could use a lease that was recalled while it was unresponsive.
    pub(super) fn has_missed_recalls(&self, node: Actor) -> bool {
        self.readers.get(&node).is_some_and(|reader| {
            (self.is_granted() || reader.progress.confirmed.is_none())
                && reader.progress.received < reader.missed_through
        })
    }

    /// For how long the next entry for `node` has waited, unless it was logged during its silence.
    pub(super) fn lag(&self, now: Instant, node: Actor) -> Duration {
        let Some(reader) = self.readers.get(&node) else { return Duration::ZERO };
        let index =
            reader.progress.received.max(reader.missed_through).max(self.granted_at).unwrap_or(0);
        let entry = self.entries.get(index.saturating_sub(self.dropped) as usize);
        entry.map_or(Duration::ZERO, |(logged_at, _)| now.saturating_duration_since(*logged_at))
    }

    /// The reachable nodes that need a message now. A node without leases learns of the term only at
    /// `announce_at`, and new entries wait unless `may_send_rows`.
    pub(super) fn due(
        &self,
        now: Instant,
        announce_at: Instant,
        may_send_rows: bool,
        is_reachable: impl Fn(Actor) -> bool,
    ) -> Vec<Actor> {
        let due = self
            .deadlines(announce_at, may_send_rows)
            .filter(|(node, at)| *at <= now && is_reachable(*node));
        due.map(|(node, _)| node).collect()
    }

    /// When [`RecallLog::due`] next returns a node.
    pub(super) fn next_deadline(
        &self,
        announce_at: Instant,
        may_send_rows: bool,
        is_reachable: impl Fn(Actor) -> bool,
    ) -> Option<Instant> {
        let reachable =
            self.deadlines(announce_at, may_send_rows).filter(|(node, _)| is_reachable(*node));
        reachable.map(|(_, at)| at).min()
    }

    /// Builds the next message for `node`. The caller sets `basis` and `knows_recipient`.
    pub(super) fn take_message(&mut self, node: Actor, may_send_rows: bool) -> Option<Recalls> {
        let reader = self.readers.get_mut(&node)?;
        reader.is_in_flight = true;
        let after = reader.progress.received.unwrap_or(0);
        let unsent = self.entries.iter().skip(after.saturating_sub(self.dropped) as usize);
        let rows: Vec<_> =
            unsent.take(if may_send_rows { MAX_RECALLS } else { 0 }).map(|(_, row)| *row).collect();
        let grants_leases = self.granted_at.is_some_and(|at| after + rows.len() as u32 >= at);
        Some(Recalls { term: self.term, grants_leases, after, rows, ..Recalls::default() })
    }

    /// Applies the response of `node` to `sent`, or its failure if `progress` is `None`. Returns
    /// whether the node has forgotten the current term.
    pub(super) fn record_response(
        &mut self,
        now: Instant,
        node: Actor,
        sent: &Recalls,
        progress: Option<RecallProgress>,
    ) -> bool {
        let end = self.end();
        let Some(reader) = self.readers.get_mut(&node) else { return false };
        reader.is_in_flight = false;
        let Some(RecallProgress { received, confirmed }) = progress else { return false };
        let known = reader.progress;
        if sent.term >= self.first_ungranted_term {
            reader.progress.confirmed = known.confirmed.max(confirmed.min(Some(0)));
        }
        if sent.term == self.term {
            if received < known.received {
                return true;
            }
            let received = received.min(Some(end));
            reader.progress = RecallProgress {
                received,
                confirmed: known.confirmed.max(confirmed.min(received)),
            };
            reader.has_grant |= sent.grants_leases && received.is_some();
        }
        // A report normally takes one round trip, so the first poll needs no pause.
        if reader.progress == known {
            let pause = 2 * reader.poll_at.saturating_duration_since(reader.responded_at);
            reader.poll_at = now + pause.clamp(POLL_INTERVALS.0, POLL_INTERVALS.1);
        } else {
            reader.poll_at = now;
        }
        reader.responded_at = now;
        self.drop_confirmed();
        false
    }

    /// The nodes that lack something and have no message in flight, and when each gets the next one.
    fn deadlines(
        &self,
        announce_at: Instant,
        may_send_rows: bool,
    ) -> impl Iterator<Item = (Actor, Instant)> {
        let idle = self.readers.iter().filter(|(_, reader)| !reader.is_in_flight);
        idle.filter_map(move |(node, reader)| {
            let RecallProgress { received, confirmed } = reader.progress;
            let lacks_grant = self.is_granted() && !reader.has_grant && received >= self.granted_at;
            let at = match received {
                None if confirmed.is_some() => announce_at.max(reader.poll_at),
                None => reader.poll_at,
                Some(received) if lacks_grant || (received < self.end() && may_send_rows) => {
                    reader.responded_at
                }
                Some(_) if confirmed < received => reader.poll_at,
                Some(_) => return None,
            };
            Some((*node, at))
        })
    }

    fn end(&self) -> u32 {
        self.dropped + self.entries.len() as u32
    }

    fn drop_confirmed(&mut self) {
        let confirmed = self.readers.values().map(|reader| reader.progress.confirmed);
        self.confirmed_by_all = confirmed.min().unwrap_or(Some(self.end()));
        self.is_term_urgent &= self.confirmed_by_all.is_none();
        let count = self.confirmed_by_all.unwrap_or(0).saturating_sub(self.dropped);
        self.entries.drain(..count as usize);
        self.dropped += count;
        self.is_announced = self.readers.values().all(|reader| {
            reader.progress.received.is_some() && (reader.has_grant || !self.is_granted())
        });
    }
}

impl Reader {
    fn new(now: Instant) -> Self {
        Reader {
            progress: RecallProgress::default(),
            has_grant: false,
            unconfirmed_since: now,
            missed_through: None,
            is_in_flight: false,
            responded_at: now,
            poll_at: now,
        }
    }

    fn forget_progress(&mut self, now: Instant) {
        self.progress = RecallProgress::default();
        (self.unconfirmed_since, self.poll_at) = (now, now);
    }
}

#[cfg(test)]
mod tests;
