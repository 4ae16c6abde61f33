//! Holds reports back until this node has the usage of their keys.
//!
//! Without zones, a key's backup succeeds its owner, and already has the usage. With zones, the
//! successor can be another node of the owner's zone, whose table lacks the key. A level from that
//! table would refill the reporter's bucket. The successor therefore fetches the key first, as it
//! does before it grants a claim.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use super::Owner;
use super::levels::KeyReport;
use crate::limits::LimitedKey;
use crate::limits::owners::{KeyOwners, Owners};
use crate::limits::sync::context::Context;
use crate::limits::sync::former_owners::FormerOwners;

/// Further reports are dropped. A peer that awaits a response repeats its report, and then switches
/// to the backup. This node's own reports, and reports that need no response, are not repeated.
const MAX_HELD_REPORTS: usize = 16_384;
/// Maximum number of fetched keys that are remembered. Beyond it, the set starts again empty.
const MAX_FETCHED_KEYS: usize = 65_536;
/// The handover counts as complete after this time without a change or a copy. Some nodes never learn
/// that they have caught up: a node without limits and an idle node of a large cluster do not query
/// their peers.
const HANDOVER_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval at which failed fetches are started again.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Debug)]
pub(super) struct HeldReports {
    /// The owners before each change since this node last had all of its keys. Empty without zones.
    former_owners: FormerOwners,
    /// When the owners last changed, or a peer last sent copies.
    last_activity: Instant,
    /// The keys fetched since the last change, whose reports need not wait again.
    fetched: BTreeSet<LimitedKey>,
    reports: BTreeMap<LimitedKey, Vec<KeyReport>>,
    count: usize,
    next_retry: Instant,
}

impl HeldReports {
    pub(super) fn new(now: Instant) -> Self {
        HeldReports {
            former_owners: FormerOwners::default(),
            last_activity: now,
            fetched: BTreeSet::new(),
            reports: BTreeMap::new(),
            count: 0,
            next_retry: now,
        }
    }

    /// Holds `report` and returns `true` if its key must be fetched first.
    pub(super) fn hold(&mut self, cx: &mut Context<'_>, now: Instant, report: KeyReport) -> bool {
        if self.former_owners.is_empty() && !cx.tables.owners().has_zones() {
            return false;
        }
        if !self.may_lack_usage(cx, now, &report) || cx.fetch(now, report.key).is_some() {
            return false;
        }
        if self.count < MAX_HELD_REPORTS {
            self.count += 1;
            self.reports.entry(report.key).or_default().push(report);
        }
        true
    }

    /// Whether `report` could make this node send a level of a key that it has not stored all along.
    fn may_lack_usage(&self, cx: &mut Context<'_>, now: Instant, report: &KeyReport) -> bool {
        let (local, (limit, key)) = (cx.tables.local(), report.key);
        let is_settled = self.former_owners.is_empty();
        if is_settled && !report.source.wants_response {
            return false;
        }
        let was_stored =
            |owners: Option<KeyOwners>| owners.is_some_and(|pair| pair.contains(local));
        if !is_settled && self.former_owners.for_key(report.key).all(was_stored) {
            return false;
        }
        let Some(current) = cx.tables.owners().for_key(limit, key) else { return false };
        if current.contains(local) {
            return !is_settled
                && !self.fetched.contains(&report.key)
                && (report.source.wants_response || current.primary == local);
        }
        // The reporter has learned of a change before this node.
        if report.source.wants_response {
            current.iter().for_each(|peer| cx.catch_up.mark_stand_in(now, peer));
        }
        report.source.wants_response
    }

    fn record_fetched(&mut self, key: LimitedKey) {
        // Only the end of a handover releases the set, so it must stay empty outside of one.
        if self.former_owners.is_empty() {
            return;
        }
        if self.fetched.len() == MAX_FETCHED_KEYS {
            self.fetched.clear();
        }
        self.fetched.insert(key);
    }
}

impl Owner {
    /// Records that the owners have changed from `former` to `current`.
    pub(in crate::limits::sync) fn record_former_owners(
        &mut self,
        now: Instant,
        former: &Owners,
        current: &Owners,
    ) {
        let held = &mut self.held;
        if held.former_owners.is_empty() && !former.has_zones() && !current.has_zones() {
            return;
        }
        held.former_owners.push(former.clone());
        held.last_activity = now;
        held.fetched.clear();
    }

    /// Records that a peer has sent copies, so its handover may still be in progress.
    pub(in crate::limits::sync) fn record_copies(&mut self, now: Instant) {
        self.held.last_activity = now;
    }

    /// Fetches moved keys again, because earlier fetches left out a peer that was unresponsive.
    pub(in crate::limits::sync) fn forget_fetched_keys(&mut self) {
        self.held.fetched.clear();
    }

    pub(in crate::limits::sync) fn has_held_reports(&self) -> bool {
        self.held.count > 0
    }

    /// Applies the held reports of `key`, unless its usage is still being fetched.
    pub(in crate::limits::sync) fn release_reports(
        &mut self,
        cx: &mut Context<'_>,
        now: Instant,
        key: LimitedKey,
    ) {
        if !self.held.reports.contains_key(&key) || cx.fetch(now, key).is_none() {
            return;
        }
        self.held.record_fetched(key);
        let reports = self.held.reports.remove(&key).unwrap_or_default();
        self.held.count -= reports.len();
        let Some(meter) = cx.tables.meter(key.0, cx.levels) else { return };
        for report in reports {
            // The key may have been reset in the meantime.
            let reporter = report.source.actor;
            if reporter == cx.tables.local() || !cx.is_outdated(reporter, key.1) {
                self.merge_report(cx, now, &meter, report);
            }
        }
    }

    /// Repeats the fetches that have failed, and ends the wait once the handover is complete.
    pub(in crate::limits::sync) fn review_held_reports(
        &mut self,
        cx: &mut Context<'_>,
        now: Instant,
    ) {
        let is_idle = self.held.former_owners.is_empty() && !self.has_held_reports();
        if is_idle || now < self.held.next_retry {
            return;
        }
        self.held.next_retry = now + RETRY_INTERVAL;
        // An unresponsive member may still have copies to send.
        let is_complete = cx.all_members_respond() && cx.has_caught_up();
        if is_complete || now >= self.held.last_activity + HANDOVER_IDLE_TIMEOUT {
            self.held.former_owners.clear();
            self.held.fetched.clear();
        }
        for key in Vec::from_iter(self.held.reports.keys().copied()) {
            self.release_reports(cx, now, key);
        }
    }
}
