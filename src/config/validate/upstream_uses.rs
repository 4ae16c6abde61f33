//! Checks how rules and routes use upstreams, and suggests an upstream for repeated backends.

use std::collections::{BTreeSet, HashMap};

use super::Diagnostics;
use super::listeners::is_loop;
use crate::balance::Policy;
use crate::config::error::quote;
use crate::config::file::{self, File, Upstream};
use crate::health::CheckKind;
use crate::internal::proxy::RuleSpec;
use crate::internal::upstream::{BackendProtocol, PoolPlan};

/// Checks `rules`, each of which is paired with its index in the file.
pub(super) fn check(file: &File, rules: &[(usize, RuleSpec)], diagnostics: &mut Diagnostics<'_>) {
    let upstreams = std::mem::take(&mut diagnostics.upstreams);
    let keys: BTreeSet<_> = upstreams.values().map(|upstream| &upstream.plan.rule).collect();
    for (i, rule) in rules {
        let Some(config) = &file.rules[*i] else { continue };
        let path = format!("rules[{i}]");
        if keys.contains(&rule.name) {
            let message = format!("{} identifies an upstream", quote(&rule.name.0));
            diagnostics.error(&format!("{path}.name"), message, "give the rule another name");
        }
        check_settings(rule.pool_uses(), &path, diagnostics);
        for pool in rule.pools() {
            if let Some(upstream) = pool.upstream.as_ref().and_then(|name| upstreams.get(name)) {
                check_suitability(pool, &upstream.path, (rule, config), diagnostics);
            }
        }
    }
    for (path, pools) in routes(file, rules) {
        check_settings(pools.into_iter(), &path, diagnostics);
    }
    for (name, upstream) in &upstreams {
        if upstream.uses.is_empty() {
            let message = format!("no rule or route uses {}, so it is not started", quote(name));
            let hint = format!("write `upstream: {name}` in a rule or route, or remove it");
            diagnostics.warn(&format!("{}.name", upstream.path), message, hint);
        }
    }
    suggest_upstreams(file, rules, diagnostics);
}

/// The field path and the pools of each HTTP route.
fn routes<'a>(
    file: &'a File,
    rules: &'a [(usize, RuleSpec)],
) -> impl Iterator<Item = (String, Vec<&'a PoolPlan>)> {
    rules.iter().flat_map(move |(i, rule)| {
        // The plan omits rejected routes.
        let configs = file.rules[*i].iter().flat_map(|rule| &rule.routes).enumerate();
        let plans = rule.http.iter().flat_map(|http| &http.routes);
        configs.filter(|(_, route)| route.is_some()).zip(plans).map(move |((j, _), route)| {
            let pools = route.action.groups().iter().map(|group| &*group.pool);
            (format!("rules[{i}].routes[{j}]"), pools.collect())
        })
    })
}

/// Rejects the backend settings of the rule or route at `path` if all of its `pools` are upstreams.
fn check_settings<'a>(
    pools: impl Iterator<Item = &'a PoolPlan>,
    path: &str,
    diagnostics: &mut Diagnostics<'_>,
) {
    let mut names = pools.filter(|pool| !pool.backends.is_empty()).map(|pool| &pool.upstream);
    let Some(Some(name)) = names.next() else { return };
    if names.any(Option::is_none) {
        return;
    }
    for field in Upstream::pool_keys().map(|key| format!("{path}.{key}")) {
        if diagnostics.positions.has(&field) {
            let message =
                format!("does not apply to upstream `{name}`, which has its own settings");
            diagnostics.error(&field, message, format!("move it to `{name}` under `upstreams`"));
        }
    }
}

/// Reports the settings of `pool`, the upstream at `path`, that do not suit a rule that uses it.
fn check_suitability(
    pool: &PoolPlan,
    path: &str,
    (rule, config): (&RuleSpec, &file::Rule),
    diagnostics: &mut Diagnostics<'_>,
) {
    let name = &rule.name;
    for (i, backend) in pool.backends.iter().enumerate() {
        let Some(address) = backend.address.literal() else { continue };
        if rule.listen.iter().any(|listen| is_loop(*listen, address)) {
            let message = format!("rule `{name}` listens on {address}, which would cause a loop");
            let field = format!("{path}.backends[{i}].address");
            diagnostics.error(&field, message, "write the address of the backend server");
        }
    }
    for (key, needs_latency) in [
        ("balance", pool.policy == Policy::PeakEwma),
        ("backend_connection_limit.adaptive", pool.adaptive),
    ] {
        if needs_latency && rule.http.is_none() {
            let message =
                format!("requires response latency, which TCP rule `{name}` does not measure");
            let hint = "remove it, or write `protocol: http` in the rule";
            diagnostics.error(&format!("{path}.{key}"), message, hint);
        }
    }
    if config.backend_tls.is_some()
        && pool.backends.iter().all(|backend| backend.tls.is_none())
        && !diagnostics.positions.has(&format!("{path}.backend_tls"))
    {
        let message =
            format!("uses plaintext, and does not inherit `backend_tls` from rule `{name}`");
        let hint = "add `backend_tls` to the upstream, with `enabled: false` to keep plaintext";
        diagnostics.warn(path, message, hint);
    }
    let mut uses = rule.pool_uses().filter(|other| other.rule == pool.rule);
    if rule.http.is_some()
        && matches!(pool.check.kind, Some(CheckKind::Grpc { .. }))
        && uses.all(|pool| pool.protocol == BackendProtocol::Http1)
    {
        let message =
            format!("can pass while gRPC calls fail, because rule `{name}` uses HTTP/1.1");
        let hint = "write `http: { backend_protocol: h2 }` in the rule or route";
        diagnostics.warn(&format!("{path}.health_check.type"), message, hint);
    }
}

/// Warns once about each inline list with connection limits that a route repeats. Different limits
/// are taken to be intentional.
fn suggest_upstreams(file: &File, rules: &[(usize, RuleSpec)], diagnostics: &mut Diagnostics<'_>) {
    let limited_addresses = |pool: &PoolPlan| {
        let has_limit = || {
            pool.connection_limit.is_some()
                || pool.backends.iter().any(|backend| backend.max_connections.is_some())
        };
        let addresses = pool.backends.iter().map(|backend| {
            (backend.address.clone(), backend.max_connections.or(pool.connection_limit))
        });
        (pool.upstream.is_none() && has_limit()).then(|| BTreeSet::from_iter(addresses))
    };
    let rule_lists = rules.iter().rev().filter_map(|(i, rule)| {
        Some((limited_addresses(&rule.pool)?, Some(format!("rules[{i}]"))))
    });
    // The path of each list's first occurrence, until it has been reported.
    let mut first_paths: HashMap<_, _> = rule_lists.collect();
    for (path, pools) in routes(file, rules) {
        for addresses in pools.into_iter().filter_map(limited_addresses) {
            let first = first_paths.entry(addresses).or_insert_with(|| Some(path.clone()));
            if let Some(first) = first.take_if(|first| *first != path) {
                let message =
                    format!("repeats the backends of {first}, so their connection limits add up");
                let hint = "list them once under `upstreams`, and refer to them with `upstream`";
                diagnostics.warn(&path, message, hint);
            }
        }
    }
}
