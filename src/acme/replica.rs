//! A node's copy of the records. It does no I/O and reads no clock.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use super::certificates::{CertificateError, LoadedCertificate};
use super::entry::{Entry, Managed, Task};
use super::plan::{AcmePlan, IssuerPlan, MAX_NAMES};
use super::record::{Record, RecordId, RecordKey, Version};
use super::schedule::Settings;
use super::status::CertificateStatus;
use crate::base::stable_hash;

/// How long a record that this node does not manage is kept after its last change. Until then, the
/// node serves the record's challenge on behalf of its peers.
const UNMANAGED_TTL_MS: u64 = 3_600_000;
/// Beyond this number of records, those that this node does not manage are ignored.
const MAX_RECORDS: usize = 2 * MAX_NAMES;

/// The records that a node knows.
#[derive(Debug, Default)]
pub struct Replica {
    entries: HashMap<RecordId, Entry>,
}

/// The tasks at one point in time.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Agenda {
    /// The records with a due task, most urgent first.
    pub due: Vec<RecordId>,
    /// When the next of the other tasks is due.
    pub next_ms: Option<u64>,
}

impl Replica {
    /// Manages exactly the names of `plan` and their accounts. Returns the newly managed keys.
    pub fn configure(&mut self, plan: &AcmePlan, now_ms: u64) -> Vec<RecordKey> {
        let (mut wanted, mut added) = (HashSet::new(), Vec::new());
        for (name, issuer) in &plan.names {
            let account = RecordKey::account(&issuer.directory);
            for key in [account, RecordKey::certificate(&issuer.directory, name)] {
                if wanted.insert(key.id()) && self.manage(&key, issuer, now_ms) {
                    added.push(key);
                }
            }
        }
        for (_, entry) in self.entries.iter_mut().filter(|(id, _)| !wanted.contains(id)) {
            entry.managed = None;
        }
        added
    }

    /// Adopts `record` if its version is higher than the known one, and returns whether it was.
    ///
    /// # Errors
    /// The record's certificate is unusable. Nothing changes.
    pub fn merge(&mut self, record: Record) -> Result<bool, CertificateError> {
        let id = record.key.id();
        let known = self.entries.get(&id);
        let is_wanted = match known {
            Some(known) => {
                known.record.key == record.key && known.record.version() < record.version()
            }
            None => self.entries.len() < MAX_RECORDS,
        };
        if !is_wanted {
            return Ok(false);
        }
        let unchanged = known.filter(|known| known.record.certificate == record.certificate);
        let certificate = match (unchanged, &record.key.name, &record.certificate) {
            (Some(known), ..) => known.certificate.clone(),
            (None, Some(name), Some(obtained)) => {
                Some(Arc::new(LoadedCertificate::parse(name, &obtained.issued)?))
            }
            _ => None,
        };
        let managed = known.and_then(|known| known.managed.clone());
        self.entries.insert(id, Entry { record, certificate, managed });
        Ok(true)
    }

    /// Serves the certificate of `other`, which is from another directory, until `id` has its own.
    /// Expired and unusable certificates are ignored.
    pub fn offer_interim(&mut self, id: RecordId, other: &Record, now_ms: u64) {
        let managed = self.entries.get_mut(&id).and_then(|entry| entry.managed.as_mut());
        if let (Some(managed), Some(name), Some(obtained)) =
            (managed, &other.key.name, &other.certificate)
            && let Ok(loaded) = LoadedCertificate::parse(name, &obtained.issued)
            && now_ms < loaded.info.not_after_ms
        {
            managed.interim = Some((Arc::new(loaded), obtained.ordered_by.clone()));
        }
    }

    /// Drops old records that this node does not manage, and returns their IDs.
    pub fn expire(&mut self, now_ms: u64) -> Vec<RecordId> {
        let expired = self.entries.extract_if(|_, entry| {
            entry.managed.is_none()
                && entry.record.updated_ms.saturating_add(UNMANAGED_TTL_MS) < now_ms
        });
        expired.map(|(id, _)| id).collect()
    }

    /// The entry with this ID.
    pub fn get(&self, id: RecordId) -> Option<&Entry> {
        self.entries.get(&id)
    }

    /// The entry of the account at `directory`.
    pub fn account(&self, directory: &str) -> Option<&Entry> {
        self.get(RecordKey::account(directory).id())
    }

    /// The entries that this node manages.
    pub fn managed(&self) -> impl Iterator<Item = (RecordId, &Entry)> {
        let entries = self.entries.iter().filter(|(_, entry)| entry.managed.is_some());
        entries.map(|(id, entry)| (*id, entry))
    }

    /// The versions of the managed records.
    pub fn index(&self) -> Vec<(RecordId, Version)> {
        self.managed().map(|(id, entry)| (id, entry.record.version())).collect()
    }

    /// A hash of [`Replica::index`] that does not depend on its order.
    pub fn digest(&self) -> u64 {
        self.managed().fold(0, |digest, (id, entry)| {
            digest
                ^ stable_hash(id.0, entry.record.version().0.map(u64::to_be_bytes).as_flattened())
        })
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

    /// The tasks of all managed records.
    pub fn agenda(&self, now_ms: u64) -> Agenda {
        let tasks = self.managed().filter_map(|(id, _)| Some((self.next_task(id, now_ms)?, id)));
        let (mut due, later): (Vec<_>, Vec<_>) = tasks.partition(|((_, time), _)| *time <= now_ms);
        due.sort_unstable();
        Agenda {
            due: due.into_iter().map(|(_, id)| id).collect(),
            next_ms: later.into_iter().map(|((_, time), _)| time).min(),
        }
    }

    /// The status of each managed name, sorted by name.
    pub fn statuses(&self) -> Vec<CertificateStatus> {
        let status =
            |(_, entry): (_, &Entry)| entry.status(self.account(&entry.record.key.directory));
        let mut statuses: Vec<_> = self.managed().filter_map(status).collect();
        statuses.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        statuses
    }

    /// Sets the issuer of `key`, and returns whether the key was unmanaged before.
    fn manage(&mut self, key: &RecordKey, issuer: &Arc<IssuerPlan>, now_ms: u64) -> bool {
        let entry = self.entries.entry(key.id()).or_insert_with(|| Entry {
            record: Record::new(key.clone()),
            certificate: None,
            managed: None,
        });
        let (previous, hash) = (entry.managed.take(), hash_settings(issuer));
        let is_new = previous.is_none();
        let unchanged =
            previous.as_ref().map(|managed| managed.settings).filter(|s| s.hash == hash);
        entry.managed = Some(Managed {
            issuer: Arc::clone(issuer),
            settings: unchanged.unwrap_or(Settings { hash, since_ms: now_ms }),
            interim: previous.and_then(|managed| managed.interim),
        });
        is_new
    }
}

/// Hashes everything that can make an order fail. File paths are left out, because they differ
/// between nodes.
fn hash_settings(issuer: &IssuerPlan) -> u64 {
    let IssuerPlan { directory: _, ca, email, profile, eab, dns, challenges } = issuer;
    let text = format!("{email:?} {profile:?} {eab:?} {dns:?} {challenges:?}");
    let keys = eab.iter().map(|eab| &eab.key).chain(dns.iter().map(|dns| &dns.key));
    let parts = keys.map(|key| key.expose()).chain(ca.iter().flat_map(|ca| ca.der()));
    parts.fold(stable_hash(0, text.as_bytes()), stable_hash)
}

#[cfg(test)]
mod tests;
