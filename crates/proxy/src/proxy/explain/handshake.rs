//! Predicts the result of a TLS handshake.

use super::report::{DryRun, Explanation};
use crate::base::time;
use crate::net::tls::{Terminator, TlsMode};
use crate::proxy::outcome::Reason;
use crate::proxy::rule::Rule;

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
    if !run.uses_tls {
        out.note("the rule expects TLS; use an https:// URL");
        return Err(Reason::NotTls);
    }
    let Some((plan, terminator)) = plan.zip(tls.terminator.as_ref()) else {
        out.tls = Some("passthrough; the backend presents the certificate".to_owned());
        return Ok(());
    };
    if !run.has_substitute_keys && !terminator.accepts_name(run.server_name.as_deref()) {
        out.tls = Some("no certificate matches the server name, and strict_sni is set".to_owned());
        return Err(Reason::NoRoute);
    }
    out.tls = Some(describe_certificate(rule, terminator, run));
    let protocol = plan.alpn.iter().find(|protocol| run.alpn.contains(protocol));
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

fn describe_certificate(rule: &Rule, terminator: &Terminator, run: &DryRun) -> String {
    if run.has_substitute_keys {
        return "terminated; the certificate is unknown, because key files are missing".to_owned();
    }
    let name = run.server_name.as_deref();
    let certificate = terminator.certificate_for(name, run.server_address);
    let covers = |pattern: &String| match (name, pattern.strip_prefix("*.")) {
        (None, _) => pattern.parse().ok() == run.server_address,
        (Some(name), None) => pattern.eq_ignore_ascii_case(name),
        (Some(name), Some(domain)) => {
            name.split_once('.').is_some_and(|(_, parent)| parent.eq_ignore_ascii_case(domain))
        }
    };
    let is_covered = certificate.as_ref().is_some_and(|info| info.identity.dns.iter().any(covers));
    let managed = rule.plan.acme_names.iter().find(|pattern| covers(pattern));
    if let Some(managed) = managed.filter(|_| !run.is_live && !is_covered) {
        return format!("ACME certificate for {managed}");
    }
    let Some(info) = certificate else { return "no certificate covers this host".to_owned() };
    let names = match info.identity.dns.is_empty() {
        true => info.subject,
        false => info.identity.dns.join(", "),
    };
    let tense = if info.not_after_ms < time::unix_ms() { "expired" } else { "expires" };
    let warning = if is_covered || name.is_none() { "" } else { "; it does not cover this host" };
    format!("certificate for {names}, {tense} {}{warning}", time::rfc3339(info.not_after_ms))
}
