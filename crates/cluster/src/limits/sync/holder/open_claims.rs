//! The claims that this node has open, and their timers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use tidegate_base::common::{Actor, KeyHash, LimitId};
use tidegate_limits::cluster_api::{TokenOutcome, TokenUse};
use tidegate_limits::{OwnerReply, UsageReport};

use crate::limits::claim::Claim;
use crate::limits::requests::RequestId;
use crate::limits::{LimitedKey, SeededMap, seeded_map};
use crate::wire::usage::{ClaimRow, LimitInfo};

#[derive(Debug)]
pub(super) struct Claims {
    /// Each claim, and its entry in `timers`.
    pub(super) open: SeededMap<LimitedKey, (Box<Claim>, Option<Instant>)>,
    /// Claims that have changed since they were last advanced, possibly with duplicates.
    pub(super) changed: Vec<LimitedKey>,
    pub(super) timers: BTreeSet<(Instant, LimitedKey)>,
    pub(super) replies: Vec<(RequestId, OwnerReply)>,
    /// The claims that may have a deferred copy for each node.
    deferred_copies: BTreeMap<Actor, Vec<LimitedKey>>,
}

impl Claims {
    pub(super) fn new(seed: u64) -> Self {
        Claims {
            open: seeded_map(seed),
            changed: Vec::new(),
            timers: BTreeSet::new(),
            replies: Vec::new(),
            deferred_copies: BTreeMap::new(),
        }
    }

    /// Whether the owners may lack any token that was spent from a lease.
    pub(super) fn owe_leased_tokens(&self) -> bool {
        self.open.values().any(|(claim, _)| claim.owes_leased_tokens(None))
    }

    /// Whether `owner` may lack a token of `key` that was spent from its lease.
    pub(super) fn owes_leased_tokens(&self, key: LimitedKey, owner: Actor) -> bool {
        self.open.get(&key).is_some_and(|(claim, _)| claim.owes_leased_tokens(Some(owner)))
    }

    /// Reports the tokens that were spent from the lease of `key` without a further delay.
    pub(super) fn hasten_report(&mut self, key: LimitedKey) {
        if self.open.get_mut(&key).is_some_and(|(claim, _)| claim.hasten_report()) {
            self.changed.push(key);
        }
    }

    /// Like [`Claims::hasten_report`], for all keys.
    pub(super) fn hasten_all_reports(&mut self) {
        for (key, (claim, _)) in &mut self.open {
            if claim.hasten_report() {
                self.changed.push(*key);
            }
        }
    }

    /// Lists the deferred copies of `key` for [`Claims::hasten_copies`].
    pub(super) fn list_deferred_copies(&mut self, key: LimitedKey) {
        let Some((claim, _)) = self.open.get(&key) else { return };
        for node in claim.deferred_nodes() {
            self.deferred_copies.entry(node).or_default().push(key);
        }
    }

    /// Makes the deferred copies for `node` due, because they need no datagram of their own now.
    pub(super) fn hasten_copies(&mut self, node: Actor) {
        let Some(keys) = self.deferred_copies.get_mut(&node) else { return };
        for key in keys.drain(..) {
            if self.open.get_mut(&key).is_some_and(|(claim, _)| claim.hasten_copy(node)) {
                self.changed.push(key);
            }
        }
    }

    /// Forgets the listed copies that have been sent at their usual time.
    pub(super) fn prune_deferred_copies(&mut self) {
        let is_deferred = |key: &LimitedKey| {
            self.open.get(key).is_some_and(|(claim, _)| claim.deferred_nodes().next().is_some())
        };
        self.deferred_copies.retain(|_, keys| {
            keys.retain(is_deferred);
            !keys.is_empty()
        });
    }

    /// Records that the lease of `key` is recalled. Returns whether the key has a claim.
    pub(super) fn record_recall(&mut self, key: LimitedKey) -> bool {
        let Some((claim, _)) = self.open.get_mut(&key) else { return false };
        claim.record_recall();
        self.changed.push(key);
        true
    }

    /// Whether all requests are decided, and the owners have all usage.
    pub(super) fn are_reported(&self) -> bool {
        self.open.values().all(|(claim, _)| claim.is_reported())
    }

    pub(super) fn has_work(&self) -> bool {
        !self.changed.is_empty() || !self.replies.is_empty()
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.timers.first().map(|(at, _)| *at)
    }

    /// Returns the claim on the key of `report`, which is created if needed, and schedules it.
    pub(super) fn get_or_create(&mut self, now: Instant, report: UsageReport) -> &mut Claim {
        let key = (report.limit, report.key);
        self.changed.push(key);
        &mut self.open.entry(key).or_insert_with(|| (Box::new(Claim::new(now, report)), None)).0
    }

    /// Adds an outcome to its claim. A token from a lease only sets the claim's timer, unless a
    /// response waits for its report.
    pub(super) fn record_outcome(&mut self, now: Instant, outcome: TokenOutcome) {
        let TokenUse::Leased { report_at, is_awaited: false } = outcome.token else {
            return self.get_or_create(now, outcome.report).record_outcome(outcome);
        };
        let key = (outcome.report.limit, outcome.report.key);
        let (claim, timer) = self
            .open
            .entry(key)
            .or_insert_with(|| (Box::new(Claim::new(now, outcome.report)), None));
        claim.record_outcome(outcome);
        if timer.is_none_or(|at| report_at < at) {
            if let Some(at) = timer.replace(report_at) {
                self.timers.remove(&(at, key));
            }
            self.timers.insert((report_at, key));
        }
    }

    /// Schedules the claim on `key` after a response.
    pub(super) fn finish_response(&mut self, now: Instant, key: LimitedKey) {
        match self.open.get(&key) {
            Some((claim, _)) if claim.may_need_rows(now) => self.changed.push(key),
            _ => self.reschedule(now, key),
        }
    }

    /// Marks the claims whose timers have expired as changed.
    pub(super) fn fire_timers(&mut self, now: Instant) {
        while let Some(&(at, key)) = self.timers.first()
            && at <= now
        {
            self.timers.pop_first();
            self.changed.push(key);
            if let Some((_, timer)) = self.open.get_mut(&key) {
                *timer = None;
            }
        }
    }

    /// Lets the waiting requests for `key` try again without a pause.
    pub(super) fn retry_now(&mut self, now: Instant, key: LimitedKey) {
        if let Some((claim, _)) = self.open.get_mut(&key) {
            claim.retry_at = now;
            self.changed.push(key);
        }
    }

    /// Moves the claims of limits whose ID has changed. `aliases` maps old IDs to new ones.
    pub(super) fn rename_limits(&mut self, aliases: &BTreeMap<LimitId, LimitId>) {
        let renamed = |old: &LimitedKey| Some((*old, (*aliases.get(&old.0)?, old.1)));
        for (old, new) in self.open.keys().filter_map(renamed).collect::<Vec<_>>() {
            if !self.open.contains_key(&new)
                && let Some((mut claim, timer)) = self.open.remove(&old)
            {
                timer.map(|at| self.timers.remove(&(at, old)));
                claim.set_limit_id(new.0);
                self.open.insert(new, (claim, None));
                self.changed.push(new);
            }
        }
    }

    /// Adjusts the tokens left that each claim has cached, by adding `offset(limit)`.
    pub(super) fn shift_levels(&mut self, offset: impl Fn(LimitId) -> f32) {
        for ((limit, _), (claim, _)) in &mut self.open {
            claim.report.level = claim.report.level.map(|level| level + offset(*limit));
        }
    }

    /// Postpones the timeouts of all token requests by the time that this node was stalled.
    pub(super) fn postpone(&mut self, stall: Duration) {
        self.open.values_mut().for_each(|(claim, _)| claim.postpone(stall));
    }

    /// Records that token request `seq` to the node `to` failed, and schedules its keys for a
    /// retry.
    pub(super) fn record_failure(
        &mut self,
        (to, seq): (Actor, u32),
        limit: &LimitInfo,
        rows: &[ClaimRow],
    ) {
        for key in rows.iter().map(|row| key_of(limit, row)) {
            if let Some((claim, _)) = self.open.get_mut(&key) {
                claim.record_failure(to, seq);
                self.changed.push(key);
            }
        }
    }

    /// Sets the claim's timer, or removes the claim if it is finished.
    pub(super) fn reschedule(&mut self, now: Instant, key: LimitedKey) {
        let Some((claim, timer)) = self.open.get_mut(&key) else { return };
        let deadline = claim.next_deadline(now);
        // An early timer is harmless, and cheaper than moving it after every message.
        if timer.is_some() && *timer <= deadline {
            return;
        }
        if let Some(at) = std::mem::replace(timer, deadline) {
            self.timers.remove(&(at, key));
        }
        match deadline {
            Some(at) => _ = self.timers.insert((at, key)),
            None => _ = self.open.remove(&key),
        }
    }
}

pub(super) fn key_of(limit: &LimitInfo, row: &ClaimRow) -> LimitedKey {
    (LimitId(limit.id), KeyHash::from_be_bytes(row.key))
}
