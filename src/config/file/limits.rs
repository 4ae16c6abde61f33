//! Limit and access control sections.

use std::time::Duration;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::{BackendQueue, Items, Scalar};
use crate::config::scalars::Size;
use crate::traffic;

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(in crate::config) struct RateLimit {
    pub(in crate::config) enabled: bool,
    pub(in crate::config) requests_per_second: Option<f64>,
    /// The preferred name for `requests_per_second` in a TCP rule. [`RateLimit::settle`] moves the
    /// value to that field, so that the digest matches on nodes that know only that name.
    #[serde(skip_serializing)]
    pub(in crate::config) connections_per_second: Option<f64>,
    pub(in crate::config) burst: Option<u32>,
    #[serde(rename = "type")]
    pub(in crate::config) kind: Option<LimitKind>,
    pub(in crate::config) limit: Option<u32>,
    pub(in crate::config) window: Option<Scalar<Duration>>,
    pub(in crate::config) scope: Option<Scope>,
    pub(in crate::config) key: LimitKey,
    pub(in crate::config) action: Action,
    pub(in crate::config) delay_queue: Option<u32>,
    pub(in crate::config) delay_max: Option<Scalar<Duration>>,
    pub(in crate::config) ipv6_prefix: u8,
    pub(in crate::config) exempt: Items<Scalar<IpNet>>,
    pub(in crate::config) shadow: bool,
    pub(in crate::config) max_keys: u32,
    pub(in crate::config) consistency: Consistency,
    pub(in crate::config) on_partition: OnPartition,
    pub(in crate::config) on_isolated: OnIsolated,
    #[serde(skip_serializing_if = "is_false")]
    pub(in crate::config) headers: bool,
}

impl RateLimit {
    /// Moves `connections_per_second` to `requests_per_second`, unless both are set.
    pub(in crate::config) fn settle(&mut self) {
        if self.requests_per_second.is_none() {
            self.requests_per_second = self.connections_per_second.take();
        }
    }
}

/// Omits a key at its default, so that the digest matches released versions that lack the key.
pub(super) fn is_false(value: &bool) -> bool {
    !value
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(in crate::config) enum Consistency {
    #[default]
    Auto,
    Optimistic,
    Strict,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(in crate::config) enum OnPartition {
    #[default]
    Full,
    Proportional,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(in crate::config) enum OnIsolated {
    #[default]
    LocalFull,
    LocalShare,
    Deny,
}

impl Default for RateLimit {
    fn default() -> Self {
        RateLimit {
            enabled: true,
            requests_per_second: None,
            connections_per_second: None,
            burst: None,
            kind: None,
            limit: None,
            window: None,
            scope: None,
            key: LimitKey::Client,
            action: Action::Reject,
            delay_queue: None,
            delay_max: None,
            ipv6_prefix: traffic::IPV6_PREFIX,
            exempt: Vec::new(),
            shadow: false,
            max_keys: traffic::MAX_KEYS,
            consistency: Consistency::default(),
            on_partition: OnPartition::default(),
            on_isolated: OnIsolated::default(),
            headers: false,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(in crate::config) enum LimitKind {
    TokenBucket,
    FixedWindow,
    None,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(in crate::config) enum Scope {
    Cluster,
    Node,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(from = "String", into = "String")]
pub(in crate::config) enum LimitKey {
    Client,
    Rule,
    Identity,
    User,
    /// The value of the header with this lowercase name.
    Header(String),
}

impl From<String> for LimitKey {
    /// The schema has already rejected any other value.
    fn from(text: String) -> Self {
        match text.as_str() {
            "rule" => LimitKey::Rule,
            "identity" => LimitKey::Identity,
            "user" => LimitKey::User,
            other => match other.strip_prefix("header:") {
                Some(name) => LimitKey::Header(name.to_ascii_lowercase()),
                None => LimitKey::Client,
            },
        }
    }
}

impl From<LimitKey> for String {
    fn from(key: LimitKey) -> Self {
        match key {
            LimitKey::Client => "client".to_owned(),
            LimitKey::Rule => "rule".to_owned(),
            LimitKey::Identity => "identity".to_owned(),
            LimitKey::User => "user".to_owned(),
            LimitKey::Header(name) => format!("header:{name}"),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(in crate::config) enum Action {
    Reject,
    Drop,
    Delay,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(in crate::config) struct ConnectionLimit {
    pub(in crate::config) per_client: Option<u32>,
    pub(in crate::config) total: Option<u32>,
    pub(in crate::config) scope: Option<Scope>,
    /// The request queue of a route.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::config) queue: Option<BackendQueue>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(in crate::config) struct BandwidthLimit {
    pub(in crate::config) enabled: bool,
    pub(in crate::config) client: Rates,
    pub(in crate::config) backend: Rates,
    pub(in crate::config) scope: Option<Scope>,
}

impl Default for BandwidthLimit {
    fn default() -> Self {
        BandwidthLimit {
            enabled: true,
            client: Rates::default(),
            backend: Rates::default(),
            scope: None,
        }
    }
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(in crate::config) struct Rates {
    pub(in crate::config) upload_per_sec: Option<Scalar<Size>>,
    pub(in crate::config) download_per_sec: Option<Scalar<Size>>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(in crate::config) struct Access {
    pub(in crate::config) allow: Items<Scalar<IpNet>>,
    pub(in crate::config) deny: Items<Scalar<IpNet>>,
}
