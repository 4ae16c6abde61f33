//! A temporary limit below `max_size`, through which a node that is short of memory reclaims it.

use super::{Index, Store};

impl Store {
    /// The memory of the stored responses, which [`Store::shrink`] can reclaim.
    pub fn stored_bytes(&self) -> u64 {
        self.resources.weight()
    }

    /// Evicts at least `bytes` of stored responses if there are so many, and keeps the store from
    /// growing until [`Store::regrow`] allows it. Returns the size of the evicted responses.
    pub fn shrink(&self, bytes: u64) -> u64 {
        let mut index = self.index.lock();
        let before = self.stored_bytes();
        index.ceiling = Some(before.saturating_sub(bytes) as usize);
        self.evict(&mut index, 0);
        before.saturating_sub(self.stored_bytes())
    }

    /// Lets a store that was shrunk grow by `bytes`. Returns whether it is still limited to less than
    /// its `max_size`.
    pub fn regrow(&self, bytes: u64) -> bool {
        let mut index = self.index.lock();
        let Some(previous) = index.ceiling else { return false };
        let ceiling = self.stored_bytes().saturating_add(bytes).max(previous as u64);
        index.ceiling = (ceiling < index.max_size as u64).then_some(ceiling as usize);
        self.evict(&mut index, 0);
        index.ceiling.is_some()
    }
}

impl Index {
    /// The memory limit that is in effect.
    pub(super) fn limit(&self) -> usize {
        self.ceiling.map_or(self.max_size, |ceiling| ceiling.min(self.max_size))
    }
}
