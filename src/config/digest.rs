//! The digest that nodes compare to detect configuration drift.

use std::collections::{BTreeMap, HashMap};
use std::iter;
use std::sync::Arc;

use aws_lc_rs::digest::{SHA256, digest as sha256};
use serde_json::Value;

use super::file::{File, Http, INHERITED, Route, Rule, to_json};
use super::plan::Plan;
use crate::base::hex;
use crate::internal::proxy::http::filter::RuleFilterSettings;
use crate::internal::proxy::http_plan::HttpOptions;
use crate::traffic::request_limits::OverridePlan;

/// The hex SHA-256 of the configuration as JSON with sorted keys, defaults filled in and values in
/// canonical form.
///
/// Node-specific settings are excluded: workers, the memory limit, logs, admin, and the cluster's
/// addresses, node name, state directory, key file path (key IDs are shown next to the digest) and
/// peers (each node lists the others). Listeners contribute their ports but not their addresses. TLS
/// files contribute their presence but not their path, because each node may have its own
/// certificate.
pub(super) fn digest(file: File) -> String {
    let canonical = canonical(file);
    let hash = sha256(&SHA256, canonical.as_bytes());
    hex(hash.as_ref())
}

/// Extends the `settings_digest` of `plan` with the number of keys that each overrides file has for
/// each quota. The keys are left out, because they are credentials.
pub(super) fn with_overrides_files(plan: &Plan) -> String {
    let mut rules: Vec<_> = plan.filters.values().map(count_keys_of_rule).collect();
    rules.retain(|files| !files.is_empty());
    if rules.is_empty() {
        return plan.settings_digest.clone();
    }
    rules.sort();
    let canonical = serde_json::json!([plan.settings_digest, rules]).to_string();
    hex(sha256(&SHA256, canonical.as_bytes()).as_ref())
}

/// The key counts of each overrides file in `rule`.
fn count_keys_of_rule(rule: &RuleFilterSettings) -> Vec<Vec<(String, usize)>> {
    let settings = iter::once(&rule.rule).chain(&rule.routes);
    let overrides = settings.flat_map(|settings| &settings.quotas.overrides);
    let shared = rule.shared_limits.iter().map(|limit| &limit.overrides);
    let with_file = overrides.chain(shared).flatten().filter(|plan| plan.file.is_some());
    with_file.map(|plan| count_keys(plan)).collect()
}

/// The sorted pairs of tier name and key count in the file of `plan`.
fn count_keys(plan: &OverridePlan) -> Vec<(String, usize)> {
    // Equal quotas share one value, so each name is formatted only once.
    let mut counts: HashMap<_, (String, usize)> = HashMap::new();
    for quota in plan.from_file.iter().map(|item| item.quota.as_ref()) {
        let name = || quota.map_or_else(|| "exempt".to_owned(), |quota| quota.tier_name());
        counts.entry(quota.map(Arc::as_ptr)).or_insert_with(|| (name(), 0)).1 += 1;
    }
    let mut counts: Vec<_> = counts.into_values().collect();
    counts.sort();
    counts
}

/// Converts the configuration to the JSON that is hashed, without node-specific settings.
///
/// Rules and routes are encoded one at a time, because a tree of thousands of routes with all their
/// defaults would take more memory than the running node.
fn canonical(mut file: File) -> String {
    let rules = std::mem::take(&mut file.rules).into_iter().flatten().map(canonical_rule);
    let mut json = to_json(&file);
    remove_keys(&mut json, &["workers", "max_memory", "log", "access_log", "admin", "state_dir"]);
    remove_keys(&mut json, &["dns_hooks"]);
    // Released versions lack this key, and must compute the same digest.
    remove_keys(&mut json, &["upgrade_timeout"]);
    if let Some(cluster) = json.get_mut("cluster") {
        let addresses = ["bind_addr", "sync_addr", "cache_addr", "advertise_addr", "peers"];
        remove_keys(cluster, &addresses);
        remove_keys(cluster, &["node_name", "state_dir", "keys_file"]);
    }
    for ip in json.get_mut("floating_ips").and_then(Value::as_array_mut).into_iter().flatten() {
        remove_keys(ip, &["interface"]);
        mask_values(ip, &["on_change"]);
    }
    encode(json, Some(("rules", rules.collect())))
}

/// Omits default and inherited values from `http` and `routes`, and omits the keys themselves if
/// nothing remains. Released versions have neither key and must compute the same digest. Keys added
/// to these sections later are likewise omitted while they have their default.
fn canonical_rule(mut rule: Rule) -> String {
    let routes = std::mem::take(&mut rule.routes);
    let mut json = to_json(&rule);
    json["listen"] = rule.listen.iter().flatten().map(|listen| listen.0.port()).collect();
    normalize_shared_keys(&mut json);
    let mut http = json["http"].take();
    remove_keys(&mut json, &["http", "routes"]);
    let mut options = to_json(&Http::from(HttpOptions::default()));
    remove_equal_keys(&mut http, &options);
    for (key, value) in http.as_object().into_iter().flatten() {
        options[key] = value.clone();
        json["http"][key] = value.clone();
    }
    let default = to_json(&Route::default());
    let routes = routes.into_iter().flatten();
    let routes: Vec<_> =
        routes.map(|route| canonical_route(&route, &json, &options, &default)).collect();
    encode(json, (!routes.is_empty()).then_some(("routes", routes)))
}

/// Omits the values that `route` has in common with its `rule`, with the rule's HTTP `options` or
/// with the `default` route.
fn canonical_route(route: &Route, rule: &Value, options: &Value, default: &Value) -> String {
    let mut json = to_json(route);
    normalize_shared_keys(&mut json);
    json["groups"].as_array_mut().into_iter().flatten().for_each(hide_tls_paths);
    remove_equal_keys(&mut json["http"], options);
    for key in INHERITED {
        if json[*key] == rule[*key] {
            remove_keys(&mut json, &[key]);
        }
    }
    remove_equal_keys(&mut json, default);
    encode(json, None)
}

/// Normalizes the keys that both a rule and a route can have.
fn normalize_shared_keys(section: &mut Value) {
    hide_tls_paths(section);
    // Anyone who sees the digest could use it to test guesses of a password.
    mask_values(&mut section["health_check"], &["password"]);
    hide_auth_paths(section);
    hide_overrides(section);
    normalize_panic_threshold(section);
}

/// Removes auth file paths, which may differ between nodes.
fn hide_auth_paths(section: &mut Value) {
    if let Some(auth) = section.get_mut("auth").filter(|auth| auth.is_object()) {
        mask_values(auth, &["basic"]);
        mask_values(&mut auth["tls"], BACKEND_TLS_PATHS);
    }
}

/// Removes the keys of rate limit overrides, which are credentials, and the paths of their files.
fn hide_overrides(section: &mut Value) {
    fn hide(limits: &mut Value) {
        if let Some(list) = limits.as_array_mut() {
            return list.iter_mut().for_each(hide);
        }
        mask_values(limits, &["overrides_file"]);
        let overrides = limits.get_mut("overrides").and_then(Value::as_array_mut);
        overrides.into_iter().flatten().for_each(|item| mask_values(item, &["key"]));
    }
    section.get_mut("rate_limit").into_iter().for_each(hide);
    let shared = section.get_mut("shared_limits").and_then(Value::as_object_mut);
    shared.into_iter().flat_map(|limits| limits.values_mut()).for_each(hide);
}

/// Swaps the current default of `panic_threshold` with the default of version 0.1.0. A file that
/// omits the key keeps its digest, and the two values still produce different digests.
fn normalize_panic_threshold(section: &mut Value) {
    if let Some(threshold) = section.get_mut("panic_threshold") {
        match threshold.as_str() {
            Some("0") => *threshold = "0.5".into(),
            Some("0.5") => *threshold = "0".into(),
            _ => {}
        }
    }
}

/// Removes keys that are null or have the same value in `other`.
fn remove_equal_keys(section: &mut Value, other: &Value) {
    if let Some(map) = section.as_object_mut() {
        map.retain(|key, value| !value.is_null() && other.get(key) != Some(value));
    }
}

/// Removes TLS file paths, and fills in TLS defaults that depend on other keys of the section.
fn hide_tls_paths(rule: &mut Value) {
    if let Some(tls) = rule.get_mut("tls").filter(|tls| tls.is_object()) {
        if tls["mode"] == "terminate" && tls["min_version"].is_null() {
            tls["min_version"] = "1.2".into();
        }
        if !tls["client_ca"].is_null() && tls["client_auth"].is_null() {
            tls["client_auth"] = "required".into();
        }
        mask_values(tls, &["cert", "key", "ocsp", "client_ca", "client_crl"]);
        if let Some(acme) = tls.get_mut("acme") {
            mask_values(acme, &["ca"]);
            // Like passwords, these keys could be guessed from the digest.
            mask_values(&mut acme["eab"], &["key"]);
            mask_values(&mut acme["dns"], &["key"]);
        }
        for certificate in tls["certificates"].as_array_mut().into_iter().flatten() {
            mask_values(certificate, &["cert", "key", "ocsp"]);
        }
    }
    if let Some(tls) = rule.get_mut("backend_tls") {
        mask_values(tls, BACKEND_TLS_PATHS);
    }
    if let Some(tls) = rule.pointer_mut("/health_check/tls") {
        mask_values(tls, BACKEND_TLS_PATHS);
    }
    for backend in rule["backends"].as_array_mut().into_iter().flatten() {
        if let Some(tls) = backend.get_mut("tls") {
            mask_values(tls, BACKEND_TLS_PATHS);
        }
    }
}

const BACKEND_TLS_PATHS: &[&str] = &["ca", "pinned_cert", "cert", "key"];

/// Replaces the value of each key with a boolean that says whether it is set.
fn mask_values(section: &mut Value, keys: &[&str]) {
    for key in keys {
        if let Some(path) = section.get_mut(*key) {
            *path = path.is_string().into();
        }
    }
}

fn remove_keys(section: &mut Value, keys: &[&str]) {
    if let Some(map) = section.as_object_mut() {
        for key in keys {
            map.remove(*key);
        }
    }
}

/// Encodes `section` with sorted keys, so that the result does not depend on the JSON crate's map
/// order. `list` sets one key to a list of items that are already encoded.
fn encode(mut section: Value, list: Option<(&str, Vec<String>)>) -> String {
    section.sort_all_objects();
    let Some((list_key, items)) = list else { return section.to_string() };
    let fields = section.as_object().into_iter().flatten();
    let mut fields: BTreeMap<_, _> =
        fields.map(|(key, value)| (key.as_str(), value.to_string())).collect();
    fields.insert(list_key, format!("[{}]", items.join(",")));
    let fields: Vec<_> = fields.iter().map(|(key, value)| format!("\"{key}\":{value}")).collect();
    format!("{{{}}}", fields.join(","))
}
