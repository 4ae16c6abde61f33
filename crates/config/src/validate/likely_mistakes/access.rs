//! Access lists that reject the clients that they appear to allow.

use std::collections::HashSet;

use tidegate_limits::Access;
use tidegate_proxy::RuleSpec;
use tidegate_proxy::plan::http_plan::RoutePlan;

use crate::validate::Diagnostics;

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
