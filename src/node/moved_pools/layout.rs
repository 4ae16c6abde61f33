//! Describes which pools a configuration's rules and routes use, and compares two such layouts.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::base::RuleName;
use crate::internal::proxy::RuleSpec;
use crate::internal::upstream::PoolPlan;
use crate::node::backend_overrides::fingerprint;

/// The fingerprints of a pool's configured backends, by address.
pub(super) type Fingerprints = BTreeMap<String, u64>;

/// The pools of a configuration. The field names are a wire and storage format.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(in crate::node) struct PoolLayout {
    pools: BTreeMap<RuleName, Fingerprints>,
    /// The pool of each rule, and the groups of each `rule/route`.
    routes: BTreeMap<String, Vec<RuleName>>,
    /// The pool of each TLS route, by rule and then by server name and protocols.
    tls_routes: BTreeMap<RuleName, BTreeMap<String, RuleName>>,
    /// The mirror pool of each `rule/route`. The route is empty for the rule's own backends.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    mirrors: BTreeMap<String, RuleName>,
}

/// A rule or route reached some backends through `from`, and now reaches them through `to`.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Move<'a> {
    pub(super) from: &'a RuleName,
    pub(super) to: &'a RuleName,
    /// Whether the backends that were added to `from` at run time move too.
    pub(super) includes_added: bool,
}

impl PoolLayout {
    pub(super) fn new<'a>(rules: impl IntoIterator<Item = &'a RuleSpec>) -> Self {
        let mut layout = PoolLayout::default();
        for rule in rules {
            let key = layout.add_pool(&rule.pool);
            layout.routes.insert(rule.name.to_string(), vec![key]);
            for route in rule.http.iter().flat_map(|http| &http.routes) {
                let groups = route.action.groups().iter();
                let keys = groups.map(|group| layout.add_pool(&group.pool)).collect();
                layout.routes.insert(format!("{}/{}", rule.name, route.name), keys);
            }
            for (route, mirror) in rule.http.iter().flat_map(|http| &http.mirrors) {
                let key = layout.add_pool(&mirror.pool);
                layout.mirrors.insert(format!("{}/{route}", rule.name), key);
            }
            for (index, route) in rule.tls.iter().flat_map(|tls| &tls.routes).enumerate() {
                let pool = rule.tls_pools.get(index).and_then(Option::as_deref);
                let key = layout.add_pool(pool.unwrap_or(&rule.pool));
                let server_name = route.server_name.as_deref().unwrap_or_default();
                let name = format!("{server_name} {}", route.alpn.join(&b',').escape_ascii());
                layout.tls_routes.entry(rule.name.clone()).or_default().insert(name, key);
            }
        }
        layout
    }

    /// This layout with every upstream written inline. It stands in for the layout of an older
    /// version, which has no upstreams or mirrors. Inline pools that `existed` rejects are left empty.
    pub(super) fn inlined(&self, existed: impl Fn(&RuleName) -> bool) -> Self {
        let mut inlined = self.clone();
        inlined.mirrors.clear();
        inlined.pools.retain(|key, _| !is_upstream(key));
        let mut replace = |key: &mut RuleName, inline: RuleName| {
            if existed(&inline) {
                inlined.pools.entry(inline.clone()).or_default().extend(self.backends(key).clone());
            }
            *key = inline;
        };
        for (route, groups) in &mut inlined.routes {
            for (index, key) in groups.iter_mut().enumerate() {
                let suffix = if index == 0 { String::new() } else { format!("#{}", index + 1) };
                replace(key, format!("{route}{suffix}").as_str().into());
            }
        }
        for (rule, routes) in &mut inlined.tls_routes {
            routes.values_mut().for_each(|key| replace(key, rule.clone()));
        }
        inlined
    }

    pub(super) fn has_pool(&self, key: &RuleName) -> bool {
        self.pools.contains_key(key)
    }

    /// The backends of a pool. An unknown pool has none.
    pub(super) fn backends(&self, key: &RuleName) -> &Fingerprints {
        static EMPTY: Fingerprints = Fingerprints::new();
        self.pools.get(key).unwrap_or(&EMPTY)
    }

    /// The upstream name and the backend addresses of each group of `route`.
    pub(in crate::node) fn groups(
        &self,
        route: &RuleName,
    ) -> Vec<(Option<&str>, BTreeSet<String>)> {
        let keys = self.routes.get(&*route.0).into_iter().flatten();
        keys.map(|key| (upstream_name(key), self.backends(key).keys().cloned().collect())).collect()
    }

    /// The pools of `new` that serve the rules and routes of `pool`, even with other backends.
    pub(super) fn successors<'a>(&self, pool: &RuleName, new: &'a Self) -> BTreeSet<&'a RuleName> {
        let mut successors = BTreeSet::new();
        for (route, before) in self.routes.iter().filter(|(_, before)| before.contains(pool)) {
            let after = new.routes.get(route).into_iter().flatten();
            successors.extend(after.filter(|key| *key == pool || !before.contains(key)));
        }
        for (rule, routes) in &self.tls_routes {
            let users = routes.iter().filter(|(_, key)| *key == pool);
            successors.extend(users.filter_map(|(route, _)| new.tls_routes.get(rule)?.get(route)));
        }
        successors
    }

    /// The moves from this layout to `new`, in the rules and routes that use an upstream in either.
    pub(super) fn moves_to<'a>(&'a self, new: &'a Self) -> BTreeSet<Move<'a>> {
        let mut moves = BTreeSet::new();
        for (route, after) in &new.routes {
            if let Some(before) = self.routes.get(route) {
                moves.extend(self.route_moves(before, new, after));
            }
        }
        for (route, after) in &new.mirrors {
            if let Some(before) = self.mirrors.get(route) {
                let [before, after] = [before, after].map(std::slice::from_ref);
                moves.extend(self.route_moves(before, new, after));
            }
        }
        for (rule, routes) in &new.tls_routes {
            for (route, after) in routes {
                let before = self.tls_routes.get(rule).and_then(|routes| routes.get(route));
                let Some(before) = before else { continue };
                let [before, after] = [before, after].map(std::slice::from_ref);
                for mut moved in self.route_moves(before, new, after) {
                    // A backend that is added to a rule's inline pool belongs to no TLS route.
                    moved.includes_added &= is_upstream(moved.from) && is_upstream(moved.to);
                    moves.insert(moved);
                }
            }
        }
        moves
    }

    /// The moves of one route, whose groups change from `before` to `after`.
    fn route_moves<'a>(
        &self,
        before: &'a [RuleName],
        new: &Self,
        after: &'a [RuleName],
    ) -> Vec<Move<'a>> {
        let mut moves = Vec::new();
        if !before.iter().chain(after).any(is_upstream) {
            return moves;
        }
        for (index, to) in after.iter().enumerate() {
            let backends = new.backends(to);
            let is_equal = |from: &RuleName| self.backends(from).keys().eq(backends.keys());
            let is_gained = |address: &String| {
                backends.contains_key(address)
                    && !(before.contains(to) && self.backends(to).contains_key(address))
            };
            let mut sources = Vec::from_iter(before.iter().filter(|from| *from != to));
            sources.retain(|from| {
                self.backends(from).keys().any(is_gained) || !after.contains(from) && is_equal(from)
            });
            // Groups can overlap. A group with the same backends is then the only source.
            let same_position = before.get(index).filter(|from| sources.contains(from));
            let equal = same_position.iter().chain(&sources).copied().find(|from| is_equal(from));
            for from in equal.map_or(sources, |from| vec![from]) {
                moves.push(Move {
                    from,
                    to,
                    includes_added: !after.contains(from) || is_equal(from),
                });
            }
        }
        moves
    }

    fn add_pool(&mut self, pool: &PoolPlan) -> RuleName {
        self.pools.entry(pool.rule.clone()).or_insert_with(|| {
            let backends = pool.backends.iter();
            backends.map(|plan| (plan.address.to_string(), fingerprint(Some(plan)))).collect()
        });
        pool.rule.clone()
    }
}

pub(super) fn is_upstream(pool: &RuleName) -> bool {
    upstream_name(pool).is_some()
}

fn upstream_name(pool: &RuleName) -> Option<&str> {
    pool.0.strip_prefix("upstream:")
}
