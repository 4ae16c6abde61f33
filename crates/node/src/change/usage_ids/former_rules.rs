//! Remembers the requests whose usage no limit has continued, such as those of a site that is closed
//! for maintenance. A limit that counts them again continues from that usage, whatever its name.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use tidegate_base::common::LimitId;
use tidegate_limits::usage_layout::{CountingLimit, FormerRule, RouteLayout, RuleLayout};

use super::comparison::{share_an_address, shared_routes};

/// Beyond either number, the oldest former rules are forgotten. Their usage then returns only by name.
const MAX_FORMER_RULES: usize = 256;
const MAX_FORMER_ROUTES: usize = 16_384;

/// Some limits of some routes of a rule, by the index of the route.
pub(super) type LimitsByRoute = BTreeMap<usize, BTreeSet<LimitId>>;

/// Adds the part of `rule` that describes the requests of the `dropped` limits.
pub(super) fn remember(
    former: &mut Vec<Arc<FormerRule>>,
    rule: &RuleLayout,
    dropped: &LimitsByRoute,
    unix_ms: u64,
) {
    let hosts = exact_hosts(dropped.keys().map(|route| &rule.routes[*route]));
    let (mut limits, mut routes, mut indexes) = (Vec::new(), Vec::new(), HashMap::new());
    for (index, route) in rule.routes.iter().enumerate() {
        // Other routes matter only if they can take requests away.
        if hosts.as_ref().is_some_and(|hosts| !host_names(route).any(|host| hosts.contains(host))) {
            continue;
        }
        let counting = selected(rule, dropped, index).map(|limit| {
            *indexes.entry(limit.id).or_insert_with(|| {
                limits.push(*limit);
                limits.len() - 1
            })
        });
        routes.push(RouteLayout { limits: counting.collect(), ..route.clone() });
    }
    let period_secs = limits.iter().map(|limit| limit.max_period_secs).max().unwrap_or(0);
    let (name, listen) = (rule.name.clone(), rule.listen.clone());
    let rule = RuleLayout { name, listen, limits, routes, ..*rule };
    let expires_ms = unix_ms.saturating_add(period_secs.saturating_mul(1000));
    add(former, Arc::new(FormerRule { rule, expires_ms }));
}

/// Appends `rule`, which replaces an earlier entry for the same routes.
pub(super) fn add(former: &mut Vec<Arc<FormerRule>>, rule: Arc<FormerRule>) {
    former.retain(|earlier| earlier.rule != rule.rule);
    former.push(rule);
    let mut routes: usize = former.iter().map(|former| former.rule.routes.len()).sum();
    while former.len() > MAX_FORMER_RULES || former.len() > 1 && routes > MAX_FORMER_ROUTES {
        routes -= former.remove(0).rule.routes.len();
    }
}

/// Pairs each `former` limit with the `gaining` limits of `rule` that now count its requests.
pub(super) fn sources(
    former: &[Arc<FormerRule>],
    rule: &RuleLayout,
    gaining: &LimitsByRoute,
) -> Vec<(LimitId, LimitId)> {
    let hosts = exact_hosts(gaining.keys().map(|route| &rule.routes[*route]));
    let mut pairs = Vec::new();
    for old in former.iter().map(|former| &former.rule) {
        let has_other_hosts = hosts.as_ref().is_some_and(|hosts| {
            exact_hosts(old.routes.iter()).is_some_and(|others| others.is_disjoint(hosts))
        });
        if has_other_hosts || old.name != rule.name && !share_an_address(old, rule) {
            continue;
        }
        let continuing = |before: usize, after: usize| {
            let mut pairs = Vec::new();
            for new in selected(rule, gaining, after) {
                let sources = old.limits_of(before).filter(|old| old.counter() == new.counter());
                // A limit that counts the requests again is no source for another one beside it.
                let sources =
                    sources.filter(|old| rule.limits_of(after).all(|new| new.id != old.id));
                pairs.extend(sources.map(|old| (old.id, new.id)));
            }
            pairs
        };
        let routes =
            shared_routes(old, rule, |before, after| !continuing(before, after).is_empty());
        pairs.extend(routes.into_iter().flat_map(|(before, after)| continuing(before, after)));
    }
    pairs
}

/// The limits of the route at `index` that `selection` lists for it.
fn selected<'a>(
    rule: &'a RuleLayout,
    selection: &'a LimitsByRoute,
    index: usize,
) -> impl Iterator<Item = &'a CountingLimit> {
    let ids = selection.get(&index);
    rule.limits_of(index).filter(move |limit| ids.is_some_and(|ids| ids.contains(&limit.id)))
}

/// The host names of the `routes`, or `None` if any of them also matches other hosts.
fn exact_hosts<'a>(routes: impl Iterator<Item = &'a RouteLayout>) -> Option<HashSet<&'a str>> {
    let mut hosts = HashSet::new();
    for route in routes {
        if route.hosts.is_empty() || host_names(route).any(|host| host.starts_with('*')) {
            return None;
        }
        hosts.extend(host_names(route));
    }
    Some(hosts)
}

/// The hosts of `route` up to the first colon, so that all ports of a host have one name.
fn host_names(route: &RouteLayout) -> impl Iterator<Item = &str> {
    route.hosts.iter().filter_map(|host| Some(host.split(':').next()?.trim_end_matches('.')))
}
