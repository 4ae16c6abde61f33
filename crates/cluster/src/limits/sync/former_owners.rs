//! Remembers the placements of keys since a handover started.

use crate::limits::LimitedKey;
use crate::limits::owners::{KeyOwners, Owners};

/// Maximum number of placements that are remembered. Beyond it, every key counts as moved.
const MAX_FORMER_OWNERS: usize = 8;

/// The owners before each of a series of changes.
#[derive(Debug, Default)]
pub(super) struct FormerOwners(Vec<Owners>);

impl FormerOwners {
    pub(super) fn push(&mut self, owners: Owners) {
        if self.0.len() == MAX_FORMER_OWNERS {
            // Without any members, this entry makes every current owner count as new.
            self.0 = vec![Owners::default()];
        }
        self.0.push(owners);
    }

    pub(super) fn clear(&mut self) {
        self.0.clear();
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The owners of a key before each change, or `None` where they are unknown.
    pub(super) fn for_key(
        &self,
        (limit, key): LimitedKey,
    ) -> impl Iterator<Item = Option<KeyOwners>> {
        self.0.iter().map(move |owners| owners.for_key(limit, key))
    }
}
