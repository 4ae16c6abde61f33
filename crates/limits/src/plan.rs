//! The validated access, limit, cap and bandwidth settings of a rule. The `config` module has the
//! configuration as written.

use std::num::{NonZeroU32, NonZeroU64};
use std::time::Duration;

use ipnet::IpNet;

use tidegate_base::common::LimitId;

/// The default prefix length by which IPv6 clients are grouped.
pub const IPV6_PREFIX: u8 = 64;
/// The default maximum number of keys that a limit tracks, which takes about 7 MB.
pub const MAX_KEYS: u32 = 131_072;

/// A rate limit of one rule.
#[derive(Clone, Debug, PartialEq)]
pub struct LimitPlan {
    /// The limit's ID, which is the same on every node.
    pub id: LimitId,
    /// The rate limiting algorithm and its parameters.
    pub algorithm: Algorithm,
    /// Whether the limit is cluster-wide or per node.
    pub scope: LimitScope,
    /// The attribute by which requests are grouped into buckets.
    pub key: LimitKey,
    /// The action for a connection over the limit.
    pub action: Action,
    /// IPv6 clients are grouped by this many bits.
    pub ipv6_prefix: u8,
    /// Clients that are neither limited nor tracked.
    pub exempt: Vec<IpNet>,
    /// Whether to only count and report rejections, without enforcing them.
    pub shadow: bool,
    /// Maximum number of tracked keys.
    pub max_keys: u32,
    /// How the nodes of a cluster share the limit.
    pub sharing: Sharing,
}

/// How a limit of cluster scope is shared.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sharing {
    /// Whether a decision waits for the key's owner.
    pub consistency: Consistency,
    /// The rate that applies while members are unreachable.
    pub on_partition: OnPartition,
    /// The rate that applies while no peer is alive.
    pub on_isolated: OnIsolated,
}

/// Whether a decision waits for the key's owner.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Consistency {
    /// Strict for slow or small limits. Under other limits, a node spends a lease without waiting,
    /// and queries the key's owner when the lease is used up.
    #[default]
    Auto,
    /// Decides from the local table without waiting.
    Optimistic,
    /// Waits for the key's owner to grant each token.
    Strict,
}

/// The rate of a limit while members are unreachable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OnPartition {
    /// Each side of a partition gets the full rate.
    #[default]
    Full,
    /// Each side gets a share of the rate in proportion to its live members.
    Proportional,
}

/// The rate of a limit on a node that has peers and reaches none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OnIsolated {
    /// The full rate.
    #[default]
    LocalFull,
    /// This node's equal share of the rate.
    LocalShare,
    /// All requests are rejected.
    Deny,
}

/// A rate limiting algorithm.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Algorithm {
    /// A bucket that refills steadily, up to a burst.
    TokenBucket(Quota),
    /// A fixed number of admissions per window, with windows aligned to the wall clock.
    FixedWindow {
        /// Admissions per window.
        limit: NonZeroU32,
        /// Length of a window.
        window: Duration,
    },
}

/// A token bucket's rate and size; neither can be zero.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Quota {
    /// Tokens per second, finite and above 0.
    pub rate: f64,
    /// The bucket's capacity in tokens, at least 1.
    pub burst: f64,
}

impl Quota {
    /// `None` unless the rate is finite and above 0 and the burst finite and at least 1.
    pub fn new(rate: f64, burst: f64) -> Option<Self> {
        let is_valid = rate.is_finite() && rate > 0.0 && burst.is_finite() && burst >= 1.0;
        is_valid.then_some(Quota { rate, burst })
    }
}

/// Whether a limit counts admissions across the cluster or per node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LimitScope {
    /// Admissions on all nodes count together.
    Cluster,
    /// Each node counts its own admissions.
    Node,
}

/// The attribute by which requests are grouped into buckets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LimitKey {
    /// Each client address (or IPv6 prefix).
    Client,
    /// One bucket for the whole rule.
    Rule,
    /// Each client identity. Clients without one are keyed by address.
    Identity,
}

/// The action for a connection over the limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Closes the connection gracefully.
    Reject,
    /// Resets the connection.
    Drop,
    /// Queues the connection for a token, and rejects it if none arrives in time.
    Delay {
        /// Maximum number of waiting connections per limit.
        queue: u32,
        /// Maximum time in the queue.
        max: Duration,
    },
}

/// Caps on concurrent connections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CapsPlan {
    /// Per client address.
    pub per_client: Option<NonZeroU32>,
    /// Over all clients of the rule.
    pub total: Option<NonZeroU32>,
    /// The rule's ID if the caps are cluster-wide, or `None` if they are per node.
    pub shared: Option<LimitId>,
}

/// The bandwidth limits of a rule.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BandwidthPlan {
    /// Shared by all connections of one client address.
    pub client: Rates,
    /// Shared by all connections to one backend.
    pub backend: Rates,
    /// The rule's ID if the rates are cluster-wide, or `None` if they are per node.
    pub shared: Option<LimitId>,
}

/// Bytes per second; `None` is unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rates {
    /// Client to backend.
    pub upload: Option<NonZeroU64>,
    /// Backend to client.
    pub download: Option<NonZeroU64>,
}

/// Allowed and denied networks. The most specific match wins. If `allow` is not empty, unmatched
/// clients are denied.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AccessPlan {
    /// Networks that may connect.
    pub allow: Vec<IpNet>,
    /// Networks that may not connect.
    pub deny: Vec<IpNet>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quota_rejects_zero_and_non_finite_values() {
        assert!(Quota::new(0.1, 1.0).is_some());
        for (rate, burst) in [
            (0.0, 1.0),
            (-1.0, 1.0),
            (f64::NAN, 1.0),
            (f64::INFINITY, 1.0),
            (1.0, 0.5),
            (1.0, f64::INFINITY),
        ] {
            assert!(Quota::new(rate, burst).is_none(), "{rate} {burst}");
        }
    }
}
