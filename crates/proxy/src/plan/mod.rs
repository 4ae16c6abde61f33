//! The validated configuration of a rule and of the access log.

pub mod auth_plan;
pub mod cors;
pub mod fair_by;
mod groups;
pub mod http_plan;
pub mod jwt_plan;
mod listen_range;
mod nat_reach;
pub mod oidc_plan;
mod plaintext;
pub mod sign_in;

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use http_plan::{HttpPlan, RouteAction};
use tidegate_base::common::{Endpoint, LimitId, RuleName};
use tidegate_limits::NetworkSet;
use tidegate_limits::{
    Access, AuthorizationPlan, BandwidthPlan, CapsPlan, ClientOptions, LimitPlan,
};
use tidegate_net::tls::{CipherSuites, ServedPlan, TlsMode, TlsPlan};

pub use self::groups::{GroupSource, UpstreamGroups};
pub use self::listen_range::ListenRange;
pub use self::nat_reach::{ClientFamilies, NatObstacle};
pub use self::plaintext::{PlaintextAction, PlaintextPlan};
use crate::upstream::PoolPlan;

/// The complete configuration of one rule.
#[derive(Clone, Debug, PartialEq)]
pub struct RuleSpec {
    /// A unique name.
    pub name: RuleName,
    /// At least one listen address. Each port of a range has an entry. These addresses identify the
    /// rule, and [`RuleSpec::all_listeners`] adds those of `plaintext`.
    pub listen: Vec<SocketAddr>,
    /// The same addresses as they were written.
    pub listen_ranges: Vec<ListenRange>,
    /// The further listeners of an HTTPS rule, whose clients do not use TLS.
    pub plaintext: Option<Box<PlaintextPlan>>,
    /// Whether the listener's port replaces the configured port of each backend.
    pub keep_port: bool,
    /// Whether tidegate or the kernel carries the rule's traffic.
    pub forwarding: Forwarding,
    /// The default backends. If they have `groups`, this is the pool of the first group.
    pub pool: PoolPlan,
    /// The pool of each TLS route, by index. A route without one selects backends from `pool`.
    pub tls_pools: Vec<Option<Arc<PoolPlan>>>,
    /// The groups of the default backends (`None`) and of each TLS route, if its upstream has any.
    pub groups: BTreeMap<Option<usize>, UpstreamGroups>,
    /// Closes connections that transfer nothing in either direction for this long. Zero disables
    /// it.
    pub idle_timeout: Duration,
    /// The limit on new connections per second.
    pub rate_limit: Option<LimitPlan>,
    /// The settings of `rate_limit` for subnets, autonomous systems and countries.
    pub limit_clients: ClientOptions,
    /// The limits on concurrent connections.
    pub caps: CapsPlan,
    /// The bandwidth limits.
    pub bandwidth: BandwidthPlan,
    /// The IP allow and deny lists.
    pub access: Access,
    /// If set, only these peers may connect, and they must send a PROXY header.
    pub proxy_from: Option<NetworkSet>,
    /// TLS toward clients; `None` means plaintext.
    pub tls: Option<TlsPlan>,
    /// Whether a handshake fails if no certificate matches its server name.
    pub strict_sni: bool,
    /// The cipher suites that clients may use.
    pub cipher_suites: CipherSuites,
    /// The names whose certificates come from ACME: `domains` in file order, and then the sorted
    /// hosts of `from_routes`.
    pub acme_names: Vec<String>,
    /// The rule has `from_routes` without `domains`, so none of `acme_names` is its default.
    pub has_self_signed_default: bool,
    /// The number of certificate files that belong to routes. They follow the rule's own files.
    pub route_certificate_count: usize,
    /// Whether other names get a certificate during their first handshake.
    pub acme_on_demand: bool,
    /// Authorization by client identity; `None` allows every client to use every backend.
    pub authorization: Option<AuthorizationPlan>,
    /// The routes and options of an HTTP rule; `None` for a TCP rule.
    pub http: Option<HttpPlan>,
    /// The options of a UDP rule; `None` for a rule that listens on TCP.
    pub udp: Option<UdpPlan>,
    /// The rate limits as they were written, for display.
    pub rates: WrittenRates,
}

impl RuleSpec {
    /// Whether the rule has backends for the clients that match no route.
    pub fn has_default_backends(&self) -> bool {
        !self.pool.backends.is_empty() || self.groups.contains_key(&None)
    }

    /// The pools of the default backends: one, or one for each group.
    pub fn default_pools(&self) -> impl Iterator<Item = &PoolPlan> {
        let others = self.groups.get(&None).into_iter().flat_map(|shared| &shared.groups[1..]);
        std::iter::once(&self.pool).chain(others.map(|group| &*group.pool))
    }

    /// Every address on which the rule listens, with or without TLS.
    pub fn all_listeners(&self) -> impl Iterator<Item = SocketAddr> {
        self.listen.iter().copied().chain(self.plaintext_listeners())
    }

    /// Like [`RuleSpec::all_listeners`], but with the addresses as they were written.
    pub fn all_listen_ranges(&self) -> impl Iterator<Item = ListenRange> {
        self.listen_ranges.iter().chain(self.plaintext_ranges()).copied()
    }

    /// The addresses of `tls.plaintext`, with one entry for each port of a range.
    pub fn plaintext_listeners(&self) -> impl Iterator<Item = SocketAddr> {
        self.plaintext.iter().flat_map(|plaintext| plaintext.addresses())
    }

    /// The addresses of `tls.plaintext` as they were written.
    pub fn plaintext_ranges(&self) -> &[ListenRange] {
        self.plaintext.as_ref().map_or(&[][..], |plaintext| &plaintext.listen)
    }

    /// Whether the clients of the rule's `listener` start with a TLS handshake.
    #[inline]
    pub fn uses_tls_on(&self, listener: SocketAddr) -> bool {
        self.tls.is_some()
            && self.plaintext.as_ref().is_none_or(|plaintext| !plaintext.contains(listener))
    }

    /// Whether the rule also serves HTTP/3, over UDP on the addresses in `listen`.
    pub fn has_http3(&self) -> bool {
        self.http.as_ref().is_some_and(|http| http.options.http3.is_some())
    }

    /// The certificate files that do not belong to a route. The first is the default certificate.
    pub fn rule_certificates(&self) -> &[ServedPlan] {
        let files = self.certificate_files();
        &files[..files.len().saturating_sub(self.route_certificate_count)]
    }

    /// The certificate files of routes, each of which is bound to one server name.
    pub fn route_certificates(&self) -> &[ServedPlan] {
        &self.certificate_files()[self.rule_certificates().len()..]
    }

    /// The certificate files that the rule presents to clients.
    pub fn certificate_files(&self) -> &[ServedPlan] {
        match self.tls.as_ref().map(|tls| &tls.mode) {
            Some(TlsMode::Terminate(plan)) => &plan.certificates,
            _ => &[],
        }
    }

    /// Applies `update` to all pools. Routes that share a plan continue to do so.
    pub fn update_pools(&mut self, mut update: impl FnMut(&mut PoolPlan)) {
        update(&mut self.pool);
        let (routes, mirrors) =
            self.http.as_mut().map(|http| (&mut http.routes, http.mirrors.values_mut())).unzip();
        let mirror_pools = mirrors.into_iter().flatten().map(|mirror| &mut mirror.pool);
        let groups = routes.into_iter().flatten().flat_map(|route| match &mut route.action {
            RouteAction::Forward(groups) => &mut groups[..],
            RouteAction::Redirect { .. } | RouteAction::Respond { .. } => &mut [],
        });
        let groups = groups.chain(self.groups.values_mut().flat_map(|shared| &mut shared.groups));
        let mut updated = HashMap::new();
        let route_pools = groups.map(|group| &mut group.pool).chain(mirror_pools);
        for pool in route_pools.chain(self.tls_pools.iter_mut().flatten()) {
            let shared = updated.entry(Arc::as_ptr(pool)).or_insert_with(|| {
                update(Arc::make_mut(pool));
                Arc::clone(pool)
            });
            *pool = Arc::clone(shared);
        }
    }
}

/// Selects whether the proxy or the kernel carries a rule's traffic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Forwarding {
    /// tidegate relays the bytes between two sockets.
    #[default]
    Proxy,
    /// tidegate decides on the first packet of each flow, and the kernel's NAT carries the rest.
    Kernel {
        /// Whether backends see the client's address as the source.
        preserve_client_ip: bool,
    },
}

impl Forwarding {
    /// Whether the kernel carries the traffic.
    pub fn is_kernel(self) -> bool {
        self != Forwarding::Proxy
    }

    /// Whether backends see the client's address as the source.
    pub fn preserves_client_ip(self) -> bool {
        self == Forwarding::Kernel { preserve_client_ip: true }
    }
}

/// The options of a UDP rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UdpPlan {
    /// The unit of load balancing.
    pub balance_each: BalanceEach,
    /// The number of responses that each client datagram is expected to get, if it is known.
    pub responses: Option<u32>,
    /// Maximum number of flows of the rule on one node.
    pub max_flows: u32,
}

impl UdpPlan {
    /// The default of `max_flows`.
    pub const DEFAULT_MAX_FLOWS: u32 = 65_536;
}

impl Default for UdpPlan {
    fn default() -> Self {
        let max_flows = UdpPlan::DEFAULT_MAX_FLOWS;
        UdpPlan { balance_each: BalanceEach::Flow, responses: None, max_flows }
    }
}

/// How often a UDP rule selects a backend.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BalanceEach {
    /// Once for all datagrams of a flow.
    #[default]
    Flow,
    /// For every datagram.
    Datagram,
}

/// The text of each rate limit, such as "10 per day".
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WrittenRates(pub BTreeMap<LimitId, String>);

impl WrittenRates {
    /// The text of `limit`; empty if there is no such limit.
    pub fn text(&self, limit: LimitId) -> &str {
        self.0.get(&limit).map_or("", String::as_str)
    }
}

/// The `access_log` section.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccessLogPlan {
    /// The destination.
    pub output: AccessLogOutput,
    /// The format of its lines.
    pub format: AccessLogFormat,
}

/// Where the access log goes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AccessLogOutput {
    /// Standard output.
    Stdout,
    /// Standard error.
    Stderr,
    /// A file, reopened on SIGHUP.
    File(PathBuf),
    /// A syslog receiver.
    Syslog(SyslogTarget),
}

/// A syslog receiver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SyslogTarget {
    /// A Unix datagram socket.
    Local(PathBuf),
    /// A UDP server.
    Remote {
        /// The server's address.
        server: Endpoint,
        /// The name of this host in the messages.
        hostname: String,
    },
}

/// The format of an access log line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccessLogFormat {
    /// One JSON object per line.
    Json,
    /// `key=value`.
    Text,
    /// The combined log format, approximated for TCP sessions.
    Combined,
}
