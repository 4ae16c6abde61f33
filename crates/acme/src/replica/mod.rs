//! A node's copy of the records. It does no I/O and reads no clock.

mod agenda;
mod on_demand;
mod spares;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use tidegate_base::common::stable_hash;

pub use self::agenda::Agenda;
use self::on_demand::OnDemandSet;
use crate::certificates::{CertificateError, LoadedCertificate};
use crate::entry::{Entry, Managed, Task};
use crate::plan::{AcmePlan, DnsProvider, IssuerPlan, MAX_NAMES};
use crate::record::{Record, RecordId, RecordKey, Version};
use crate::schedule::Settings;
use crate::status::CertificateStatus;

/// How long a record that this node does not manage is kept after its last change. Until then, the
/// node serves the record's challenge on behalf of its peers.
const UNMANAGED_TTL_MS: u64 = 3_600_000;
/// Beyond this number of records, those that this node does not manage are ignored.
const MAX_RECORDS: usize = 4 * MAX_NAMES;

/// The records that a node knows.
#[derive(Debug, Default)]
pub struct Replica {
    entries: HashMap<RecordId, Entry>,
    /// The on-demand entries without upcoming work, which are not in `entries`.
    dormant: HashMap<RecordId, Box<Entry>>,
    on_demand: Option<OnDemandSet>,
    /// The records of each name, one per directory. It may omit on-demand records.
    by_name: HashMap<String, Vec<RecordId>>,
}

impl Replica {
    /// Manages exactly the names of `plan` and their accounts. Returns the newly managed keys.
    pub fn configure(&mut self, plan: &AcmePlan, now_ms: u64) -> Vec<RecordKey> {
        let on_demand_settings = self.release_on_demand();
        let (mut wanted, mut added) = (HashSet::new(), Vec::new());
        for (name, issuer) in &plan.names {
            let account = RecordKey::account(&issuer.directory);
            for key in [account, RecordKey::certificate(&issuer.directory, name)] {
                if wanted.insert(key.id()) && self.manage(&key, issuer, now_ms) {
                    added.push(key);
                }
            }
        }
        // On-demand names need an account even if no name is listed.
        if let Some(on_demand) = &plan.on_demand {
            let account = RecordKey::account(&on_demand.issuer.directory);
            if wanted.insert(account.id()) && self.manage(&account, &on_demand.issuer, now_ms) {
                added.push(account);
            }
        }
        for (_, entry) in self.entries.iter_mut().filter(|(id, _)| !wanted.contains(id)) {
            entry.managed = None;
        }
        self.manage_on_demand(plan, on_demand_settings, now_ms);
        added
    }

    /// Adopts `record` if its version is higher than the known one, and returns whether it was.
    ///
    /// # Errors
    /// The record's certificate is unusable. Nothing changes.
    pub fn merge(&mut self, mut record: Record) -> Result<bool, CertificateError> {
        let id = record.key.id();
        let known = self.get(id);
        let is_wanted = match known {
            Some(known) => {
                known.record.key == record.key && known.record.version() < record.version()
            }
            // The node that admits a name enforces `max_names`.
            None if record.on_demand.is_some() && self.on_demand.is_some() => true,
            None => self.entries.len() < MAX_RECORDS,
        };
        if !is_wanted {
            return Ok(false);
        }
        // Parse the certificate only if it has changed.
        let unchanged = known.filter(|known| known.record.certificate == record.certificate);
        let certificate = match (unchanged, &record.key.name, &record.certificate) {
            (Some(known), ..) => known.certificate.clone(),
            (None, Some(name), Some(obtained)) => {
                Some(Arc::new(LoadedCertificate::parse(name, &obtained.issued)?))
            }
            _ => None,
        };
        // A node that lists the name in `domains` creates the record without this field.
        if record.on_demand.is_none() {
            record.on_demand = known.and_then(|known| known.record.on_demand.clone());
        }
        let same_delays = known.filter(|known| {
            known.record.backoff == record.backoff
                && known.record.renewal == record.renewal
                && known.record.postponed_until() == record.postponed_until()
        });
        // For new delays, the next call to `observe` lowers `u64::MAX` to the current time.
        let seen_ms = same_delays.map_or(u64::MAX, |known| known.seen_ms);
        self.replace(
            id,
            Entry { record, certificate, managed: None, is_on_demand: false, seen_ms },
        );
        Ok(true)
    }

    /// Stores `entry` as an active (not dormant) entry in place of any previous one. It inherits
    /// the issuer settings of a configured name, and the on-demand totals are updated.
    fn replace(&mut self, id: RecordId, mut entry: Entry) {
        let dormant = self.dormant.remove(&id).map(|entry| *entry);
        if let Some(mut previous) = dormant.or_else(|| self.entries.remove(&id)) {
            if let Some(set) = &mut self.on_demand {
                set.remove(id, &mut previous);
            }
            entry.managed = previous.managed;
        }
        if let Some(set) = &mut self.on_demand {
            set.add(id, &mut entry);
        }
        if !entry.is_on_demand {
            self.index_name(&entry.record.key);
        }
        self.entries.insert(id, entry);
    }

    /// Caps the entries' local timestamps at `now_ms`, which dates newly merged entries and
    /// corrects for a clock that has moved backwards. Also runs the sweep of on-demand entries when
    /// it is due. Call it after every change.
    pub fn observe(&mut self, now_ms: u64) {
        for entry in self.entries.values_mut() {
            entry.seen_ms = entry.seen_ms.min(now_ms);
            if let Some(managed) = &mut entry.managed {
                managed.settings.since_ms = managed.settings.since_ms.min(now_ms);
            }
        }
        self.sweep(now_ms);
    }

    /// Returns the old records that this node does not manage, and drops them unless they have a
    /// spare certificate or a TXT value.
    pub fn expire(&mut self, now_ms: u64) -> Vec<RecordId> {
        let mut old = Vec::new();
        for (id, entry) in self.all() {
            // The writer's clock may be behind.
            let changed_ms = entry.record.updated_ms.max(entry.seen_ms);
            if entry.managed.is_none()
                && !entry.is_on_demand
                && changed_ms.saturating_add(UNMANAGED_TTL_MS) < now_ms
            {
                old.push(id);
            }
        }
        for id in &old {
            let entry = &self.entries[id];
            if self.is_spare(entry) || !entry.record.txt_values.is_empty() {
                continue;
            }
            let Some(removed) = self.entries.remove(id) else { continue };
            if let Some(name) = removed.record.key.name
                && let Some(ids) = self.by_name.get_mut(&name)
            {
                ids.retain(|other| other != id);
                if ids.is_empty() {
                    self.by_name.remove(&name);
                }
            }
        }
        old
    }

    /// All entries but the dormant ones, which have no task and no TXT value.
    pub fn all(&self) -> impl Iterator<Item = (RecordId, &Entry)> {
        self.entries.iter().map(|(id, entry)| (*id, entry))
    }

    /// The entry with this ID.
    pub fn get(&self, id: RecordId) -> Option<&Entry> {
        self.entries.get(&id).or_else(|| self.dormant.get(&id).map(|entry| &**entry))
    }

    /// The entry of the account at `directory`.
    pub fn account(&self, directory: &str) -> Option<&Entry> {
        self.get(RecordKey::account(directory).id())
    }

    /// The entries of the configured names and their accounts.
    pub fn managed(&self) -> impl Iterator<Item = (RecordId, &Entry)> {
        self.all().filter(|(_, entry)| entry.managed.is_some() && !entry.is_on_demand)
    }

    /// The versions of the managed records.
    pub fn index(&self) -> Vec<(RecordId, Version)> {
        self.managed().map(|(id, entry)| (id, entry.record.version())).collect()
    }

    /// A hash of [`Replica::index`] that does not depend on its order.
    pub fn digest(&self) -> u64 {
        digest(self.managed())
    }

    /// The managed records of which a peer's `index` has a higher version.
    pub fn outdated(&self, index: &[(RecordId, Version)]) -> Vec<RecordId> {
        let is_outdated = |(id, version): &&(RecordId, Version)| {
            self.get(*id).is_some_and(|e| e.managed.is_some() && e.record.version() < *version)
        };
        index.iter().filter(is_outdated).map(|(id, _)| *id).collect()
    }

    /// The task that is next for `id`, and its time. Certificates wait for their account.
    pub fn next_task(&self, id: RecordId, now_ms: u64) -> Option<(Task, u64)> {
        let entry = self.get(id)?;
        let has_account = self.account(&entry.record.key.directory)?.record.registration.is_some();
        entry.next_task(now_ms).filter(|(task, _)| has_account || *task == Task::Register)
    }

    /// The status of each managed name, sorted by name.
    pub fn statuses(&self, now_ms: u64) -> Vec<CertificateStatus> {
        let status = |(_, entry): (_, &Entry)| {
            let key = &entry.record.key;
            entry.status(self.account(&key.directory), self.best(key, now_ms), now_ms)
        };
        let mut statuses: Vec<_> = self.managed().filter_map(status).collect();
        statuses.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        statuses
    }

    /// The records of one CA, except for the dormant ones.
    fn records_at<'a>(&'a self, directory: &'a str) -> impl Iterator<Item = &'a Record> {
        let records = self.entries.values().map(|entry| &entry.record);
        records.filter(move |record| record.key.directory == directory)
    }

    /// Adds a record to `by_name`.
    fn index_name(&mut self, key: &RecordKey) {
        let Some(name) = &key.name else { return };
        let ids = self.by_name.entry(name.clone()).or_default();
        if !ids.contains(&key.id()) {
            ids.push(key.id());
        }
    }

    /// Sets the issuer of `key`, and returns whether the key was unmanaged before.
    fn manage(&mut self, key: &RecordKey, issuer: &Arc<IssuerPlan>, now_ms: u64) -> bool {
        self.index_name(key);
        let entry = self.entries.entry(key.id()).or_insert_with(|| Entry {
            record: Record::new(key.clone()),
            certificate: None,
            managed: None,
            is_on_demand: false,
            seen_ms: now_ms,
        });
        let (previous, hash) = (entry.managed.take(), hash_settings(issuer));
        let is_new = previous.is_none();
        let unchanged =
            previous.as_ref().map(|managed| managed.settings).filter(|s| s.hash == hash);
        entry.managed = Some(Managed {
            issuer: Arc::clone(issuer),
            settings: unchanged.unwrap_or(Settings { hash, since_ms: now_ms }),
        });
        is_new
    }
}

/// Hashes the IDs and versions of `entries`. XOR makes the result independent of their order.
fn digest<'a>(entries: impl Iterator<Item = (RecordId, &'a Entry)>) -> u64 {
    entries.fold(0, |digest, (id, entry)| {
        digest ^ stable_hash(id.0, entry.record.version().0.map(u64::to_be_bytes).as_flattened())
    })
}

/// Hashes everything that can make an order fail. The path of `ca` is left out, because it differs
/// between nodes.
fn hash_settings(issuer: &IssuerPlan) -> u64 {
    let IssuerPlan { directory: _, ca, email, profile, eab, dns, challenges } = issuer;
    let text = format!("{email:?} {profile:?} {eab:?} {dns:?} {challenges:?}");
    let mut hash = stable_hash(0, text.as_bytes());
    // The `Debug` output hides secrets, so they are hashed separately.
    if let Some(eab) = eab {
        hash = stable_hash(hash, eab.key.expose());
    }
    if let Some(dns) = dns
        && let DnsProvider::Server(server) = &dns.provider
    {
        hash = stable_hash(hash, server.key.expose());
    }
    if let Some(ca) = ca {
        for certificate in ca.der() {
            hash = stable_hash(hash, certificate);
        }
    }
    hash
}

#[cfg(test)]
mod tests;
