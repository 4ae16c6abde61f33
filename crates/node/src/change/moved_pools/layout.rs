//! The form in which a route table is saved, and sent to peers and to the new process of an upgrade.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tidegate_base::common::{PoolKey, RuleName};
use tidegate_proxy::RuleSpec;

use crate::change::route_id::{RouteId, RouteName};
use crate::change::route_table::{Fingerprints, Route, RouteTable, is_upstream};
use crate::change::takeovers::RequestLayout;

/// The pools of a configuration. The field names are a wire and storage format.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct PoolLayout {
    pools: BTreeMap<RuleName, Fingerprints>,
    /// The pool of each rule, and the groups of each `rule/route`.
    routes: BTreeMap<RuleName, Vec<RuleName>>,
    /// The pool of each TLS route, by rule and then by server name and protocols.
    tls_routes: BTreeMap<RuleName, BTreeMap<String, RuleName>>,
    /// The mirror pool of each `rule/route`. The route is empty for the rule's own backends.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    mirrors: BTreeMap<RuleName, RuleName>,
    /// The routes and the upstreams with several groups.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    split_routes: BTreeMap<RuleName, SplitDetails>,
    /// The groups of each upstream that has any.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    upstreams: BTreeMap<RuleName, Vec<RuleName>>,
    #[serde(default, skip_serializing_if = "RequestLayout::is_empty")]
    requests: RequestLayout,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct SplitDetails {
    weights: Vec<u32>,
    /// The upstream whose groups the route uses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    upstream: Option<RuleName>,
}

impl PoolLayout {
    pub(crate) fn new<'a>(rules: impl IntoIterator<Item = &'a RuleSpec>) -> Self {
        let RouteTable { routes, pools, upstreams, requests } = RouteTable::new(rules);
        let mut layout = PoolLayout { pools, requests, ..PoolLayout::default() };
        for (key, Route { pools, weights, .. }) in upstreams {
            layout.split_routes.insert(key.clone(), SplitDetails { weights, upstream: None });
            layout.upstreams.insert(key, pools);
        }
        for Route { id, pools, weights, upstream, .. } in routes {
            match (id.name, pools.first().cloned()) {
                (Some(RouteName::Plain(name)), _) => {
                    if pools.len() > 1 {
                        layout
                            .split_routes
                            .insert(name.clone(), SplitDetails { weights, upstream });
                    }
                    layout.routes.insert(name, pools);
                }
                (Some(RouteName::Tls { rule, label }), Some(pool)) => {
                    layout.tls_routes.entry(rule).or_default().insert(label, pool);
                }
                (Some(RouteName::Mirror(name)), Some(pool)) => {
                    layout.mirrors.insert(name, pool);
                }
                _ => {}
            }
        }
        layout
    }

    /// Rebuilds a route table from the layout. Its routes are identified by name.
    pub(in crate::change) fn into_table(mut self) -> RouteTable {
        let mut named = |name: RuleName, pools| {
            let SplitDetails { weights, upstream } =
                self.split_routes.remove(&name).unwrap_or_default();
            let route = Route::remote(RouteId::named(RouteName::Plain(name)), pools);
            Route { weights, upstream, ..route }
        };
        let upstreams = self.upstreams.into_iter();
        let upstreams = upstreams.map(|(key, pools)| (key.clone(), named(key, pools))).collect();
        let mut routes =
            Vec::from_iter(self.routes.into_iter().map(|(name, pools)| named(name, pools)));
        for (rule, tls_routes) in self.tls_routes {
            for (label, pool) in tls_routes {
                let name = RouteName::Tls { rule: rule.clone(), label };
                routes.push(Route::remote(RouteId::named(name), vec![pool]));
            }
        }
        for (name, pool) in self.mirrors {
            routes.push(Route::remote(RouteId::named(RouteName::Mirror(name)), vec![pool]));
        }
        RouteTable { routes, pools: self.pools, upstreams, requests: self.requests }
    }
}

/// Returns `table` with every upstream written inline. The result stands in for the table of state from
/// before 0.3.0, which has no upstreams or mirrors. Inline pools that `existed` rejects are left
/// empty.
pub(super) fn inlined(table: &RouteTable, existed: impl Fn(&RuleName) -> bool) -> RouteTable {
    let mut inlined = RouteTable { pools: table.pools.clone(), ..RouteTable::default() };
    inlined.pools.retain(|key, _| !is_upstream(key));
    for route in &table.routes {
        let mut pools = Vec::new();
        for (index, pool) in route.pools.iter().enumerate() {
            let Some(key) = inline_key(&route.id, index) else { continue };
            if existed(&key) {
                inlined.pools.entry(key.clone()).or_default().extend(table.backends(pool).clone());
            }
            pools.push(key);
        }
        inlined.routes.push(Route::remote(route.id.clone(), pools));
    }
    inlined
}

/// The pool key that state from before 0.3.0 has for the group at `index` of a route.
fn inline_key(id: &RouteId, index: usize) -> Option<RuleName> {
    match id.name.as_ref()? {
        RouteName::Plain(name) => match PoolKey::split_route(&name.0) {
            Some((rule, route)) => Some(PoolKey::Group { rule, route, index }.to_name()),
            None => Some(name.clone()),
        },
        RouteName::Tls { rule, .. } => Some(rule.clone()),
        RouteName::Mirror(_) => None,
    }
}
