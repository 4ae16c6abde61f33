//! Reports the clients that this node's limits recently rejected or currently throttle.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use tidegate_admin::api::limited_clients::{
    ClientFilter, LimitRejections, LimitedClient, LimitedClients, is_limit_of,
};
use tidegate_base::common::{PoolKey, time};
use tidegate_cluster::MemberState;
use tidegate_limits::limiter::calendar::max_length;
use tidegate_limits::refusals::RefusedClients;
use tidegate_limits::{
    Algorithm, CapReached, ClientPacers, ConnectionCaps, HeldBackClients, LimitKey, LimitScope,
    Limiter,
};
use tidegate_proxy::{Rule, Snapshot};

use crate::peers::peer_calls::PeerQuery;
use crate::state::NodeHandles;

/// Lists the limited clients of this node or of all nodes.
pub(crate) struct LimitedClientList {
    node: Arc<NodeHandles>,
}

impl LimitedClientList {
    pub(crate) fn new(node: Arc<NodeHandles>) -> Self {
        LimitedClientList { node }
    }

    /// The limited clients that match `filter`.
    pub(super) async fn select_limited_clients(&self, filter: &ClientFilter) -> LimitedClients {
        let mut result = LimitedClients::default();
        if filter.all_nodes {
            let query = PeerQuery::LimitedClients { rule: filter.rule.clone() };
            let local = self.limited_clients(filter.rule.as_deref());
            let responses = self.node.peers.query_all(&query, Ok(local)).await;
            responses.nodes.into_iter().for_each(|node| result.merge(node.answer));
            result.missing.extend(responses.missing.into_iter().map(|node| (node.node, node.why)));
            // Failed members are not queried, but may be partitioned and still rejecting clients.
            let members = self.node.cluster.iter().flat_map(|cluster| cluster.members().to_vec());
            let failed = members.filter(|member| member.state == MemberState::Failed);
            result
                .missing
                .extend(failed.map(|member| (member.name.to_string(), "has failed".to_owned())));
        } else {
            result = self.limited_clients(filter.rule.as_deref());
        }
        // Filter locally and never send the value to peers, because it may be a credential.
        let names = filter.client.as_ref().map(|client| self.listed_names(client));
        let matches_filter = |client: &LimitedClient| {
            names.as_ref().is_none_or(|names| names.iter().any(|name| client.matches_name(name)))
        };
        result.retain_top(matches_filter, filter.top);
        result
    }

    /// The names under which `client` may appear in the list of limited clients: the value itself,
    /// and its redacted form for each limit that is keyed by a header.
    fn listed_names(&self, client: &str) -> Vec<String> {
        let snapshot = self.node.config.snapshot();
        let http = snapshot.rules.iter().filter_map(|rule| rule.http.as_ref());
        let limits = http.flat_map(|http| http.limits());
        let redacted = limits.filter_map(|limit| limit.name_of_value(client.as_bytes()));
        redacted.map(|name| name.to_string()).chain([client.to_owned()]).collect()
    }

    /// The limited clients of `rule`, or of all rules. Beyond 1,000, clients are only counted.
    pub(crate) fn limited_clients(&self, rule: Option<&str>) -> LimitedClients {
        let node = self.node.name.to_string();
        let mut collector =
            Collector { node, rule_filter: rule, result: LimitedClients::default() };
        let mut listed_pools = HashSet::new();
        for rule in &self.node.config.snapshot().rules {
            collector.add_rule(rule);
            collector.add_fair_queues(rule, &mut listed_pools);
        }
        collector.result.retain_top(|_| true, None);
        collector.result
    }
}

/// Names the first rate limits that recently evicted keys with usage, if there are any.
pub(super) fn full_limit_tables(snapshot: &Snapshot) -> Option<String> {
    const MAX_NAMES: usize = 5;
    let now = time::now();
    let limits = snapshot.rules.iter().flat_map(|rule| {
        let http = rule.http.iter().flat_map(|http| http.limits());
        let tcp = rule.limiter.iter().map(|limiter| (&*rule.plan.name.0, limiter));
        tcp.chain(http.map(|limit| (limit.name(), limit.limiter())))
    });
    let full = limits.filter(|(_, limiter)| limiter.has_full_table(now));
    let names: Vec<&str> = full.map(|(name, _)| name).take(MAX_NAMES).collect();
    (!names.is_empty()).then(|| format!("the least used keys of {} are evicted", names.join(", ")))
}

/// Collects limited clients.
struct Collector<'a> {
    node: String,
    rule_filter: Option<&'a str>,
    result: LimitedClients,
}

impl Collector<'_> {
    /// Adds the clients that any limit of `rule` or of its routes has rejected or throttled.
    fn add_rule(&mut self, rule: &Rule) {
        let name = &*rule.plan.name.0;
        let rate = |limiter: &Limiter| rule.plan.rates.text(limiter.configured_id());
        if let Some(limiter) = &rule.limiter {
            self.add_limiter(name, "connections", limiter, rate(limiter));
        }
        if let Some(caps) = &rule.caps {
            self.add_concurrency_limits(name, "connections at once", caps);
        }
        if let Some(pacers) = &rule.client_pacers {
            self.add_bandwidth_limit(name, pacers);
        }
        let Some(http) = &rule.http else { return };
        for limit in http.limits() {
            self.add_limiter(limit.name(), "requests", limit.limiter(), rate(limit.limiter()));
            for (limiter, quota) in limit.tiers() {
                let plans =
                    limit.plan_tiers().filter(|(_, tier)| tier.plan().id == limiter.plan().id);
                let rate = match plans.map(|(name, _)| name).collect::<Vec<_>>().join(", ").as_str()
                {
                    "" => quota.text.clone(),
                    names => format!("{} (plan {names})", quota.text),
                };
                self.add_limiter(limit.name(), "requests", limiter, &rate);
            }
        }
        for route in http.routes().filter(|route| !route.name.is_empty()) {
            let name = PoolKey::route(name, &route.name).to_string();
            if let Some(caps) = &route.parts.caps {
                self.add_concurrency_limits(&name, "requests at once", caps);
            }
            if let Some(pacers) = &route.parts.client_pacers {
                self.add_bandwidth_limit(&name, pacers);
            }
        }
    }

    /// Adds the clients that the fair queues of `rule` have shed. Rules can share a pool, which is
    /// listed once.
    fn add_fair_queues(&mut self, rule: &Rule, listed_pools: &mut HashSet<String>) {
        for pool in rule.pools() {
            let plan = pool.plan();
            if plan.has_fair_queue && listed_pools.insert(plan.rule.to_string()) {
                let template = LimitedClient {
                    limit: plan.rule.to_string(),
                    counts: "queued requests".to_owned(),
                    allowed: plan.queue.size.into(),
                    scope: scope_label(false),
                    shared: true,
                    ..LimitedClient::default()
                };
                self.add_rejected_clients(&template, || pool.shed_clients());
            }
        }
    }

    /// Adds the clients that the rate limit `name` has rejected. `unit` is what the limit counts.
    /// `rate` is the rate as it was written.
    fn add_limiter(&mut self, name: &str, unit: &str, limiter: &Limiter, rate: &str) {
        let plan = limiter.plan();
        let template = LimitedClient {
            limit: name.to_owned(),
            counts: unit.to_owned(),
            allowed: match plan.algorithm {
                Algorithm::TokenBucket(quota) => quota.rate,
                Algorithm::FixedWindow { limit, window } => {
                    f64::from(limit.get()) / max_length(window).as_secs_f64()
                }
            },
            allowed_text: if limiter.is_metered() {
                format!("{rate}, metered")
            } else {
                rate.to_owned()
            },
            scope: scope_label(plan.scope == LimitScope::Cluster),
            shared: plan.key == LimitKey::Rule,
            shadow: plan.shadow,
            ..LimitedClient::default()
        };
        self.add_rejected_clients(&template, || limiter.refused_clients(time::now()));
    }

    /// Adds the clients that the per-client and total concurrency limits of `name` have rejected.
    fn add_concurrency_limits(&mut self, name: &str, unit: &str, caps: &ConnectionCaps) {
        let plan = caps.plan();
        for (cap, max) in
            [(CapReached::PerClient, plan.per_client), (CapReached::Total, plan.total)]
        {
            let Some(max) = max else { continue };
            let template = LimitedClient {
                limit: name.to_owned(),
                counts: unit.to_owned(),
                allowed: max.get().into(),
                scope: scope_label(plan.shared.is_some()),
                shared: cap == CapReached::Total,
                ..LimitedClient::default()
            };
            self.add_rejected_clients(&template, || caps.refused_clients(cap, time::now()));
        }
    }

    /// Adds the clients that the per-client bandwidth limit of `name` currently throttles.
    fn add_bandwidth_limit(&mut self, name: &str, pacers: &ClientPacers) {
        if self.rule_filter.is_some_and(|rule| !is_limit_of(name, rule)) {
            return;
        }
        let HeldBackClients { named, others } = pacers.held_back(time::now());
        self.result.left_out += others;
        for throttled in named {
            self.result.clients.push(LimitedClient {
                limit: name.to_owned(),
                counts: throttled.direction.to_owned(),
                by: throttled.name.kind().to_owned(),
                client: throttled.name.to_string(),
                allowed: throttled.rate.get() as f64,
                scope: scope_label(pacers.is_shared()),
                nodes: BTreeMap::from([(self.node.clone(), 0)]),
                ..LimitedClient::default()
            });
        }
    }

    /// Adds one limit's rejection totals and a row for each rejected client. `template` supplies
    /// the fields that describe the limit. Counts named `short` cover 10 s, and `long` 5 minutes.
    fn add_rejected_clients(
        &mut self,
        template: &LimitedClient,
        rejected_clients: impl FnOnce() -> RefusedClients,
    ) {
        if self.rule_filter.is_some_and(|rule| !is_limit_of(&template.limit, rule)) {
            return;
        }
        let RefusedClients { clients, all: totals } = rejected_clients();
        if totals.long == 0 {
            return;
        }
        let attributed: u64 = clients.iter().map(|client| client.refused.long).sum();
        let rejections = LimitRejections {
            limit: template.limit.clone(),
            counts: template.counts.clone(),
            refused_10s: totals.short,
            refused_5m: totals.long,
            unnamed_5m: totals.long.saturating_sub(attributed),
        };
        // The overrides of a limit follow it, and add to its totals.
        let is_same_limit = |last: &&mut LimitRejections| {
            last.limit == rejections.limit
                && last.counts == "requests"
                && rejections.counts == "requests"
        };
        match self.result.limits.last_mut().filter(is_same_limit) {
            Some(last) => {
                last.refused_10s += rejections.refused_10s;
                last.refused_5m += rejections.refused_5m;
                last.unnamed_5m += rejections.unnamed_5m;
            }
            None => self.result.limits.push(rejections),
        }
        self.result.clients.extend(clients.into_iter().map(|client| LimitedClient {
            by: client.name.kind().to_owned(),
            client: client.name.to_string(),
            refused_10s: client.refused.short,
            refused_5m: client.refused.long,
            last_s: client.last.as_secs_f64(),
            asked: client.asked,
            nodes: BTreeMap::from([(self.node.clone(), client.refused.long)]),
            ..template.clone()
        }));
    }
}

fn scope_label(is_cluster_wide: bool) -> String {
    if is_cluster_wide { "cluster" } else { "node" }.to_owned()
}
