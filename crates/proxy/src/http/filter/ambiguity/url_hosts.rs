//! Decides which routes a backend could confuse with the path `//name/rest`. It may serve `/rest` of
//! the request's host or of the host `name`. The routes of all other hosts are irrelevant.

use super::other_hosts::{host_name, shares_backend};
use crate::http::filter::context::HeadersContext;

/// Maximum number of routes whose backends are compared for one request. Further routes are assumed
/// to share a backend with the request's route.
const MAX_COMPARISONS: usize = 256;

/// Whether a route that is stricter than the request's route may cover the path `//name/rest`.
pub(super) fn reaches_stricter_route(cx: &HeadersContext<'_>, name: &str) -> bool {
    let Some(plan) = &cx.rule.plan.http else { return true };
    let matched = plan.routes.iter().find(|route| *route.name == *cx.route.name);
    let matched_hosts = matched.map_or(&[][..], |route| &route.matches.hosts);
    let takes_whole_host = cx.route.is_catch_all && !matched_hosts.is_empty();
    let (request_host, url_host) = (host_name(cx.head.host), plain_host(name));
    let mut comparisons = 0;
    for (index, route) in cx.http.routes().enumerate() {
        if !route.is_stricter_than(cx.route, cx.origin.client) {
            continue;
        }
        // The default backends come last, and have no host condition.
        let hosts = plan.routes.get(index).map_or(&[][..], |route| &route.matches.hosts);
        let is_within_site = hosts.iter().any(|host| matches_any(matched_hosts, host));
        let may_serve = |host| hosts.is_empty() || matches_any(hosts, host);
        // A route for a whole host leaves none of its requests to routes for broader hosts.
        if may_serve(request_host) && (is_within_site || !takes_whole_host) {
            return true;
        }
        if url_host.is_none_or(may_serve) {
            comparisons += 1;
            // A local response for a host can hide a site of any backend.
            let hides_site = !route.is_forwarding();
            if is_within_site
                || hides_site
                || comparisons > MAX_COMPARISONS
                || shares_backend(cx.route, route)
            {
                return true;
            }
        }
    }
    false
}

/// Returns `name` if all URL parsers read it as that host. They decode escapes, drop credentials,
/// and read a name that ends with a number as an IPv4 address.
fn plain_host(name: &str) -> Option<&str> {
    let name = name.trim_end_matches('.');
    let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
        && name.rsplit('.').next()?.starts_with(|first: char| !first.is_ascii_digit());
    is_plain.then_some(name)
}

/// Whether one of the host `patterns` matches `host`, on any port.
fn matches_any(patterns: &[String], host: &str) -> bool {
    let host = without_port(host).as_bytes();
    patterns.iter().map(|pattern| without_port(pattern)).any(|pattern| {
        match pattern.strip_prefix('*') {
            Some(suffix) => host[host.len().saturating_sub(suffix.len())..]
                .eq_ignore_ascii_case(suffix.as_bytes()),
            // An IPv6 address has several spellings.
            None if pattern.contains(':') => host.contains(&b':'),
            None => host.eq_ignore_ascii_case(pattern.as_bytes()),
        }
    })
}

fn without_port(host: &str) -> &str {
    match host.rsplit_once(':') {
        Some((name, port)) if port.parse::<u16>().is_ok() => name.trim_end_matches('.'),
        _ => host.trim_end_matches('.'),
    }
}
