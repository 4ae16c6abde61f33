//! The `routes:` and `http:` sections.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize, Serializer};

use super::{
    Access, Auth, Authorization, Backend, BackendConnectionLimit, BackendQueue, BackendTls,
    Balance, BandwidthLimit, CircuitBreaker, Compression, ConnectionLimit, HealthCheck, Items,
    Outlier, RateLimit, Scalar, ServerName, Sticky, single_or_list,
};
use crate::base::Ratio;
use crate::config::scalars::{RetryCause, RetryMethod, Size};
use crate::http::retry::RetryPlan;
use crate::proxy::http_plan::HttpOptions;
use crate::upstream;

/// Backend settings that a route inherits from its rule unless it overrides them.
pub(in crate::config) const INHERITED: &[&str] = &[
    "balance",
    "health_check",
    "outlier",
    "circuit_breaker",
    "panic_threshold",
    "slow_start",
    "connect_timeout",
    "connect_attempts",
    "backend_connection_limit",
    "backend_queue",
    "backend_tls",
    "retries",
    "sticky",
    "compression",
];

/// `error_pages:`, by status or class.
pub(in crate::config) type ErrorPages = BTreeMap<String, Items<PathBuf>>;

/// Serializes only the statuses, because file paths may differ between nodes.
pub(super) fn names<S: Serializer>(pages: &ErrorPages, to: S) -> Result<S::Ok, S::Error> {
    to.collect_seq(pages.keys())
}

/// `http:` of a rule or route. Unset keys use the rule's value or the default.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(in crate::config) struct Http {
    pub(in crate::config) path: Option<PathForm>,
    pub(in crate::config) backend_reuse: Option<BackendReuse>,
    pub(in crate::config) backend_protocol: Option<BackendProtocol>,
    /// 0 means unlimited.
    pub(in crate::config) max_body: Option<Scalar<Size>>,
    pub(in crate::config) max_header: Option<Scalar<Size>>,
    pub(in crate::config) header_timeout: Option<Scalar<Duration>>,
    pub(in crate::config) request_timeout: Option<Scalar<Duration>>,
    pub(in crate::config) first_byte_timeout: Option<Scalar<Duration>>,
    pub(in crate::config) keep_alive: Option<Scalar<Duration>>,
    pub(in crate::config) max_streams: Option<u32>,
    pub(in crate::config) allow_methods: Option<Items<String>>,
    pub(in crate::config) forwarded_headers: Option<Items<String>>,
}

impl From<HttpOptions> for Http {
    fn from(options: HttpOptions) -> Self {
        let path = if options.normalize_path { PathForm::Normalize } else { PathForm::AsIs };
        let reuse = if options.reuse_backends { BackendReuse::Idle } else { BackendReuse::Never };
        Http {
            path: Some(path),
            backend_reuse: Some(reuse),
            backend_protocol: Some(BackendProtocol::H1),
            max_body: Some(Scalar(Size(options.max_body.unwrap_or(0)))),
            max_header: Some(Scalar(Size(options.max_header as u64))),
            header_timeout: Some(Scalar(options.header_timeout)),
            request_timeout: Some(Scalar(options.request_timeout)),
            first_byte_timeout: Some(Scalar(options.first_byte_timeout)),
            keep_alive: Some(Scalar(options.keep_alive)),
            max_streams: Some(options.max_streams),
            allow_methods: Some(options.allow_methods.into_iter().map(Some).collect()),
            forwarded_headers: Some(
                options.disclosure.names().map(|name| Some(name.to_owned())).collect(),
            ),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(in crate::config) enum PathForm {
    AsIs,
    Normalize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(in crate::config) enum BackendReuse {
    Idle,
    Never,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(in crate::config) enum BackendProtocol {
    H1,
    H2,
    Auto,
}

impl From<BackendProtocol> for upstream::BackendProtocol {
    fn from(protocol: BackendProtocol) -> Self {
        match protocol {
            BackendProtocol::H1 => upstream::BackendProtocol::Http1,
            BackendProtocol::H2 => upstream::BackendProtocol::Http2,
            BackendProtocol::Auto => upstream::BackendProtocol::Auto,
        }
    }
}

/// A route. Backend settings that are `None` are inherited from the rule.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(in crate::config) struct Route {
    pub(in crate::config) name: Option<String>,
    #[serde(rename = "match")]
    pub(in crate::config) matches: Match,
    pub(in crate::config) backends: Option<Items<Backend>>,
    pub(in crate::config) groups: Option<Items<Group>>,
    pub(in crate::config) redirect: Option<Redirect>,
    pub(in crate::config) respond: Option<Respond>,
    pub(in crate::config) strip_prefix: Option<String>,
    pub(in crate::config) rewrite_prefix: Option<String>,
    pub(in crate::config) request_headers: Headers,
    pub(in crate::config) response_headers: Headers,
    pub(in crate::config) balance: Option<Balance>,
    pub(in crate::config) health_check: Option<HealthCheck>,
    pub(in crate::config) outlier: Option<Outlier>,
    pub(in crate::config) circuit_breaker: Option<CircuitBreaker>,
    pub(in crate::config) panic_threshold: Option<Scalar<Ratio>>,
    pub(in crate::config) slow_start: Option<Scalar<Duration>>,
    pub(in crate::config) connect_timeout: Option<Scalar<Duration>>,
    pub(in crate::config) connect_attempts: Option<u32>,
    pub(in crate::config) backend_connection_limit: Option<BackendConnectionLimit>,
    pub(in crate::config) backend_queue: Option<BackendQueue>,
    /// A disabled section overrides the rule's backend TLS.
    pub(in crate::config) backend_tls: Option<BackendTls>,
    #[serde(serialize_with = "single_or_list")]
    pub(in crate::config) rate_limit: Items<RateLimit>,
    pub(in crate::config) connection_limit: ConnectionLimit,
    pub(in crate::config) bandwidth_limit: Option<BandwidthLimit>,
    pub(in crate::config) access: Access,
    pub(in crate::config) authorization: Option<Authorization>,
    pub(in crate::config) sticky: Option<Sticky>,
    pub(in crate::config) http: Http,
    #[serde(serialize_with = "names", skip_serializing_if = "BTreeMap::is_empty")]
    pub(in crate::config) error_pages: ErrorPages,
    /// Replaces the rule's `auth`. A disabled section turns authentication off for this route.
    pub(in crate::config) auth: Option<Auth>,
    pub(in crate::config) retries: Option<Retries>,
    /// A disabled section overrides the rule's compression.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::config) compression: Option<Compression>,
}

/// Retries of a rule or a route.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(in crate::config) struct Retries {
    pub(in crate::config) on: Items<Scalar<RetryCause>>,
    pub(in crate::config) attempts: u32,
    pub(in crate::config) per_try_timeout: Scalar<Duration>,
    pub(in crate::config) budget: Scalar<Ratio>,
    pub(in crate::config) methods: Items<Scalar<RetryMethod>>,
}

impl Default for Retries {
    fn default() -> Self {
        let plan = RetryPlan::default();
        let statuses = plan.statuses.iter().map(|(from, to)| RetryCause::Statuses(*from, *to));
        let causes = [RetryCause::Connect, RetryCause::Refused].into_iter().chain(statuses);
        Retries {
            on: causes.map(|cause| Some(Scalar(cause))).collect(),
            attempts: plan.attempts,
            per_try_timeout: Scalar(plan.per_try_timeout),
            budget: Scalar(plan.budget),
            methods: vec![Some(Scalar(RetryMethod::Idempotent))],
        }
    }
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(in crate::config) struct Match {
    #[serde(serialize_with = "single_or_list")]
    pub(in crate::config) host: Items<ServerName>,
    #[serde(serialize_with = "single_or_list")]
    pub(in crate::config) path: Items<String>,
    #[serde(serialize_with = "single_or_list")]
    pub(in crate::config) path_prefix: Items<String>,
    #[serde(serialize_with = "single_or_list")]
    pub(in crate::config) path_regex: Items<String>,
    pub(in crate::config) method: Items<String>,
    pub(in crate::config) headers: BTreeMap<String, HeaderValues>,
}

/// The values that a header may have.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(untagged)]
pub(in crate::config) enum HeaderValues {
    One(String),
    Any(Items<String>),
}

impl HeaderValues {
    pub(in crate::config) fn all(&self) -> Vec<String> {
        match self {
            HeaderValues::One(value) => vec![value.clone()],
            HeaderValues::Any(values) => values.iter().flatten().cloned().collect(),
        }
    }
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(in crate::config) struct Group {
    pub(in crate::config) weight: u32,
    /// `None` if the value was rejected.
    pub(in crate::config) backends: Option<Items<Backend>>,
}

impl Default for Group {
    fn default() -> Self {
        Group { weight: 1, backends: None }
    }
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(in crate::config) struct Redirect {
    /// `None` if the value was rejected.
    pub(in crate::config) to: Option<String>,
    pub(in crate::config) status: u16,
}

impl Default for Redirect {
    fn default() -> Self {
        Redirect { to: None, status: 308 }
    }
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(in crate::config) struct Respond {
    pub(in crate::config) status: u16,
    pub(in crate::config) body: Option<String>,
    pub(in crate::config) content_type: String,
}

impl Default for Respond {
    fn default() -> Self {
        let content_type = "text/plain; charset=utf-8".to_owned();
        Respond { status: 200, body: None, content_type }
    }
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(in crate::config) struct Headers {
    pub(in crate::config) set: BTreeMap<String, String>,
    pub(in crate::config) add: BTreeMap<String, String>,
    pub(in crate::config) remove: Items<String>,
}

impl Headers {
    /// Whether there are no header edits.
    pub(super) fn is_empty(&self) -> bool {
        self.set.is_empty() && self.add.is_empty() && self.remove.is_empty()
    }
}
