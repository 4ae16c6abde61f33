//! Replicates the purge log.
//!
//! 1. The issuer sends a new purge to every peer once.
//! 2. Every node sends its digest to each peer until that peer replies with the same digest.
//! 3. A node that receives a different digest requests the peer's highest numbers.
//! 4. A node that lacks a number pulls it, and flushes its caches if the pulls make no progress.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rand::seq::{IteratorRandom, SliceRandom};
use tidegate_base::common::Actor;

use super::log::PurgeLog;
use super::pull::Puller;
use super::shared::Purges;
use crate::io::{MachineDeps, Setup};
use crate::membership::identity::Identity;
use crate::pace::MAINTENANCE_INTERVAL;
use crate::protocol::acknowledgements::Acknowledgements;
use crate::protocol::{Context, MemberEvent, Protocol, Received};
use crate::wire::records::{
    OriginRow, PullPurgeSummary, PullPurges, PurgeDigest, PurgeSummary, Record,
};
use crate::wire::{Kind, MAX_PAYLOAD, pack};

/// Number of pulls that are sent for a gap before the caches are flushed.
const PULLS_BEFORE_FLUSH: u32 = 12;
/// Maximum size of the purges in the reply to one pull.
const MAX_REPLY_BYTES: usize = 32 * MAX_PAYLOAD;
/// While the traffic budget has no spare room, one datagram of pulled purges is sent per interval.
const THROTTLED_REPLY_INTERVAL: Duration = Duration::from_millis(10);
/// Minimum interval between requests for a summary.
const SUMMARY_INTERVAL: Duration = Duration::from_millis(20);
/// Maximum number of origins in a summary record, so that it fits in a datagram.
const MAX_SUMMARY_ROWS: usize = 20;

pub(crate) struct PurgeProtocol {
    purges: Arc<Purges>,
    /// The digest that each peer last sent.
    digests: Acknowledgements<u64>,
    /// The peers whose last digest differed, and whose summary has not been requested since.
    differing: BTreeSet<Actor>,
    next_summary_request: Instant,
    next_throttled_reply: Instant,
    puller: Puller,
    /// Maintenance rounds without progress after which a gap causes a flush. Rounds are counted
    /// instead of time, so that a paused process does not flush as soon as it resumes.
    max_stalled_rounds: u32,
}

impl Protocol for PurgeProtocol {
    fn new(setup: &Setup, deps: &MachineDeps, now: Instant) -> Self {
        let gap_timeout = setup.profile.probe_period();
        PurgeProtocol {
            purges: Arc::clone(&deps.purges),
            digests: Acknowledgements::new(),
            differing: BTreeSet::new(),
            next_summary_request: now,
            next_throttled_reply: now,
            puller: Puller::new(gap_timeout / PULLS_BEFORE_FLUSH),
            max_stalled_rounds: gap_timeout.div_duration_f64(MAINTENANCE_INTERVAL).round() as u32,
        }
    }

    fn receive(&mut self, cx: &mut Context<'_>, from: Identity, record: &Record) -> Received {
        let mut is_progress = false;
        match record {
            Record::Purges(batch) => {
                is_progress = self.purges.update(|log| log.receive_batch(cx.now, batch));
            }
            Record::PurgeSummary(summary) => {
                is_progress = self.purges.update(|log| log.receive_summary(cx.now, summary));
            }
            // Peers would drop and count the replies of a node that has left.
            Record::PurgeDigest(_) | Record::PullPurgeSummary(_) | Record::PullPurges(_)
                if cx.local.has_left => {}
            Record::PurgeDigest(digest) => self.receive_digest(cx, from, *digest),
            Record::PullPurgeSummary(request) => self.purges.update(|log| {
                // If the traffic budget cuts the reply short, the next one has other rows.
                let mut rows = log.differing_rows(cx.now, &request.sums);
                rows.shuffle(cx.rng);
                send_summary(cx, log, from, &rows);
            }),
            Record::PullPurges(pull) => self.reply_to_pull(cx, from, pull),
            _ => return Received::Unrecognized,
        }
        if is_progress {
            self.puller.record_progress(cx.now, from.actor);
        }
        Received::Handled
    }

    fn on_member_event(&mut self, _cx: &mut Context<'_>, event: MemberEvent<'_>) {
        if let MemberEvent::Alive(peer) = event {
            self.digests.reset(peer.actor);
        }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Option<Instant> {
        if cx.local.has_left {
            return None;
        }
        let next_pull = self.purges.update(|log| {
            send_new_purges(cx, log);
            self.puller.poll(cx, log)
        });
        next_pull.into_iter().chain(self.request_summary(cx)).min()
    }

    fn maintain(&mut self, cx: &mut Context<'_>) {
        self.digests.remove_inactive(cx);
        let sum = self.purges.update(|log| {
            log.flush_stalled_gaps(self.max_stalled_rounds);
            if cx.local.has_left || log.is_empty() {
                return None;
            }
            // A digest must not overtake the purges that it counts.
            send_new_purges(cx, log);
            Some(log.sum())
        });
        if let Some(sum) = sum {
            let digest = Record::PurgeDigest(PurgeDigest { sum, is_reply: false });
            self.digests.announce(cx, sum, Kind::Overrides, &digest);
        }
    }
}

impl PurgeProtocol {
    /// Records the digest of a peer's purge log, and schedules a summary request if it differs from
    /// the local digest. Replies with the local digest, unless the message is itself a reply.
    fn receive_digest(&mut self, cx: &mut Context<'_>, peer: Identity, digest: PurgeDigest) {
        let sum = self.purges.update(|log| log.sum());
        self.digests.record(peer.actor, digest.sum);
        if digest.sum != sum {
            self.differing.insert(peer.actor);
        }
        if !digest.is_reply {
            let reply = Record::PurgeDigest(PurgeDigest { sum, is_reply: true });
            cx.outbox.send(Kind::Overrides, &[peer], reply.to_bytes());
        }
    }

    /// Requests the summary of one peer whose digest differs. Returns when the next request is due.
    fn request_summary(&mut self, cx: &mut Context<'_>) -> Option<Instant> {
        if !self.differing.is_empty() && cx.now >= self.next_summary_request {
            let (sum, sums) = self.purges.update(|log| (log.sum(), log.bucket_sums()));
            let still_differs = |peer: &Actor| self.digests.get(*peer) != Some(sum);
            self.differing.retain(|peer| cx.members.is_active(*peer) && still_differs(peer));
            let peer = cx.members.row(*self.differing.iter().choose(cx.rng)?)?.identity;
            self.differing.remove(&peer.actor);
            self.next_summary_request = cx.now + SUMMARY_INTERVAL;
            let request = Record::PullPurgeSummary(PullPurgeSummary { sums: Box::new(sums) });
            cx.outbox.send(Kind::Overrides, &[peer], request.to_bytes());
        }
        (!self.differing.is_empty()).then_some(self.next_summary_request)
    }

    /// Sends the requested purges that this node has, and reports the ones that it has dropped.
    fn reply_to_pull(&mut self, cx: &mut Context<'_>, peer: Identity, pull: &PullPurges) {
        let mut allowance = cx.outbox.budget.spare_bytes(cx.now).min(MAX_REPLY_BYTES);
        // Without spare traffic budget, send one datagram per interval so that the peer still makes
        // progress.
        if allowance < MAX_PAYLOAD {
            if cx.now < self.next_throttled_reply {
                return;
            }
            self.next_throttled_reply = cx.now + THROTTLED_REPLY_INTERVAL;
            allowance = MAX_PAYLOAD;
        }
        self.purges.update(|log| {
            let ranges = pull.ranges.iter();
            let dropped = Vec::from_iter(ranges.filter_map(|r| log.row_if_dropped(cx.now, *r)));
            if !dropped.is_empty() {
                send_summary(cx, log, peer, &dropped);
            }
            // The ranges take turns in random order, so that a long one does not stall the others.
            let (mut ranges, mut records) = (VecDeque::from(pull.ranges.clone()), Vec::new());
            ranges.make_contiguous().shuffle(cx.rng);
            while let Some(mut range) = ranges.pop_front() {
                let Some(batch) = log.next_batch(cx.now, &mut range) else { continue };
                let record = Record::Purges(batch).to_bytes();
                let Some(remaining) = allowance.checked_sub(record.len()) else { break };
                allowance = remaining;
                records.push(record);
                ranges.push_back(range);
            }
            for payload in pack(records) {
                cx.outbox.send(Kind::Overrides, &[peer], payload);
            }
        });
    }
}

/// Sends the new local purges to all peers. Of a burst, it sends only what fits in the spare
/// traffic budget, but at least one datagram. Peers pull the rest.
fn send_new_purges(cx: &mut Context<'_>, log: &mut PurgeLog) {
    let Some(mut range) = log.take_unsent() else { return };
    let peers = cx.peers();
    let datagrams = cx.outbox.budget.spare_bytes(cx.now) / MAX_PAYLOAD / peers.len().max(1);
    let batches = std::iter::from_fn(|| log.next_batch(cx.now, &mut range));
    for batch in batches.take(datagrams.max(1)) {
        cx.outbox.send(Kind::Overrides, &peers, Record::Purges(batch).to_bytes());
    }
}

/// Sends `rows`, and the totals of the retired origins even if there are no rows.
fn send_summary(cx: &mut Context<'_>, log: &PurgeLog, peer: Identity, rows: &[OriginRow]) {
    let retired = log.retired(cx.now);
    let parts = rows.chunks(MAX_SUMMARY_ROWS).chain(rows.is_empty().then_some(rows));
    let encode = |rows: &[OriginRow]| {
        Record::PurgeSummary(PurgeSummary { retired, rows: rows.to_vec() }).to_bytes()
    };
    for payload in pack(parts.map(encode)) {
        cx.outbox.send(Kind::Overrides, &[peer], payload);
    }
}
