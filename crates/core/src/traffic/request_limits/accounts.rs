//! The state that a key has across all tiers of a limit with plans or metered cost.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::{Arc, Weak};

use parking_lot::{Mutex, MutexGuard};

use crate::traffic::limiter::table::TableKey;

const SHARDS: usize = 32;

/// The accounts of one limit. They persist across reloads.
pub(super) struct Accounts<Limit> {
    /// The tokens that the requests in flight hold, by key hash.
    holds: [Mutex<HashMap<u64, u64>>; SHARDS],
    /// The versions of the limit that reloads have built, oldest first.
    versions: Mutex<Vec<Weak<Limit>>>,
}

/// One key's account. Its lock makes a decision atomic across the tables of all plans, and must be
/// taken before the locks of those tables.
pub(super) struct Account<'a> {
    holds: MutexGuard<'a, HashMap<u64, u64>>,
    key: u64,
}

impl<Limit> Default for Accounts<Limit> {
    fn default() -> Self {
        Accounts { holds: Default::default(), versions: Mutex::default() }
    }
}

impl<Limit> Accounts<Limit> {
    #[inline(never)]
    pub(super) fn lock(&self, key: TableKey) -> Account<'_> {
        Account { holds: self.holds[key.hash() as usize % SHARDS].lock(), key: key.hash() }
    }

    pub(super) fn add_version(&self, limit: &Arc<Limit>) {
        let mut versions = self.versions.lock();
        versions.retain(|version| version.strong_count() > 0);
        versions.push(Arc::downgrade(limit));
    }

    /// The newest version of the limit that `is_ready`.
    pub(super) fn current_version(&self, is_ready: impl Fn(&Limit) -> bool) -> Option<Arc<Limit>> {
        let versions = self.versions.lock();
        let mut live = versions.iter().rev().filter_map(Weak::upgrade);
        live.find(|limit| is_ready(limit))
    }
}

impl Account<'_> {
    pub(super) fn held(&self) -> u64 {
        self.holds.get(&self.key).copied().unwrap_or(0)
    }

    pub(super) fn hold(&mut self, tokens: u32) {
        *self.holds.entry(self.key).or_default() += u64::from(tokens);
    }

    pub(super) fn release(&mut self, tokens: u32) {
        if let Entry::Occupied(mut held) = self.holds.entry(self.key) {
            match held.get().saturating_sub(tokens.into()) {
                0 => held.remove(),
                rest => held.insert(rest),
            };
        }
    }
}
