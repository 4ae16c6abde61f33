//! Servers behind a CDN or a tunnel.
//!
//! nginx passes the forwarded headers of any peer, whereas tidegate removes them unless the peer is in
//! `trusted_proxies`. That list would also change the address that access lists see, so the routes
//! copy the headers instead.

use serde_json::Value;

use super::listener;
use super::scope::Scope;
use super::variables::Site;
use crate::directive::Directive;
use crate::output::Output;

pub(super) const HEADERS: [&str; 4] =
    ["x-forwarded-for", "x-forwarded-host", "x-forwarded-port", "x-forwarded-proto"];
const NOT_COPIED: &str = "copying X-Forwarded-Proto and X-Forwarded-For would disable the cache; if \
    a local proxy sends them, add it to `trusted_proxies`";

/// Whether the peers of a server are proxies that `trusted_proxies` does not list.
pub(super) fn is_untrusted(scope: &Scope<'_>, is_loopback: bool) -> bool {
    (is_loopback || scope.get("set_real_ip_from").is_some())
        && !listener::sets_trusted_proxies(scope)
}

/// Makes a proxying route pass the forwarded headers that nginx does not overwrite.
pub(super) fn copy_headers(
    route: &mut Value,
    scope: &Scope<'_>,
    site: Site<'_>,
    pass: &Directive,
    output: &mut Output,
) {
    if !is_untrusted(scope, site.is_loopback) {
        return;
    }
    if scope.get("set_real_ip_from").is_none()
        && let Some(cache) = scope.get("proxy_cache")
        && cache.peek() != ["off"]
    {
        return output.note(cache.finding(NOT_COPIED));
    }
    let directives = scope.all(&pass.name.replace("pass", "set_header"));
    for name in HEADERS.into_iter().chain(["x-real-ip"]) {
        let written = directives.iter().find(|set| set.arg(0).eq_ignore_ascii_case(name));
        let appends = name == "x-forwarded-for"
            && written.is_some_and(|set| set.arg(1) == "$proxy_add_x_forwarded_for");
        if written.is_none() || appends {
            route["request_headers"]["set"][name] = format!("{{header:{name}}}").into();
        }
        if appends {
            route["request_headers"]["add"][name] = "{client}".into();
        }
    }
}
