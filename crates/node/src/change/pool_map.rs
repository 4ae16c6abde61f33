//! Relates the pools of an old configuration to the pools of a new one. Health, connections,
//! overrides, splits and active backends all follow this map when their pool or route gets another key.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::OnceLock;

use tidegate_base::common::{PoolKey, RuleName};
use tidegate_config::Plan;

use super::matching::{match_routes, unique_pairs};
use super::moves::{Move, moves_in_route};
use super::route_table::{Route, RouteTable, is_upstream};
use super::takeovers::Takeover;

type Successors = BTreeMap<RuleName, BTreeSet<RuleName>>;

/// The successors of each pool in one change of the configuration.
pub(crate) struct PoolMap {
    pub(super) old: RouteTable,
    pub(super) new: RouteTable,
    /// The moves in the routes that keep their name and use an upstream in either table.
    moves: BTreeSet<Move>,
    /// The pools that take over the clients of each old pool.
    successors: Successors,
    /// The successors among inline pools.
    renames: Successors,
    replacements: Successors,
}

/// A change from one plan to another. Most reloads need no map, so it is computed on first use.
pub(crate) struct PlanChange<'a> {
    pub(super) old: &'a Plan,
    pub(super) new: &'a Plan,
    map: OnceLock<PoolMap>,
}

impl PoolMap {
    pub(crate) fn between(old: RouteTable, new: RouteTable) -> Self {
        let matches = match_routes(&old.routes, &new.routes);
        let (mut moves, mut renames, mut replacements) =
            (BTreeSet::new(), Successors::new(), Successors::new());
        let (mut successors, mut untraced) = (Successors::new(), BTreeSet::new());
        for before in &old.routes {
            let namesake = matches.new.same_name(before);
            if let Some(after) = namesake {
                add_replacements(&mut replacements, before, after);
                if uses_upstream(before, after) {
                    moves.extend(moves_in_route((&old, before), (&new, after)));
                }
            }
            // A rule's default backends share their clients with a route that matches everything.
            let successor = matches
                .new
                .same_clients(before)
                .into_iter()
                .min_by_key(|after| after.id.is_rule_default != before.id.is_rule_default);
            if let Some(after) = successor.or(namesake) {
                add_renames(&mut successors, before, after);
                if !uses_upstream(before, after) {
                    add_renames(&mut renames, before, after);
                }
            } else if before.id.listen.is_empty() && !before.id.is_mirror() {
                // Another process does not report the addresses that would reveal a rename.
                untraced.extend(before.pools.iter().filter(|key| !new.has_pool(key)));
            }
        }
        for (removed, added) in group_by_backends(&old, &new, untraced) {
            for from in &removed {
                successors
                    .entry((*from).clone())
                    .or_default()
                    .extend(added.iter().copied().cloned());
            }
            // The drains of several pools could together leave a new pool without backends, so a
            // pool needs exactly one counterpart. The routes of a renamed rule keep their names.
            let mut pairs = unique_pairs(&removed, &added, |_| ());
            pairs.extend(unique_pairs(&removed, &added, key_within_rule));
            for (from, to) in pairs {
                if !is_upstream(from) && !is_upstream(to) {
                    renames.entry(from.clone()).or_default().insert(to.clone());
                }
            }
        }
        PoolMap { old, new, moves, successors, renames, replacements }
    }

    /// The backends that move into or out of an upstream.
    pub(super) fn moves(&self) -> impl Iterator<Item = &Move> {
        self.moves.iter()
    }

    /// The other inline pools of the route that takes over the clients of the inline pool `from`.
    pub(super) fn renamed_to(&self, from: &RuleName) -> impl Iterator<Item = &RuleName> {
        self.renames.get(from).into_iter().flatten()
    }

    /// See [`super::takeovers::RequestLayout::takeovers`].
    pub(super) fn takeovers(
        &self,
        is_relevant: impl Fn(&RuleName, &RuleName) -> bool,
    ) -> Vec<Takeover<'_>> {
        self.old.requests.takeovers(&self.new.requests, is_relevant)
    }

    /// The new pools that serve the routes of the old pool `from`, even with other backends.
    pub(super) fn replaced_by(&self, from: &RuleName) -> impl Iterator<Item = &RuleName> {
        self.replacements.get(from).into_iter().flatten()
    }

    /// The old pools whose backends have moved to the new pool `to`, or that were renamed to it.
    pub(crate) fn predecessors(&self, to: &RuleName) -> BTreeSet<&RuleName> {
        let moved = self.moves().filter(|moved| moved.to == *to).map(|moved| &moved.from);
        let renamed = self.successors.iter().filter(|(_, successors)| successors.contains(to));
        moved.chain(renamed.map(|(from, _)| from)).collect()
    }
}

impl<'a> PlanChange<'a> {
    pub(crate) fn new(old: &'a Plan, new: &'a Plan) -> Self {
        PlanChange { old, new, map: OnceLock::new() }
    }

    pub(crate) fn map(&self) -> &PoolMap {
        self.map
            .get_or_init(|| PoolMap::between(RouteTable::of(self.old), RouteTable::of(self.new)))
    }

    /// The moves of this change. Only those that start or stop a pool are certain to be included.
    pub(super) fn moves(&self) -> Vec<&Move> {
        let has_upstream = |plan: &Plan| plan.rules.pools().any(|pool| pool.upstream.is_some());
        if !(has_upstream(self.old) || has_upstream(self.new))
            || pool_keys(self.old) == pool_keys(self.new)
        {
            return Vec::new();
        }
        self.map().moves().collect()
    }
}

fn pool_keys(plan: &Plan) -> HashSet<&RuleName> {
    plan.rules.pools().map(|pool| &pool.rule).collect()
}

/// Groups the `removed` pools and the added pools that list the same backends.
fn group_by_backends<'a>(
    old: &'a RouteTable,
    new: &'a RouteTable,
    removed: BTreeSet<&'a RuleName>,
) -> Vec<(Vec<&'a RuleName>, Vec<&'a RuleName>)> {
    let mut groups = BTreeMap::<Vec<&String>, (Vec<_>, Vec<_>)>::new();
    for key in removed {
        groups.entry(old.backends(key).keys().collect()).or_default().0.push(key);
    }
    for (key, backends) in &new.pools {
        if !old.has_pool(key)
            && let Some((_, added)) = groups.get_mut(&Vec::from_iter(backends.keys()))
        {
            added.push(key);
        }
    }
    groups.into_values().collect()
}

/// The key of a pool without the name of its rule.
fn key_within_rule(key: &RuleName) -> Option<&str> {
    PoolKey::split_rule(&key.0, |_| false).1
}

fn uses_upstream(before: &Route, after: &Route) -> bool {
    before.pools.iter().chain(&after.pools).any(is_upstream)
}

fn add_renames(renames: &mut Successors, before: &Route, after: &Route) {
    for from in &before.pools {
        for to in after.pools.iter().filter(|to| *to != from) {
            renames.entry(from.clone()).or_default().insert(to.clone());
        }
    }
}

fn add_replacements(replacements: &mut Successors, before: &Route, after: &Route) {
    if before.id.is_mirror() {
        return;
    }
    for from in &before.pools {
        // The other groups of the route do not replace `from`.
        let pools = after.pools.iter().filter(|to| *to == from || !before.pools.contains(to));
        replacements.entry(from.clone()).or_default().extend(pools.cloned());
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn table(yaml: &str) -> RouteTable {
        let parsed = tidegate_config::parse(yaml, "lb.yaml", Path::new(""));
        RouteTable::of(&parsed.unwrap_or_else(|errors| panic!("{errors}")).plan)
    }

    #[test]
    fn pool_of_another_process_is_traced_by_its_backends() {
        let mut old = table(
            "rules:
  - { name: before, listen: '127.0.0.1:1', backends: ['a:1', 'b:1'] }
  - { name: deleted, listen: '127.0.0.1:2', backends: ['b:1'] }",
        );
        old.routes.iter_mut().for_each(|route| route.id.listen.clear());
        let new = table(
            "rules:
  - { name: after, listen: '127.0.0.1:1', backends: ['a:1', 'b:1'] }
  - { name: added, listen: '127.0.0.1:3', backends: ['c:1', 'b:1'] }",
        );
        let map = PoolMap::between(old, new);
        assert_eq!(map.predecessors(&"after".into()), BTreeSet::from([&RuleName::from("before")]));
        assert!(map.predecessors(&"added".into()).is_empty());
    }

    #[test]
    fn routes_with_equal_backends_are_traced_by_their_names() {
        let rule = |name: &str| {
            table(&format!(
                "rules:
  - name: {name}
    listen: '127.0.0.1:1'
    protocol: http
    routes:
      - {{ name: api, match: {{ path: /a }}, backends: ['a:1', 'b:1'] }}
      - {{ name: shop, match: {{ path: /s }}, backends: ['a:1', 'b:1'] }}"
            ))
        };
        let mut old = rule("web");
        old.routes.iter_mut().for_each(|route| route.id.listen.clear());
        let map = PoolMap::between(old, rule("www"));
        for route in ["api", "shop"] {
            let from = RuleName::from(format!("web/{route}").as_str());
            let renamed = Vec::from_iter(map.renamed_to(&from).map(ToString::to_string));
            assert_eq!(renamed, [format!("www/{route}")]);
        }
    }

    #[test]
    fn pool_descends_from_the_pool_that_served_its_name_or_its_clients() {
        let old = table(
            "rules:
  - { name: moved, listen: '127.0.0.1:1', backends: ['a:1'] }
  - { name: before, listen: '127.0.0.1:2', backends: ['a:1'] }
  - { name: deleted, listen: '127.0.0.1:3', backends: ['a:1'] }",
        );
        let new = table(
            "upstreams: [{ name: app, backends: ['a:1'] }]
rules:
  - { name: moved, listen: '127.0.0.1:1', upstream: app }
  - { name: after, listen: '127.0.0.1:2', backends: ['a:1'] }
  - { name: added, listen: '127.0.0.1:4', backends: ['a:1'] }",
        );
        let map = PoolMap::between(old, new);
        let names =
            |pools: BTreeSet<&RuleName>| Vec::from_iter(pools.iter().map(ToString::to_string));
        assert_eq!(names(map.predecessors(&"upstream:app".into())), ["moved"]);
        assert_eq!(names(map.predecessors(&"after".into())), ["before"]);
        assert!(map.predecessors(&"added".into()).is_empty());
    }
}
