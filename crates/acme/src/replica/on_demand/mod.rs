//! The on-demand names of a replica. A record itself says that its name is managed on demand.
//!
//! There can be many such names, so nothing frequent visits all of them. Their digests are updated
//! with each change, and an entry without upcoming work is dormant: only a sweep examines it.

use std::sync::Arc;

use super::{Replica, digest, hash_settings};
use crate::budget::{Attempt, OrderBudget};
use crate::entry::{Entry, Managed};
use crate::message::OnDemandDigest;
use crate::order::ChallengeKind;
use crate::plan::{AcmePlan, IssuerPlan, OrderLimits};
use crate::record::{HOUR_MS, ORDER_WINDOW_MS, RecordId, RecordKey, Version};
use crate::schedule::Settings;
use crate::status::{CertificateStatus, OnDemandCounts};

/// The number of digests. Peers exchange the versions only of the buckets that differ.
const BUCKETS: usize = 64;
const SWEEP_INTERVAL_MS: u64 = 10_000;
/// An entry is active if its next task is due within this time.
const HORIZON_MS: u64 = 2 * SWEEP_INTERVAL_MS;
/// A new name that has not started its order within this time is waiting for the CA.
const START_TIMEOUT_MS: u64 = 10_000;
/// A name with more failed validations than this has its own problem, such as a wrong DNS record.
const MAX_RECENT_FAILURES: u32 = 5;

/// The settings and the totals of the on-demand entries.
#[derive(Debug)]
pub(super) struct OnDemandSet {
    managed: Managed,
    limits: OrderLimits,
    buckets: [u64; BUCKETS],
    /// The number of names that are not deleted.
    names: usize,
    swept_ms: u64,
}

impl OnDemandSet {
    /// Makes `entry` an on-demand entry if its record says so, unless its name is configured.
    pub(super) fn add(&mut self, id: RecordId, entry: &mut Entry) {
        let Some(demand) = &entry.record.on_demand else { return };
        if entry.managed.is_some() || entry.record.key.directory != self.managed.issuer.directory {
            return;
        }
        entry.is_on_demand = true;
        if demand.deleted_until_ms.is_none() {
            entry.managed = Some(self.managed.clone());
            self.names += 1;
        }
        self.toggle(id, entry);
    }

    /// Reverses [`OnDemandSet::add`].
    pub(super) fn remove(&mut self, id: RecordId, entry: &mut Entry) {
        if std::mem::take(&mut entry.is_on_demand) {
            self.names -= usize::from(entry.managed.take().is_some());
            self.toggle(id, entry);
        }
    }

    /// Adds `entry` to the digest of its bucket, or removes it. With XOR, both are the same
    /// operation.
    fn toggle(&mut self, id: RecordId, entry: &Entry) {
        self.buckets[bucket(id)] ^= digest(std::iter::once((id, entry)));
    }
}

impl Replica {
    /// The CA for on-demand names, if they are enabled.
    pub fn on_demand_directory(&self) -> Option<&str> {
        Some(&self.on_demand.as_ref()?.managed.issuer.directory)
    }

    /// All on-demand entries, including those of deleted names.
    pub fn on_demand_entries(&self) -> impl Iterator<Item = (RecordId, &Entry)> {
        let dormant = self.dormant.iter().map(|(id, entry)| (*id, &**entry));
        self.all().filter(|(_, entry)| entry.is_on_demand).chain(dormant)
    }

    /// The entry of the on-demand name `name`, unless it is deleted.
    pub fn on_demand_entry(&self, name: &str) -> Option<&Entry> {
        let key = RecordKey::certificate(self.on_demand_directory()?, name);
        self.get(key.id()).filter(|entry| entry.demand().is_some() && entry.record.key == key)
    }

    /// The number of on-demand names.
    pub fn on_demand_len(&self) -> usize {
        self.on_demand.as_ref().map_or(0, |set| set.names)
    }

    /// The cluster's recent orders at the CA of the on-demand names.
    pub fn order_budget(&self, now_ms: u64) -> OrderBudget {
        let Some(set) = &self.on_demand else { return OrderBudget::default() };
        OrderBudget::new(set.limits, self.records_at(&set.managed.issuer.directory), now_ms)
    }

    /// Whether the limits leave an order for a visitor's new name. Names that were just approved
    /// count as orders, but names that wait for the CA or for a limit do not.
    pub fn has_order_for_new_name(&self, now_ms: u64) -> bool {
        let starting = self.entries.values().filter(|entry| is_about_to_order(entry, now_ms));
        self.order_budget(now_ms).allows(false, Attempt::Regular, starting.count() + 1)
    }

    /// The status of the configured or on-demand name `name`.
    pub fn status_of(&self, name: &str, now_ms: u64) -> Option<CertificateStatus> {
        let mut known = self.by_name.get(name).into_iter().flatten().filter_map(|id| self.get(*id));
        let entry = known.find(|entry| entry.managed.is_some()).or(self.on_demand_entry(name))?;
        let key = &entry.record.key;
        let served = if entry.is_on_demand { Some(entry) } else { self.best(key, now_ms) };
        entry.status(self.account(&key.directory), served, now_ms)
    }

    /// The digests to send to a peer.
    pub fn on_demand_digest(&self) -> Option<OnDemandDigest> {
        let account = RecordKey::account(self.on_demand_directory()?).id();
        Some(OnDemandDigest { account, buckets: self.on_demand.as_ref()?.buckets.to_vec() })
    }

    /// The versions in the buckets that differ from those of a peer with the same CA.
    pub fn on_demand_index(&self, peer: &OnDemandDigest) -> Vec<(RecordId, Version)> {
        let Some(local) = self.on_demand_digest() else { return Vec::new() };
        if local.account != peer.account || local.buckets == peer.buckets {
            return Vec::new();
        }
        self.on_demand_entries()
            .filter(|(id, _)| local.buckets.get(bucket(*id)) != peer.buckets.get(bucket(*id)))
            .map(|(id, entry)| (id, entry.record.version()))
            .collect()
    }

    /// Whether the record `id` is unknown, or older than `version`.
    pub fn lacks(&self, id: RecordId, version: Version) -> bool {
        self.get(id).is_none_or(|entry| entry.record.version() < version)
    }

    /// The status of each on-demand name, and whether it is denied.
    pub fn on_demand_statuses(&self, now_ms: u64) -> Vec<(CertificateStatus, bool)> {
        let account = self.on_demand_directory().and_then(|directory| self.account(directory));
        let status = |(_, entry): (RecordId, &Entry)| {
            Some((entry.status(account, Some(entry), now_ms)?, entry.demand()?.is_denied))
        };
        self.on_demand_entries().filter_map(status).collect()
    }

    /// Counts the on-demand names by state.
    pub fn on_demand_counts(&self, now_ms: u64) -> OnDemandCounts {
        let mut counts = OnDemandCounts::default();
        for (_, entry) in self.on_demand_entries() {
            let Some(demand) = entry.demand() else { continue };
            counts.background += usize::from(entry.record.is_background());
            if entry.certificate.is_some() {
                counts.recently_issued +=
                    usize::from(entry.record.orders_within(HOUR_MS, now_ms) > 0);
            } else {
                counts.recently_failed += usize::from(has_failed_recently(entry, now_ms));
            }
            match entry.validity() {
                None => counts.pending += 1,
                Some(validity) if validity.not_after_ms <= now_ms => counts.expired += 1,
                Some(_) if demand.is_denied => counts.denied += 1,
                Some(_) if entry.record.backoff.is_some() => counts.renewal_failed += 1,
                Some(_) => counts.valid += 1,
            }
        }
        counts
    }

    /// Periodically decides which entries are dormant, and drops the old records of deleted names.
    pub(super) fn sweep(&mut self, now_ms: u64) {
        let Some(set) = &mut self.on_demand else { return };
        if set.swept_ms.abs_diff(now_ms) < SWEEP_INTERVAL_MS {
            return;
        }
        set.swept_ms = now_ms;
        for (id, mut entry) in self.dormant.extract_if(|_, entry| is_obsolete(entry, now_ms)) {
            set.remove(id, &mut entry);
        }
        let waking = self.dormant.extract_if(|_, entry| !may_rest(entry, now_ms));
        self.entries.extend(waking.map(|(id, entry)| (id, *entry)));
        let resting = self.entries.extract_if(|_, entry| may_rest(entry, now_ms));
        self.dormant.extend(resting.map(|(id, entry)| (id, Box::new(entry))));
        self.entries.shrink_to_fit();
    }

    /// Makes all on-demand entries active and unmanaged, and returns their previous settings.
    pub(super) fn release_on_demand(&mut self) -> Option<Settings> {
        let mut set = self.on_demand.take()?;
        self.entries.extend(self.dormant.drain().map(|(id, entry)| (id, *entry)));
        for (id, entry) in &mut self.entries {
            set.remove(*id, entry);
        }
        Some(set.managed.settings)
    }

    /// Manages the on-demand records with the settings of `plan`.
    pub(super) fn manage_on_demand(
        &mut self,
        plan: &AcmePlan,
        previous: Option<Settings>,
        now_ms: u64,
    ) {
        let Some(issuer) = on_demand_issuer(plan) else { return };
        let hash = hash_settings(&issuer);
        let unchanged = previous.filter(|settings| settings.hash == hash);
        let settings = unchanged.unwrap_or(Settings { hash, since_ms: now_ms });
        let managed = Managed { issuer: Arc::new(issuer), settings };
        let limits = plan.on_demand.as_ref().map(|plan| plan.order_limits).unwrap_or_default();
        let mut set = OnDemandSet { managed, limits, buckets: [0; BUCKETS], names: 0, swept_ms: 0 };
        for (id, entry) in &mut self.entries {
            set.add(*id, entry);
        }
        self.on_demand = Some(set);
    }
}

/// The issuer settings for on-demand names. A customer's zone is rarely writable, so dns-01 is kept
/// only if it is the sole challenge type.
fn on_demand_issuer(plan: &AcmePlan) -> Option<IssuerPlan> {
    let mut issuer = IssuerPlan::clone(&plan.on_demand.as_ref()?.issuer);
    if issuer.challenges != [ChallengeKind::Dns01] {
        issuer.challenges.retain(|kind| *kind != ChallengeKind::Dns01);
        issuer.dns = None;
    }
    Some(issuer)
}

/// Whether `entry` can be dormant until the next sweep. That requires an on-demand entry with no
/// task due soon, no TXT value to remove, no active `Retry-After`, and no recent order that
/// counts against a limit.
fn may_rest(entry: &Entry, now_ms: u64) -> bool {
    let record = &entry.record;
    entry.is_on_demand
        && entry.seen_ms <= now_ms
        && record.txt_values.is_empty()
        && record.orders_within(ORDER_WINDOW_MS, now_ms) == 0
        && record.backoff.as_ref().is_none_or(|backoff| backoff.not_before_ms <= now_ms)
        && entry.next_task(now_ms).is_none_or(|(_, due_ms)| due_ms > now_ms + HORIZON_MS)
}

fn is_about_to_order(entry: &Entry, now_ms: u64) -> bool {
    let (record, Some(demand)) = (&entry.record, entry.demand()) else { return false };
    record.certificate.is_none()
        && record.backoff.is_none()
        && !record.is_background()
        && !record.has_first_order_in_flight()
        && demand.postponed_until_ms <= now_ms
        && demand.used_ms.abs_diff(now_ms) < START_TIMEOUT_MS
}

fn has_failed_recently(entry: &Entry, now_ms: u64) -> bool {
    entry.backoff(now_ms).is_some_and(|backoff| {
        backoff.slow_count <= MAX_RECENT_FAILURES
            && now_ms < backoff.not_before_ms.max(backoff.at_ms + HOUR_MS)
    })
}

/// Whether `entry` records a deletion that no longer needs to be remembered.
fn is_obsolete(entry: &Entry, now_ms: u64) -> bool {
    let until_ms = entry.record.on_demand.as_ref().and_then(|demand| demand.deleted_until_ms);
    until_ms.is_some_and(|until_ms| until_ms <= now_ms)
}

fn bucket(id: RecordId) -> usize {
    (id.0 % BUCKETS as u64) as usize
}

#[cfg(test)]
mod tests;
