//! Fetching through the node that owns a URL, for `scope: cluster`.

mod keys;
pub mod message;
mod owners;

use arc_swap::{ArcSwap, ArcSwapOption};

pub use keys::PeerKeys;
pub use owners::{CacheNode, Owners};

/// This node's view of the other nodes that share their caches.
#[derive(Debug, Default)]
pub struct Peers {
    /// The gossip protocol updates this.
    pub owners: ArcSwap<Owners>,
    /// `None` without cluster keys, in which case no connection is made or accepted.
    pub keys: ArcSwapOption<PeerKeys>,
}
