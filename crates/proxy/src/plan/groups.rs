//! Weighted backend groups, which a route lists itself or takes from an upstream.

use std::sync::Arc;

use tidegate_base::common::{PoolKey, RuleName};

use crate::upstream::PoolPlan;

/// A group of backends with a weighted share of the traffic.
#[derive(Clone, Debug, PartialEq)]
pub struct Group {
    /// The share relative to the other groups. A group with weight 0 receives no traffic.
    pub weight: u32,
    /// The group's pool. Its `rule` is `rule/route`, or `rule/route#2` for the second group, and is
    /// the key for health, load and concurrency limits. Groups of one upstream share its key and plan.
    pub pool: Arc<PoolPlan>,
}

/// Where a list of groups and its weights come from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupSource {
    /// The upstream that lists the groups. `None` if the route lists them itself.
    pub upstream: Option<Arc<str>>,
    /// The version of the latest `tidegate split` of these groups, or 0. It is equal on all nodes.
    pub split_version: u64,
}

impl GroupSource {
    /// `upstream:NAME`, under which a split of the upstream is stored.
    pub fn upstream_key(&self) -> Option<RuleName> {
        Some(PoolKey::Upstream(self.upstream.as_ref()?).to_name())
    }
}

/// The groups of an upstream, as one rule or route uses them.
#[derive(Clone, Debug, PartialEq)]
pub struct UpstreamGroups {
    /// Names the upstream.
    pub source: GroupSource,
    /// In the order of the configuration. There is at least one.
    pub groups: Vec<Group>,
}
