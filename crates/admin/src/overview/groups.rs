//! The overview's rows for upstreams with groups.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// An upstream with groups.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "OverviewUpstream"))]
pub struct UpstreamRow {
    /// The name of the upstream.
    pub name: String,
    /// Its groups, by name.
    pub groups: Vec<GroupRow>,
}

/// One group of an upstream. Its traffic includes that of the routes that name it directly.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "OverviewGroup"))]
pub struct GroupRow {
    /// The upstream that lists the group's backends.
    pub upstream: String,
    /// The weight in effect on the queried node.
    pub weight: u32,
    /// The group's fraction of the total weight.
    pub share: f64,
    /// HTTP requests and TCP connections per second on all nodes, including retries.
    pub rate: f64,
    /// Failed requests and failed connection attempts per second on all nodes.
    pub errors: f64,
    /// Backends that are up.
    pub backends_up: usize,
    /// All backends.
    pub backends_total: usize,
}

impl UpstreamRow {
    /// Builds the row of the upstream `name`. `traffic` gives a row with the counts of each group.
    pub(super) fn new(
        name: &str,
        weights: &BTreeMap<String, u32>,
        traffic: impl Fn(&str) -> GroupRow,
    ) -> Self {
        let total: f64 = weights.values().copied().map(f64::from).sum();
        let groups = weights.iter().map(|(upstream, &weight)| GroupRow {
            upstream: upstream.clone(),
            weight,
            share: f64::from(weight) / total.max(1.0),
            ..traffic(upstream)
        });
        UpstreamRow { name: name.to_owned(), groups: groups.collect() }
    }
}
