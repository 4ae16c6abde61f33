//! The validated configuration of a backend pool.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use tidegate_base::balance::{HashBalanceFactor, Policy};
use tidegate_base::common::{Endpoint, LimitId, Ratio, RuleName};
use tidegate_base::health::failover::FailoverPlan;
use tidegate_base::health::{
    BackupPolicy, BreakerPlan, CheckPlan, DatagramCheck, OutlierPlan, Password, Role,
};
use tidegate_limits::Rates;
use tidegate_net::HeaderVersion;
use tidegate_net::tls::OriginatePlan;

/// The default [`PoolPlan::panic_threshold`], in percent. It is off because a check that finds a
/// database's leader fails on most nodes, and these must still receive no traffic.
pub const DEFAULT_PANIC_THRESHOLD: f32 = 0.0;
/// The default [`PoolPlan::connect_timeout`].
pub const DEFAULT_CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The default [`PoolPlan::connect_attempts`].
pub const DEFAULT_CONNECT_ATTEMPTS: u32 = 3;
/// The default [`PoolPlan::switch_timeout`]. Without a limit, a stream could write to the former
/// active backend forever.
pub const DEFAULT_SWITCH_TIMEOUT: Duration = Duration::from_secs(30);
/// The port on which a backend is assumed to be MySQL, which blocks hosts that abandon handshakes.
pub const MYSQL_PORT: u16 = 3306;
/// The default [`PoolPlan::denied_name_expiry`], which is HAProxy's default for `hold nx`.
const DENIED_NAME_EXPIRY: Duration = Duration::from_secs(30);
/// The default [`PoolPlan::container_expiry`]. It allows for one failed lookup and its retry.
const CONTAINER_EXPIRY: Duration = Duration::from_secs(3);
/// The default [`PoolPlan::hold_abandoned_for`] under an adaptive limit.
const ADAPTIVE_ABANDONED_HOLD: Duration = Duration::from_secs(30);

/// A rule's backends and how they are used.
#[derive(Clone, Debug, PartialEq)]
pub struct PoolPlan {
    /// The text of the pool's `PoolKey`.
    pub rule: RuleName,
    /// The name of the upstream, or `None` for inline backends. The plans of one upstream differ
    /// only in their [`PoolPlan::variant_key`].
    pub upstream: Option<Arc<str>>,
    /// Whether the pool receives only copies of requests, so that no client depends on it.
    pub is_mirror: bool,
    /// The configured backends, in order. A host name can resolve to any number of addresses.
    pub backends: Vec<BackendPlan>,
    /// The load balancing algorithm.
    pub policy: Policy,
    /// All nodes send their clients to one backend. [`Policy`] is part of the stable API.
    pub active_standby: bool,
    /// Replaces the default load bound of consistent hashing. It is `None` for sticky sessions.
    pub hash_factor: Option<HashBalanceFactor>,
    /// Consistent hashing identifies a backend by its IP address alone.
    pub hash_ignore_port: bool,
    /// Keep traffic in the zone in which it arrives, as far as that zone's capacity allows.
    pub prefer_zone: bool,
    /// This node's zone, if `prefer_zone` is set.
    pub local_zone: Option<Arc<str>>,
    /// Active health checks.
    pub check: CheckPlan,
    /// The check that runs over UDP in place of `check.kind`, which is then
    /// [`Exchange`](tidegate_base::health::CheckKind::Exchange). That enum is part of the stable API.
    pub datagram_check: Option<Arc<DatagramCheck>>,
    /// The method and the headers of an HTTP check, unless both have their defaults.
    pub check_request: Option<Arc<CheckRequest>>,
    /// The role that backends must report to `check`. With a role, an HTTP check queries Patroni.
    pub role: Option<Role>,
    /// A second writable server outside Galera is reported as a problem, and is no successor.
    pub expects_one_primary: bool,
    /// The password of a MySQL check, which the stable `CheckKind` cannot hold.
    pub mysql_password: Option<Password>,
    /// Whether health checks use TLS.
    pub check_tls: CheckTls,
    /// The backends that have their own health check port.
    pub check_ports: HashMap<Endpoint, u16>,
    /// How backups are used.
    pub backup_policy: BackupPolicy,
    /// When health checks reset the open connections of a backend.
    pub resets: ResetPolicy,
    /// How long HTTP requests may continue after a planned switch of the active backend. Zero means
    /// no limit.
    pub switch_timeout: Duration,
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
    /// How refusals, restarts and slow health checks are handled.
    pub failover: FailoverPlan,
    /// The longest time between the lookups of a name. With `None`, it depends on the name.
    pub dns_refresh: Option<Duration>,
    /// How long a name that no longer resolves keeps its addresses. With `None`, it depends on the
    /// name. Zero keeps them indefinitely, even if another name acquires them.
    pub dns_expire_after: Option<Duration>,
    /// Maximum number of concurrent connections per backend.
    pub connection_limit: Option<NonZeroU32>,
    /// Limit the requests to an overloaded backend. Any connection limit is then a ceiling.
    pub adaptive: bool,
    /// How long a request keeps its slot after its client has left. See [`PoolPlan::abandoned_hold`].
    pub hold_abandoned_for: Option<Duration>,
    /// Whether the backend connection is half-closed during that time.
    pub signal_abandoned: bool,
    /// The rule's ID if connection limits are cluster-wide; `None` if they apply per node.
    pub shared_caps: Option<LimitId>,
    /// The queue for clients that find all backends full.
    pub queue: QueuePlan,
    /// Whether the queue has `order: fair`. [`QueuePlan`] is part of the stable API.
    pub has_fair_queue: bool,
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
    /// How long a name keeps its addresses while the name servers deny that it exists. Zero means
    /// no limit.
    pub(super) fn denied_name_expiry(&self) -> Duration {
        self.dns_expire_after.unwrap_or(DENIED_NAME_EXPIRY)
    }

    /// How long a container name keeps an address that nothing confirms. `None` means no limit.
    pub(super) fn container_expiry(&self) -> Option<Duration> {
        let expiry = self.dns_expire_after.unwrap_or(CONTAINER_EXPIRY);
        (!expiry.is_zero()).then_some(expiry)
    }

    /// A plan with default settings and no backends.
    pub fn new(rule: impl Into<RuleName>) -> Self {
        PoolPlan {
            rule: rule.into(),
            upstream: None,
            is_mirror: false,
            backends: Vec::new(),
            policy: Policy::WeightedRoundRobin,
            active_standby: false,
            hash_factor: None,
            hash_ignore_port: false,
            prefer_zone: false,
            local_zone: None,
            check: CheckPlan::default(),
            datagram_check: None,
            check_request: None,
            role: None,
            expects_one_primary: false,
            mysql_password: None,
            check_tls: CheckTls::default(),
            check_ports: HashMap::new(),
            backup_policy: BackupPolicy::default(),
            resets: ResetPolicy::Never,
            switch_timeout: DEFAULT_SWITCH_TIMEOUT,
            outlier: OutlierPlan::default(),
            breaker: None,
            panic_threshold: Ratio::percent(DEFAULT_PANIC_THRESHOLD),
            slow_start: Duration::ZERO,
            connect_timeout: DEFAULT_CONNECT_TIMEOUT,
            connect_attempts: DEFAULT_CONNECT_ATTEMPTS,
            failover: FailoverPlan::default(),
            dns_refresh: None,
            dns_expire_after: None,
            connection_limit: None,
            adaptive: false,
            hold_abandoned_for: None,
            signal_abandoned: true,
            shared_caps: None,
            queue: QueuePlan::default(),
            has_fair_queue: false,
            bandwidth: Rates::default(),
            shared_bandwidth: None,
            tls: None,
            send_proxy: None,
            protocol: BackendProtocol::default(),
            tcp: tidegate_net::TcpOptions::default(),
        }
    }

    /// The settings in which the plans of one upstream can differ.
    pub fn variant_key(
        &self,
    ) -> (Policy, Option<HashBalanceFactor>, BackendProtocol, Option<HeaderVersion>) {
        (self.policy, self.hash_factor, self.protocol, self.send_proxy)
    }

    /// Whether healthy backends can be standbys, which must receive no clients.
    pub fn has_standbys(&self) -> bool {
        self.active_standby || self.role.is_some()
    }

    /// Whether an ejected backend keeps its tied clients and outranks the backups at first. An
    /// explicit `outlier.failures` or a circuit breaker states how much evidence is enough.
    pub(super) fn protects_sessions(&self) -> bool {
        (self.failover.has_default_ejection || self.outlier.failures == 0)
            && !self.breaker.is_some_and(|breaker| breaker.opens())
    }

    /// The value of `hold_abandoned_for`, or else its default.
    pub fn abandoned_hold(&self) -> Duration {
        let default = if self.adaptive { ADAPTIVE_ABANDONED_HOLD } else { Duration::ZERO };
        self.hold_abandoned_for.unwrap_or(default)
    }

    /// The separate port on which `backend` is checked, if any. A Unix socket has none.
    pub fn check_port(&self, backend: &Endpoint) -> Option<u16> {
        if backend.unix_path().is_some() {
            return None;
        }
        self.check_ports.get(backend).copied().or(self.check.port)
    }
}

/// The parts of an HTTP check's request that the stable `CheckKind` cannot hold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckRequest {
    /// The request method.
    pub method: String,
    /// Names and values, which replace the default headers of the same names.
    pub headers: Vec<(String, String)>,
}

/// Whether health checks use TLS.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum CheckTls {
    /// As client traffic does, except that a separate check port gets plaintext.
    #[default]
    Inherited,
    /// Never.
    Disabled,
    /// Always, with these settings.
    Enabled(Arc<OriginatePlan>),
}

/// The HTTP version used toward backends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BackendProtocol {
    /// HTTP/1.1: each connection carries one request at a time.
    #[default]
    Http1,
    /// HTTP/2: a few connections carry all requests.
    Http2,
    /// Negotiated by ALPN; HTTP/1.1 without TLS.
    Auto,
}

impl BackendProtocol {
    /// The ALPN protocols to offer.
    pub(crate) fn alpn_protocols(self) -> &'static [&'static [u8]] {
        match self {
            BackendProtocol::Http1 => &[],
            BackendProtocol::Http2 => &[b"h2"],
            BackendProtocol::Auto => &[b"h2", b"http/1.1"],
        }
    }

    /// The protocol to use. `alpn` is `None` without TLS, and otherwise the ALPN result.
    pub(crate) fn negotiated(self, alpn: Option<Option<&[u8]>>) -> BackendProtocol {
        match (self, alpn) {
            (BackendProtocol::Auto, Some(Some(b"h2"))) => BackendProtocol::Http2,
            (BackendProtocol::Auto, _) => BackendProtocol::Http1,
            (configured, _) => configured,
        }
    }
}

/// When health checks reset the open connections of a backend.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResetPolicy {
    /// `on_down: keep`, which is the default in a pool without standbys.
    Never,
    /// `on_down: reset`: the backend is down or demoted.
    WhenDown,
    /// The default in a pool with standbys: the backend is demoted, or it is down and another backend
    /// can take its clients.
    WhenReplaced,
}

/// One configured backend.
#[derive(Clone, Debug, PartialEq)]
pub struct BackendPlan {
    /// The name for commands and logs, unique within the pool.
    pub name: Option<Arc<str>>,
    /// An IP address or host name, with a port.
    pub address: Endpoint,
    /// Relative share of the traffic; 0 receives none.
    pub weight: u32,
    /// The zone of all addresses for which service discovery reports no zone.
    pub zone: Option<Arc<str>>,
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
            name: None,
            address: address.into(),
            weight: 1,
            zone: None,
            backup: false,
            max_connections: None,
            tls: None,
            routed: false,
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

/// The queue for clients that find all backends full.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QueuePlan {
    /// Maximum number of queued connections; 0 disables the queue.
    pub size: u32,
    /// Maximum time in the queue.
    pub timeout: Duration,
}
