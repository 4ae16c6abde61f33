//! Balancing: which backend is tried first, and which next when it cannot be reached. Pure: no
//! sockets, no clock.
//!
//! A [`Selector`] is built once for a set of backends and read by all workers. For every connection
//! it hands out [`Candidates`], a lazy order: the first is the policy's choice, and a retry is
//! simply the next one. No backend comes twice.
//!
//! ```text
//!    BackendLoad: connections, own and the cluster's; failures; latency
//!                                ↓
//! backends + policy → Selector ── PickSeed (number, noise, client) → Candidates → 2, 0, 1
//! ```

mod cost;
mod fading;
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

pub use failures::FailureShare;
pub use latency::PeakLatency;
pub use load::{BackendLoad, LoadEntry, LoadTable};
pub use parts::PARTS;
pub use pick::PickSeed;
pub use rendezvous::belongs_to;
pub use selector::{Candidates, Loads, Selector};
pub use smooth_wrr::MAX_SEQUENCE;

/// How a rule chooses among its backends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Policy {
    /// Smooth weighted round robin, exact per node.
    #[default]
    WeightedRoundRobin,
    /// Fewest connections per weight.
    LeastConnections,
    /// The less loaded of two drawn at random.
    PowerOfTwo,
    /// By the client's address, bounded in load.
    ConsistentHash,
    /// By weight, at random.
    Random,
    /// The one of two drawn at random that is likely to answer sooner, by its latency and its load.
    /// Where no latencies are known, as of connections, the same as [`Policy::PowerOfTwo`].
    PeakEwma,
}

impl Policy {
    /// Whether it prefers the less loaded: a backend that has no connections yet would get them all.
    pub fn counts_load(self) -> bool {
        matches!(self, Policy::LeastConnections | Policy::PowerOfTwo | Policy::PeakEwma)
    }
}

/// A backend that can be chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WeightedBackend {
    /// The same on every node and over restarts, so that consistent hashing agrees.
    pub id: u64,
    /// Share of the traffic relative to the others; 0 takes none.
    pub weight: u32,
}

#[cfg(test)]
mod simulated;
