//! Builds the routes of a rule, and reuses unchanged limits and counters.

use std::collections::{HashMap, HashSet};
use std::slice;
use std::sync::Arc;

use tidegate_base::common::PoolKey;
use tidegate_limits::request_limits::RequestLimit;
use tidegate_limits::{ClientPacers, ConnectionCaps, Rates};
use tidegate_net::tls::TlsMode;
use tidegate_proxy::http::{RouteMirror, RuleCache};
use tidegate_proxy::otlp::SecretValues;
use tidegate_proxy::plan::http_plan::{CookiePlan, HttpPlan, RoutePlan, StickyPlan};
use tidegate_proxy::{HttpPlanError, HttpRule, Route, RouteParts, Rule, RuleSpec, Snapshot};

use super::auth::Authenticators;
use super::limits::LimitBuilder;
use super::pools::Pools;
use super::{RuleDeps, ipv6_prefix, rules_by_name};

/// Validates `plan`. Call this before any pool starts its health checks.
pub(super) fn validate(plan: &HttpPlan) -> Result<(), HttpPlanError> {
    HttpRule::new(plan, None, vec![RouteParts::default(); plan.routes.len()], None).map(|_| ())
}

/// Builds the routes of `plan`. Cannot fail after [`validate`] has passed.
pub(super) fn build(
    plan: &RuleSpec,
    http: &HttpPlan,
    pools: &Pools<'_>,
    old: Option<&Rule>,
    limits: &LimitBuilder<'_>,
    deps: &RuleDeps,
) -> Result<HttpRule, HttpPlanError> {
    let previous = PreviousRule::new(old);
    let mut auth = Authenticators::new(previous.rule, deps);
    let (rule_limits, route_limits) = all_limits(http, limits);
    let mirror = |route: &str| {
        let plan = http.mirrors.get(route)?;
        let old = previous.route(route).and_then(|route| route.parts.mirror.as_ref());
        Some(Arc::new(RouteMirror {
            plan: plan.clone(),
            pool: pools.get(&plan.pool),
            stats: old.map(|old| Arc::clone(&old.stats)).unwrap_or_default(),
            budget: Arc::clone(&deps.mirror_budget),
            secrets: pools.mirror_secrets.clone(),
        }))
    };
    let routes = http.routes.iter().zip(route_limits).map(|(route, limits)| RouteParts {
        pools: route.action.groups().iter().map(|group| pools.get(&group.pool)).collect(),
        default_groups: None,
        full_name: Some(PoolKey::route(&plan.name.0, route.action_owner()).to_name()),
        limits,
        caps: previous.caps(route, ipv6_prefix(plan), deps),
        client_pacers: previous.client_pacers(route, ipv6_prefix(plan), deps),
        parent_caps: None,
        parent_pacers: None,
        auth: auth.get_or_create(route.options.auth.as_ref()),
        stats: previous.stats(&route.name),
        mirror: mirror(&route.name),
        cookie_keys: Arc::clone(&deps.cookie_keys),
    });
    let mut routes: Vec<_> = routes.collect();
    share_parent_limits(http, &mut routes);
    let default_route = plan.has_default_backends().then(|| RouteParts {
        pools: plan.default_pools().map(|pool| pools.get(pool)).collect(),
        default_groups: plan.groups.get(&None).cloned(),
        full_name: Some(plan.name.clone()),
        limits: rule_limits,
        caps: None,
        client_pacers: None,
        parent_caps: None,
        parent_pacers: None,
        auth: auth.get_or_create(http.options.auth.as_ref()),
        stats: previous.stats(""),
        mirror: mirror(""),
        cookie_keys: Arc::clone(&deps.cookie_keys),
    });
    let cache = http.cache_size.map(|max_size| RuleCache {
        // The size of a reused store changes when the snapshot is published.
        store: previous
            .rule
            .and_then(HttpRule::cache_store)
            .cloned()
            .unwrap_or_else(|| deps.caches.new_store(max_size)),
        node: Arc::clone(&deps.caches),
        sticky_cookies: sticky_cookies(http),
        has_client_certificates: plan.tls.as_ref().is_some_and(
            |tls| matches!(&tls.mode, TlsMode::Terminate(terminate) if terminate.clients.is_some()),
        ),
    });
    let mut rule = HttpRule::new(http, default_route, routes, cache)?;
    if let Some(old) = previous.rule {
        rule.unrouted = Arc::clone(&old.unrouted);
        rule.continue_block_counts(old);
    }
    Ok(rule)
}

/// Removes the outdated cached responses of the routes that return in `next`. Call this only when
/// `next` is about to replace the running snapshot `previous`, which shares its caches.
pub(crate) fn add_cache_routes(next: &Snapshot, previous: &Snapshot) {
    let old_rules = rules_by_name(previous);
    for rule in &next.rules {
        let Some(http) = rule.http.as_deref() else { continue };
        let Some(store) = http.cache_store() else { continue };
        let old = old_rules.get(&rule.plan.name).and_then(|old| old.http.as_deref());
        let running = old.map(cache_digests).unwrap_or_default();
        store.add_routes(&cache_digests(http) - &running);
    }
}

/// Gives each nested route the concurrency and bandwidth limits of its parent.
fn share_parent_limits(http: &HttpPlan, parts: &mut [RouteParts]) {
    for (index, route) in http.routes.iter().enumerate() {
        let Some(parent) = route.parent else { continue };
        parts[index].parent_caps = parts[parent.index].caps.clone();
        parts[index].parent_pacers = parts[parent.index].client_pacers.clone();
    }
}

/// The sticky cookies of a rule and of its routes, once for each name.
fn sticky_cookies(http: &HttpPlan) -> Arc<[CookiePlan]> {
    let mut by_name = HashMap::new();
    for options in http.all_options() {
        if let Some(StickyPlan::Cookie(plan)) = &options.sticky {
            by_name.insert(&plan.name, plan);
        }
    }
    by_name.into_values().cloned().collect()
}

fn cache_digests(rule: &HttpRule) -> HashSet<u64> {
    rule.routes().filter_map(|route| route.cache().map(|cache| cache.digest)).collect()
}

/// Whether all mirrors of `rule` were built with `secrets`.
pub(super) fn has_mirror_secrets(rule: &Rule, secrets: &SecretValues) -> bool {
    let routes = rule.http.iter().flat_map(|http| http.routes());
    routes.flat_map(|route| &route.parts.mirror).all(|mirror| mirror.secrets == *secrets)
}

type Limits = Vec<Arc<RequestLimit>>;

/// Builds the rule's own rate limits, and for each route all limits that apply to it.
fn all_limits(http: &HttpPlan, builder: &LimitBuilder<'_>) -> (Limits, Vec<Limits>) {
    let rule_limits = builder.request_limits(&http.rate_limits, &http.quotas.overrides);
    let shared = http.shared_limits.iter().flat_map(|limit| {
        builder.request_limits(slice::from_ref(&limit.plan), slice::from_ref(&limit.overrides))
    });
    let shared: Limits = shared.collect();
    let mut route_limits = Vec::with_capacity(http.routes.len());
    let own_limits = Vec::from_iter(
        http.routes
            .iter()
            .map(|route| builder.request_limits(&route.rate_limits, &route.quotas.overrides)),
    );
    for (route, own) in http.routes.iter().zip(&own_limits) {
        let quotas = &route.quotas;
        let mut limits = rule_limits.clone();
        if let Some(parent) = route.parent {
            limits.retain(|limit| http.routes[parent.index].quotas.inherits(limit.plan()));
            limits.extend_from_slice(&own_limits[parent.index]);
        }
        limits.retain(|limit| quotas.inherits(limit.plan()));
        limits.extend_from_slice(own);
        limits.extend(quotas.shared_limits.iter().map(|index| Arc::clone(&shared[*index])));
        route_limits.push(limits);
    }
    (rule_limits, route_limits)
}

/// The reusable parts of the previous version of a rule.
struct PreviousRule<'a> {
    routes: HashMap<&'a str, &'a Arc<Route>>,
    route_plans: HashMap<&'a str, &'a RoutePlan>,
    rule: Option<&'a HttpRule>,
    plan: Option<&'a RuleSpec>,
}

impl<'a> PreviousRule<'a> {
    fn new(old: Option<&'a Rule>) -> Self {
        let rule = old.and_then(|old| old.http.as_deref());
        let routes = || rule.into_iter().flat_map(|rule| rule.routes());
        let plans = old.into_iter().flat_map(|old| &old.plan.http).flat_map(|http| &http.routes);
        PreviousRule {
            routes: routes().map(|route| (&*route.name, route)).collect(),
            route_plans: plans.map(|plan| (plan.name.as_str(), plan)).collect(),
            rule,
            plan: old.map(|old| &*old.plan),
        }
    }

    /// Builds the route's concurrency limits, carrying over the state of the previous ones.
    /// `prefix` is the IPv6 prefix length that identifies a client.
    fn caps(&self, plan: &RoutePlan, prefix: u8, deps: &RuleDeps) -> Option<Arc<ConnectionCaps>> {
        let old = self.route(&plan.name).and_then(|route| route.parts.caps.as_deref());
        super::build_caps(plan.caps, plan.queue, prefix, old, deps)
    }

    /// Returns the route's per-client bandwidth limiters, or `None` if it has no such limit. The
    /// previous limiters and their state are reused if the rates and the IPv6 `prefix` length that
    /// identifies a client are unchanged.
    fn client_pacers(
        &self,
        next: &RoutePlan,
        prefix: u8,
        deps: &RuleDeps,
    ) -> Option<Arc<ClientPacers>> {
        if next.bandwidth.client == Rates::default() {
            return None;
        }
        let is_unchanged = |old: &&RoutePlan| {
            self.plan.map(ipv6_prefix) == Some(prefix)
                && old.bandwidth.client == next.bandwidth.client
                && old.bandwidth.shared == next.bandwidth.shared
        };
        match self.route_plans.get(next.name.as_str()).copied().filter(is_unchanged) {
            Some(_) => self.route(&next.name)?.parts.client_pacers.clone(),
            None => super::build_client_pacers(next.bandwidth, prefix, deps),
        }
    }

    fn route(&self, name: &str) -> Option<&'a Arc<Route>> {
        self.routes.get(name).copied()
    }

    /// The request counters of the previous route called `name`, or new ones if there was none.
    fn stats(&self, name: &str) -> Arc<tidegate_proxy::RequestStats> {
        self.route(name).map(|route| Arc::clone(&route.parts.stats)).unwrap_or_default()
    }
}
