//! Each edit is checked as a reload, and from a stored layout as in a restart, an upgrade or a join.

use std::path::Path;

use super::*;
use crate::change::moved_pools::PoolLayout;
use crate::change::route_table::RouteTable;

/// `routes` is a rule name followed by its routes. Each route is `NAME:PATH:BACKENDS`.
fn plan(routes: &str) -> tidegate_config::Plan {
    let mut words = routes.split(' ');
    let groups = |blue: u32, green: u32| {
        format!(
            "groups: [{{ upstream: blue, weight: {blue} }}, {{ upstream: green, weight: {green} }}]"
        )
    };
    let inline = |first: &str, second: &str| {
        format!(
            "groups: [{{ backends: ['{first}:1'], weight: 100 }}, {{ backends: ['{second}:1'], weight: 0 }}]"
        )
    };
    let mut text = format!(
        "upstreams:
- {{ name: blue, backends: ['blue:1'] }}
- {{ name: green, backends: ['green:1'] }}
- {{ name: shop, {0} }}
- {{ name: store, {0} }}
rules:\n- name: {1}\n  listen: 80\n  protocol: http\n  routes:\n",
        groups(100, 0),
        words.next().unwrap()
    );
    for route in words {
        let [name, path, backends] = Vec::from_iter(route.split(':'))[..] else {
            panic!("{route}")
        };
        let backends = match backends {
            "own" => groups(100, 0),
            "even" => groups(50, 50),
            "inline" => inline("blue", "green"),
            "other" => inline("x", "y"),
            upstream => format!("upstream: {upstream}"),
        };
        text += &format!("  - {{ name: {name}, match: {{ path_prefix: /{path} }}, {backends} }}\n");
    }
    let parsed = tidegate_config::parse(&text, "lb.yaml", Path::new(""));
    parsed.unwrap_or_else(|errors| panic!("{errors}")).plan
}

/// Moves all traffic of `name` to its second group.
fn split_of_route(table: &RouteTable, name: &str) -> Splits {
    let route = SplitRoute::select(table, name).unwrap().remove(0);
    let split = route.split(&[("1".into(), 0), ("2".into(), 7)].into()).unwrap();
    Splits::from([(route.name, IssuedSplit { split, issued_by: "n".into(), since_ms: 10 })])
}

/// The names that get the split, followed by `warning` or `error` if the check gives one.
fn effect(old: RouteTable, new: RouteTable, stored: &Splits) -> String {
    let map = PoolMap::between(old, new);
    let change = SplitChange::new(&map, stored);
    let mut words = Vec::new();
    for (name, copy) in BTreeMap::from_iter(change.copies()) {
        assert_eq!(change.new[&name].weights(Some(&copy.split)), [0, 7]);
        words.push(name.to_string());
    }
    match change.check() {
        Ok(warnings) if warnings.is_empty() => {}
        Ok(_) => words.push("warning".to_owned()),
        Err(_) => words.push("error".to_owned()),
    }
    words.join(" ")
}

fn stored_layout(plan: &tidegate_config::Plan, omitted: &[&str]) -> RouteTable {
    let mut json = serde_json::json!(PoolLayout::new(plan.rules.iter()));
    json.as_object_mut().unwrap().retain(|key, _| !omitted.contains(&key.as_str()));
    serde_json::from_value::<PoolLayout>(json).unwrap().into_table()
}

#[test]
fn split_follows_its_requests() {
    for (before, name, after, expected) in [
        // A route is split in two.
        ("w a:1:own", "w/a", "w a:1:own c:1/x:own", "w/c"),
        ("w a:1:own", "w/a", "w c:1/x:own d:1/y:own", "w/c w/d"),
        ("w a:1:inline", "w/a", "w a:1:inline c:1/x:inline", "w/c"),
        ("w a:1:own", "w/a", "w a:1:own c:2:own", ""),
        ("w a:1:own", "w/a", "w a:1:own c:1/x:blue", ""),
        ("w a:1:inline", "w/a", "w a:1:inline c:1/x:other", ""),
        ("w a:1:own", "w/a", "w a:1:own c:1/x:even", "warning"),
        // Groups move into and out of an upstream.
        ("w a:1:own", "w/a", "w a:1:shop", "upstream:shop"),
        ("w a:1:inline", "w/a", "w a:1:shop", "upstream:shop"),
        ("w a:1:shop", "shop", "w a:1:own", "w/a"),
        ("w a:1:shop", "shop", "w a:1:store", "upstream:store"),
        ("w a:1:shop", "shop", "v c:2:shop d:3:shop", ""),
        ("w a:1:own b:2:shop", "w/a", "w a:1:shop b:2:shop", "error"),
        // Renames.
        ("w a:1:own b:2:own", "w/a", "w c:1:own b:2:own", "w/c"),
        ("w a:1:own b:2:own", "w/a", "w c:3:own b:2:own", "w/c"),
        ("w a:1:own b:2:own", "w/a", "v a:1:own b:2:own", "v/a"),
        ("w a:1:inline", "w/a", "w c:1:other", "w/c warning"),
        ("w a:1:own b:2:own", "w/a", "w b:1:own a:2:own", "error"),
        ("w a:1:own b:2:own", "w/b", "w c:1:own a:2:own", "error"),
        ("w a:1:own b:2:own", "w/a", "w c:3:own d:4:own b:2:own", "error"),
        // A deleted route leaves its requests to a route that must keep its own weights.
        ("w a:1/x:own b:1:own", "w/a", "w b:1:own", "warning"),
    ] {
        let (old, new) = (plan(before), RouteTable::of(&plan(after)));
        let stored = split_of_route(&RouteTable::of(&old), name);
        for old in [RouteTable::of(&old), stored_layout(&old, &[])] {
            assert_eq!(effect(old, new.clone(), &stored), expected, "{before} to {after}");
        }
    }
}

#[test]
fn split_follows_a_rename_from_a_layout_without_matches() {
    let old = plan("w a:1:own b:2:own");
    let stored = split_of_route(&RouteTable::of(&old), "w/a");
    for (after, expected) in [("w c:1:own b:2:own", "w/c"), ("v a:1:own b:2:own", "v/a")] {
        let old = stored_layout(&old, &["requests", "split_routes"]);
        assert_eq!(effect(old, RouteTable::of(&plan(after)), &stored), expected);
    }
}

#[test]
fn routes_with_different_splits_cannot_become_one() {
    let old = RouteTable::of(&plan("w a:1:own b:2:own"));
    let mut stored = split_of_route(&old, "w/a");
    let (name, mut other) = split_of_route(&old, "w/b").into_iter().next().unwrap();
    (other.split.weights, other.since_ms) = (vec![1, 1], 5);
    stored.insert(name, other);
    let new = RouteTable::of(&plan("w a:1:shop b:2:shop"));
    assert_eq!(effect(old, new, &stored), "upstream:shop error");
}
