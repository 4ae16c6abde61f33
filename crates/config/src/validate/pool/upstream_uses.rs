//! Checks how rules and routes use upstreams, and suggests an upstream for repeated backends.

use std::collections::{BTreeSet, HashMap};
use std::num::NonZeroU32;

use tidegate_base::balance::Policy;
use tidegate_base::common::Endpoint;
use tidegate_base::health::CheckKind;
use tidegate_proxy::RuleSpec;
use tidegate_proxy::upstream::{BackendProtocol, PoolPlan};

use crate::error::quote;
use crate::file::Upstream;
use crate::validate::Diagnostics;
use crate::validate::listeners::is_loop;
use crate::validate::route_context::{RouteRecord, RoutesByRule, families};

/// Checks `rules`, each of which is paired with its index in the file.
pub(in crate::validate) fn check(
    rules: &[(usize, RuleSpec)],
    routes_by_rule: &RoutesByRule<'_>,
    diagnostics: &mut Diagnostics<'_>,
) {
    let upstreams = std::mem::take(&mut diagnostics.upstreams);
    let keys: BTreeSet<_> = upstreams.values().map(|upstream| &upstream.plan.rule).collect();
    let mut uses: HashMap<_, Vec<_>> = HashMap::new();
    for (i, rule) in rules {
        let path = format!("rules[{i}]");
        if keys.contains(&rule.name) {
            let message = format!("{} identifies an upstream", quote(&rule.name.0));
            diagnostics.error(&format!("{path}.name"), message, "give the rule another name");
        }
        check_settings(rule.pool_uses().filter(|pool| !pool.is_mirror), &path, diagnostics);
        let routes = &routes_by_rule[i];
        check_overridden_settings(rule, routes, &path, diagnostics);
        for (parent, nested) in families(routes) {
            let mut pools = Vec::from_iter(parent.pools());
            for route in nested.iter().filter(|route| !route.inherits_action) {
                check_settings(route.pools(), &route.path, diagnostics);
                pools.extend(route.pools());
            }
            check_settings(pools.into_iter(), &parent.path, diagnostics);
        }
        for pool in rule.pools() {
            let Some(name) = &pool.upstream else { continue };
            let Some(upstream) = upstreams.get(name) else { continue };
            check_suitability(pool, &upstream.path, rule, diagnostics);
        }
        for pool in rule.pool_uses().filter(|pool| pool.upstream.is_some()) {
            uses.entry(&pool.rule).or_default().push((rule, pool));
        }
    }
    for (name, upstream) in &upstreams {
        if let Some(uses) = uses.get(&upstream.plan.rule) {
            check_shared_health_check(&upstream.plan, &upstream.path, uses, diagnostics);
        }
        if !upstream.is_used {
            let message = format!("no rule or route uses {}, so it is not started", quote(name));
            let hint = format!("write `upstream: {name}` in a rule or route, or remove it");
            diagnostics.warn(&format!("{}.name", upstream.path), message, hint);
        }
    }
    suggest_upstreams(rules, routes_by_rule, diagnostics);
    diagnostics.upstreams = upstreams;
}

fn has_inline_backends(pool: &PoolPlan) -> bool {
    pool.upstream.is_none() && !pool.backends.is_empty()
}

/// Rejects the backend settings of the rule or route at `path` if all of its `pools` are upstreams.
fn check_settings<'a>(
    pools: impl Iterator<Item = &'a PoolPlan>,
    path: &str,
    diagnostics: &mut Diagnostics<'_>,
) {
    // An inline pool has no upstream name. One such pool is enough for the settings to apply.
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

/// Warns about backend settings of the rule at `path` that reach no pool, because its upstreams
/// inherit nothing and all routes with inline backends override them.
fn check_overridden_settings(
    rule: &RuleSpec,
    routes: &[RouteRecord<'_>],
    path: &str,
    diagnostics: &mut Diagnostics<'_>,
) {
    let mut pools = rule.pool_uses().filter(|pool| !pool.is_mirror);
    let Some(name) = pools.find_map(|pool| pool.upstream.as_ref()) else { return };
    let inline_routes: Vec<_> = routes
        .iter()
        .filter(|route| !route.inherits_action && route.pools().any(has_inline_backends))
        .collect();
    // `check_settings` covers a rule without any inline backends.
    if inline_routes.is_empty() || has_inline_backends(&rule.pool) {
        return;
    }
    for key in Upstream::pool_keys() {
        let has_key = |path: &str| diagnostics.positions.has(&format!("{path}.{key}"));
        if has_key(path) && inline_routes.iter().all(|route| has_key(&route.path)) {
            let message = format!(
                "has no effect, because upstream `{name}` and all routes with `backends` have \
                 their own settings"
            );
            let hint = format!("move it to `{name}` under `upstreams`, or remove it");
            diagnostics.warn(&format!("{path}.{key}"), message, hint);
        }
    }
}

/// Warns if one of the `uses` of `pool`, the upstream at `path`, changes how health checks connect.
/// Backends that do not support the change would be down for all other uses too.
fn check_shared_health_check(
    pool: &PoolPlan,
    path: &str,
    uses: &[(&RuleSpec, &PoolPlan)],
    diagnostics: &mut Diagnostics<'_>,
) {
    if matches!(pool.check.kind, None | Some(CheckKind::Tcp))
        || pool.backends.iter().all(|backend| pool.check_port(&backend.address).is_some())
    {
        return;
    }
    let field = format!("{path}.health_check");
    let mut http_uses = uses.iter().filter(|(rule, _)| rule.http.is_some());
    if matches!(pool.check.kind, Some(CheckKind::Http { .. }))
        && let Some((rule, first)) = http_uses.next()
        && first.protocol == BackendProtocol::Http2
        && http_uses.any(|(_, other)| other.protocol != BackendProtocol::Http2)
    {
        let message = format!(
            "uses HTTP/2 like the upstream's first use in rule `{}`, so a backend without HTTP/2 \
             is also down for HTTP/1.1 routes",
            rule.name
        );
        let hint = "list an HTTP/1.1 rule or route first, or use a separate upstream for HTTP/2";
        diagnostics.warn(&field, message, hint);
    }
    if let Some((with, _)) = uses.iter().find(|(_, plan)| plan.send_proxy.is_some())
        && let Some((without, _)) = uses.iter().find(|(_, plan)| plan.send_proxy.is_none())
    {
        let message = format!(
            "sends no PROXY header because rule `{}` sends none, so a backend that requires the \
             header is also down for rule `{}`",
            without.name, with.name
        );
        let hint = "send the header in both rules, or use separate upstreams";
        diagnostics.warn(&field, message, hint);
    }
}

/// Reports the settings of `pool`, the upstream at `path`, that do not suit a rule that uses it.
fn check_suitability(
    pool: &PoolPlan,
    path: &str,
    rule: &RuleSpec,
    diagnostics: &mut Diagnostics<'_>,
) {
    let name = &rule.name;
    for (i, backend) in pool.backends.iter().enumerate() {
        let Some(address) = backend.address.literal() else { continue };
        if rule.all_listeners().any(|listen| is_loop(listen, address)) {
            let message = format!("rule `{name}` listens on {address}, which would cause a loop");
            let field = format!("{path}.backends[{i}].address");
            diagnostics.error(&field, message, "write the address of the backend server");
        }
    }
    for (key, needs_latency) in [
        ("balance", pool.policy == Policy::PeakEwma),
        ("backend_connection_limit.adaptive", pool.adaptive && pool.connection_limit.is_some()),
        ("backend_connection_limit", pool.adaptive && pool.connection_limit.is_none()),
    ] {
        if needs_latency && rule.http.is_none() {
            let message =
                format!("requires response latency, which TCP rule `{name}` does not measure");
            let hint = "remove it, or write `protocol: http` in the rule";
            diagnostics.error(&format!("{path}.{key}"), message, hint);
        }
    }
    if pool.has_fair_queue && !pool.adaptive && rule.http.is_none() {
        let message = format!("`fair` orders HTTP requests, which rule `{name}` does not read");
        let hint = "write `fifo`, or give the rule its own upstream";
        diagnostics.error(&format!("{path}.backend_queue.order"), message, hint);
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
fn suggest_upstreams(
    rules: &[(usize, RuleSpec)],
    routes: &RoutesByRule<'_>,
    diagnostics: &mut Diagnostics<'_>,
) {
    // The path of each list's first occurrence, until it has been reported.
    let mut first_paths = HashMap::new();
    for (i, rule) in rules {
        if let Some(addresses) = limited_addresses(&rule.pool) {
            first_paths.entry(addresses).or_insert(Some(format!("rules[{i}]")));
        }
    }
    for route in routes.values().flatten().filter(|route| !route.inherits_action) {
        for addresses in route.pools().filter_map(limited_addresses) {
            let first = first_paths.entry(addresses).or_insert(Some(route.path.clone()));
            if let Some(first) = first.take_if(|first| *first != route.path) {
                let first = match first.contains(".routes[") {
                    true => diagnostics.positions.route_label(&first, &first),
                    false => first,
                };
                let message =
                    format!("repeats the backends of {first}, so their connection limits add up");
                let hint = "list them once under `upstreams`, and refer to them with `upstream`";
                diagnostics.warn(&route.path, message, hint);
            }
        }
    }
}

/// Each backend's address and connection limit, if `pool` is inline and has any such limit.
fn limited_addresses(pool: &PoolPlan) -> Option<BTreeSet<(Endpoint, Option<NonZeroU32>)>> {
    if pool.upstream.is_some() {
        return None;
    }
    if pool.connection_limit.is_none()
        && pool.backends.iter().all(|backend| backend.max_connections.is_none())
    {
        return None;
    }
    let mut addresses = BTreeSet::new();
    for backend in &pool.backends {
        addresses
            .insert((backend.address.clone(), backend.max_connections.or(pool.connection_limit)));
    }
    Some(addresses)
}
