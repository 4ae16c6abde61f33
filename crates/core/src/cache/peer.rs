//! Fetching through the node that owns a URL, for `scope: cluster`.

mod connections;
pub mod message;
mod owners;

use std::sync::atomic::AtomicU64;

use arc_swap::{ArcSwap, ArcSwapOption};

pub use connections::{PeerConnections, PeerStream};
pub use owners::{CacheNode, Owners};

use crate::auth::PeerKeys;

/// The HKDF purpose string, and the ALPN name of the protocol in [`message`].
pub const PROTOCOL: &[u8] = b"tidegate-cache/1";

/// This node's view of the other nodes that share their caches.
#[derive(Debug, Default)]
pub struct Peers {
    /// The gossip protocol updates this.
    pub owners: ArcSwap<Owners>,
    /// `None` without cluster keys, in which case no connection is made or accepted.
    pub keys: ArcSwapOption<PeerKeys>,
    /// This node's fetches through owners, indexed by [`PeerResult`].
    pub fetches: [AtomicU64; PeerResult::ALL.len()],
}

/// How a fetch through an owner ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerResult {
    /// The owner responded, if only with a timeout of its backend.
    Ok,
    /// The owner had no usable response, so the request went to a backend.
    Declined,
    /// The owner could not be reached, or failed while it was responding.
    Failed,
    /// The owner was not contacted, because it is suspect, has just failed, or too many fetches are
    /// in flight.
    Skipped,
}

impl PeerResult {
    /// All results, in the order of their discriminants.
    pub const ALL: [PeerResult; 4] = [Self::Ok, Self::Declined, Self::Failed, Self::Skipped];

    /// The name in metrics.
    pub fn label(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Declined => "declined",
            Self::Failed => "failed",
            Self::Skipped => "skipped",
        }
    }
}
