//! Builds the issuer of one `tls.acme` section, and checks that the CA can reach its challenges.

use std::net::IpAddr;

use tidegate_acme::{ChallengeKind, DnsPlan, EabPlan, IssuerPlan, Secret};
use tidegate_net::tls::{CaPurpose, TlsMode, TlsPlan};
use tidegate_proxy::RuleSpec;

use crate::file::{self, ChallengeType};
use crate::schema::acme::{decode_key, directory_url};
use crate::validate::Diagnostics;

/// The listeners that can respond to challenges.
#[derive(Default)]
pub(super) struct Listeners {
    /// An HTTP listener without TLS exists. Port 80 may be forwarded to it.
    has_plain_http: bool,
    has_http_on_80: bool,
    has_tls_on_443: bool,
}

impl Listeners {
    /// Records which ACME challenges the listeners of `rules` can respond to.
    pub(super) fn new(rules: &[(usize, RuleSpec)]) -> Listeners {
        let mut listeners = Listeners::default();
        for (_, rule) in rules {
            let has_port = |port| rule.listen.iter().any(|address| address.port() == port);
            match &rule.tls {
                None if rule.http.is_some() => {
                    listeners.has_plain_http = true;
                    listeners.has_http_on_80 |= has_port(80);
                }
                Some(TlsPlan { mode: TlsMode::Terminate(_), .. }) => {
                    listeners.has_tls_on_443 |= has_port(443);
                }
                _ => {}
            }
            listeners.has_plain_http |= rule.plaintext.is_some();
            listeners.has_http_on_80 |=
                rule.plaintext_listeners().any(|address| address.port() == 80);
        }
        listeners
    }

    /// Warns if the CA must connect to validate one of `names`, but no rule has the port it uses.
    pub(super) fn check(
        &self,
        issuer: &IssuerPlan,
        names: &[String],
        field: &str,
        diagnostics: &mut Diagnostics<'_>,
    ) {
        let has_address = || names.iter().any(|name| name.parse::<IpAddr>().is_ok());
        let mut missing = Vec::new();
        // One usable challenge is enough. DNS needs no listener, but cannot validate IP addresses.
        for challenge in &issuer.challenges {
            match challenge {
                ChallengeKind::Http01 if self.has_http_on_80 => return,
                ChallengeKind::TlsAlpn01 if self.has_tls_on_443 => return,
                ChallengeKind::Dns01 if !has_address() => return,
                ChallengeKind::Http01 => missing.push("serves plain HTTP on port 80"),
                ChallengeKind::TlsAlpn01 => missing.push("terminates TLS on port 443"),
                ChallengeKind::Dns01 => {}
            }
        }
        let message = format!(
            "the CA may be unable to validate the names, because no rule {}",
            missing.join(" or ")
        );
        let hint = "listen on that port, forward it to such a rule, or add `dns:`";
        diagnostics.warn(field, message, hint);
    }
}

/// Builds the issuer. Returns `None` if one of its settings is invalid, which has been reported.
pub(super) fn plan(
    acme: &file::Acme,
    dns: Option<DnsPlan>,
    listeners: &Listeners,
    field: &str,
    diagnostics: &mut Diagnostics<'_>,
) -> Option<IssuerPlan> {
    let ca = match &acme.ca {
        Some(file) => {
            Some(diagnostics.ca_certificates(&format!("{field}.ca"), file, CaPurpose::Servers)?)
        }
        None if diagnostics.system_roots() == 0 => {
            let message = "this host has no trusted CAs, so the directory cannot be verified";
            diagnostics.warn(field, message, "set `ca:`, or install ca-certificates");
            None
        }
        None => None,
    };
    let keys = ["directory", "ca", "email", "profile", "challenges", "eab", "dns"];
    if keys.iter().any(|key| diagnostics.positions.is_rejected(&format!("{field}.{key}"))) {
        return None;
    }
    Some(IssuerPlan {
        directory: directory_url(&acme.directory).ok()?,
        ca,
        email: acme.email.clone(),
        profile: acme.profile.clone(),
        eab: match &acme.eab {
            Some(eab) => Some(EabPlan { key_id: eab.key_id.clone()?, key: key(eab.key.as_ref())? }),
            None => None,
        },
        dns: match &acme.dns {
            Some(_) => Some(dns?),
            None => None,
        },
        challenges: challenges(acme, listeners, field, diagnostics),
    })
}

/// Decodes a Base64 key for external account binding or TSIG. Returns `None` if it is absent or
/// invalid.
pub(super) fn key(text: Option<&String>) -> Option<Secret> {
    decode_key(text?).map(Secret::new)
}

/// The challenge types to attempt. The default omits types that cannot succeed, because CAs limit
/// failed validations.
fn challenges(
    acme: &file::Acme,
    listeners: &Listeners,
    field: &str,
    diagnostics: &mut Diagnostics<'_>,
) -> Vec<ChallengeKind> {
    let Some(written) = &acme.challenges else {
        let dns = acme.dns.is_some().then_some(ChallengeKind::Dns01);
        let http = listeners.has_plain_http.then_some(ChallengeKind::Http01);
        return dns.into_iter().chain(http).chain([ChallengeKind::TlsAlpn01]).collect();
    };
    let mut kinds = Vec::new();
    for (index, challenge) in written.iter().enumerate() {
        let kind = match challenge {
            Some(ChallengeType::Http) => ChallengeKind::Http01,
            Some(ChallengeType::TlsAlpn) => ChallengeKind::TlsAlpn01,
            Some(ChallengeType::Dns) => ChallengeKind::Dns01,
            None => continue,
        };
        let field = format!("{field}.challenges[{index}]");
        if kinds.contains(&kind) {
            diagnostics.error(&field, format!("`{kind}` appears twice"), "remove one of them");
            continue;
        }
        if kind == ChallengeKind::Dns01 && acme.dns.is_none() {
            diagnostics.error(&field, "`dns-01` requires `dns`", "add `dns:`, or remove it");
        }
        if kind == ChallengeKind::Http01 && !listeners.has_plain_http {
            let message = "`http-01` requires `tls.plaintext` or an HTTP rule without `tls`";
            diagnostics.warn(&field, message, "add either on port 80, or remove it");
        }
        kinds.push(kind);
    }
    if acme.dns.is_some() && !kinds.contains(&ChallengeKind::Dns01) {
        let message = "has no effect, because `challenges` does not contain `dns-01`";
        diagnostics.warn(&format!("{field}.dns"), message, "add `dns-01`, or remove this section");
    }
    kinds
}
