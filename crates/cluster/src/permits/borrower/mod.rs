//! The holder's side of permits. For each key on which this node holds or needs permits, it tracks
//! the last report and the waiting requests.

mod claim;
mod reporting;

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap, VecDeque};
use std::time::{Duration, Instant};

use tidegate_base::common::Actor;
use tidegate_limits::{CapKey, PermitUsage, Rank, Waiters};

use self::claim::{Claim, IDLE_RETURN_DELAY, Waiter};
use super::{CONTENTION_PERIOD, Grant, HolderReport, MAX_SEQ};
use crate::limits::requests::RequestId;

/// Maximum number of concurrently claimed keys. No permits are requested for further keys.
const MAX_CLAIMS: usize = 1 << 19;
/// Above this number of keys, an unused key keeps no spare permits.
const MAX_CLAIMS_WITH_SPARES: usize = 1 << 17;
/// Interval at which all held permits are reported again.
pub const REFRESH_INTERVAL: Duration = Duration::from_secs(30);
/// How long a permit is reserved for the request that was granted it.
const RESERVATION_TIMEOUT: Duration = Duration::from_millis(10);

/// This node's permit claims for all keys.
#[derive(Debug, Default)]
pub struct Borrower {
    claims: HashMap<CapKey, Claim>,
    /// Sequence number shared by all keys.
    seq: u64,
    dirty: VecDeque<CapKey>,
    timers: BinaryHeap<Reverse<(Instant, CapKey)>>,
    /// Round-robin queue of keys to report again, each with its claim's `created_seq`. Entries for
    /// finished claims are dropped when they reach the front.
    refreshes: VecDeque<(CapKey, u64)>,
}

/// Effects of a grant.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct GrantResult {
    /// Permits to add.
    pub permits: u32,
    /// The limit that the permits belong to.
    pub cap: u32,
    /// Requests that receive a permit.
    pub granted: Vec<RequestId>,
    /// Requests that are rejected.
    pub rejected: Vec<RequestId>,
    /// The round-trip time to the owner, if it can be measured.
    pub round_trip: Option<Duration>,
}

impl Borrower {
    /// Marks `key` dirty because its permit usage or its queue has changed.
    pub fn mark_changed(&mut self, key: CapKey, usage: Option<PermitUsage>, has_queue: bool) {
        if let Some(usage) = usage
            && (usage.held > 0 || has_queue)
        {
            self.claim_or_insert(key, usage.cap);
        }
        self.mark_dirty(key);
    }

    /// Records the queued connections of `key`, and whether it belongs to a rule or backend.
    pub fn set_queue(&mut self, key: CapKey, is_long_lived: bool, queue: Option<Waiters>) {
        if let Some(claim) = self.claims.get_mut(&key) {
            claim.is_long_lived = is_long_lived;
            claim.queue = queue;
        }
    }

    /// Queues `request` for a permit of `key`. Returns `false` if there are too many keys.
    pub fn enqueue_request(
        &mut self,
        now: Instant,
        key: CapKey,
        cap: u32,
        request: RequestId,
    ) -> bool {
        let enqueued_seq = self.seq;
        let Some(claim) = self.claim_or_insert(key, cap) else { return false };
        claim.cap = cap;
        claim.waiting.push_back(Waiter { request, since: now, enqueued_seq });
        self.mark_dirty(key);
        true
    }

    /// Returns the claim on `key`, whose connection limit is `cap`, unless there are too many keys.
    fn claim_or_insert(&mut self, key: CapKey, cap: u32) -> Option<&mut Claim> {
        if !self.claims.contains_key(&key) && self.claims.len() < MAX_CLAIMS {
            self.seq += 1;
            self.claims.insert(key, Claim { created_seq: self.seq, cap, ..Claim::default() });
            self.refreshes.push_back((key, self.seq));
        }
        self.claims.get_mut(&key)
    }

    fn mark_dirty(&mut self, key: CapKey) {
        if let Some(claim) = self.claims.get_mut(&key)
            && !std::mem::replace(&mut claim.dirty, true)
        {
            self.dirty.push_back(key);
        }
    }

    /// Marks all keys dirty because their owners may have changed.
    pub fn mark_all_dirty(&mut self) {
        let keys: Vec<CapKey> = self.claims.keys().copied().collect();
        keys.into_iter().for_each(|key| self.mark_dirty(key));
    }

    /// Takes the next dirty key.
    pub fn next_dirty(&mut self) -> Option<CapKey> {
        let key = self.dirty.pop_front()?;
        if let Some(claim) = self.claims.get_mut(&key) {
            claim.dirty = false;
        }
        Some(key)
    }

    /// Whether any key is dirty.
    pub fn has_dirty(&self) -> bool {
        !self.dirty.is_empty()
    }

    /// When the next timer is due.
    pub fn next_deadline(&self) -> Option<Instant> {
        self.timers.peek().map(|Reverse((at, _))| *at)
    }

    /// Marks the keys whose timers have expired as dirty.
    pub fn expire_timers(&mut self, now: Instant) {
        while let Some(&Reverse((at, key))) = self.timers.peek()
            && at <= now
        {
            self.timers.pop();
            // The heap keeps timers that were replaced by earlier ones, and those are skipped.
            if let Some(claim) = self.claims.get_mut(&key)
                && claim.timer == Some(at)
            {
                claim.timer = None;
                self.mark_dirty(key);
            }
        }
    }

    /// Schedules reports for the keys that are due within `period`, so that every key is reported
    /// once per [`REFRESH_INTERVAL`].
    pub fn schedule_refreshes(&mut self, period: Duration) {
        let fraction = period.as_secs_f64() / REFRESH_INTERVAL.as_secs_f64();
        for _ in 0..(self.refreshes.len() as f64 * fraction).ceil() as usize {
            let Some((key, created_seq)) = self.refreshes.pop_front() else { return };
            if let Some(claim) = self.claims.get_mut(&key)
                && claim.created_seq == created_seq
            {
                claim.must_report |= claim.last_report.held > 0;
                self.refreshes.push_back((key, created_seq));
                self.mark_dirty(key);
            }
        }
    }

    /// Removes and returns the requests waiting on `key`. Used when no owner is responsive.
    pub fn take_waiters(&mut self, key: CapKey) -> Vec<RequestId> {
        let waiting = self.claims.get_mut(&key).map(|claim| std::mem::take(&mut claim.waiting));
        waiting.into_iter().flatten().map(|waiter| waiter.request).collect()
    }

    /// Returns how many permits of `key` to keep, or `None` if none should be returned to the
    /// owner. Idle permits are returned immediately if other nodes are waiting, and otherwise after
    /// a delay. Also drops waiting requests that fail `is_pending`. Call this before reporting the
    /// key.
    pub fn permits_to_keep(
        &mut self,
        now: Instant,
        key: CapKey,
        usage: &PermitUsage,
        is_pending: impl Fn(RequestId) -> bool,
    ) -> Option<u32> {
        let too_many_claims = self.claims.len() > MAX_CLAIMS_WITH_SPARES;
        let claim = self.claims.get_mut(&key)?;
        claim.waiting.retain(|waiter| is_pending(waiter.request));
        claim.update_usage(now, usage);
        claim.eager_until = claim.eager_until.filter(|deadline| *deadline > now);
        let (needed, spare_count) = claim.needed_and_spare(now, usage);
        let keep = needed + spare_count;
        // Tolerating twice the spares avoids returning permits after every small drop in usage.
        let has_excess = usage.held > needed + 2 * spare_count;
        if spare_count == 0 || too_many_claims && needed == 0 {
            claim.idle_since = None;
            return (usage.held > needed).then_some(needed);
        }
        if !has_excess {
            claim.idle_since = None;
        } else if now >= *claim.idle_since.get_or_insert(now) + IDLE_RETURN_DELAY {
            claim.idle_since = None;
            return Some(keep);
        }
        None
    }

    /// Applies a permit grant from `owner`, and returns the new permits and the waiting requests
    /// that are now granted or rejected. Returns `None` if this node does not track `key`, or does
    /// not consider `owner` to be one of the key's owners.
    pub fn receive(
        &mut self,
        now: Instant,
        key: CapKey,
        owner: Actor,
        grant: &Grant,
        usage: &PermitUsage,
    ) -> Option<GrantResult> {
        let claim = self.claims.get_mut(&key)?;
        let owner_index = claim.owners.iter().position(|known| *known == Some(owner))?;
        // A forged datagram can give the owner an epoch or sequence number that this node never
        // sent. The owner would then discard real reports as stale, so start a later epoch.
        let reported = (claim.epoch, claim.last_report.seq);
        if (grant.epoch, grant.seq) > reported && grant.epoch.max(grant.seq) < MAX_SEQ {
            self.seq = self.seq.max(grant.epoch).max(grant.seq) + 1;
            (claim.epoch, claim.taken, claim.acked) = (self.seq, [0; 2], [0; 2]);
            (claim.reported_taken, claim.must_report) = ([0; 2], true);
            self.mark_dirty(key);
            return Some(GrantResult::default());
        }
        if grant.epoch != claim.epoch || grant.seq > claim.last_report.seq {
            return Some(GrantResult::default());
        }
        let mut result = GrantResult { cap: claim.cap, ..GrantResult::default() };
        // Only the first reply to a report that was not retried measures the round trip.
        if grant.seq == claim.last_report.seq
            && claim.acked[owner_index] < grant.seq
            && claim.retries == 0
        {
            result.round_trip = claim.reported_at.map(|at| now.saturating_duration_since(at));
        }
        claim.acked[owner_index] = claim.acked[owner_index].max(grant.seq);
        // `granted` is cumulative and wraps, so a repeated or older grant adds nothing.
        let new_permits = grant.granted.wrapping_sub(claim.taken[owner_index]);
        if new_permits as i32 > 0 {
            claim.taken[owner_index] = grant.granted;
            result.permits = new_permits;
        }
        if grant.contended {
            claim.eager_until = Some(now + CONTENTION_PERIOD);
        }
        if let Some(number) = grant.recall {
            claim.recall_numbers[owner_index] = number;
            claim.must_report = true;
        }
        if owner_index == 0 {
            claim.rival = grant.rival.map(|rival| rival.to_rank(now));
            claim.unacked_since = None;
        }
        claim.update_usage(now, usage);
        let free = usage.held.saturating_add(result.permits) - usage.used;
        // Queued connections are ahead of all requests.
        let free = free.saturating_sub(claim.reserved).saturating_sub(claim.queued());
        for _ in 0..free {
            let Some(waiter) = claim.waiting.pop_front() else { break };
            claim.reserved += 1;
            // A busy worker can miss its reservation, and then finds the permit among the spares.
            claim.last_arrival = Some(now);
            claim.reserved_until = Some(now + RESERVATION_TIMEOUT);
            result.granted.push(waiter.request);
        }
        // A request that arrived after the acknowledged report may still get a permit. An owner
        // that has suspended lending sends neither `full` nor `contended`.
        let is_rejected = |waiter: &Waiter| {
            let waited_too_long =
                now.saturating_duration_since(waiter.since) >= claim.contention_timeout();
            waiter.enqueued_seq < grant.seq && (grant.full || grant.contended && waited_too_long)
        };
        let rejected_count = claim.waiting.partition_point(is_rejected);
        result.rejected.extend(claim.waiting.drain(..rejected_count).map(|waiter| waiter.request));
        // The owner has closed its request, so the remaining waiters need a new one.
        claim.must_report |= grant.full && !claim.waiting.is_empty();
        self.mark_dirty(key);
        Some(result)
    }

    /// Returns whether other nodes are waiting for permits of `key`, so that released permits must
    /// be returned immediately ("eager"). Returns `None` if that has not changed since the last
    /// call.
    pub fn take_eager_change(&mut self, key: CapKey) -> Option<bool> {
        let claim = self.claims.get_mut(&key)?;
        let eager = claim.eager_until.is_some();
        (std::mem::replace(&mut claim.store_eager, eager) != eager).then_some(eager)
    }

    /// Returns the rank that a local waiter must have in order to get a released permit of `key`.
    pub fn rival(&self, now: Instant, key: CapKey) -> Option<Rank> {
        self.claims.get(&key)?.effective_rival(now)
    }

    /// Whether connections on any node wait for this node's reports on a long-lived `key`.
    pub fn is_urgent(&self, key: CapKey) -> bool {
        self.claims.get(&key).is_some_and(|claim| {
            claim.is_long_lived && (claim.eager_until.is_some() || !claim.waiting.is_empty())
        })
    }

    /// Returns the limit of a claimed key.
    pub fn cap(&self, key: CapKey) -> Option<u32> {
        self.claims.get(&key).map(|claim| claim.cap)
    }

    /// Returns a report of zero permits, for an owner that still lends a key this node no longer
    /// uses.
    pub fn empty_report(&mut self) -> HolderReport {
        self.seq += 1;
        HolderReport { epoch: self.seq, seq: self.seq, ..HolderReport::default() }
    }

    /// Whether there is a claim on `key`.
    pub fn has_claim(&self, key: CapKey) -> bool {
        self.claims.contains_key(&key)
    }

    /// Returns the number of claimed keys.
    pub fn len(&self) -> usize {
        self.claims.len()
    }

    /// Whether there are no claims.
    pub fn is_empty(&self) -> bool {
        self.claims.is_empty()
    }
}

#[cfg(test)]
mod tests;
