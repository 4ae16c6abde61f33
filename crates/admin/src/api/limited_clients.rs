//! Clients that limits reject or throttle, on one node or merged across nodes.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::commands::CommandError;
use crate::query::Query;
#[cfg(test)]
use crate::schema_types;

/// Maximum number of clients in a response. Further clients are only counted.
const MAX_CLIENTS: usize = 1000;

/// `GET /api/v1/limits/clients`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct LimitedClients {
    /// Ordered by rejections, highest first.
    pub clients: Vec<LimitedClient>,
    /// The limits with rejections in the last 5 minutes.
    pub limits: Vec<LimitRejections>,
    /// The number of clients omitted because of the requested or maximum list size.
    pub left_out: u64,
    /// Whether `left_out` is a lower bound, because the nodes may have omitted different clients.
    pub or_more: bool,
    /// Nodes that did not respond, each with a reason phrased to follow its name.
    pub missing: BTreeMap<String, String>,
}

/// A client of one limit.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct LimitedClient {
    /// The limit, as `GET /api/v1/limits` names it: `web`, `web/api`, `web#2`.
    pub limit: String,
    /// The unit: `connections` or `requests` per second, `connections at once` or `requests at
    /// once` for concurrency limits, or `upload` or `download` in bytes per second.
    pub counts: String,
    /// The type of key: `address`, `identity` or a header name.
    pub by: String,
    /// The key. A header that may contain a credential is reduced to a prefix and a fingerprint.
    pub client: String,
    /// Rejections in the last 10 seconds; 0 for bandwidth limits.
    pub refused_10s: u64,
    /// Rejections in the last 5 minutes.
    pub refused_5m: u64,
    /// Seconds since the last rejection.
    pub last_s: f64,
    /// The client's rate per second, if known.
    pub asked: Option<f64>,
    /// The limit, in the unit given by `counts`.
    pub allowed: f64,
    /// A rate limit as configured, such as "10 per day"; empty for other limits.
    pub allowed_text: String,
    /// The scope of the limit: `cluster` or `node`.
    #[cfg_attr(test, schemars(with = "schema_types::LimitScope"))]
    pub scope: String,
    /// Whether all clients share one quota.
    pub shared: bool,
    /// Whether the limit only counts rejections without enforcing them.
    pub shadow: bool,
    /// Rejections in the last 5 minutes, by node.
    pub nodes: BTreeMap<String, u64>,
}

/// The total rejections of one limit.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct LimitRejections {
    /// As in [`LimitedClient`].
    pub limit: String,
    /// As in [`LimitedClient`].
    pub counts: String,
    /// Rejections in the last 10 seconds.
    pub refused_10s: u64,
    /// Rejections in the last 5 minutes.
    pub refused_5m: u64,
    /// Rejections in the last 5 minutes that could not be attributed to a client.
    pub unnamed_5m: u64,
}

/// The parameters of `GET /api/v1/limits/clients`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientFilter {
    /// A rule including its routes, or a single limit.
    pub rule: Option<String>,
    /// A client or a network.
    pub client: Option<String>,
    /// Maximum number of clients.
    pub top: Option<usize>,
    /// Whether to merge the results of all nodes.
    pub all_nodes: bool,
}

impl ClientFilter {
    /// Parses the query parameters.
    ///
    /// # Errors
    /// A value is invalid.
    pub(crate) fn parse(query: &Query) -> Result<ClientFilter, CommandError> {
        let text = |name| query.get(name).filter(|text| !text.is_empty()).map(str::to_owned);
        let top = text("limit").map(|limit| limit.parse()).transpose();
        let top = top.map_err(|_| {
            CommandError::Invalid("`limit` must be a non-negative integer".to_owned())
        })?;
        let all_nodes = query.all_nodes()?;
        Ok(ClientFilter { rule: text("rule"), client: text("client"), top, all_nodes })
    }
}

/// Whether the limit `name` belongs to `rule` or to one of its routes. For example, `web`, `web#2`
/// and `web/api` belong to the rule `web`, but `website` does not.
pub fn is_limit_of(name: &str, rule: &str) -> bool {
    name.strip_prefix(rule).is_some_and(|rest| rest.is_empty() || rest.starts_with(['/', '#']))
}

impl LimitedClients {
    /// Merges the result of another node, summing the rows of the same client and limit. `left_out`
    /// counts the unlisted clients, and `or_more` marks that count as a lower bound.
    pub fn merge(&mut self, other: LimitedClients) {
        // The clients that one node omitted may overlap with those of the other node, so the larger
        // of the two totals is a lower bound.
        let total = self.clients.len() as u64 + self.left_out;
        let other_total = other.clients.len() as u64 + other.left_out;
        let min_total = total.max(other_total);
        let may_overlap = total > 0 && other_total > 0 && self.left_out + other.left_out > 0;
        self.or_more |= other.or_more || may_overlap;
        self.merge_clients(other.clients);
        self.merge_limits(other.limits);
        self.left_out = min_total.saturating_sub(self.clients.len() as u64);
        self.missing.extend(other.missing);
    }

    /// Adds another node's client rows. A row for a known client and limit is merged into the
    /// existing row, and any other row is appended.
    fn merge_clients(&mut self, clients: Vec<LimitedClient>) {
        let key = |client: &LimitedClient| {
            let LimitedClient { limit, counts, by, client, .. } = client;
            (limit.clone(), counts.clone(), by.clone(), client.clone())
        };
        let mut index_by_key: BTreeMap<_, usize> =
            self.clients.iter().enumerate().map(|(index, client)| (key(client), index)).collect();
        for client in clients {
            match index_by_key.get(&key(&client)) {
                Some(index) => self.clients[*index].merge(client),
                None => {
                    index_by_key.insert(key(&client), self.clients.len());
                    self.clients.push(client);
                }
            }
        }
    }

    /// Adds another node's rejection totals. A limit is identified by its name and by the unit that
    /// it counts.
    fn merge_limits(&mut self, limits: Vec<LimitRejections>) {
        for limit in limits {
            let existing = self
                .limits
                .iter_mut()
                .find(|existing| existing.limit == limit.limit && existing.counts == limit.counts);
            match existing {
                Some(existing) => {
                    existing.refused_10s += limit.refused_10s;
                    existing.refused_5m += limit.refused_5m;
                    existing.unnamed_5m += limit.unnamed_5m;
                }
                None => self.limits.push(limit),
            }
        }
    }

    /// Keeps up to `max` clients that pass `matches`, ordered by their recent rejections, highest
    /// first. `MAX_CLIENTS` is both the default and the upper bound of `max`. Matching clients
    /// beyond `max` are added to the count in `left_out`.
    pub fn retain_top(&mut self, matches: impl Fn(&LimitedClient) -> bool, max: Option<usize>) {
        self.clients.retain(matches);
        let rejections = |client: &LimitedClient| (client.refused_10s, client.refused_5m);
        self.clients.sort_by(|a, b| {
            rejections(b).cmp(&rejections(a)).then_with(|| a.client.cmp(&b.client))
        });
        let max = max.unwrap_or(MAX_CLIENTS).min(MAX_CLIENTS);
        self.left_out += self.clients.len().saturating_sub(max) as u64;
        self.clients.truncate(max);
    }
}

impl LimitedClient {
    /// Adds another node's row for the same client and limit. Rejections and the client's rate
    /// (`asked`) are summed. If the nodes' limits differ, the higher one is kept.
    fn merge(&mut self, other: LimitedClient) {
        self.refused_10s += other.refused_10s;
        self.refused_5m += other.refused_5m;
        self.last_s = self.last_s.min(other.last_s);
        self.asked = match (self.asked, other.asked) {
            (Some(existing), Some(other)) => Some(existing + other),
            (existing, other) => existing.or(other),
        };
        if other.allowed > self.allowed
            || other.allowed == self.allowed && self.allowed_text.is_empty()
        {
            (self.allowed, self.allowed_text) = (other.allowed, other.allowed_text);
        }
        for (node, rejections) in other.nodes {
            *self.nodes.entry(node).or_default() += rejections;
        }
    }

    /// Whether the client is `name`, or overlaps the network `name`.
    pub fn matches_name(&self, name: &str) -> bool {
        if self.client == name {
            return true;
        }
        let network = |text: &str| {
            text.parse::<IpNet>().or_else(|_| text.parse::<IpAddr>().map(IpNet::from)).ok()
        };
        // A client that is keyed by network matches each address in that network.
        let (Some(client), Some(requested)) = (network(&self.client), network(name)) else {
            return false;
        };
        self.by == "address" && (requested.contains(&client) || client.contains(&requested))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(limit: &str, client: &str, node: &str, rejections: u64) -> LimitedClient {
        LimitedClient {
            limit: limit.into(),
            counts: "connections".into(),
            by: "address".into(),
            client: client.into(),
            refused_10s: rejections / 2,
            refused_5m: rejections,
            asked: Some(rejections as f64),
            allowed: 5.0,
            nodes: BTreeMap::from([(node.into(), rejections)]),
            ..LimitedClient::default()
        }
    }

    fn limit_rejections(rejections: u64, unattributed: u64) -> LimitRejections {
        let (limit, counts) = ("web".to_owned(), "connections".to_owned());
        LimitRejections {
            limit,
            counts,
            refused_5m: rejections,
            unnamed_5m: unattributed,
            refused_10s: 0,
        }
    }

    #[test]
    fn merges_client_rows_across_nodes() {
        let mut merged = LimitedClients {
            clients: vec![client("web", "10.0.0.1", "n1", 10), client("web", "10.0.0.2", "n1", 30)],
            limits: vec![limit_rejections(40, 0)],
            ..LimitedClients::default()
        };
        merged.merge(LimitedClients {
            clients: vec![client("web", "10.0.0.1", "n2", 90), client("api", "10.0.0.1", "n2", 2)],
            limits: vec![limit_rejections(95, 5)],
            ..LimitedClients::default()
        });
        merged.retain_top(|_| true, Some(2));
        assert_eq!(merged.left_out, 1);
        assert_eq!(merged.limits, [limit_rejections(135, 5)]);
        let first = &merged.clients[0];
        assert_eq!((&*first.client, first.refused_5m, first.asked), ("10.0.0.1", 100, Some(100.0)));
        assert_eq!(first.nodes, BTreeMap::from([("n1".into(), 10), ("n2".into(), 90)]));
        assert_eq!(merged.clients[1].client, "10.0.0.2");
    }

    /// Each node lists at most 1,000 clients and counts the rest in `left_out`. Nodes may omit the
    /// same clients, so the merged count is a lower bound (`or_more`) rather than a sum.
    #[test]
    fn client_omitted_by_several_nodes_counts_once() {
        let report_from = |node: &str, clients: std::ops::Range<u64>| {
            let clients = clients.map(|n| client("web", &n.to_string(), node, 10_000 - n));
            let mut report = LimitedClients { clients: clients.collect(), ..Default::default() };
            report.retain_top(|_| true, None);
            report
        };
        let mut merged = LimitedClients::default();
        merged.merge(report_from("n1", 0..1500));
        assert_eq!((merged.left_out, merged.or_more), (500, false));
        for node in ["n2", "n3"] {
            merged.merge(report_from(node, 0..1500));
            assert_eq!((merged.clients.len(), merged.left_out, merged.or_more), (1000, 500, true));
        }
        // No other node reports these clients.
        merged.merge(report_from("n4", 1500..3000));
        merged.retain_top(|_| true, Some(20));
        assert_eq!((merged.left_out, merged.or_more), (1980, true));
        // The count is exact if no node omits clients.
        let mut complete = LimitedClients::default();
        complete.merge(report_from("n1", 0..30));
        complete.merge(report_from("n2", 10..40));
        complete.retain_top(|_| true, Some(20));
        assert_eq!((complete.left_out, complete.or_more), (20, false));
    }

    #[test]
    fn client_matches_name_and_overlapping_networks() {
        let is_match =
            |client_name: &str, name: &str| client("web", client_name, "n1", 1).matches_name(name);
        assert!(is_match("10.0.0.1", "10.0.0.1") && is_match("10.0.0.1", "10.0.0.0/8"));
        assert!(is_match("2001:db8:1:2::/64", "2001:db8:1:2::7") && is_match("acme", "acme"));
        assert!(!is_match("10.0.0.1", "10.0.0.2") && !is_match("10.0.0.1", "2001:db8::/32"));
    }

    #[test]
    fn rule_filter_includes_route_limits() {
        assert!(
            ["web", "web#2", "web/api", "web/api#2"].iter().all(|name| is_limit_of(name, "web"))
        );
        assert!(is_limit_of("web/api#2", "web/api") && !is_limit_of("web", "web/api"));
        assert!(!is_limit_of("web2", "web"));
    }
}
