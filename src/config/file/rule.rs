//! An item of `rules:`.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{
    Access, Auth, Authorization, Backend, BackendConnectionLimit, BackendQueue, BackendTls,
    Balance, BandwidthLimit, CircuitBreaker, Compression, ConnectionLimit, ErrorPages, Headers,
    HealthCheck, Http, Items, Outlier, ProxyProtocol, RateLimit, Retries, Route, Scalar, Sticky,
    Tls, names, seconds, single_or_list,
};
use crate::base::Ratio;
use crate::upstream::PoolPlan;

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(in crate::config) struct Rule {
    pub(in crate::config) name: Option<String>,
    pub(in crate::config) listen: Items<Scalar<SocketAddr>>,
    pub(in crate::config) protocol: Protocol,
    pub(in crate::config) balance: Balance,
    /// `None` if the value is absent or was rejected.
    pub(in crate::config) backends: Option<Items<Backend>>,
    pub(in crate::config) health_check: HealthCheck,
    pub(in crate::config) outlier: Outlier,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::config) circuit_breaker: Option<CircuitBreaker>,
    pub(in crate::config) panic_threshold: Scalar<Ratio>,
    pub(in crate::config) slow_start: Scalar<Duration>,
    pub(in crate::config) connect_timeout: Scalar<Duration>,
    pub(in crate::config) connect_attempts: u32,
    pub(in crate::config) idle_timeout: Scalar<Duration>,
    pub(in crate::config) backend_connection_limit: Option<BackendConnectionLimit>,
    pub(in crate::config) backend_queue: BackendQueue,
    /// An HTTP rule may have multiple limits.
    #[serde(serialize_with = "single_or_list")]
    pub(in crate::config) rate_limit: Items<RateLimit>,
    pub(in crate::config) connection_limit: ConnectionLimit,
    pub(in crate::config) bandwidth_limit: Option<BandwidthLimit>,
    pub(in crate::config) access: Access,
    pub(in crate::config) proxy_protocol: ProxyProtocol,
    pub(in crate::config) tls: Option<Tls>,
    pub(in crate::config) backend_tls: Option<BackendTls>,
    pub(in crate::config) authorization: Option<Authorization>,
    // Omitted when unset, so that the digest matches released versions that lack this key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::config) sticky: Option<Sticky>,
    pub(in crate::config) http: Http,
    #[serde(serialize_with = "names", skip_serializing_if = "BTreeMap::is_empty")]
    pub(in crate::config) error_pages: ErrorPages,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::config) auth: Option<Auth>,
    #[serde(skip_serializing_if = "Headers::is_empty")]
    pub(in crate::config) request_headers: Headers,
    #[serde(skip_serializing_if = "Headers::is_empty")]
    pub(in crate::config) response_headers: Headers,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::config) strip_prefix: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::config) rewrite_prefix: Option<String>,
    pub(in crate::config) routes: Items<Route>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::config) retries: Option<Retries>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::config) compression: Option<Compression>,
}

impl Default for Rule {
    fn default() -> Self {
        let pool = PoolPlan::new("");
        Rule {
            name: None,
            listen: Vec::new(),
            protocol: Protocol::Tcp,
            balance: Balance::WeightedRoundRobin,
            backends: None,
            health_check: HealthCheck::default(),
            outlier: Outlier::default(),
            circuit_breaker: None,
            panic_threshold: Scalar(pool.panic_threshold),
            slow_start: Scalar(pool.slow_start),
            connect_timeout: Scalar(pool.connect_timeout),
            connect_attempts: pool.connect_attempts,
            idle_timeout: seconds(600),
            backend_connection_limit: None,
            backend_queue: BackendQueue::default(),
            rate_limit: Vec::new(),
            connection_limit: ConnectionLimit::default(),
            bandwidth_limit: None,
            access: Access::default(),
            proxy_protocol: ProxyProtocol::default(),
            tls: None,
            backend_tls: None,
            authorization: None,
            sticky: None,
            http: Http::default(),
            error_pages: ErrorPages::new(),
            auth: None,
            request_headers: Headers::default(),
            response_headers: Headers::default(),
            strip_prefix: None,
            rewrite_prefix: None,
            routes: Vec::new(),
            retries: None,
            compression: None,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(in crate::config) enum Protocol {
    Tcp,
    Http,
}
