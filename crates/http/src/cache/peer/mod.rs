//! Fetching through the node that owns a URL, and invalidating on all nodes, for `scope: cluster`.

mod connections;
pub mod invalidations;
pub mod message;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
pub use connections::{PeerConnections, PeerStream};
use invalidations::Invalidations;
use tidegate_base::auth::PeerKeys;
pub use tidegate_base::shared_cache::{CacheNode, Owners};

/// The HKDF purpose string, and the ALPN name of the protocol in [`message`].
pub const PROTOCOL: &[u8] = b"tidegate-cache/1";

/// This node's view of the other nodes that share their caches.
#[derive(Debug, Default)]
pub struct Peers {
    /// The gossip protocol updates this.
    pub owners: Arc<ArcSwap<Owners>>,
    /// `None` without cluster keys, in which case no connection is made or accepted.
    pub keys: ArcSwapOption<PeerKeys>,
    /// This node's fetches through owners, indexed by [`PeerResult`].
    pub fetches: [AtomicU64; PeerResult::ALL.len()],
    /// The URLs that writes through this node have changed.
    pub invalidations: Invalidations,
    /// Only tests change these.
    pub timeouts: ArcSwap<PeerTimeouts>,
}

impl Peers {
    /// Waits until the peers have applied the invalidations up to `number`, for at most
    /// [`PeerTimeouts::accept`]. The delivery continues after a timeout.
    pub async fn wait_for_invalidations(&self, number: u64) {
        let max_wait = self.timeouts.load().accept;
        let _ = tokio::time::timeout(max_wait, self.invalidations.confirmed(number)).await;
    }
}

/// The time limits of a fetch through an owner, before a client has received anything.
#[derive(Clone, Copy, Debug)]
pub struct PeerTimeouts {
    /// How long the owner may take to accept a request, including the connection and its handshake.
    pub accept: Duration,
    /// How long the other node may be silent. It sends a heartbeat every 250 ms.
    pub silence: Duration,
    /// How long requests wait for the end of a body that has no strong validator.
    pub hold: Duration,
}

impl Default for PeerTimeouts {
    fn default() -> Self {
        PeerTimeouts {
            accept: Duration::from_millis(250),
            silence: Duration::from_secs(1),
            hold: Duration::from_secs(1),
        }
    }
}

/// How a fetch through an owner ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerResult {
    /// The owner sent a response, granted a lease, or reported a timeout of its backend.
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
