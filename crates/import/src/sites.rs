//! Lays out the routes of a rule: one parent per site, and shared settings written once.

use std::collections::HashMap;

use serde_json::{Value, json};

use crate::matcher::requires_trusted_proxy;
use crate::route::LIMITS;
use crate::values::Names;
use crate::{inherit, yaml};

/// Adds the arranged routes of each host to `rule`. `fallback` serves all other hosts.
pub(crate) fn add_routes(rule: &mut Value, hosts: Vec<(String, Vec<Value>)>, fallback: Vec<Value>) {
    let has_wildcards = hosts.iter().any(|(host, _)| host.contains(['*', ':']));
    let mut sites: Vec<(Vec<String>, Vec<Value>)> = Vec::new();
    let mut indexes = HashMap::new();
    for (host, routes) in hosts {
        // The fallback can serve this host, unless another site's pattern might match it first.
        if routes == fallback && !has_wildcards {
            continue;
        }
        // Hosts with identical routes share one site.
        let index = *indexes.entry(json!(routes).to_string()).or_insert(sites.len());
        match sites.get_mut(index) {
            Some((names, _)) => names.push(host),
            None => sites.push((vec![host], routes)),
        }
    }
    sites.push((Vec::new(), fallback));
    let mut routes: Vec<_> = sites.iter_mut().flat_map(|(_, routes)| routes).collect();
    share_limits(rule, &mut routes);
    inherit::hoist(rule, &mut routes);
    let mut names = Names::default();
    rule["protocol"] = "http".into();
    rule["routes"] =
        sites.into_iter().flat_map(|(hosts, routes)| nest(&hosts, routes, &mut names)).collect();
}

/// Lists the wildcards that match `host`, longest first.
pub(crate) fn wildcards(host: &str) -> impl Iterator<Item = String> {
    host.match_indices('.').map(|(index, _)| format!("*{}", &host[index..]))
}

/// Moves the rate limits of `routes` to the rule's `shared_limits`.
fn share_limits(rule: &mut Value, routes: &mut [&mut Value]) {
    let mut names = Names::default();
    let mut known = HashMap::new();
    for route in routes {
        let Some(Value::Array(limits)) = yaml::remove(route, LIMITS) else { continue };
        for entry in limits {
            // A shared limit has one burst size, whereas each use of nginx's zones can have its own.
            let hint = entry[0].as_str().unwrap_or_default().replace('.', "-");
            let name = known.entry(entry.clone()).or_insert_with(|| names.unique(&hint, "zone"));
            rule["shared_limits"][name.as_str()] = entry[1].clone();
            yaml::push(&mut route["use_limits"], name.as_str());
        }
    }
}

/// Nests routes below the last one, which matches every path. A route that would inherit a setting
/// that it must not have follows the parent instead.
fn nest(hosts: &[String], mut routes: Vec<Value>, names: &mut Names) -> Vec<Value> {
    // These settings need a parent route. On a rule, `access` would reject connections, not requests.
    let needs_parent = ["access", "use_limits", "access_log"].iter().any(|key| {
        routes.iter().filter(|route| !route[key].is_null()).count() > 1
            && routes.last().is_some_and(|last| !last[key].is_null())
    });
    if hosts.is_empty() && !needs_parent {
        for route in &mut routes {
            route["name"] = names.unique(&name_hint(route), "route").into();
        }
        return routes;
    }
    let host = hosts.first().map_or("default", String::as_str);
    let Some(mut parent) = routes.pop() else { return routes };
    let mut child_names = Names::default();
    let (mut children, mut siblings) = (Vec::new(), Vec::new());
    for mut route in routes {
        let hint = name_hint(&route);
        // Children are written before siblings, so nesting could swap two order-dependent routes.
        let keeps_order = !depends_on_order(&route) || !siblings.iter().any(depends_on_order);
        if keeps_order && let Some(mut child) = inherit::as_child(&route, &parent) {
            child["name"] = child_names.unique(&hint, "route").into();
            children.push(child);
        } else {
            route["name"] = names.unique(&format!("{host}-{hint}"), "site").into();

            siblings.push(route);
        }
    }
    parent["name"] = names.unique(host, "site").into();

    if !children.is_empty() {
        parent["routes"] = children.into();
    }
    siblings.insert(0, parent);
    if !hosts.is_empty() {
        for route in &mut siblings {
            route["match"]["host"] = yaml::one_or_many(hosts);
        }
    }
    siblings
}

/// Whether the route has a condition for which its position in the file can decide a tie.
fn depends_on_order(route: &Value) -> bool {
    ["path_regex", "method", "headers", "client"].iter().any(|key| !route["match"][key].is_null())
}

fn name_hint(route: &Value) -> String {
    let conditions = &route["match"];
    if conditions.is_null() {
        return "default".to_owned();
    }
    let candidates = [
        &conditions["path"],
        &conditions["path_prefix"],
        &conditions["path_regex"],
        &route["upstream"],
    ];
    let hint = candidates
        .into_iter()
        .find_map(Value::as_str)
        .unwrap_or_default()
        .replace("(?i)", "")
        .replace("(?s)", "");
    let hint = if route["redirect"].is_null() { hint } else { hint + "-redirect" };
    // The route for direct clients keeps the plain name, because an operator edits that one first.
    let mut headers = conditions["headers"].as_object().into_iter().flatten();
    if headers.any(|(name, _)| requires_trusted_proxy(name)) { hint + "-via-proxy" } else { hint }
}
