//! Servers behind a CDN or a tunnel.
//!
//! nginx passes the forwarded headers of any peer, whereas tidegate removes them unless the peer is in
//! `trusted_proxies`. The routes of such a server therefore copy the headers.

use serde_json::Value;

use super::scope::Scope;
use super::variables::Site;
use super::{headers, listener};
use crate::directive::{Directive, is_listed};
use crate::output::Output;
use crate::route;

const NOT_COPIED: &str = "copying X-Forwarded-Proto and X-Forwarded-For would disable the cache; if \
    a local proxy sends them, add it to `trusted_proxies`";

/// Whether the peers of a server are proxies that `trusted_proxies` does not list.
pub(super) fn is_untrusted(scope: &Scope<'_>, is_loopback: bool) -> bool {
    (is_loopback || scope.get("set_real_ip_from").is_some())
        && !listener::sets_trusted_proxies(scope)
}

/// Whether a `server` has real IP settings or listens only on loopback. Its routes then copy the
/// forwarded headers, unless `trusted_proxies` covers them.
pub(super) fn passes_headers(server: &Directive) -> bool {
    let addresses: Vec<_> =
        server.children("listen").filter_map(|listen| listen.peek().first().copied()).collect();
    let is_local = addresses.iter().all(|address| is_listed("127.* [::1]* localhost*", address));
    (is_local && !addresses.is_empty()) || server.children("set_real_ip_from").next().is_some()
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
    let (appending, others): (Vec<&Directive>, Vec<_>) =
        directives.iter().copied().partition(|set| headers::appends_client(set));
    let overwritten: Vec<_> = others.iter().map(|set| set.arg(0)).collect();
    route::copy_forwarded(&mut route["request_headers"], &overwritten, !appending.is_empty());
}
