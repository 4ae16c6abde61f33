//! The validated configuration of a rule and of the access log.

use std::net::SocketAddr;
use std::time::Duration;
use tidegate_limits::Access;

use ipnet::IpNet;
use tidegate_base::common::RuleName;
use tidegate_limits::{AccessPlan, AuthorizationPlan, BandwidthPlan, CapsPlan, LimitPlan};
use tidegate_net::tls::TlsPlan;
use tidegate_proxy::plan as internal;
pub use tidegate_proxy::plan::{AccessLogFormat, AccessLogOutput, AccessLogPlan};

use super::http_plan::HttpPlan;
use crate::compat::upstream::PoolPlan;

/// The configuration of one rule.
#[derive(Clone, Debug, PartialEq)]
pub struct RulePlan {
    /// A unique name.
    pub name: RuleName,
    /// At least one listen address.
    pub listen: Vec<SocketAddr>,
    /// Backends.
    pub pool: PoolPlan,
    /// Closes connections that transfer nothing in either direction for this long. Zero disables
    /// it.
    pub idle_timeout: Duration,
    /// The limit on new connections per second.
    pub rate_limit: Option<LimitPlan>,
    /// The limits on concurrent connections.
    pub caps: CapsPlan,
    /// The bandwidth limits.
    pub bandwidth: BandwidthPlan,
    /// The IP allow and deny lists.
    pub access: AccessPlan,
    /// If set, only these peers may connect, and they must send a PROXY header.
    pub proxy_from: Option<Vec<IpNet>>,
    /// TLS toward clients; `None` means plaintext.
    pub tls: Option<TlsPlan>,
    /// Authorization by client identity; `None` allows every client to use every backend.
    pub authorization: Option<AuthorizationPlan>,
    /// The routes and options of an HTTP rule; `None` for a TCP rule.
    pub http: Option<HttpPlan>,
}

impl RulePlan {
    pub(in crate::compat) fn to_internal(&self) -> internal::RuleSpec {
        internal::RuleSpec {
            udp: None,
            name: self.name.clone(),
            listen: self.listen.clone(),
            listen_ranges: self.listen.iter().copied().map(Into::into).collect(),
            plaintext: None,
            keep_port: false,
            pool: self.pool.to_internal(),
            tls_pools: Vec::new(),
            idle_timeout: self.idle_timeout,
            rate_limit: self.rate_limit.clone(),
            limit_clients: Default::default(),
            caps: self.caps,
            bandwidth: self.bandwidth,
            access: Access::new(&self.access),
            proxy_from: self.proxy_from.clone().map(Into::into),
            tls: self.tls.clone(),
            authorization: self.authorization.clone(),
            http: self.http.as_ref().map(HttpPlan::to_internal),
            strict_sni: false,
            cipher_suites: Default::default(),
            acme_names: Vec::new(),
            has_self_signed_default: false,
            acme_on_demand: false,
            rates: Default::default(),
        }
    }
}
