//! The refreshes that a node knows of: the leases that it has granted, and the recent results.
//!
//! Times are in Unix milliseconds, because entries pass to the next process. The names of the
//! serialized types are a wire format.

use std::collections::{BTreeSet, HashMap};

use serde::{Deserialize, Serialize};
use tidegate_proxy::sessions::{Session, SessionId};

/// How long the previous cookie of a session still leads to the next. It covers parallel requests
/// and lost responses. It is short, because the provider cannot detect a stolen cookie meanwhile.
pub(super) const RETENTION_MS: u64 = 300_000;
/// Longer than a call to the provider, so that only the lease of a dead process expires.
pub(super) const LEASE_MS: u64 = 75_000;
/// Beyond this size, the entries that changed least recently are dropped.
const MAX_BYTES: usize = 16 << 20;
/// The approximate size of an entry without the contents of its session.
const ENTRY_BYTES: usize = 256;

/// How a refresh has ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Outcome {
    Renewed(Session),
    /// The provider has rejected this version of the session.
    Ended {
        version: u32,
        reason: String,
    },
}

/// A process's request to refresh one version of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Claim {
    pub(super) id: SessionId,
    pub(super) version: u32,
    /// A random number that identifies the process.
    pub(super) holder: u64,
}

/// An owner's response to a [`Claim`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Verdict {
    Granted,
    /// Another process has had the lease for `age_ms`.
    Busy {
        age_ms: u64,
    },
    /// The version has been refreshed already.
    Known(Outcome),
}

/// A node's record of one session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Entry {
    id: SessionId,
    outcome: Option<Outcome>,
    lease: Option<Lease>,
    changed_ms: u64,
    expires_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Lease {
    claim: Claim,
    granted_ms: u64,
}

/// A bounded table of entries.
#[derive(Default)]
pub(super) struct Ledger {
    entries: HashMap<SessionId, Entry>,
    by_age: BTreeSet<(u64, SessionId)>,
    bytes: usize,
}

impl Outcome {
    /// Whether the refresh token of `version` must not be used any more.
    fn supersedes(&self, version: u32) -> bool {
        match self {
            Outcome::Renewed(session) => session.version > version,
            Outcome::Ended { version: rejected, .. } => *rejected >= version,
        }
    }

    fn replaces(&self, known: &Outcome) -> bool {
        match known {
            Outcome::Renewed(session) => self.supersedes(session.version),
            Outcome::Ended { version, .. } => self.supersedes(*version),
        }
    }
}

impl Entry {
    fn size(&self) -> usize {
        match &self.outcome {
            Some(Outcome::Renewed(session)) => ENTRY_BYTES + session.contents.len(),
            Some(Outcome::Ended { reason, .. }) => ENTRY_BYTES + reason.len(),
            None => ENTRY_BYTES,
        }
    }
}

impl Ledger {
    /// Returns the outcome that supersedes `version` of the session `id`, if there is one.
    pub(super) fn lookup(&self, id: &SessionId, version: u32, now_ms: u64) -> Option<&Outcome> {
        let entry = self.entries.get(id).filter(|entry| now_ms < entry.expires_ms)?;
        entry.outcome.as_ref().filter(|outcome| outcome.supersedes(version))
    }

    /// Grants the lease unless the version is outdated, or another process is refreshing it.
    pub(super) fn claim(&mut self, claim: Claim, now_ms: u64) -> Verdict {
        if let Some(outcome) = self.lookup(&claim.id, claim.version, now_ms) {
            return Verdict::Known(outcome.clone());
        }
        // A claim for a later version proves that the refresh of the lease has ended.
        if let Some(lease) = self.entries.get(&claim.id).and_then(|entry| entry.lease)
            && lease.claim.holder != claim.holder
            && lease.claim.version >= claim.version
            && now_ms.abs_diff(lease.granted_ms) < LEASE_MS
        {
            return Verdict::Busy { age_ms: now_ms.abs_diff(lease.granted_ms) };
        }
        let mut entry = self.take(claim.id, now_ms);
        entry.lease = Some(Lease { claim, granted_ms: now_ms });
        // During an outage, this keeps a result that its client has not received yet.
        entry.expires_ms = entry.expires_ms.max(now_ms + RETENTION_MS);
        self.insert(entry);
        Verdict::Granted
    }

    /// Ends the lease of `claim`, and keeps any `outcome` for `retention_ms`.
    pub(super) fn finish(
        &mut self,
        claim: Claim,
        outcome: Option<Outcome>,
        retention_ms: u64,
        now_ms: u64,
    ) {
        let mut entry = self.take(claim.id, now_ms);
        entry.lease.take_if(|lease| lease.claim == claim);
        let expires_ms = now_ms.saturating_add(retention_ms);
        match (outcome, &entry.outcome) {
            (Some(outcome), Some(known)) if outcome == *known => {
                entry.expires_ms = entry.expires_ms.max(expires_ms);
            }
            (Some(outcome), known) if known.as_ref().is_none_or(|it| outcome.replaces(it)) => {
                (entry.outcome, entry.expires_ms) = (Some(outcome), expires_ms);
            }
            _ => {}
        }
        if entry.outcome.is_some() || entry.lease.is_some() {
            self.insert(entry);
        }
    }

    /// Adds `entry` in place of any entry for the same session.
    pub(super) fn insert(&mut self, entry: Entry) {
        self.remove(&entry.id);
        self.bytes += entry.size();
        self.by_age.insert((entry.changed_ms, entry.id));
        self.entries.insert(entry.id, entry);
        while self.bytes > MAX_BYTES
            && let Some(&(_, id)) = self.by_age.first()
        {
            self.remove(&id);
        }
    }

    pub(super) fn expire(&mut self, now_ms: u64) {
        let expired = self.entries.values().filter(|entry| entry.expires_ms <= now_ms);
        for id in Vec::from_iter(expired.map(|entry| entry.id)) {
            self.remove(&id);
        }
    }

    pub(super) fn entries(&self) -> Vec<Entry> {
        self.entries.values().cloned().collect()
    }

    /// Removes and returns the unexpired entry of `id`, or else an empty one.
    fn take(&mut self, id: SessionId, now_ms: u64) -> Entry {
        match self.remove(&id) {
            Some(entry) if now_ms < entry.expires_ms => Entry { changed_ms: now_ms, ..entry },
            _ => Entry { id, outcome: None, lease: None, changed_ms: now_ms, expires_ms: now_ms },
        }
    }

    fn remove(&mut self, id: &SessionId) -> Option<Entry> {
        let entry = self.entries.remove(id)?;
        self.by_age.remove(&(entry.changed_ms, entry.id));
        self.bytes -= entry.size();
        Some(entry)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: SessionId = [1; 16];

    fn claim(version: u32, holder: u64) -> Claim {
        Claim { id: ID, version, holder }
    }

    fn renewed(version: u32) -> Outcome {
        let contents = vec![0; 4096];
        Outcome::Renewed(Session { id: ID, version, refresh_at: 0, ends_at: 0, contents })
    }

    #[test]
    fn lease_excludes_other_processes_until_it_is_released_or_expires() {
        let mut ledger = Ledger::default();
        assert_eq!(ledger.claim(claim(0, 1), 0), Verdict::Granted);
        assert_eq!(ledger.claim(claim(0, 1), 0), Verdict::Granted);
        ledger.finish(claim(0, 2), None, 0, 5);
        assert_eq!(ledger.claim(claim(0, 2), 5), Verdict::Busy { age_ms: 5 });
        assert_eq!(ledger.claim(claim(0, 2), LEASE_MS), Verdict::Granted);
        // The owner has missed the result of version 0.
        assert_eq!(ledger.claim(claim(1, 3), LEASE_MS), Verdict::Granted);
        assert_eq!(ledger.claim(claim(0, 1), LEASE_MS), Verdict::Busy { age_ms: 0 });
        ledger.finish(claim(1, 3), None, 0, LEASE_MS);
        assert_eq!((ledger.entries.len(), ledger.bytes), (0, 0));
    }

    #[test]
    fn older_cookies_get_the_newest_result_for_a_limited_time() {
        let mut ledger = Ledger::default();
        let ended = |version| Outcome::Ended { version, reason: String::new() };
        for outcome in [renewed(2), renewed(1), ended(1)] {
            ledger.finish(claim(0, 1), Some(outcome), RETENTION_MS, 0);
        }
        for version in [0, 1] {
            let verdict = ledger.claim(claim(version, 2), RETENTION_MS - 1);
            assert_eq!(verdict, Verdict::Known(renewed(2)));
        }
        assert_eq!(ledger.lookup(&ID, 2, 0), None);
        assert_eq!(ledger.lookup(&ID, 0, RETENTION_MS), None);

        ledger.finish(claim(2, 1), Some(ended(2)), RETENTION_MS, 0);
        assert_eq!(ledger.lookup(&ID, 2, 0), Some(&ended(2)));
        assert_eq!(ledger.lookup(&ID, 3, 0), None);
        ledger.expire(RETENTION_MS);
        assert_eq!((ledger.entries.len(), ledger.by_age.len(), ledger.bytes), (0, 0, 0));
    }

    #[test]
    fn full_ledger_drops_its_oldest_results() {
        let mut ledger = Ledger::default();
        let id = |number: u64| u128::from(number).to_le_bytes();
        for number in 0..5000 {
            let claim = Claim { id: id(number), ..claim(0, 1) };
            ledger.finish(claim, Some(renewed(1)), RETENTION_MS - 2 * number, number);
        }
        assert_eq!(ledger.entries.len(), MAX_BYTES / (4096 + ENTRY_BYTES));
        assert!(ledger.lookup(&id(0), 0, 0).is_none() && ledger.lookup(&id(4999), 0, 0).is_some());
    }
}
