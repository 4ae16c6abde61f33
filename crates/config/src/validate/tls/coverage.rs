//! Warns about hosts that have a route but no certificate, because clients would reject the default
//! certificate that they get instead.

use tidegate_proxy::RuleSpec;

use super::hosts::{CoveredNames, route_hosts};
use crate::error::quote;
use crate::file::{File, Mode, Rule, Tls};
use crate::validate::Diagnostics;
use crate::validate::route_context::RoutesByRule;

/// Checks `rules`, which are paired with their index in `file` and already have their ACME names.
pub(in crate::validate) fn check(
    file: &File,
    rules: &[(usize, RuleSpec)],
    routes: &RoutesByRule<'_>,
    diagnostics: &mut Diagnostics<'_>,
) {
    for (index, rule) in rules {
        let Some(config) = &file.rules[*index] else { continue };
        let Some(tls) = &config.tls else { continue };
        if tls.mode != Mode::Terminate || rule.acme_on_demand || is_behind_cdn(file, config) {
            continue;
        }
        let covered = CoveredNames::new(rule, rule.acme_names.iter().map(String::as_str));
        for (host, field) in route_hosts(*index, tls, &routes[index]) {
            if !covered.covers(&host) {
                let message = format!("no certificate of the rule covers {}", quote(&host));
                diagnostics.warn(&field, message, hint(tls, &host));
            }
        }
    }
}

/// Whether an HTTP proxy is in front of the rule. It presents its own certificate to clients, and
/// may verify the rule's certificate under another name. A proxy that sends PROXY headers usually
/// passes the client's handshake through.
fn is_behind_cdn(file: &File, rule: &Rule) -> bool {
    let trusts_proxies = !file.trusted_proxies.is_empty() && !rule.proxy_protocol.accept;
    trusts_proxies || rule.require.is_some()
}

fn hint(tls: &Tls, host: &str) -> &'static str {
    match &tls.acme {
        None => "add a certificate for it to `tls.certificates`, or use `tls.acme`",
        Some(_) if host.starts_with('*') => {
            "add the wildcard to `tls.acme.domains`, which requires `dns`, or list each host"
        }
        Some(acme) if acme.from_routes => {
            "`from_routes` skips names that the CA cannot issue; add a certificate for it to \
             `tls.certificates`"
        }
        Some(_) => "add it to `tls.acme.domains`, or write `from_routes: true` in `tls.acme`",
    }
}
