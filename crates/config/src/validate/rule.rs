//! Validates rule names and assembles each rule's plan.

use std::collections::HashMap;
use std::iter;

use tidegate_base::common::{PoolKey, RuleName};
use tidegate_limits::AuthorizationPlan;
use tidegate_limits::NetworkSet;
use tidegate_net::TcpOptions;
use tidegate_proxy::RuleSpec;
use tidegate_proxy::plan::http_plan::HttpPlan;
use tidegate_proxy::upstream::{BackendProtocol, PoolPlan};

use super::context::{FileContext, RuleContext};
use super::http::mirror;
use super::http::regex_budget::RegexBudget;
use super::pool::{backends, settings, upstreams};
use super::route_context::{RouteRecord, RoutesByRule};
use super::{Diagnostics, authorization, filters, http, limits, pool, ports, protocol, tls, udp};
use crate::error::quote;
use crate::file::{self, File, Protocol, values};
use crate::syntax::positions::Positions;

/// Builds the plan of each rule, paired with the rule's index in the file.
pub(super) fn plans<'f>(
    file: &'f File,
    tcp: TcpOptions,
    trusted_proxies: &NetworkSet,
    regexes: &mut RegexBudget,
    diagnostics: &mut Diagnostics<'_>,
) -> (Vec<(usize, RuleSpec)>, RoutesByRule<'f>) {
    let file_context = FileContext {
        file,
        tcp,
        trusted_proxies,
        ban_exemptions: filters::ban_exemptions(file, diagnostics),
        serving_upstreams: mirror::serving_upstreams(file),
        has_oidc: file.rules.iter().flatten().any(|rule| rule.has_oidc()),
    };
    let (rules, clustered) = (&file.rules, file.cluster.is_some());
    let mut routes_by_rule = RoutesByRule::new();
    let mut index_by_name: HashMap<RuleName, usize> = HashMap::new();
    let mut plans = Vec::with_capacity(rules.len());
    let is_unnamed = |i: usize| rules[i].as_ref().is_some_and(|rule| rule.name.is_none());
    let mut port_budget = ports::PortBudget::default();
    for (i, rule) in rules.iter().enumerate() {
        let Some(rule) = rule else { continue };
        let path = format!("rules[{i}]");
        let name = rule_name(rule, i);
        match index_by_name.get(&name) {
            // Both rules are named after the same address, which `listeners` reports.
            Some(first) if rule.name.is_none() && is_unnamed(*first) => {}
            Some(first) => {
                let message = format!("{} is already the name of rules[{first}]", quote(&name.0));
                diagnostics.error(&format!("{path}.name"), message, "give each rule a unique name");
            }
            None => {
                index_by_name.insert(name.clone(), i);
            }
        }
        if !port_budget.admit(rule, &path, diagnostics) || !regexes.admit(rule, &path, diagnostics)
        {
            continue;
        }
        let context = RuleContext {
            rule,
            rule_path: &path,
            rule_name: &name.0,
            name: &name,
            path: &path,
            clustered,
        };
        let (spec, routes) = plan(rule, &file_context, context, diagnostics);
        limits::unnamed_rules::check(&spec, file, context, diagnostics);
        plans.push((i, spec));
        routes_by_rule.insert(i, routes);
    }
    check_route_names(&plans, diagnostics);
    mirror::withhold_secrets(&mut plans);
    (plans, routes_by_rule)
}

/// The file and line of each HTTP route, by its full name.
pub(super) fn route_locations(
    rules: &[(usize, RuleSpec)],
    routes: &RoutesByRule<'_>,
    positions: &Positions,
) -> HashMap<RuleName, String> {
    let mut locations = HashMap::new();
    for (index, rule) in rules {
        for route in &routes[index] {
            if let Some(location) = positions.location(&route.path) {
                locations.insert(PoolKey::route(&rule.name.0, &route.name).to_name(), location);
            }
        }
    }
    locations
}

/// The explicit name, or else the address of the first listener. A UDP rule's address has a suffix,
/// because a TCP rule may use the same address.
fn rule_name(rule: &file::Rule, i: usize) -> RuleName {
    let suffix = if rule.protocol == Protocol::Udp { "-udp" } else { "" };
    let name = rule.name.clone();
    let name = name.or_else(|| {
        rule.listen.iter().flatten().next().map(|listen| format!("{}{suffix}", listen.0))
    });
    RuleName::from(name.unwrap_or_else(|| format!("rule-{i}")).as_str())
}

/// Validates one rule and builds its plan.
fn plan<'f>(
    rule: &'f file::Rule,
    file: &FileContext<'_>,
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> (RuleSpec, Vec<RouteRecord<'f>>) {
    protocol::check(context, diagnostics);
    let bandwidth = limits::bandwidth(rule.bandwidth_limit.as_ref(), context, diagnostics);
    let tls = rule.tls.as_ref().map(|tls| tls::plan(tls, rule, &context.field("tls"), diagnostics));
    let tls_routes = tls.as_ref().map_or(&[][..], |tls| &tls.routes);
    let backend_tls = backends::rule_tls(context, diagnostics);
    let inline = pool::plan(context, tls_routes, &backend_tls, bandwidth, file.tcp, diagnostics);

    // Routes inherit `inline` without the sticky policy, because they can turn `sticky` off.
    let mut pool = inline.clone();
    let is_http = rule.protocol == Protocol::Http;
    let sticky = if is_http { rule.sticky.as_ref() } else { None };
    http::apply_sticky_policy(sticky, &mut pool);
    let upstreams::RulePools { pool, tls_pools, groups } =
        upstreams::rule_pools(pool, sticky.is_some_and(http::uses_hashing), context, diagnostics);

    // An HTTP rule limits requests, so its limits are in the HTTP plan.
    let (http, routes, rate_limit) = if is_http {
        let others = groups.get(&None).into_iter().flat_map(|shared| &shared.groups[1..]);
        let pools: Vec<&PoolPlan> =
            iter::once(&pool).chain(others.map(|group| &*group.pool)).collect();
        let backends = http::RuleBackends { inline: &inline, pools: &pools, tls: &backend_tls };
        let (http, routes) = http::plan(rule, &backends, file, context, diagnostics);
        pool::check_grpc_protocol(&inline, context, diagnostics);
        check_auto_protocol(&pool, &http, &routes, context, diagnostics);
        (Some(http), routes, None)
    } else {
        let limits = limits::rate_limits(&rule.rate_limit, context, diagnostics);
        (None, Vec::new(), limits.into_iter().next())
    };
    let (rate_limit, limit_clients) = rate_limit.map(|plan| (plan.limit, plan.clients)).unzip();
    if let (Some(http), Some(shared)) = (&http, groups.get(&None))
        && http.options.cache.is_some()
    {
        filters::warn_if_cache_mixes(&shared.groups, &context.field("cache"), diagnostics);
    }
    let mut spec = RuleSpec {
        name: context.name.clone(),
        listen: rule.listen_addresses(),
        listen_ranges: values(&rule.listen),
        plaintext: tls::plaintext::plan(context, diagnostics),
        keep_port: rule.keep_port,
        forwarding: protocol::kernel::forwarding(rule),
        idle_timeout: rule.idle_timeout.0,
        rates: std::mem::take(&mut diagnostics.rates),
        strict_sni: rule.tls.as_ref().is_some_and(|tls| tls.strict_sni),
        cipher_suites: rule.tls.as_ref().map(|tls| tls.selected_suites()).unwrap_or_default(),
        acme_names: Vec::new(),
        has_self_signed_default: false,
        route_certificate_count: 0,
        acme_on_demand: false,
        rate_limit,
        limit_clients: limit_clients.unwrap_or_default(),
        caps: limits::connection_limits(&rule.connection_limit, context, diagnostics),
        bandwidth,
        access: diagnostics.networks.access(&rule.access),
        proxy_from: proxy_protocol_sources(rule, file.trusted_proxies, context.path, diagnostics),
        authorization: None,
        pool,
        tls_pools,
        groups,
        udp: udp::plan(rule),
        tls,
        http,
    };
    tls::route_certificates::add(&mut spec, rule, &routes, diagnostics);
    let authorization = authorization(&spec, context, diagnostics);
    ports::check(&spec, context, diagnostics);
    settings::check_rule(&spec, context, diagnostics);
    if spec.keep_port {
        spec.update_pools(ports::remove_default_load_bound);
    }
    (RuleSpec { authorization, ..spec }, routes)
}

/// Warns if the backend protocol is `auto` but no backend uses TLS, which ALPN requires.
fn check_auto_protocol(
    pool: &PoolPlan,
    http: &HttpPlan,
    routes: &[RouteRecord<'_>],
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) {
    let pools = iter::once(pool).chain(http.pools());
    let auto = pools.filter(|pool| pool.protocol == BackendProtocol::Auto);
    let mut backends = auto.flat_map(|pool| &pool.backends).peekable();
    if backends.peek().is_none() || backends.any(|backend| backend.tls.is_some()) {
        return;
    }
    // One warning is enough, at the first place that sets the key.
    let mut fields = vec![context.field("http.backend_protocol")];
    for route in routes {
        fields.push(format!("{}.http.backend_protocol", route.path));
    }
    if let Some(field) = fields.into_iter().find(|field| diagnostics.positions.has(field)) {
        let message =
            "`auto` negotiates over TLS, but no backend uses TLS, so all receive HTTP/1.1";
        let hint = "write `h2` or `h1`, or add `backend_tls:`";
        diagnostics.warn(&field, message, hint);
    }
}

/// Builds the rule's authorization plan, or returns `None` if it has no `authorization:`
/// section.
fn authorization(
    rule: &RuleSpec,
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> Option<AuthorizationPlan> {
    let config = context.rule.authorization.as_ref()?;
    authorization::require_identity(context, "authorization", diagnostics);
    // Clients never reach a mirror, so `authorization` cannot name its backends.
    let pools = rule.pools().filter(|pool| !pool.is_mirror);
    let backends: Vec<_> = pools.flat_map(|pool| pool.backends.clone()).collect();
    authorization::check_backends(config, &backends, context, diagnostics);
    let mut routes = rule.tls.as_ref().map_or_else(Vec::new, |tls| tls.routes.clone());
    for (route, pool) in routes.iter_mut().zip(&rule.tls_pools) {
        if let Some(pool) = pool.as_ref().filter(|pool| pool.upstream.is_some()) {
            route.backends = pool.backends.iter().map(|backend| backend.address.clone()).collect();
        }
    }
    for (index, route) in routes.iter_mut().enumerate() {
        if let Some(shared) = rule.groups.get(&Some(index)) {
            let backends = shared.groups.iter().flat_map(|group| &group.pool.backends);
            route.backends = backends.map(|backend| backend.address.clone()).collect();
        }
    }
    Some(authorization::plan(config, &routes, context, diagnostics))
}

/// Reports rule names that collide with the full name of a route.
fn check_route_names(plans: &[(usize, RuleSpec)], diagnostics: &mut Diagnostics<'_>) {
    let rules: HashMap<&RuleName, usize> = plans.iter().map(|(i, rule)| (&rule.name, *i)).collect();
    for (_, rule) in plans {
        for route in rule.http.iter().flat_map(|http| &http.routes) {
            let name = PoolKey::route(&rule.name.0, &route.name).to_name();
            let other_groups = route.action.groups().iter().skip(1).map(|group| &group.pool.rule);
            for name in iter::once(&name).chain(other_groups) {
                let Some(other) = rules.get(name) else { continue };
                let message = format!(
                    "{} is also the route {} of rule {}",
                    quote(&name.0),
                    quote(&route.name),
                    quote(&rule.name.0)
                );
                diagnostics.error(&format!("rules[{other}].name"), message, "give it another name");
            }
        }
    }
}

/// The networks whose PROXY headers are read.
fn proxy_protocol_sources(
    rule: &file::Rule,
    trusted: &NetworkSet,
    path: &str,
    diagnostics: &mut Diagnostics<'_>,
) -> Option<NetworkSet> {
    if !rule.proxy_protocol.accept {
        return None;
    }
    // Rejected items already have their own errors.
    if trusted.is_unset() && !diagnostics.positions.has("trusted_proxies[0]") {
        let message = "no proxy is trusted, so every connection would be rejected";
        let hint = "list the proxies' addresses in `trusted_proxies:`";
        diagnostics.error(&format!("{path}.proxy_protocol.accept"), message, hint);
    }
    Some(trusted.clone())
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    /// The errors or warnings for a rule with `keys`. Only its second group has the keys `green`.
    fn diagnostics(green: &str, keys: &str) -> String {
        let text = format!(
            "upstreams: [{{ name: blue, backends: ['a:1'] }}, {{ name: green, backends: ['b:1'], {green} }}, \
             {{ name: shop, groups: [{{ upstream: blue, weight: 1 }}, {{ upstream: green, weight: 0 }}] }}]\n\
             rules: [{{ name: web, listen: '127.0.0.1:1', protocol: http, upstream: shop, {keys} }}]"
        );
        match crate::parse(&text, "lb.yaml", Path::new("")) {
            Ok(loaded) => loaded.warnings.iter().map(|warning| &*warning.message).collect(),
            Err(errors) => format!("error: {errors}"),
        }
    }

    #[test]
    fn every_group_of_the_default_upstream_is_validated() {
        let text = diagnostics(
            "backend_tls: { insecure_skip_verify: true }",
            "mirror: { backends: ['m:1'] }",
        );
        assert!(text.contains("receives copies in plaintext"), "{text}");

        let keys = "routes: [{ match: { host: a.test }, backends: ['b:1'], \
                    access: { allow: [10.0.0.0/8] } }], http: { reject_ambiguous: false }";
        let text = diagnostics("balance: random", keys);
        assert!(text.contains("requests to the default backends bypass"), "{text}");

        for (green, keys) in [
            ("balance: consistent_hash", "hash_by: path"),
            ("backend_connection_limit: 4, backend_queue: { order: fair }", "fair_by: subnet"),
        ] {
            let text = diagnostics(green, keys);
            assert!(!text.starts_with("error"), "{text}");
        }
    }
}
