//! Settings that keep browsers from reaching a site over HTTPS.

use tidegate_proxy::RuleSpec;
use tidegate_proxy::plan::http_plan::{PathMatch, RouteAction, RouteMatch, RoutePlan};

use crate::validate::Diagnostics;

const HTTP_PORT: u16 = 80;
const HTTPS_PORT: u16 = 443;

/// Warns about an HTTP rule that serves plaintext on the HTTPS port.
pub(super) fn check_port(rule: &RuleSpec, rule_path: &str, diagnostics: &mut Diagnostics<'_>) {
    // A load balancer that sends PROXY headers may have terminated TLS already.
    if rule.proxy_from.is_some() {
        return;
    }
    if has_plaintext_port(rule, HTTPS_PORT) {
        let message = "port 443 serves plain HTTP, but browsers expect TLS there";
        let hint = "write port 443 in the rule's `listen`, and port 80 here";
        diagnostics.warn(&format!("{rule_path}.tls.plaintext.listen"), message, hint);
    }
    if rule.tls.is_none() && has_https_port(rule) {
        let message = "port 443 serves plain HTTP, because the rule has no `tls`";
        let hint = "add `tls:`, or listen on another port";
        diagnostics.warn(&format!("{rule_path}.listen"), message, hint);
    }
}

/// Warns about a route of an HTTPS rule that redirects a request to its own URL.
pub(super) fn check_redirect(
    rule: &RuleSpec,
    route: &RoutePlan,
    path: &str,
    diagnostics: &mut Diagnostics<'_>,
) {
    let RouteAction::Redirect { to, .. } = &route.action else { return };
    // The next request can have another method, query or cookie, and so take another route.
    let RouteMatch { methods, headers, conditions, .. } = &route.matches;
    let is_conditional = !methods.is_empty() || !headers.is_empty() || !conditions.is_empty();
    if rule.tls.is_none() || is_conditional {
        return;
    }
    if leads_back(to, &route.matches, has_https_port(rule)) {
        let message = "redirects HTTPS requests to the same URL, which causes a loop";
        let hint = "to redirect only plain HTTP, use `tls.plaintext` with `action: redirect`; \
                    otherwise change the host or path";
        diagnostics.warn(&format!("{path}.redirect"), message, hint);
    } else if let Some(url) = to.strip_prefix("http:")
        && has_plaintext_port(rule, HTTP_PORT)
        && leads_back(url, &route.matches, true)
    {
        let message = "redirects to the same URL on `tls.plaintext`, which causes a loop";
        diagnostics.warn(&format!("{path}.redirect"), message, "change the host or path");
    }
}

fn has_plaintext_port(rule: &RuleSpec, port: u16) -> bool {
    rule.plaintext_listeners().any(|address| address.port() == port)
}

fn has_https_port(rule: &RuleSpec) -> bool {
    rule.listen.iter().any(|address| address.port() == HTTPS_PORT)
}

/// Whether the template `to` has a host and a path of the route with these `matches`.
fn leads_back(to: &str, matches: &RouteMatch, has_https_port: bool) -> bool {
    let to = to.replace("{uri}", "{path}{query}");
    let to = to.strip_suffix("{query}").unwrap_or(&to);
    let Some(url) =
        ["https://", "{scheme}://", "//"].iter().find_map(|start| to.strip_prefix(start))
    else {
        return is_matched_path(to, matches);
    };
    let (host, path) = url.split_at(url.find('/').or(url.find("{path}")).unwrap_or(url.len()));
    let name = host.strip_suffix(":443").unwrap_or(host).to_ascii_lowercase();
    // Only a bare `{host}` keeps the client's port.
    let is_same_port = host == "{host}" || has_https_port;
    is_same_port
        && (name == "{host}" || matches.hosts.contains(&name))
        && is_matched_path(path, matches)
}

/// Whether a redirect to `path` keeps the request's path or names an exact path of the route.
fn is_matched_path(path: &str, matches: &RouteMatch) -> bool {
    path == "{path}" || matches.paths.contains(&PathMatch::Exact(path.to_owned()))
}
