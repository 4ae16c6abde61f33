//! A short, human-readable summary of a valid configuration.

use std::collections::HashSet;
use std::fmt::Write as _;

use tidegate_base::common::text::phrases::pluralize;
use tidegate_limits::{
    Algorithm, AuthorizationPlan, ClientOptions, LimitKey, LimitPlan, Permission, Quota,
};
use tidegate_net::HeaderVersion;
use tidegate_net::tls::{TlsMode, TlsPlan, Trust};
use tidegate_proxy::RuleSpec;
use tidegate_proxy::plan::PlaintextAction;
use tidegate_proxy::plan::WrittenRates;
use tidegate_proxy::plan::http_plan::StickyPlan;
use tidegate_proxy::upstream::BackendPlan;

use crate::Loaded;

/// The output of `check` for a valid configuration: warnings prefixed with `file`, one line per
/// rule, and an overall summary line. There is no trailing newline.
pub fn summary(loaded: &Loaded, file: &str) -> String {
    let Loaded { plan, warnings, .. } = loaded;
    let mut out = String::new();
    for warning in warnings {
        let _ = writeln!(out, "warning: {}", warning.format_with_file(file));
    }
    for line in plan.describe_redirect_urls() {
        let _ = writeln!(out, "{line}");
    }
    for pool in plan.rules.pools() {
        if let Some(name) = &pool.upstream {
            let _ = writeln!(out, "upstream {name}: {}", pluralize(pool.backends.len(), "backend"));
        }
    }
    let grouped = plan.rules.iter().flat_map(|rule| rule.upstream_groups());
    for (name, groups) in std::collections::BTreeMap::from_iter(grouped) {
        let _ = write!(out, "upstream {name}: groups");
        for group in groups {
            let upstream = group.pool.upstream.as_deref().unwrap_or_default();
            let _ = write!(out, " {upstream}={}", group.weight);
        }
        out.push('\n');
    }
    for rule in &plan.rules {
        let listen: Vec<_> = rule.listen_ranges.iter().map(ToString::to_string).collect();
        let backends = count_distinct(backends(rule));
        let name = &rule.name;
        let _ =
            write!(out, "rule {name}: {} → {}", listen.join(", "), pluralize(backends, "backend"));
        let cache_size = rule.http.as_ref().and_then(|http| http.cache_size);
        let cache = cache_size.map(|size| format!("cache ({} MiB)", size >> 20));
        let shared = rule.http.iter().flat_map(|http| &http.shared_limits);
        let shared = shared.map(|shared| {
            let limit = &shared.plan;
            let text = rate_limit_text(
                &limit.limit,
                &limit.clients,
                &rule.rates,
                "request",
                limit.value_name(),
            );
            format!("{text} shared as {}", limit.name)
        });
        for feature in features(rule).into_iter().chain(shared).chain(cache) {
            let _ = write!(out, "; {feature}");
        }
        out.push('\n');
    }
    if plan.cluster.as_ref().is_some_and(|cluster| cluster.shared_config) {
        out += "shared configuration: the rules in this file are used only until the first \
                `tidegate apply`\n";
    }
    for ip in &plan.floating_ips {
        let nodes: Vec<_> = ip.nodes.iter().map(ToString::to_string).collect();
        let nodes = if nodes.is_empty() { "any node".to_owned() } else { nodes.join(", ") };
        let group = ip.group.as_ref().map(|name| format!("; group `{name}`")).unwrap_or_default();
        let _ = writeln!(out, "floating IP {}: on {nodes}{group}", ip.address);
    }
    let listeners: usize = plan.rules.iter().map(|rule| rule.all_listeners().count()).sum();
    let cluster = match &plan.cluster {
        Some(cluster) => {
            format!("cluster `{}`, {}", cluster.label, pluralize(cluster.peers.len(), "seed"))
        }
        None => "no cluster".to_owned(),
    };
    let _ = write!(
        out,
        "{file} is valid: {}, {}, {cluster}, {} ({})",
        pluralize(plan.rules.len(), "rule"),
        pluralize(listeners, "listener"),
        pluralize(warnings.len(), "warning"),
        &plan.digest[..plan.digest.len().min(12)],
    );
    out
}

/// The rule's own backends and those of its routes.
fn backends(rule: &RuleSpec) -> impl Iterator<Item = &BackendPlan> {
    rule.pools().flat_map(|pool| &pool.backends)
}

/// Counts distinct addresses, so that a backend that several routes share counts once.
fn count_distinct<'a>(backends: impl Iterator<Item = &'a BackendPlan>) -> usize {
    backends.map(|backend| &backend.address).collect::<HashSet<_>>().len()
}

/// Features of a rule beyond its listeners and backends.
fn features(rule: &RuleSpec) -> Vec<String> {
    let mut features = Vec::new();
    if rule.udp.is_some() {
        features.push("UDP".to_owned());
    }
    if rule.forwarding.is_kernel() {
        features.push("kernel forwarding".to_owned());
    }
    if rule.forwarding.preserves_client_ip() {
        features.push("preserves client addresses".to_owned());
    }
    if let Some(http) = &rule.http {
        features.push(match http.routes.len() {
            0 => "HTTP".to_owned(),
            routes => format!("HTTP with {}", pluralize(routes, "route")),
        });
        if let Some(sticky) = &http.options.sticky {
            features.push(sticky_text(sticky));
        }
        if let Some(plan) = &http.options.compression {
            let names: Vec<_> = plan.encodings.iter().map(|encoding| encoding.name()).collect();
            features.push(format!("compression ({})", names.join(", ")));
        }
    }
    features.extend(rate_limit_texts(rule, &rule.rates));
    if rule.proxy_from.is_some() {
        features.push("accepts PROXY headers".to_owned());
    }
    if let Some(tls) = &rule.tls {
        features.push(client_tls_text(tls, rule.acme_names.len()));
    }
    if let Some(plaintext) = &rule.plaintext {
        let listen = Vec::from_iter(plaintext.listen.iter().map(ToString::to_string)).join(", ");
        features.push(match plaintext.action {
            PlaintextAction::Redirect(_) => format!("redirects plain HTTP on {listen}"),
            PlaintextAction::Serve => format!("serves plain HTTP on {listen}"),
        });
    }
    if rule.has_http3() {
        features.push("HTTP/3".to_owned());
    }
    if let Some(authorization) = &rule.authorization {
        features.push(authorization_text(authorization));
    }
    features.extend(backend_tls_text(rule));
    match rule.pool.send_proxy {
        Some(HeaderVersion::V1) => features.push("sends PROXY headers (v1)".to_owned()),
        Some(HeaderVersion::V2) => features.push("sends PROXY headers (v2)".to_owned()),
        None => {}
    }
    features
}

fn sticky_text(plan: &StickyPlan) -> String {
    match plan {
        StickyPlan::Client => "sticky sessions by client address".to_owned(),
        StickyPlan::Header(name) => format!("sticky sessions by {name}"),
        StickyPlan::Cookie(_) => "sticky sessions by cookie".to_owned(),
    }
}

/// Describes what each rate limit counts and the rate that it allows.
fn rate_limit_texts(rule: &RuleSpec, rates: &WrittenRates) -> Vec<String> {
    let unit = if rule.udp.is_some() { "flow" } else { "connection" };
    let connection_limits = rule
        .rate_limit
        .iter()
        .map(|limit| rate_limit_text(limit, &rule.limit_clients, rates, unit, None));
    let mut texts: Vec<String> = connection_limits.collect();
    if let Some(http) = &rule.http {
        let rule_limits = http.rate_limits.iter().map(|limit| (limit, String::new()));
        let route_limits = http.routes.iter().flat_map(|route| {
            let suffix = format!(" in route {}", route.name);
            route.rate_limits.iter().map(move |limit| (limit, suffix.clone()))
        });
        texts.extend(rule_limits.chain(route_limits).map(|(limit, suffix)| {
            rate_limit_text(&limit.limit, &limit.clients, rates, "request", limit.value_name())
                + &suffix
        }));
    }
    texts
}

/// Describes one rate limit for the summary. `unit` names what it counts, and `header`
/// names the value by which requests are counted, if any.
fn rate_limit_text(
    limit: &LimitPlan,
    clients: &ClientOptions,
    rates: &WrittenRates,
    unit: &str,
    header: Option<&str>,
) -> String {
    let rate = rates.text(limit.id);
    let detail = match limit.algorithm {
        Algorithm::TokenBucket(Quota { burst, .. }) => format!("burst {burst}"),
        Algorithm::FixedWindow { .. } => "fixed window".to_owned(),
    };
    let scope = match (header, limit.key) {
        (Some(header), _) => format!("for each {header}"),
        (None, LimitKey::Client) => match (clients.geo_key, clients.ipv4_prefix) {
            (Some(attribute), _) => format!("for each {}", attribute.name()),
            (None, Some(length)) => format!("for each /{length} subnet"),
            (None, None) => "for each client".to_owned(),
        },
        (None, LimitKey::Identity) => "for each identity".to_owned(),
        (None, LimitKey::Rule) => "for all clients together".to_owned(),
    };
    let shadow = if limit.shadow { " (shadow mode)" } else { "" };
    format!("{unit} rate limit {rate} ({detail}) {scope}{shadow}")
}

/// Describes a rule's TLS for clients, such as "TLS termination (2 certificates)". `acme_names` is
/// the number of names with automatic certificates.
fn client_tls_text(tls: &TlsPlan, acme_names: usize) -> String {
    let (mode, mut details) = match &tls.mode {
        TlsMode::Passthrough => ("TLS passthrough", Vec::new()),
        TlsMode::Terminate(plan) => {
            let counts =
                [(plan.certificates.len(), "certificate"), (acme_names, "ACME certificate")];
            let counts = counts.into_iter().filter(|(count, _)| *count > 0);
            let mut details: Vec<_> = counts.map(|(count, noun)| pluralize(count, noun)).collect();
            details.extend(plan.clients.as_ref().map(|clients| match clients.required {
                true => "client certificate required".to_owned(),
                false => "client certificate optional".to_owned(),
            }));
            ("TLS termination", details)
        }
    };
    if !tls.routes.is_empty() {
        details.push(pluralize(tls.routes.len(), "route"));
    }
    if details.is_empty() { mode.to_owned() } else { format!("{mode} ({})", details.join(", ")) }
}

fn authorization_text(authorization: &AuthorizationPlan) -> String {
    let default_action = match authorization.default {
        Permission::Allow => "allowed",
        Permission::Deny => "denied",
    };
    format!(
        "{}, other clients are {default_action}",
        pluralize(authorization.rules.len(), "authorization rule")
    )
}

/// Describes how many of the rule's backends use TLS and how many are not verified. Returns
/// `None` if none use TLS.
fn backend_tls_text(rule: &RuleSpec) -> Option<String> {
    let total = count_distinct(backends(rule));
    // A shared backend counts as encrypted or verified only if it is on every route.
    let encrypted = total - count_distinct(backends(rule).filter(|backend| backend.tls.is_none()));
    let is_unverified = |backend: &&BackendPlan| {
        backend.tls.as_ref().is_some_and(|tls| tls.trust == Trust::Anybody)
    };
    let unverified = count_distinct(backends(rule).filter(is_unverified));
    let text = match (encrypted, total) {
        (0, _) if unverified == 0 => return None,
        (count, total) if count == total => "TLS to the backends".to_owned(),
        (count, total) => format!("TLS to {count} of {total} backends"),
    };
    Some(match unverified {
        0 => text,
        count if count == encrypted => format!("{text}, NOT VERIFIED"),
        count => format!("{text}, {count} NOT VERIFIED"),
    })
}
