//! Finds the routes with several groups that a change renames, so that their splits can follow.
//!
//! A split is stored under the name of its route, and nodes with the old and the new configuration
//! read the same splits. Only a name that disappears can therefore pass its split to a name that is
//! new. A name that passes between two routes would need two different splits.

use std::collections::{BTreeMap, HashMap};

use tidegate_base::common::RuleName;

use super::matching::{Counterparts, RouteMatches, unique_pairs};
use super::route_id::RouteName;
use super::route_table::{Route, RouteTable, is_upstream};

/// The part of a pool map that relates the routes with several groups.
pub(super) struct RouteRenames {
    /// The new name of each renamed route.
    pub(super) names: BTreeMap<RuleName, RuleName>,
    /// For each request hash, the new routes that have this match, and did not have it before.
    pub(super) by_gained_match: HashMap<u64, Vec<RuleName>>,
}

/// A route with several groups.
#[derive(Clone, Copy)]
struct Candidate<'a> {
    name: &'a RuleName,
    route: &'a Route,
    table: &'a RouteTable,
}

impl RouteRenames {
    pub(super) fn find(
        old: &RouteTable,
        new: &RouteTable,
        matches: &RouteMatches<'_, Route>,
    ) -> Self {
        let mut by_gained_match = HashMap::<u64, Vec<RuleName>>::new();
        for Candidate { name, route, .. } in candidates(new) {
            let previous = matches.old.same_name(route).and_then(|before| before.id.request_hash);
            if let Some(hash) = route.id.request_hash
                && previous != Some(hash)
            {
                by_gained_match.entry(hash).or_default().push(name.clone());
            }
        }

        let (mut names, mut removed) = (BTreeMap::new(), Vec::new());
        for before in candidates(old).filter(|before| !has_namesake(&matches.new, before.route)) {
            match same_clients(&matches.new, before.route)[..] {
                // The match has changed too, or another process has not reported its addresses.
                [] => removed.push(before),
                [after] => {
                    if let Some(name) = split_name(after)
                        && !has_namesake(&matches.old, after)
                        && same_clients(&matches.old, after).len() == 1
                    {
                        names.insert(before.name.clone(), name.clone());
                    }
                }
                _ => {}
            }
        }

        let added = candidates(new).filter(|after| {
            !has_namesake(&matches.old, after.route)
                && same_clients(&matches.old, after.route).is_empty()
        });
        let added = Vec::from_iter(added);
        // The routes of a renamed rule often have the same groups, but they keep their own names.
        let mut pairs =
            unique_pairs(&removed, &added, |route| (route.groups(), route.local_name()));
        pairs.extend(unique_pairs(&removed, &added, Candidate::groups));
        for (before, after) in pairs {
            let went_elsewhere = before.route.id.request_hash.is_some_and(|hash| {
                after.route.id.request_hash != Some(hash) && by_gained_match.contains_key(&hash)
            });
            if !went_elsewhere {
                names.insert(before.name.clone(), after.name.clone());
            }
        }
        RouteRenames { names, by_gained_match }
    }
}

impl<'a> Candidate<'a> {
    /// Each group as its upstream or its inline backends, regardless of their order.
    fn groups(self) -> Vec<Vec<&'a str>> {
        let mut groups = Vec::new();
        for pool in &self.route.pools {
            if is_upstream(pool) {
                groups.push(vec![&*pool.0]);
            } else {
                groups.push(self.table.backends(pool).keys().map(String::as_str).collect());
            }
        }
        groups.sort();
        groups
    }

    /// The name without its rule and its parent.
    fn local_name(self) -> &'a str {
        self.name.0.rsplit('/').next().unwrap_or_default()
    }
}

fn candidates(table: &RouteTable) -> impl Iterator<Item = Candidate<'_>> {
    table
        .routes
        .iter()
        .filter_map(move |route| Some(Candidate { name: split_name(route)?, route, table }))
}

/// The name under which a split of `route` is stored, if the route has several groups.
fn split_name(route: &Route) -> Option<&RuleName> {
    match &route.id.name {
        Some(RouteName::Plain(name)) if route.pools.len() > 1 => Some(name),
        _ => None,
    }
}

fn has_namesake(others: &Counterparts<'_, Route>, route: &Route) -> bool {
    others.same_name(route).and_then(split_name).is_some()
}

fn same_clients<'a>(others: &Counterparts<'a, Route>, route: &Route) -> Vec<&'a Route> {
    let mut routes = others.same_clients(route);
    routes.retain(|other| split_name(other).is_some());
    routes
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::change::matching::match_routes;

    /// `routes` is a rule name followed by its routes. Each route is `NAME:PATH:CANARY`.
    fn table(routes: &str) -> RouteTable {
        let mut words = routes.split(' ');
        let rule = words.next().unwrap();
        let mut text =
            format!("rules:\n- name: {rule}\n  listen: 80\n  protocol: http\n  routes:\n");
        for route in words {
            let [name, path, canary] = Vec::from_iter(route.split(':'))[..] else {
                panic!("{route}")
            };
            text += &format!(
                "  - {{ name: {name}, match: {{ path: /{path} }}, \
                 groups: [{{ backends: ['stable:1'] }}, {{ backends: ['{canary}:1'] }}] }}\n"
            );
        }
        let parsed = tidegate_config::parse(&text, "lb.yaml", Path::new(""));
        RouteTable::of(&parsed.unwrap_or_else(|errors| panic!("{errors}")).plan)
    }

    fn renames(old: &RouteTable, new: &RouteTable) -> String {
        let found = RouteRenames::find(old, new, &match_routes(&old.routes, &new.routes));
        Vec::from_iter(found.names.iter().map(|(from, to)| format!("{from}>{to}"))).join(" ")
    }

    #[test]
    fn reload_and_upgrade_find_the_same_renames() {
        for (edited, expected) in [
            ("w c:1:x b:2:x", "w/a>w/c"),
            ("w c:3:x b:2:x", "w/a>w/c"),
            ("v a:1:x b:2:x", "w/a>v/a w/b>v/b"),
            ("w b:2:x", ""),
            ("w b:1:x a:2:x", ""),
            ("w c:1:x a:2:x", ""),
            ("w a:1:x b:2:x c:3:x", ""),
            ("w c:3:x d:4:x b:2:x", ""),
            ("w c:3:y b:2:x", ""),
        ] {
            let (mut old, new) = (table("w a:1:x b:2:x"), table(edited));
            assert_eq!(renames(&old, &new), expected, "reload to {edited}");
            old.routes.iter_mut().for_each(|route| route.id.listen.clear());
            assert_eq!(renames(&old, &new), expected, "upgrade to {edited}");
        }
    }

    #[test]
    fn reload_recognizes_a_route_by_its_clients() {
        let (old, new) = (table("w a:1:x b:2:x"), table("w c:1:y d:2:x"));
        assert_eq!(renames(&old, &new), "w/a>w/c w/b>w/d");
    }
}
