//! Cluster-wide rate limits. An owner and a backup track the usage of each key. Optimistic limits
//! report to them in the background, and exact limits reserve each token before they admit a
//! request. Within a lease, a node admits requests first and reports them afterward.

mod announcement;
pub(crate) mod bf16;
mod claim;
pub(crate) mod deferred_wakeup;
mod links;
mod message_queue;
pub mod newcomers;
pub(crate) mod owner_client;
pub mod owner_link;
pub mod owner_table;
pub mod owners;
mod recall_log;
pub(crate) mod replies;
pub mod reporters;
pub mod requests;
mod reservations;
mod reset_log;
mod round_trip;
mod supply;
pub mod sync;
pub mod usage_file;
pub mod usage_store;
pub mod zones;

use std::collections::HashMap;
use std::hash::Hash;

use foldhash::fast::FixedState;
use tidegate_base::common::{KeyHash, LimitId};

/// One key of one limit.
type LimitedKey = (LimitId, KeyHash);

/// A map for the state that every query visits. Its order depends only on its seed, which keeps
/// simulations deterministic.
type SeededMap<K, V> = HashMap<K, V, FixedState>;

/// Creates an empty map. `seed` is private to this node, so that clients cannot cause collisions.
fn seeded_map<K, V>(seed: u64) -> SeededMap<K, V> {
    HashMap::with_hasher(FixedState::with_seed(seed))
}

/// Shrinks a map that a flood has enlarged, because a scan visits its whole capacity.
fn release_spare_capacity<K: Eq + Hash, V>(map: &mut SeededMap<K, V>) {
    map.shrink_to((4 * map.len()).max(256));
}
