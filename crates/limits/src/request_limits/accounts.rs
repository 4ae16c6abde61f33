//! The state that a key has across all tiers of a limit with plans or metered cost.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use parking_lot::{Mutex, MutexGuard};

use crate::limiter::table::TableKey;

const SHARDS: usize = 32;

/// The accounts of one limit. They persist across reloads.
#[derive(Default)]
pub(super) struct Accounts {
    /// The tokens that the requests in flight hold, by key hash.
    holds: [Mutex<HashMap<u64, u64>>; SHARDS],
}

/// One key's account. Its lock makes a decision atomic across the tables of all plans, and must be
/// taken before the locks of those tables.
pub(super) struct Account<'a> {
    holds: MutexGuard<'a, HashMap<u64, u64>>,
    key: u64,
}

impl Accounts {
    #[inline(never)]
    pub(super) fn lock(&self, key: TableKey) -> Account<'_> {
        Account { holds: self.holds[key.hash() as usize % SHARDS].lock(), key: key.hash() }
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
