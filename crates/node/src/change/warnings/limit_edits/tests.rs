use std::path::Path;

use tidegate_limits::usage_ids::UsageIds;

use super::*;
use crate::change::usage_ids::follow_edit;

const FIRST: &str = "{ issuer: 'https://a.test', audience: api }";
const BOTH: &str =
    "{ issuer: 'https://a.test', audience: api }, { issuer: 'https://b.test', audience: api }";
const BASE: &str = "
rules:
  - name: api
    listen: 8080
    protocol: http
    backends: ['10.0.0.1:80']
    auth: { jwt: [{ issuer: 'https://a.test', audience: api }] }
    rate_limit:
      - { requests_per_second: 5 }
      - { key: user, limit: 10, window: 1d, plan: 'claim:plan', plans: { pro: 50 }, overrides: { alice: 70 } }
  - { name: db, listen: 5432, backends: ['10.0.0.1:80'], rate_limit: { limit: 9, window: 1h } }
";

/// Loads `text` after the configuration that has `ids`, and updates them.
fn summary(text: &str, ids: &mut UsageIds) -> LimitSummary {
    let text = tidegate_test_support::cluster::with_secret(text);
    let loaded = tidegate_config::parse(&text, "lb.yaml", Path::new(""));
    let plan = loaded.unwrap_or_else(|errors| panic!("{errors}")).plan;
    *ids = follow_edit(ids, &plan.rules, 0);
    LimitSummary::new(&plan.rules, plan.cluster.as_ref(), ids)
}

/// Asserts that the edit has one warning for each `expected` phrase.
#[track_caller]
fn assert_warnings(old: &str, new: &str, activation: Activation, expected: &[&str]) {
    assert_ne!(old, new);
    let ids = &mut UsageIds::default();
    let sent = serde_json::to_string(&summary(old, ids)).unwrap();
    let warnings =
        limit_warnings(&serde_json::from_str(&sent).unwrap(), &summary(new, ids), activation);
    assert_eq!(warnings.len(), expected.len(), "{new}{warnings:?}");
    for (warning, phrase) in warnings.iter().zip(expected) {
        assert!(warning.contains(phrase) && !warning.contains("alice"), "{new}{warning}");
    }
}

#[test]
fn edits_that_keep_usage_have_no_warning() {
    for (from, to) in [
        ("limit: 10", "limit: 37"),
        ("name: api", "name: web"),
        ("name: db", "name: postgres"),
        ("rules:", "cluster: {}\nrules:"),
        ("pro: 50", "pro: 51, gold: 90"),
        ("alice: 70", "alice: 7, bob: exempt"),
        ("second: 5", "second: 5, burst: 20"),
        ("      - { requests_per_second: 5 }\n", ""),
        ("      - { key", "      - { key: user, limit: 3, window: 1m }\n      - { key"),
        (", rate_limit: { limit: 9, window: 1h }", ""),
        (FIRST, &BOTH.replacen("api", "api, user_prefix: ''", 1)),
    ] {
        assert_warnings(BASE, &BASE.replace(from, to), Activation::Reload, &[]);
    }
}

#[test]
fn edits_that_affect_usage_warn_in_both_directions() {
    for (from, to, expected) in [
        ("1d", "2d", &["window changes from"][..]),
        ("1h", "2h", &["rate limit `db`"]),
        ("1d", "1d, type: fixed_window", &["`type`"]),
        ("1d", "1d, ipv6_prefix: 48", &["`ipv6_prefix`"]),
        ("1d", "1d, charge: { json: a, reserve: 1 }", &["`charge`"]),
        ("key: user", "key: 'claim:org'", &["`key` changes", "previous `key`"]),
        ("pro: 50", "pro: { limit: 50, window: 1h }", &["plan `pro`"]),
        ("alice: 70", "alice: { limit: 70, window: 1h }", &["changed overrides"]),
        ("a.test", "c.test", &["another source of users"]),
    ] {
        let edited = BASE.replace(from, to);
        assert_warnings(BASE, &edited, Activation::Reload, expected);
        assert_warnings(&edited, BASE, Activation::Upgrade, expected);
    }
}

#[test]
fn second_issuer_renames_users_and_their_overrides() {
    let both = BASE.replace(FIRST, BOTH);
    let rewritten = both.replace("alice", "'https://a.test#alice'");
    let expected = ["`user_prefix", "1 override stops matching"];
    assert_warnings(BASE, &both, Activation::Reload, &expected);
    assert_warnings(BASE, &rewritten, Activation::Reload, &expected[..1]);
    assert_warnings(&rewritten, &rewritten.replace(BOTH, FIRST), Activation::Reload, &expected);
}

#[test]
fn some_edits_warn_in_one_direction() {
    let base = format!("cluster: {{}}{BASE}");
    for (from, to, expected) in [
        ("1d", "1d, scope: node", "`scope`"),
        ("1d", "1d, max_keys: 4096", "`max_keys`"),
        ("pro: 50", "pro: 50, gold: 90", "plan `gold`"),
    ] {
        assert_warnings(&base, &base.replace(from, to), Activation::Upgrade, &[expected]);
        assert_warnings(&base.replace(from, to), &base, Activation::Upgrade, &[]);
    }
}

#[test]
fn split_warns_only_if_its_parts_cannot_get_all_clients() {
    let split = |parts: usize| {
        let rest = "respond: 200, rate_limit: { limit: 5, window: 1d }";
        let routes = (0..parts).map(|part| format!("{{ match: {{ path: /{part} }}, {rest} }}, "));
        let routes = String::from_iter(routes);
        format!("rules: [{{ listen: 8080, protocol: http, routes: [{routes}{{ {rest} }}] }}]")
    };
    assert_warnings(&split(0), &split(64), Activation::Reload, &[]);
    assert_warnings(&split(0), &split(65), Activation::Reload, &["65 limits continue from it"]);
}

#[test]
fn leaving_a_cluster_or_replacing_a_list_warns() {
    let base = format!("cluster: {{}}{BASE}");
    assert_warnings(&base, BASE, Activation::Reload, &["removing `cluster`"]);
    let relabeled = format!("cluster: {{ label: other }}{BASE}");
    assert_warnings(&base, &relabeled, Activation::Reload, &["`cluster.label`"]);
    let replaced = BASE.replace("db, listen: 5432", "cache, listen: 6379").replace("t: 9", "t: 8");
    assert_warnings(BASE, &replaced, Activation::Reload, &["removed limit"]);
}
