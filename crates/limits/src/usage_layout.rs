//! Describes which requests each rate limit counts, so that usage can follow them through an edit.
//!
//! A node saves its layout with the usage, and sends it to the new process of an upgrade and to new
//! peers. The field names are therefore a storage and wire format.

use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidegate_base::common::LimitId;

/// The usage of a limit that refills within this time is not worth a copy.
const MAX_SHORT_PERIOD_SECS: u64 = 60;

/// The limits of a node, and the requests that they count.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageLayout {
    /// The running rules. Empty if the usage comes from 0.8.0 or earlier.
    pub rules: Vec<RuleLayout>,
    /// The routes whose usage no limit has continued, oldest first.
    pub former: Vec<Arc<FormerRule>>,
}

/// The routes and the limits of one rule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RuleLayout {
    /// The rule's name, or only its port if the rule is unnamed.
    pub name: String,
    /// Whether the rule has the default name, which is its first address.
    pub is_unnamed: bool,
    /// Each listen address, with its first and last port.
    pub listen: Vec<(IpAddr, u16, u16)>,
    /// Whether the addresses are for UDP.
    pub is_udp: bool,
    /// Whether the routes match decoded paths.
    pub decodes_paths: bool,
    /// A hash of the addresses of all backends.
    pub backends: u64,
    /// The limits of the rule, of its routes, and its shared limits.
    pub limits: Vec<CountingLimit>,
    /// The routes in file order, followed by one that matches all remaining requests.
    pub routes: Vec<RouteLayout>,
}

/// A part of an earlier version of a rule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerRule {
    /// The rule, whose routes list only the limits whose usage was not continued.
    pub rule: RuleLayout,
    /// When all that usage has expired, in Unix milliseconds.
    pub expires_ms: u64,
}

/// One rate limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CountingLimit {
    /// The [configured ID](crate::usage_ids::ListId::configured) of the list that has the limit.
    pub list: LimitId,
    /// The ID in use.
    pub id: LimitId,
    /// A hash of the key and the unit.
    pub key: u64,
    /// The window, or the time in which an empty bucket refills.
    pub period_secs: u64,
    /// The longest period of the limit, its plans and its overrides.
    pub max_period_secs: u64,
}

/// The match of a route, and the limits that count its requests.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RouteLayout {
    /// The request must have one of these hosts.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub hosts: Vec<String>,
    /// The request must have one of these paths.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub paths: Vec<PathLayout>,
    /// The request must have one of these methods.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub methods: Vec<String>,
    /// The request must pass all these tests. The number is a hash of the header or parameter.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<(u32, ValueLayout)>,
    /// Indexes into [`RuleLayout::limits`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub limits: Vec<usize>,
}

/// A condition on the path.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PathLayout {
    /// Exactly this path.
    Exact(String),
    /// This path and the paths below it.
    Prefix(String),
    /// The paths that match this expression.
    Regex(String),
}

/// A test of a header or parameter. Values may be secrets, so only short hashes are kept.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ValueLayout {
    /// The value has one of these hashes.
    OneOf(Vec<u32>),
    /// The client is in one of these networks or named lists. The contents of a list are unknown.
    Within(Vec<String>),
    /// The name occurs.
    Present,
    /// The name does not occur.
    Absent,
}

/// The limit `to` takes over requests from the limit `from`, and continues from its usage. The
/// field names are a wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct UsageTransfer {
    /// The limit that has counted the requests so far.
    pub from: LimitId,
    /// The limit that counts them now.
    pub to: LimitId,
    /// A digest of the rule in which `from` counts them. The transfer is open while any node runs it.
    pub rule: u64,
}

impl UsageLayout {
    /// Whether the layout describes nothing.
    pub fn is_empty(&self) -> bool {
        self.rules.is_empty() && self.former.is_empty()
    }

    /// The limits of the running rules.
    pub fn limits(&self) -> impl Iterator<Item = &CountingLimit> {
        self.rules.iter().flat_map(|rule| &rule.limits)
    }
}

impl RuleLayout {
    /// The first listen port.
    pub fn port(&self) -> Option<u16> {
        self.listen.first().map(|(_, port, _)| *port)
    }

    /// The limits that count the requests of the route at `index`.
    pub fn limits_of(&self, index: usize) -> impl Iterator<Item = &CountingLimit> + Clone {
        self.routes[index].limits.iter().filter_map(|limit| self.limits.get(*limit))
    }
}

impl CountingLimit {
    /// Whether the usage lasts long enough to be copied in a split or a merge.
    pub fn is_long(&self) -> bool {
        self.max_period_secs > MAX_SHORT_PERIOD_SECS
    }

    /// Usage passes only between limits with the same counter: the key, the unit and the period.
    pub fn counter(&self) -> (u64, u64) {
        (self.key, self.period_secs)
    }
}
