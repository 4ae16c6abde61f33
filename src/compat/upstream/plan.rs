//! The validated configuration of a backend pool.

use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use tidegate_base::balance::Policy;
use tidegate_base::common::{Endpoint, LimitId, Ratio, RuleName};
use tidegate_base::health::{BreakerPlan, CheckPlan, OutlierPlan};
use tidegate_limits::Rates;
use tidegate_net::HeaderVersion;
use tidegate_net::tls::OriginatePlan;
use tidegate_proxy::upstream::plan as internal;
pub use tidegate_proxy::upstream::plan::{BackendProtocol, OnDown, QueuePlan};

/// A rule's backends and how they are used.
#[derive(Clone, Debug, PartialEq)]
pub struct PoolPlan {
    /// The name of the rule or route.
    pub rule: RuleName,
    /// The configured backends, in order. A host name can resolve to any number of addresses.
    pub backends: Vec<BackendPlan>,
    /// The load balancing algorithm.
    pub policy: Policy,
    /// Active health checks.
    pub check: CheckPlan,
    /// The action on open connections when health checks mark their backend down.
    pub on_down: OnDown,
    /// Outlier ejection.
    pub outlier: OutlierPlan,
    /// The circuit breaker for HTTP requests. If it opens circuits, it replaces outlier ejection.
    pub breaker: Option<BreakerPlan>,
    /// If the healthy share falls below this, all backends are used. 0 disables panic mode.
    pub panic_threshold: Ratio,
    /// The time over which a recovered or new backend ramps up to its full weight.
    pub slow_start: Duration,
    /// The timeout of one connection attempt.
    pub connect_timeout: Duration,
    /// Maximum number of backends tried for one connection.
    pub connect_attempts: u32,
    /// Maximum number of concurrent connections per backend.
    pub connection_limit: Option<NonZeroU32>,
    /// Treat the connection limit as a ceiling, and lower it when latency rises.
    pub adaptive: bool,
    /// The rule's ID if connection limits are cluster-wide; `None` if they apply per node.
    pub shared_caps: Option<LimitId>,
    /// The queue for clients that find all backends full.
    pub queue: QueuePlan,
    /// Bandwidth per backend.
    pub bandwidth: Rates,
    /// The rule's ID if the bandwidth limit is cluster-wide.
    pub shared_bandwidth: Option<LimitId>,
    /// TLS for backends that are added at run time; `None` means plaintext.
    pub tls: Option<Arc<OriginatePlan>>,
    /// The version of the PROXY header sent to backends, if any.
    pub send_proxy: Option<HeaderVersion>,
    /// The HTTP version used toward backends.
    pub protocol: BackendProtocol,
    /// Socket options for backend connections.
    pub tcp: tidegate_net::TcpOptions,
}

impl PoolPlan {
    /// A plan with default settings and no backends.
    pub fn new(rule: impl Into<RuleName>) -> Self {
        PoolPlan {
            rule: rule.into(),
            backends: Vec::new(),
            policy: Policy::WeightedRoundRobin,
            check: CheckPlan::default(),
            on_down: OnDown::Keep,
            outlier: OutlierPlan::default(),
            breaker: None,
            panic_threshold: Ratio::percent(internal::DEFAULT_PANIC_THRESHOLD),
            slow_start: Duration::ZERO,
            connect_timeout: internal::DEFAULT_CONNECT_TIMEOUT,
            connect_attempts: internal::DEFAULT_CONNECT_ATTEMPTS,
            connection_limit: None,
            adaptive: false,
            shared_caps: None,
            queue: QueuePlan::default(),
            bandwidth: Rates::default(),
            shared_bandwidth: None,
            tls: None,
            send_proxy: None,
            protocol: BackendProtocol::default(),
            tcp: tidegate_net::TcpOptions::default(),
        }
    }

    pub(in crate::compat) fn to_internal(&self) -> internal::PoolPlan {
        internal::PoolPlan {
            rule: self.rule.clone(),
            backends: self.backends.iter().map(BackendPlan::to_internal).collect(),
            policy: self.policy,
            check: self.check.clone(),
            resets: self.on_down.into(),
            outlier: self.outlier,
            breaker: self.breaker,
            panic_threshold: self.panic_threshold,
            slow_start: self.slow_start,
            connect_timeout: self.connect_timeout,
            connect_attempts: self.connect_attempts,
            connection_limit: self.connection_limit,
            // In the released API, `adaptive` has no effect without a limit.
            adaptive: self.adaptive
                && (self.connection_limit.is_some()
                    || self.backends.iter().any(|backend| backend.max_connections.is_some())),
            shared_caps: self.shared_caps,
            queue: self.queue,
            bandwidth: self.bandwidth,
            shared_bandwidth: self.shared_bandwidth,
            tls: self.tls.clone(),
            send_proxy: self.send_proxy,
            protocol: self.protocol,
            tcp: self.tcp,
            ..internal::PoolPlan::new("")
        }
    }
}

/// One configured backend.
#[derive(Clone, Debug, PartialEq)]
pub struct BackendPlan {
    /// An IP address or host name, with a port.
    pub address: Endpoint,
    /// Relative share of the traffic; 0 receives none.
    pub weight: u32,
    /// Used only if no primary backend is usable.
    pub backup: bool,
    /// Overrides the pool's connection limit.
    pub max_connections: Option<NonZeroU32>,
    /// TLS toward the backend; `None` means plaintext.
    pub tls: Option<Arc<OriginatePlan>>,
    /// Reachable only through a TLS route, and not one of the rule's default backends.
    pub routed: bool,
}

impl BackendPlan {
    /// A backend with weight 1, no connection limit and no TLS.
    pub fn new(address: impl Into<Endpoint>) -> Self {
        BackendPlan {
            address: address.into(),
            weight: 1,
            backup: false,
            max_connections: None,
            tls: None,
            routed: false,
        }
    }

    pub(in crate::compat) fn to_internal(&self) -> internal::BackendPlan {
        internal::BackendPlan {
            name: None,
            zone: None,
            address: self.address.clone(),
            weight: self.weight,
            backup: self.backup,
            max_connections: self.max_connections,
            tls: self.tls.clone(),
            routed: self.routed,
        }
    }
}

impl From<Endpoint> for BackendPlan {
    fn from(address: Endpoint) -> Self {
        BackendPlan::new(address)
    }
}

impl From<SocketAddr> for BackendPlan {
    fn from(address: SocketAddr) -> Self {
        BackendPlan::new(address)
    }
}
