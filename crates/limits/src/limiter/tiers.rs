//! The relation between a limit and the limiters of its overrides, which are called tiers.

use std::collections::HashMap;
use std::sync::Arc;

use crate::plan::{Algorithm, Quota};
use tidegate_base::common::{KeyHash, LimitId};

/// The tier that counts each key with an override.
#[derive(Clone, Debug, Default)]
pub(crate) struct TierIndex {
    /// The index in `ids` for each key hash, or `None` if the key is exempt.
    pub(crate) keys: Arc<HashMap<u64, Option<u32>>>,
    pub(crate) ids: Arc<[LimitId]>,
    /// The limit itself and the tiers of its plans, which all count the keys without an override.
    pub(crate) plans: Arc<[LimitId]>,
}

impl TierIndex {
    /// The keys with an override that are not exempt, each with its tier.
    pub(super) fn overrides(&self) -> impl Iterator<Item = (KeyHash, LimitId)> {
        self.keys
            .iter()
            .filter_map(|(key, index)| Some((KeyHash(*key), self.ids[(*index)? as usize])))
    }

    /// Returns the ID of the tier that counts `key`, or `None` if it has no override or is exempt.
    pub(super) fn tier_of(&self, key: KeyHash) -> Option<LimitId> {
        Some(self.ids[(*self.keys.get(&key.0)?)? as usize])
    }
}

/// The name from which a tier's ID is derived, together with its parent's ID. It is therefore part
/// of the wire protocol and of the usage file.
pub fn tier_name(algorithm: Algorithm) -> String {
    match algorithm {
        Algorithm::TokenBucket(Quota { rate, burst }) => {
            format!("override bucket {:x} {:x}", rate.to_bits(), burst.to_bits())
        }
        Algorithm::FixedWindow { limit, window } => {
            format!("override window {limit} {}", window.as_nanos())
        }
    }
}
