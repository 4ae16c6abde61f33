//! Writes shared settings once, on the rule or on a parent route, where inheritance is exact.

use serde_json::{Value, json};

use crate::closed;
use crate::directive::is_listed;
use crate::yaml::{self, COMMENT};

/// Settings that have no effect on a redirect or a fixed response.
const PROXY_KEYS: [&str; 7] =
    ["http", "request_headers", "compression", "retries", "sticky", "cache", "mirror"];

/// Moves the settings on which the routes agree to the rule.
pub(crate) fn hoist(rule: &mut Value, routes: &mut [&mut Value]) {
    let mut proxying: Vec<&mut Value> = routes
        .iter_mut()
        .map(|route| &mut **route)
        .filter(|route| route.get("upstream").is_some())
        .collect();
    for key in PROXY_KEYS {
        hoist_value(rule, &mut proxying, &[key]);
    }
    // A route overrides these mappings key by key.
    hoist_entries(rule, &mut proxying, &["http"]);
    hoist_entries(rule, &mut proxying, &["request_headers", "set"]);
    hoist_items(rule, &mut proxying, "remove");
    hoist_items(rule, routes, "replace");
    hoist_entries(rule, routes, &["response_headers", "set"]);
    for kind in ["add", "by_status"] {
        if !routes.iter().any(|route| depends_on_earlier_edits(&route["response_headers"], kind)) {
            hoist_value(rule, routes, &["response_headers", kind]);
        }
    }
    for key in ["error_pages", "auth"] {
        hoist_value(rule, routes, &[key]);
    }
}

/// Removes the settings that `route` inherits, or returns `None` if they would change it.
pub(crate) fn as_child(route: &Value, parent: &Value) -> Option<Value> {
    // The settings of a closed route become comments, which nothing inherits.
    if closed::is_marked(parent) {
        return None;
    }
    let mut child = route.clone();
    for (key, inherited) in parent.as_object()? {
        let is_unused = route["upstream"].is_null() && PROXY_KEYS.contains(&key.as_str());
        if inherited.is_null()
            || is_unused
            || key == COMMENT
            || is_listed("upstream redirect respond", key)
        {
            continue;
        }
        if route[key] == *inherited {
            yaml::remove(&mut child, key);
            continue;
        }
        match key.as_str() {
            "http" | "request_headers" if overrides(&route[key], inherited) => {}
            "access_log" if !route[key].is_null() => {}
            "response_headers" => child[key] = own_response_headers(route, inherited)?,
            _ => return None,
        }
    }
    Some(child)
}

/// Whether `own` replaces every value in `inherited`, so that inheritance has no effect. Lists must
/// be equal, and an inherited `add` is never replaced because its headers accumulate.
fn overrides(own: &Value, inherited: &Value) -> bool {
    match inherited {
        Value::Null => true,
        Value::Array(_) => own == inherited,
        Value::Object(entries) => {
            entries.iter().all(|(key, value)| key != "add" && overrides(&own[key], value))
        }
        _ => !own.is_null(),
    }
}

/// Returns the response header edits that `route` needs in addition to the inherited ones.
fn own_response_headers(route: &Value, inherited: &Value) -> Option<Value> {
    let mut own = route["response_headers"].clone();
    for kind in ["remove", "set", "add", "by_status", "replace"] {
        let edits = &inherited[kind];
        let is_reordered =
            matches!(kind, "add" | "by_status") && depends_on_earlier_edits(&own, kind);
        if edits.is_null() || (kind == "remove" && route["upstream"].is_null()) {
            continue;
        }
        if own.get(kind) == Some(edits) && !is_reordered {
            yaml::remove(&mut own, kind);
        } else if kind != "replace" || !only_hides_other_backend(edits, route) {
            return None;
        }
    }
    Some(if own == json!({}) { Value::Null } else { own })
}

/// Whether `route` can safely inherit these `Location` header `replacements`. They must consist of
/// one entry that replaces a backend URL with `/`, and `route` must not mention that URL.
fn only_hides_other_backend(replacements: &Value, route: &Value) -> bool {
    let url = replacements[0]["regex"].as_str().unwrap_or_default().replace(['^', '\\'], "");
    replacements[1].is_null()
        && replacements[0]["with"] == "/"
        && url.contains("://")
        && !route.to_string().replace('\\', "").contains(&url)
}

/// Moves the value at `path` to the rule if it is the same in all routes.
fn hoist_value(rule: &mut Value, routes: &mut [&mut Value], path: &[&str]) {
    let Some(shared) = routes.first().map(|route| lookup(route, path).clone()) else { return };
    if !shared.is_null() && routes.iter().all(|route| *lookup(route, path) == shared) {
        yaml::merge(rule, &path.iter().rev().fold(shared, |value, &key| json!({ key: value })));
        for route in routes {
            remove_at(route, path);
        }
    }
}

/// Moves each entry of the mapping at `path` on which all routes agree.
fn hoist_entries(rule: &mut Value, routes: &mut [&mut Value], path: &[&str]) {
    let Some(entries) = routes.first().and_then(|route| lookup(route, path).as_object()) else {
        return;
    };
    for key in entries.clone().keys() {
        hoist_value(rule, routes, &[path, &[key.as_str()]].concat());
    }
}

/// Moves the items with which the list `response_headers.KIND` starts in all routes.
fn hoist_items(rule: &mut Value, routes: &mut [&mut Value], kind: &str) {
    let path = ["response_headers", kind];
    while let Some(item) = routes.first().and_then(|route| lookup(route, &path).get(0)).cloned()
        && routes.iter().all(|route| lookup(route, &path)[0] == item)
    {
        yaml::push(&mut rule["response_headers"][kind], item);
        for route in routes.iter_mut() {
            match route["response_headers"][kind].as_array_mut() {
                Some(items) if items.len() > 1 => drop(items.remove(0)),
                _ => remove_at(route, &path),
            }
        }
    }
}

/// Whether the `add` or `by_status` edits may name a header that an earlier kind of edit names too.
/// Inherited edits apply first, so inheriting them would reverse that order.
fn depends_on_earlier_edits(edits: &Value, kind: &str) -> bool {
    let text = edits[kind].to_string().to_ascii_lowercase();
    let removed = edits["remove"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let written = ["set", "add"]
        .into_iter()
        .filter(|earlier| *earlier != kind)
        .filter_map(|earlier| edits[earlier].as_object());
    let mut names = written.flat_map(|headers| headers.keys().map(String::as_str)).chain(removed);
    names.any(|name| text.contains(&format!("\"{}\"", name.to_ascii_lowercase())))
}

fn lookup<'a>(value: &'a Value, path: &[&str]) -> &'a Value {
    path.iter().fold(value, |value, key| &value[key])
}

/// Removes the value at `path`, and the mappings that become empty.
fn remove_at(value: &mut Value, path: &[&str]) {
    let [key, rest @ ..] = path else { return };
    remove_at(&mut value[key], rest);
    if rest.is_empty()
        || value[key].as_object().is_some_and(|entries| entries.values().all(Value::is_null))
    {
        yaml::remove(value, key);
    }
}
