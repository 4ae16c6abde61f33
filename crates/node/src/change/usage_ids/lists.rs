//! Describes the lists of rate limits in a configuration.

use std::slice;
use std::sync::Arc;

use tidegate_base::common::{LimitId, stable_hash};
use tidegate_limits::request_limits::{
    OverridePlan, RequestLimitPlan, counter_name, key_name, period_secs, stable_id,
};
use tidegate_limits::usage_ids::ListTraits;
use tidegate_limits::usage_layout::CountingLimit;
use tidegate_limits::{Algorithm, LimitPlan};
use tidegate_proxy::RuleSpec;
use tidegate_proxy::plan::http_plan::{RouteMatch, RoutePlan};
use tidegate_proxy::upstream::PoolPlan;

use crate::change::route_id::request_hash;

/// The limits of one rule, route or shared limit.
pub(super) struct List<'a> {
    pub(super) configured: LimitId,
    pub(super) traits: ListTraits,
    /// The limits, under their IDs from the configuration.
    pub(super) limits: Vec<CountingLimit>,
    /// Empty for a TCP or UDP rule.
    pub(super) plans: &'a [RequestLimitPlan],
}

impl List<'_> {
    /// The IDs of the limits if the list has the ID `list`.
    pub(super) fn limit_ids(&self, list: LimitId) -> Vec<LimitId> {
        if self.plans.is_empty() {
            return vec![list];
        }
        (0..self.plans.len()).map(|index| stable_id(list, self.plans, index)).collect()
    }
}

/// Returns the lists of `rule`, in file order.
pub(super) fn lists_of(rule: &RuleSpec) -> Vec<List<'_>> {
    let mut lists = Vec::from_iter(connection_list(rule));
    let Some(http) = &rule.http else { return lists };
    lists.extend(request_list(&http.rate_limits, &http.quotas.overrides, || {
        place(rule, "", &RouteMatch::default())
    }));
    for route in &http.routes {
        lists.extend(request_list(&route.rate_limits, &route.quotas.overrides, || {
            route_place(rule, route)
        }));
    }
    for shared in &http.shared_limits {
        let name = shared.plan.name.rsplit('#').next().unwrap_or_default();
        let overrides = slice::from_ref(&shared.overrides);
        lists.extend(request_list(slice::from_ref(&shared.plan), overrides, || {
            // A shared limit has no clients of its own.
            let traits = place(rule, &format!("#{name}"), &RouteMatch::default());
            ListTraits { clients: traits.clients ^ traits.name, ..traits }
        }));
    }
    lists
}

/// Whether `rule` has the default name, which is its first address.
pub(super) fn is_unnamed(rule: &RuleSpec) -> bool {
    let name = rule.name.0.trim_end_matches("-udp");
    rule.listen_ranges.first().is_some_and(|range| name == range.to_string())
}

pub(super) fn backends_hash<'a>(pools: impl IntoIterator<Item = &'a PoolPlan>) -> u64 {
    let backends = pools.into_iter().flat_map(|pool| &pool.backends);
    hash_set(backends.map(|backend| backend.address.to_string()))
}

fn connection_list(rule: &RuleSpec) -> Option<List<'_>> {
    let (limit, clients) = (rule.rate_limit.as_ref()?, &rule.limit_clients);
    let (is_udp, geo_key) = (rule.udp.is_some(), clients.geo_key.map(|key| key.name()));
    let key = format!("{is_udp} {:?} {:?} {geo_key:?}", limit.key, clients.ipv4_prefix);
    let limits = vec![counting_limit(limit.id, limit, &key)];
    let traits = ListTraits {
        quotas: hash_set([quota_text(limit.algorithm)]),
        keys: hash_set([key]),
        ..place(rule, "", &RouteMatch::default())
    };
    Some(List { configured: limit.id, traits, limits, plans: &[] })
}

/// Returns `None` if there are no `plans`. Most routes have none, so `place` is computed on demand.
fn request_list<'a>(
    plans: &'a [RequestLimitPlan],
    overrides: &[Option<Arc<OverridePlan>>],
    place: impl FnOnce() -> ListTraits,
) -> Option<List<'a>> {
    let configured = plans.first()?.limit.id;
    let quotas =
        plans.iter().map(|plan| format!("{} {}", key_name(plan), quota_text(plan.limit.algorithm)));
    let keys = hash_set(plans.iter().map(key_name));
    let limits = plans.iter().enumerate().map(|(index, plan)| CountingLimit {
        max_period_secs: max_period_secs(plan, overrides.get(index).and_then(Option::as_deref)),
        ..counting_limit(configured, &plan.limit, &counter_name(plan))
    });
    Some(List {
        configured,
        traits: ListTraits { keys, quotas: hash_set(quotas), ..place() },
        limits: limits.collect(),
        plans,
    })
}

/// `key` names the attribute that `limit` counts by, and its unit.
fn counting_limit(list: LimitId, limit: &LimitPlan, key: &str) -> CountingLimit {
    CountingLimit {
        list,
        id: limit.id,
        key: stable_hash(limit.ipv6_prefix.into(), key.as_bytes()),
        period_secs: period_secs(limit.algorithm),
        max_period_secs: period_secs(limit.algorithm),
    }
}

/// The longest period of `limit`, its plans and its `overrides`.
fn max_period_secs(limit: &RequestLimitPlan, overrides: Option<&OverridePlan>) -> u64 {
    let of_plans = limit.plans.iter().flat_map(|plans| &plans.quotas).map(|(_, quota)| quota);
    let keys = overrides.into_iter().flat_map(|plan| plan.inline.iter().chain(&plan.from_file));
    let quotas = of_plans.chain(keys.map(|key| &key.quota)).flatten();
    quotas
        .map(|quota| period_secs(quota.algorithm))
        .fold(period_secs(limit.limit.algorithm), u64::max)
}

fn route_place(rule: &RuleSpec, route: &RoutePlan) -> ListTraits {
    let pools = route.action.groups().iter().map(|group| backends_hash([&*group.pool]));
    let backends = pools.fold(0, u64::wrapping_add);
    ListTraits { backends, ..place(rule, &route.name, &route.matches) }
}

/// The traits that do not depend on the limits. They are saved, so they omit the values of headers
/// and parameters, which may be secrets.
fn place(rule: &RuleSpec, name: &str, matches: &RouteMatch) -> ListTraits {
    let RouteMatch { hosts, paths, methods, .. } = matches.clone();
    let first = RouteMatch {
        hosts: hosts.iter().take(1).cloned().collect(),
        paths: paths.iter().take(1).cloned().collect(),
        ..RouteMatch::default()
    };
    let requests =
        request_hash(&RouteMatch { hosts, paths, methods, ..RouteMatch::default() }, &[]);
    let listen = hash_set(rule.listen_ranges.iter().map(ToString::to_string));
    let range = rule.listen_ranges.first();
    ListTraits {
        clients: stable_hash(listen, &requests.to_be_bytes()),
        port: range.map_or(0, |range| range.first().port()),
        name: stable_hash(0, name.as_bytes()),
        path: request_hash(&first, &[]),
        backends: backends_hash([&rule.pool]),
        is_named_by_address: range.is_some_and(|range| !range.first().ip().is_unspecified())
            && is_unnamed(rule),
        ..ListTraits::default()
    }
}

fn quota_text(algorithm: Algorithm) -> String {
    match algorithm {
        Algorithm::TokenBucket(quota) => format!("{} {}/s", quota.burst, quota.rate),
        Algorithm::FixedWindow { limit, window } => format!("{limit} {}ns", window.as_nanos()),
    }
}

/// Hashes `items`, regardless of their order and of duplicates.
fn hash_set(items: impl IntoIterator<Item = String>) -> u64 {
    let mut items = Vec::from_iter(items);
    items.sort();
    items.dedup();
    items.iter().fold(0, |hash, item| stable_hash(hash, item.as_bytes()))
}
