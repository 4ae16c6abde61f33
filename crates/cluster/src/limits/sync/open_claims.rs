//! The claims that this node has open, and their timers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use tidegate_base::common::{Actor, KeyHash, LimitId};
use tidegate_limits::{OwnerReply, UsageReport};

use crate::limits::LimitedKey;
use crate::limits::claim::Claim;
use crate::limits::requests::RequestId;
use crate::wire::usage::{ClaimRow, LimitInfo};

#[derive(Debug, Default)]
pub(super) struct Claims {
    /// Each claim, and its entry in `timers`.
    pub(super) open: BTreeMap<LimitedKey, (Claim, Option<Instant>)>,
    /// Claims that have changed since they were last advanced.
    pub(super) changed: BTreeSet<LimitedKey>,
    pub(super) timers: BTreeSet<(Instant, LimitedKey)>,
    /// When the next batch of admissions is reported.
    pub(super) next_report: Option<Instant>,
    pub(super) replies: Vec<(RequestId, OwnerReply)>,
}

impl Claims {
    /// Whether all requests are decided, and the owners have all usage.
    pub(super) fn are_reported(&self) -> bool {
        self.open.values().all(|(claim, _)| claim.has_only_holds())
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
        self.changed.insert(key);
        &mut self.open.entry(key).or_insert_with(|| (Claim::new(now, report), None)).0
    }

    /// Lets the waiting requests for `key` try again without a pause.
    pub(super) fn retry_now(&mut self, now: Instant, key: LimitedKey) {
        if let Some((claim, _)) = self.open.get_mut(&key) {
            claim.retry_at = now;
            self.changed.insert(key);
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
                self.changed.insert(new);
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
                self.changed.insert(key);
            }
        }
    }

    /// Sets the claim's timer, or removes the claim if it is finished.
    pub(super) fn reschedule(&mut self, now: Instant, key: LimitedKey) {
        let Some((claim, timer)) = self.open.get_mut(&key) else { return };
        let deadline = claim.next_deadline(now);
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
