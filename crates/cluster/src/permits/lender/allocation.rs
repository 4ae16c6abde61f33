//! One round of decisions about the permits of a key.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tidegate_base::common::Actor;
use tidegate_limits::Rank;

use super::holder_row::HolderRow;
use super::recall::Tick;
use super::{KeyEntry, LendableFraction, LenderCounts};
use crate::permits::{CONTENTION_PERIOD, Grant, RANK_TOLERANCE, RelativeRank};

/// Maximum age of a queue's report at the time when a permit becomes free. After an older report,
/// the owner recalls first: the best waiter may have been served by another backend, and a permit
/// that is lent to a dead node is lost for seconds.
const MAX_REPORT_AGE: Duration = Duration::from_millis(5);

pub(super) struct Allocation<'a> {
    pub(super) now: Instant,
    pub(super) tick: Tick,
    pub(super) fraction: LendableFraction,
    pub(super) entry: &'a mut KeyEntry,
    pub(super) counts: &'a mut LenderCounts,
    /// The holders that get a message, by row index.
    pub(super) messages: BTreeMap<usize, Message>,
}

/// The parts of a grant that are specific to one round.
#[derive(Default)]
pub(super) struct Message {
    recall: Option<u8>,
    /// The sequence number of the report whose requests are rejected.
    full: Option<u64>,
}

impl Allocation<'_> {
    /// Runs the round, and returns the messages to send. `requester` always gets a reply.
    pub(super) fn run(
        mut self,
        requester: Option<Actor>,
        node_count: usize,
    ) -> Vec<(Actor, Grant)> {
        let now = self.now;
        self.entry.rows.iter_mut().for_each(|row| row.expire_needs(now));
        if self.lend_by_rank() {
            self.entry.contended_at = Some(now);
            self.reject_confirmed_requests();
            self.recall_unused_permits();
        }
        let contended = self.entry.contended_at.is_some_and(|at| now < at + CONTENTION_PERIOD);
        if let Some(index) = self.entry.rows.iter().position(|row| Some(row.holder) == requester) {
            let row = &self.entry.rows[index];
            let wanted = row.report.wanted.saturating_sub(row.lent());
            let max_spares = self.free(row) / (2 * node_count.max(1) as u32);
            let has_waiters = contended || self.entry.offered_at.is_some();
            self.grant(index, if has_waiters { 0 } else { wanted.min(max_spares) });
        }
        self.into_grants(contended)
    }

    /// Lends the free permits to the waiting holders, best rank first. Returns whether the permits
    /// have run out while a holder still waits.
    fn lend_by_rank(&mut self) -> bool {
        let mut offered_at = self.entry.offered_at.take().unwrap_or(self.now);
        let waiting = self.ranking(HolderRow::rank);
        let mut is_exhausted = false;
        for (position, &(_, index)) in waiting.iter().enumerate() {
            let row = &self.entry.rows[index];
            let has_queue = row.report.queue.is_some();
            let free = self.free(row);
            if free > 0 && (!has_queue || has_current_rank(row, offered_at)) {
                // Only the rank of a queue's first waiter is known, and other holders may be ahead
                // of its later waiters.
                let has_competitor = has_queue && position + 1 < waiting.len();
                let share = if has_competitor { free.div_ceil(2) } else { free };
                self.grant(index, row.shortfall().min(share));
                offered_at = self.now;
            }
            let row = &self.entry.rows[index];
            if row.shortfall() == 0 {
                continue;
            }
            if self.free(row) == 0 {
                is_exhausted = true;
                continue;
            }
            // The remaining permits wait for this queue's current rank.
            self.refresh_ranks(offered_at);
            break;
        }
        is_exhausted
    }

    /// Requests a report from every queue whose rank may be outdated.
    fn refresh_ranks(&mut self, offered_at: Instant) {
        self.entry.offered_at = Some(offered_at);
        for (_, index) in self.ranking(HolderRow::queue_rank) {
            if !has_current_rank(&self.entry.rows[index], offered_at) {
                self.recall(index, true);
            }
        }
    }

    /// Replies `full` to each request after which all other holders have confirmed that they have
    /// no permit to spare.
    fn reject_confirmed_requests(&mut self) {
        for index in 0..self.entry.rows.len() {
            let Some(request) = self.entry.rows[index].request else { continue };
            let is_confirmed = self.entry.rows.iter().enumerate().all(|(other, row)| {
                other == index
                    || row.lent() == 0
                    || row.busy_after >= request.tick
                    || row.recall.has_timed_out(self.now)
            });
            if is_confirmed {
                self.entry.rows[index].request = None;
                self.messages.entry(index).or_default().full = Some(request.seq);
                self.counts.full += 1;
            }
        }
    }

    /// Recalls the holders whose confirmation a request awaits, or that might keep spare permits.
    fn recall_unused_permits(&mut self) {
        let rows = self.entry.rows.iter().enumerate();
        let mut requests: Vec<_> =
            rows.filter_map(|(index, row)| Some((row.request?.tick, index))).collect();
        requests.sort_unstable();
        for index in 0..self.entry.rows.len() {
            let row = &self.entry.rows[index];
            let newest_request = requests.iter().rfind(|(_, requester)| *requester != index);
            let request_tick = newest_request.map_or(0, |(tick, _)| *tick);
            // Any other message also makes the holder eager.
            let may_keep_spares =
                !self.messages.contains_key(&index) && !row.returns_eagerly(self.now);
            if row.lent() > 0 && (row.busy_after < request_tick || may_keep_spares) {
                self.recall(index, row.recall.confirmed < request_tick);
            }
        }
    }

    /// Builds the messages of this round, and notifies the holders whose rival has improved.
    fn into_grants(mut self, contended: bool) -> Vec<(Actor, Grant)> {
        let queues = self.ranking(HolderRow::queue_rank);
        let mut grants = Vec::with_capacity(self.messages.len());
        for (index, row) in self.entry.rows.iter_mut().enumerate() {
            let rival = queues.iter().find(|(_, other)| *other != index).map(|(rank, _)| *rank);
            let has_better_rival = rival.is_some_and(|rival| {
                row.known_rival.is_none_or(|known| rival.delayed(RANK_TOLERANCE) < known)
            });
            let message = match self.messages.remove(&index) {
                Some(message) => message,
                None if has_better_rival && row.lent() > 0 => Message::default(),
                None => continue,
            };
            row.known_rival = rival;
            if contended {
                row.contention_notified_at = Some(self.now);
            }
            let rival = rival.map(|rank| RelativeRank::new(rank, self.now));
            let grant = Grant { contended, recall: message.recall, rival, ..row.acknowledgement() };
            if message.full != Some(grant.seq) {
                grants.push((row.holder, grant));
            }
            if let Some(seq) = message.full {
                grants.push((row.holder, Grant { seq, full: true, ..grant }));
            }
        }
        grants
    }

    /// Returns the rows that have a `rank`, best first, with their indexes.
    fn ranking(&self, rank: fn(&HolderRow, Instant) -> Option<Rank>) -> Vec<(Rank, usize)> {
        let rows = self.entry.rows.iter().enumerate();
        let mut ranking: Vec<_> =
            rows.filter_map(|(index, row)| Some((rank(row, self.now)?, index))).collect();
        ranking.sort_unstable();
        ranking
    }

    /// Returns the permits that are free under the limit that the holder has configured.
    fn free(&self, row: &HolderRow) -> u32 {
        self.fraction.cap(row.report.cap).saturating_sub(self.entry.lent()) as u32
    }

    fn grant(&mut self, index: usize, permits: u32) {
        self.entry.rows[index].add_granted(permits);
        self.counts.lent += u64::from(permits);
        self.messages.entry(index).or_default();
    }

    fn recall(&mut self, index: usize, is_urgent: bool) {
        let recall = &mut self.entry.rows[index].recall;
        let is_new = !recall.is_pending();
        if let Some(number) = recall.send(self.now, self.tick, is_urgent) {
            self.counts.recalled += u64::from(is_new);
            self.messages.entry(index).or_default().recall = Some(number);
        }
    }
}

/// Whether the rank of the holder's queue is valid for a permit that became free at `offered_at`.
fn has_current_rank(row: &HolderRow, offered_at: Instant) -> bool {
    row.in_flight() == 0 && row.reported_at + MAX_REPORT_AGE >= offered_at
}
