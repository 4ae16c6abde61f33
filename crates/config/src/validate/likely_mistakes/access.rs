//! Access lists that reject the clients that they appear to allow.

use std::collections::HashSet;

use tidegate_limits::{Access, NetworkSet};
use tidegate_proxy::RuleSpec;
use tidegate_proxy::plan::http_plan::RoutePlan;

use crate::validate::Diagnostics;
use crate::validate::route_context::RouteRecord;

/// Warns about the first network that both `allow` and `deny` list. `path` is the field of the rule
/// or route.
pub(super) fn check(access: &Access, path: &str, diagnostics: &mut Diagnostics<'_>) {
    let [allow, deny] = access.sets();
    // Files are often published by others, and `deny` is the only way to exclude one of their lines.
    if allow.has_file() || deny.has_file() {
        return;
    }
    let deny: HashSet<_> = deny.iter().collect();
    if let Some(network) = allow.iter().find(|network| deny.contains(network)) {
        let message = format!("{network} never matches, because `deny` lists the same network");
        let field = format!("{path}.access.allow");
        diagnostics.warn(&field, message, "remove it from one of the lists");
    }
}

/// Warns if the allow list of `rule`, or of its `route`, contains only proxies that report their
/// clients' addresses.
pub(super) fn check_proxies(
    rule: &RuleSpec,
    route: Option<&RoutePlan>,
    path: &str,
    diagnostics: &mut Diagnostics<'_>,
) {
    let access = route.map_or(&rule.access, |route| &route.access);
    let [allow, _] = access.sets();
    if !allow.geo().is_empty() {
        return;
    }
    let Some(first) = allow.iter().next() else { return };
    let mut proxies = Vec::from_iter(&rule.proxy_from);
    if let Some(http) = &rule.http {
        proxies.push(&http.trusted_proxies);
        proxies.extend(http.options.client_ip_header.iter().map(|header| &header.from));
    }
    let is_proxy = |ip| proxies.iter().any(|set| set.contains(ip));
    if !allow.iter().all(|network| is_proxy(network.network()) && is_proxy(network.broadcast())) {
        return;
    }
    let networks = || proxies.iter().flat_map(|set| set.iter());
    // If every address is trusted, the list says nothing about proxies.
    let trusts_all = networks().any(|network| network.prefix_len() == 0);
    // A route is often restricted to a few internal hosts within a trusted network.
    let is_internal = route.is_some() && networks().all(|network| network != first);
    if !trusts_all && !is_internal {
        let message = "lists only trusted proxies, but applies to the client addresses that they \
                       report, so their visitors from other networks are rejected";
        let hint = "list the clients' networks; to block direct connections, use a firewall or \
                    `require.headers`";
        diagnostics.warn(&format!("{path}.access.allow"), message, hint);
    }
}

/// Warns about the routes of `rule` whose allow list tries to replace an inherited one.
pub(super) fn check_inherited(
    rule: &RuleSpec,
    records: &[RouteRecord<'_>],
    diagnostics: &mut Diagnostics<'_>,
) {
    let Some(http) = &rule.http else { return };
    let is_open =
        |allow: &NetworkSet| !allow.has_file() && allow.iter().any(|n| n.prefix_len() == 0);
    let restricts = |access: &Access| !is_open(access.sets()[0]) && *access != Access::default();
    let restricted_count = http.routes.iter().filter(|route| restricts(&route.access)).count();
    for (route, record) in http.routes.iter().zip(records) {
        let [allow, deny] = route.access.sets();
        if allow.is_unset() {
            continue;
        }
        let parent = http.parent_of(route).map(|parent| &parent.access);
        // An open list can also declare an exception to the list of a sibling.
        let may_be_exception = restricted_count > usize::from(parent.is_some_and(restricts));
        let tries_to_open = is_open(allow) && deny.is_unset() && !may_be_exception;
        let mut inherited = parent.into_iter().chain([&rule.access]).map(|list| list.sets()[0]);
        if inherited.any(|outer| {
            !outer.is_unset() && !is_open(outer) && (tries_to_open || outer.never_overlaps(allow))
        }) {
            let message = "admits no further clients, because the inherited `access` also applies";
            let hint = "move the inherited list to the routes that need it";
            diagnostics.warn(&format!("{}.access.allow", record.path), message, hint);
        }
    }
}
