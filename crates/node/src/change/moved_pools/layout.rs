//! The form in which a route table is saved, and sent to peers and to the new process of an upgrade.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tidegate_base::common::{PoolKey, RuleName};
use tidegate_proxy::RuleSpec;

use crate::change::route_id::{RouteId, RouteName};
use crate::change::route_table::{Fingerprints, Route, RouteTable, is_upstream};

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
    /// The routes with several groups. Only an upgrade sends them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    split_routes: BTreeMap<RuleName, SplitDetails>,
}

/// The properties that a new process needs in order to recognize a renamed route with a split.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct SplitDetails {
    request_hash: Option<u64>,
    weights: Vec<u32>,
}

impl PoolLayout {
    /// The layout for peers and for the state directory. It has no hashes of matches, because a match
    /// can contain secrets.
    pub(crate) fn new<'a>(rules: impl IntoIterator<Item = &'a RuleSpec>) -> Self {
        let mut layout = PoolLayout::for_upgrade(RouteTable::new(rules));
        layout.split_routes.clear();
        layout
    }

    /// Converts `table` to the layout for the new process of an upgrade. It includes the match hash
    /// and the weights of each route with several groups.
    pub(crate) fn for_upgrade(table: RouteTable) -> Self {
        let mut layout = PoolLayout { pools: table.pools, ..PoolLayout::default() };
        for Route { id, pools, weights, .. } in table.routes {
            match (id.name, pools.first().cloned()) {
                (Some(RouteName::Plain(name)), _) => {
                    if pools.len() > 1 {
                        let details = SplitDetails { request_hash: id.request_hash, weights };
                        layout.split_routes.insert(name.clone(), details);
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

    /// Rebuilds a route table from the layout. Its routes are identified by name, and have a match
    /// hash and weights only if the layout includes them.
    pub(super) fn into_table(mut self) -> RouteTable {
        let mut routes = Vec::new();
        for (name, pools) in self.routes {
            let details = self.split_routes.remove(&name);
            let mut route = Route::remote(RouteId::named(RouteName::Plain(name)), pools);
            if let Some(details) = details {
                route.id.request_hash = details.request_hash;
                route.weights = details.weights;
            }
            routes.push(route);
        }
        for (rule, tls_routes) in self.tls_routes {
            for (label, pool) in tls_routes {
                let name = RouteName::Tls { rule: rule.clone(), label };
                routes.push(Route::remote(RouteId::named(name), vec![pool]));
            }
        }
        for (name, pool) in self.mirrors {
            routes.push(Route::remote(RouteId::named(RouteName::Mirror(name)), vec![pool]));
        }
        RouteTable { routes, pools: self.pools, ..RouteTable::default() }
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
