//! Predicts the result of a TLS handshake.

use tidegate_base::common::time;
use tidegate_net::tls::{ServedPlan, Terminator, TlsMode, TlsRoute};

use super::report::{DryRun, Explanation};
use crate::outcome::Reason;
use crate::rule::Rule;

/// Describes the handshake, and leaves only the negotiated protocol and identity in `run`.
///
/// # Errors
/// The handshake would fail.
pub(super) fn negotiate(
    rule: &Rule,
    run: &mut DryRun,
    out: &mut Explanation,
) -> Result<(), Reason> {
    let plan = match rule.plan.tls.as_ref().map(|tls| &tls.mode) {
        Some(TlsMode::Terminate(plan)) => Some(plan),
        _ => None,
    };
    let clients = plan.and_then(|plan| plan.clients.as_ref());
    if clients.is_none() && run.identity.take().is_some() {
        out.note("the identity is ignored, because the rule requests no client certificate");
    }
    let Some(tls) = &rule.tls else { return Ok(()) };
    if !run.uses_tls && tls.routes_plaintext() {
        (run.server_name, run.alpn) = (None, vec![TlsRoute::NOT_TLS.into()]);
        return Ok(());
    }
    if !run.uses_tls {
        out.note("the rule expects TLS; use an https:// URL");
        return Err(Reason::NotTls);
    }
    let Some((plan, terminator)) = plan.zip(tls.terminator.as_ref()) else {
        out.tls = Some("passthrough; the backend presents the certificate".to_owned());
        return Ok(());
    };
    let is_missing = |served: &&ServedPlan| run.is_substitute(&served.certificate.files.cert);
    let missing = Vec::from_iter(plan.certificates.iter().filter(is_missing));
    let may_order = rule.plan.acme_on_demand && run.server_name.is_some();
    if !may_order && !terminator.accepts_name(run.server_name.as_deref()) {
        if !may_cover_name(&missing, run) {
            out.tls = Some("no certificate matches the server name, and strict_sni is set".into());
            return Err(Reason::NoRoute);
        }
        out.note("assumes that strict_sni allows the name, which a missing certificate may cover");
    }
    out.tls = Some(describe_certificate(rule, terminator, &missing, run));
    let http3 = rule.plan.has_http3().then(|| b"h3".to_vec());
    let protocol = http3.iter().chain(&plan.alpn).find(|protocol| run.alpn.contains(protocol));
    if protocol.is_none() && !plan.alpn.is_empty() && !run.alpn.is_empty() {
        out.note("the client offers none of the rule's ALPN protocols");
        return Err(Reason::TlsIncompatible);
    }
    run.alpn = protocol.into_iter().cloned().collect();
    if clients.is_some_and(|clients| clients.required) && run.identity.is_none() {
        out.note("the rule requires a client certificate; name its subject with --identity");
        return Err(Reason::TlsNoCertificate);
    }
    Ok(())
}

/// Whether the server name could be among the unknown names of the `missing` certificates.
fn may_cover_name(missing: &[&ServedPlan], run: &DryRun) -> bool {
    run.server_name.is_some() && missing.iter().any(|served| served.server_name.is_none())
}

/// Describes the certificate that the client of `run` would receive. `missing` lists the configured
/// certificates whose files do not exist on this host.
fn describe_certificate(
    rule: &Rule,
    terminator: &Terminator,
    missing: &[&ServedPlan],
    run: &DryRun,
) -> String {
    let name = run.server_name.as_deref();
    let certificate = terminator.certificate_for(name, run.server_address);
    let is_covered = match &certificate {
        Some(info) => info.identity.dns.iter().any(|pattern| covers_server(pattern, run)),
        None => false,
    };
    if !run.is_live
        && !is_covered
        && let Some(managed) = rule.plan.acme_names.iter().find(|name| covers_server(name, run))
    {
        return format!("ACME certificate for {managed}");
    }
    if rule.plan.acme_on_demand && !is_covered && name.is_some() {
        return "on-demand certificate, if `ask` approves the name".to_owned();
    }
    let Some(info) = certificate else { return "no certificate covers this host".to_owned() };
    let is_missing = missing.iter().any(|served| served.certificate.facts.serial == info.serial);
    if is_missing || !is_covered && may_cover_name(missing, run) {
        return "terminated; the certificate is unknown, because a file is missing".to_owned();
    }
    let names =
        if info.identity.dns.is_empty() { info.subject } else { info.identity.dns.join(", ") };
    let tense = if info.not_after_ms < time::unix_ms() { "expired" } else { "expires" };
    let warning = if is_covered || name.is_none() { "" } else { "; it does not cover this host" };
    format!("certificate for {names}, {tense} {}{warning}", time::rfc3339(info.not_after_ms))
}

/// Whether the certificate name `pattern` covers the server name of `run` or, without one, its
/// server address.
fn covers_server(pattern: &str, run: &DryRun) -> bool {
    let Some(name) = run.server_name.as_deref() else {
        return pattern.parse().ok() == run.server_address;
    };
    let Some(domain) = pattern.strip_prefix("*.") else {
        return pattern.eq_ignore_ascii_case(name);
    };
    // A wildcard stands for exactly one label.
    name.split_once('.').is_some_and(|(_, parent)| parent.eq_ignore_ascii_case(domain))
}
