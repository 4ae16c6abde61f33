//! Load balancing algorithms, which decide the order in which backends are tried. They use no
//! sockets and no clock.
//!
//! A [`Selector`] is built once per backend set and shared by all workers. For each connection it
//! returns [`Candidates`], a lazy iterator. The first item is the policy's choice, a retry takes
//! the next, and no backend is repeated.
//!
//! ```text
//!    BackendLoad: local and remote connections, failures, latency
//!                                ↓
//! backends + policy → Selector ── PickSeed (number, noise, client) → Candidates → 2, 0, 1
//! ```

mod cost;
mod decay;
mod failures;
mod latency;
mod load;
mod parts;
mod pick;
mod rendezvous;
mod sampler;
mod selector;
mod smooth_wrr;
mod tried;
mod zones;

pub use failures::FailureShare;
pub use latency::PeakLatency;
pub use load::{BackendLoad, LoadEntry, LoadTable};
pub use parts::PARTS;
pub use pick::PickSeed;
pub use rendezvous::HashBalanceFactor;
pub use rendezvous::belongs_to;
pub use selector::{Candidates, Loads, Selector};
pub use smooth_wrr::MAX_SEQUENCE;
pub use zones::{ZoneDemand, ZoneSplit};

/// The load balancing algorithm.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Policy {
    /// Smooth weighted round robin, exact per node.
    #[default]
    WeightedRoundRobin,
    /// Fewest connections per weight.
    LeastConnections,
    /// The less loaded of two random backends.
    PowerOfTwo,
    /// Consistent hashing of the client's address, with bounded loads.
    ConsistentHash,
    /// Weighted random selection.
    Random,
    /// Of two random backends, the one expected to respond sooner given its latency and load.
    /// Without latencies, as for TCP, it equals [`Policy::PowerOfTwo`].
    PeakEwma,
}

impl Policy {
    /// Whether the policy prefers less loaded backends, and would thus flood a new backend.
    pub fn counts_load(self) -> bool {
        matches!(self, Policy::LeastConnections | Policy::PowerOfTwo | Policy::PeakEwma)
    }
}

/// A selectable backend.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WeightedBackend {
    /// Stable across nodes and restarts, so that consistent hashing agrees.
    pub id: u64,
    /// Relative share of the traffic; 0 receives none.
    pub weight: u32,
}

#[cfg(test)]
mod simulation;
