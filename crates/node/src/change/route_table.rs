//! The routes of a configuration, with their pools and backends.

use std::collections::{BTreeMap, HashSet};

use tidegate_base::common::{PoolKey, RuleName};
use tidegate_config::Plan;
use tidegate_proxy::RuleSpec;
use tidegate_proxy::plan::GroupSource;
use tidegate_proxy::plan::http_plan::{Group, RoutePlan};
use tidegate_proxy::upstream::PoolPlan;

use super::match_hash::tls_match_text;
use super::route_id::{RouteId, RouteName};
use super::takeovers::RequestLayout;
use crate::overrides::backend_overrides::fingerprint;

/// The fingerprints of a pool's configured backends, by address.
pub(crate) type Fingerprints = BTreeMap<String, u64>;

/// The part of a configuration that decides where traffic goes.
#[derive(Clone, Default)]
pub(crate) struct RouteTable {
    pub(crate) routes: Vec<Route>,
    pub(crate) pools: BTreeMap<RuleName, Fingerprints>,
    /// The upstreams with groups by their key, each in the form of a route with that name.
    pub(crate) upstreams: BTreeMap<RuleName, Route>,
    /// Empty in a partial table, and in a table from 0.8.0.
    pub(super) requests: RequestLayout,
}

/// A rule's default backends, an HTTP route, a TLS route or a mirror.
#[derive(Clone)]
pub(crate) struct Route {
    pub(crate) id: RouteId,
    /// Whether the name has the form `rule/parent/route`. Other processes do not report this.
    pub(crate) is_nested: bool,
    /// The pool of each group.
    pub(crate) pools: Vec<RuleName>,
    /// The configured weight of each group. Empty for a single pool outside of an HTTP route, and if
    /// another process has not reported the weights.
    pub(crate) weights: Vec<u32>,
    /// The key of the upstream whose groups the route uses. A split then belongs to that upstream.
    pub(crate) upstream: Option<RuleName>,
    /// The name under which an upgrade reports this route along with its empty services.
    pub(crate) reported_name: Option<String>,
}

impl RouteTable {
    pub(crate) fn new<'a>(rules: impl IntoIterator<Item = &'a RuleSpec>) -> Self {
        let mut table = RouteTable::default();
        for rule in rules {
            table.add_rule(rule);
        }
        table
    }

    /// The part of the table that has routes with several groups, which is cheaper to build.
    pub(crate) fn of_split_routes(plan: &Plan) -> Self {
        let mut table = RouteTable::default();
        for rule in plan.rules.iter() {
            if !rule.groups.is_empty() {
                table.add_backends(rule);
            }
            for route in rule.http.iter().flat_map(|http| &http.routes) {
                if route.action.groups().len() > 1 {
                    table.add_http_route(rule, route);
                }
            }
        }
        table
    }

    /// A table with only the pools that have these `keys`, and without routes.
    pub(super) fn of_pools(plan: &Plan, keys: &HashSet<RuleName>) -> Self {
        let mut table = RouteTable::default();
        for pool in plan.rules.pools().filter(|pool| keys.contains(&pool.rule)) {
            table.add_pool(pool);
        }
        table
    }

    pub(super) fn has_pool(&self, key: &RuleName) -> bool {
        self.pools.contains_key(key)
    }

    /// The backends of a pool. An unknown pool has none.
    pub(crate) fn backends(&self, key: &RuleName) -> &Fingerprints {
        static EMPTY: Fingerprints = Fingerprints::new();
        self.pools.get(key).unwrap_or(&EMPTY)
    }

    fn add_rule(&mut self, rule: &RuleSpec) {
        self.requests.add(rule);
        self.add_backends(rule);
        if let Some(http) = &rule.http {
            for route in &http.routes {
                self.add_http_route(rule, route);
            }
            for (route, mirror) in &http.mirrors {
                let name = RouteName::Mirror(PoolKey::route(&rule.name.0, route).to_name());
                let pools = vec![self.add_pool(&mirror.pool)];
                self.routes.push(Route::remote(RouteId::named(name), pools));
            }
        }
    }

    /// Adds the default backends and the TLS routes of `rule`.
    fn add_backends(&mut self, rule: &RuleSpec) {
        let mut add = |tls_route: Option<usize>, id: RouteId, pool: &PoolPlan, label: &str| {
            let route = match rule.groups.get(&tls_route) {
                Some(shared) => self.with_groups(id, &shared.source, &shared.groups),
                None => Route::remote(id, vec![self.add_pool(pool)]),
            };
            let reported_name = Some(format!("{}/{label}", rule.name));
            self.routes.push(Route { reported_name, ..route });
        };
        add(None, RouteId::default_route(rule), &rule.pool, "");
        for (index, route) in rule.tls.iter().flat_map(|tls| &tls.routes).enumerate() {
            let pool = rule.tls_pools.get(index).and_then(Option::as_deref).unwrap_or(&rule.pool);
            add(Some(index), RouteId::tls(rule, route), pool, &tls_match_text(route));
        }
    }

    /// Builds a route with `groups`, and adds their pools and their upstream.
    fn with_groups(&mut self, id: RouteId, source: &GroupSource, groups: &[Group]) -> Route {
        let pools = groups.iter().map(|group| self.add_pool(&group.pool)).collect();
        let weights = groups.iter().map(|group| group.weight).collect();
        let route = Route { weights, ..Route::remote(id, pools) };
        let Some(key) = source.upstream_key() else { return route };
        self.upstreams.entry(key.clone()).or_insert_with(|| Route {
            id: RouteId::named(RouteName::Plain(key.clone())),
            ..route.clone()
        });
        Route { upstream: Some(key), ..route }
    }

    fn add_http_route(&mut self, rule: &RuleSpec, route: &RoutePlan) {
        // The parent stands for such a route, because it owns the pools and their split.
        if route.inherits_action() {
            return;
        }
        let id = RouteId::http(rule, route);
        let added = self.with_groups(id, &route.group_source, route.action.groups());
        self.routes.push(Route {
            is_nested: route.parent.is_some(),
            reported_name: Some(PoolKey::route(&rule.name.0, &route.name).to_string()),
            ..added
        });
    }

    fn add_pool(&mut self, pool: &PoolPlan) -> RuleName {
        self.pools.entry(pool.rule.clone()).or_insert_with(|| {
            let backends = pool.backends.iter();
            backends.map(|plan| (plan.address.to_string(), fingerprint(Some(plan)))).collect()
        });
        pool.rule.clone()
    }

    /// All routes of `plan`.
    pub(crate) fn of(plan: &Plan) -> Self {
        RouteTable::new(plan.rules.iter())
    }
}

impl Route {
    /// A route of which only the pools are known, such as one that another process has described.
    pub(crate) fn remote(id: RouteId, pools: Vec<RuleName>) -> Self {
        Route {
            id,
            is_nested: false,
            pools,
            weights: Vec::new(),
            upstream: None,
            reported_name: None,
        }
    }

    /// The pools that receive traffic. A group with weight 0 receives none.
    pub(crate) fn active_pools(&self) -> Vec<&RuleName> {
        let mut active = Vec::new();
        for (index, pool) in self.pools.iter().enumerate() {
            if self.weights.get(index) != Some(&0) {
                active.push(pool);
            }
        }
        active
    }
}

impl AsRef<RouteId> for Route {
    fn as_ref(&self) -> &RouteId {
        &self.id
    }
}

pub(super) fn is_upstream(pool: &RuleName) -> bool {
    matches!(PoolKey::parse(&pool.0), PoolKey::Upstream(_))
}
