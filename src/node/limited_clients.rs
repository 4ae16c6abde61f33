//! Reports the clients that this node's limits recently rejected or currently throttle.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::instance::Node;
use super::peer_calls::Query;
use crate::admin::limited_clients::{
    ClientFilter, LimitRefusals, LimitedClient, LimitedClients, is_limit_of,
};
use crate::base::time;
use crate::cluster::MemberState;
use crate::config::plan::WrittenRates;
use crate::proxy::Rule;
use crate::traffic::refusals::RefusedClients;
use crate::traffic::{
    Algorithm, CapReached, ClientPacers, ConnectionCaps, HeldBackClients, LimitKey, LimitScope,
    Limiter,
};

impl Node {
    /// The limited clients that match `filter`.
    pub(super) async fn select_limited_clients(
        self: &Arc<Self>,
        filter: &ClientFilter,
    ) -> LimitedClients {
        let mut all = LimitedClients::default();
        if filter.all_nodes {
            let question = Query::LimitedClients { rule: filter.rule.clone() };
            let responses = self.query_all(&question).await;
            responses.nodes.into_iter().for_each(|node| all.join(node.answer));
            all.missing.extend(responses.missing.into_iter().map(|node| (node.node, node.why)));
            // Failed members are not queried, but may be partitioned and still rejecting clients.
            let members = self.cluster.iter().flat_map(|cluster| cluster.members().to_vec());
            let failed = members.filter(|member| member.state == MemberState::Failed);
            all.missing.extend(failed.map(|one| (one.name.to_string(), "has failed".to_owned())));
        } else {
            all = self.limited_clients(filter.rule.as_deref());
        }
        // Filter locally and never send the value to peers, because it may be a credential.
        let names = filter.client.as_ref().map(|client| self.names_of(client));
        let matches_filter = |client: &LimitedClient| {
            names.as_ref().is_none_or(|names| names.iter().any(|name| client.is_called(name)))
        };
        all.select(matches_filter, filter.top);
        all
    }

    /// The names under which `client` may be listed. Limits keyed by a header redact some values.
    fn names_of(&self, client: &str) -> Vec<String> {
        let snapshot = self.snapshot.current();
        let http = snapshot.rules.iter().filter_map(|rule| rule.http.as_ref());
        let limits = http.flat_map(|http| http.limits());
        let shown = limits.filter_map(|limit| limit.name_of_value(client.as_bytes()));
        shown.map(|name| name.to_string()).chain([client.to_owned()]).collect()
    }

    /// The limited clients of `rule`, or of all rules. Beyond 1,000, clients are only counted.
    pub(super) fn limited_clients(&self, rule: Option<&str>) -> LimitedClients {
        let plan = self.plan();
        let (node, rates) = (self.name.to_string(), &plan.rates);
        let mut found = Collector { node, rates, of: rule, all: LimitedClients::default() };
        for rule in &self.snapshot.current().rules {
            found.add_rule(rule);
        }
        found.all.select(|_| true, None);
        found.all
    }
}

/// Collects limited clients.
struct Collector<'a> {
    node: String,
    rates: &'a WrittenRates,
    of: Option<&'a str>,
    all: LimitedClients,
}

impl Collector<'_> {
    fn add_rule(&mut self, rule: &Rule) {
        let name = &*rule.plan.name.0;
        if let Some(limiter) = &rule.limiter {
            self.add_limiter(name, "connections", limiter);
        }
        if let Some(caps) = &rule.caps {
            self.add_caps(name, "connections at once", caps);
        }
        if let Some(pacers) = &rule.client_pacers {
            self.add_pacers(name, pacers);
        }
        let Some(http) = &rule.http else { return };
        for limit in http.limits() {
            self.add_limiter(limit.name(), "requests", limit.limiter());
        }
        for route in http.routes().filter(|route| !route.name.is_empty()) {
            let name = format!("{name}/{}", route.name);
            if let Some(caps) = &route.parts.caps {
                self.add_caps(&name, "requests at once", caps);
            }
            if let Some(pacers) = &route.parts.client_pacers {
                self.add_pacers(&name, pacers);
            }
        }
    }

    fn add_limiter(&mut self, name: &str, counts: &str, limiter: &Limiter) {
        let plan = limiter.plan();
        let template = LimitedClient {
            limit: name.to_owned(),
            counts: counts.to_owned(),
            allowed: match plan.algorithm {
                Algorithm::TokenBucket(quota) => quota.rate,
                Algorithm::FixedWindow { limit, window } => {
                    f64::from(limit.get()) / window.as_secs_f64()
                }
            },
            allowed_text: self.rates.text(plan.id).to_owned(),
            scope: scope(plan.scope == LimitScope::Cluster),
            shared: plan.key == LimitKey::Rule,
            shadow: plan.shadow,
            ..LimitedClient::default()
        };
        self.add(&template, || limiter.refused_clients(time::now()));
    }

    fn add_caps(&mut self, name: &str, counts: &str, caps: &ConnectionCaps) {
        let plan = caps.plan();
        for (cap, max) in
            [(CapReached::PerClient, plan.per_client), (CapReached::Total, plan.total)]
        {
            let Some(max) = max else { continue };
            let template = LimitedClient {
                limit: name.to_owned(),
                counts: counts.to_owned(),
                allowed: max.get().into(),
                scope: scope(plan.shared.is_some()),
                shared: cap == CapReached::Total,
                ..LimitedClient::default()
            };
            self.add(&template, || caps.refused_clients(cap, time::now()));
        }
    }

    fn add_pacers(&mut self, name: &str, pacers: &ClientPacers) {
        if self.of.is_some_and(|of| !is_limit_of(name, of)) {
            return;
        }
        let HeldBackClients { named, others } = pacers.held_back(time::now());
        self.all.left_out += others;
        for held in named {
            self.all.clients.push(LimitedClient {
                limit: name.to_owned(),
                counts: held.direction.to_owned(),
                by: held.name.kind().to_owned(),
                client: held.name.to_string(),
                allowed: held.rate.get() as f64,
                scope: scope(pacers.is_shared()),
                nodes: BTreeMap::from([(self.node.clone(), 0)]),
                ..LimitedClient::default()
            });
        }
    }

    /// Adds the clients of one limit, using `template` for the fields that describe the limit.
    fn add(&mut self, template: &LimitedClient, refused: impl FnOnce() -> RefusedClients) {
        if self.of.is_some_and(|of| !is_limit_of(&template.limit, of)) {
            return;
        }
        let RefusedClients { clients, all } = refused();
        if all.long == 0 {
            return;
        }
        let named: u64 = clients.iter().map(|client| client.refused.long).sum();
        self.all.limits.push(LimitRefusals {
            limit: template.limit.clone(),
            counts: template.counts.clone(),
            refused_10s: all.short,
            refused_5m: all.long,
            unnamed_5m: all.long.saturating_sub(named),
        });
        self.all.clients.extend(clients.into_iter().map(|client| LimitedClient {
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

fn scope(cluster: bool) -> String {
    if cluster { "cluster" } else { "node" }.to_owned()
}
