//! Describes certificates for the admin API, and summarizes the problems of the ACME names.

#[cfg(any(test, feature = "testing"))]
pub mod fixtures;
pub mod names;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::PathBuf;

use tidegate_acme::{CertificateStatus, RenewalSource, ServedCertificate};
use tidegate_base::common::text::printable;
use tidegate_base::common::{RuleName, time};
use tidegate_net::tls::{Expiring, ExpiringKind};

use crate::api_types::{
    AcmeProblem, AcmeProblemKind, AcmeStatus, Certificate, CertificateSource, CertificateState,
    OrderError,
};
use crate::humanize::short_list;

/// Maximum length of the CA's error in a summary, in characters.
const MAX_ERROR_CHARS: usize = 600;

/// Describes a certificate or CA from a file. Returns `None` for a CRL or an OCSP response.
pub fn file_certificate(item: Expiring, rules: Vec<String>, now_ms: u64) -> Option<Certificate> {
    let source = match item.kind {
        ExpiringKind::Certificate => CertificateSource::File,
        ExpiringKind::Authority => CertificateSource::CaFile,
        ExpiringKind::RevocationList | ExpiringKind::OcspResponse => return None,
    };
    let (dated, location) = (with_validity(&item, now_ms), item.file.display().to_string());
    Some(Certificate { name: item.name, source, location, rules, ..dated })
}

/// Describes the certificate of each ACME name.
pub fn acme_certificates(
    statuses: Vec<CertificateStatus>,
    names_by_rule: BTreeMap<&RuleName, &[String]>,
    now_ms: u64,
) -> Vec<Certificate> {
    let mut rules: HashMap<&str, Vec<String>> = HashMap::new();
    for (rule, names) in names_by_rule {
        for name in names {
            rules.entry(name.as_str()).or_default().push(rule.to_string());
        }
    }
    let describe = |status: CertificateStatus| {
        let rules = rules.remove(status.name.as_str()).unwrap_or_default();
        acme_certificate(status, rules, now_ms)
    };
    statuses.into_iter().map(describe).collect()
}

/// Summarizes the ACME `certificates`. Returns `None` if there are none.
pub fn acme_status(certificates: &[Certificate]) -> Option<AcmeStatus> {
    if certificates.is_empty() {
        return None;
    }
    let in_state = |state: CertificateState| -> Vec<&Certificate> {
        certificates.iter().filter(|certificate| certificate.state == state).collect()
    };
    let mut placeholders = in_state(CertificateState::Placeholder);
    placeholders.retain(|certificate| !certificate.fallback);
    let mut failures: BTreeMap<&str, Vec<(&Certificate, &OrderError)>> = BTreeMap::new();
    for certificate in certificates {
        if let Some(error) = &certificate.error {
            failures.entry(&error.reason).or_default().push((certificate, error));
        }
    }
    let mut problems = Vec::new();
    problems.extend(placeholder_problem(&placeholders));
    problems.extend(expiry_problem(AcmeProblemKind::Expired, &in_state(CertificateState::Expired)));
    problems
        .extend(expiry_problem(AcmeProblemKind::Expiring, &in_state(CertificateState::Expiring)));
    for group in failures.values() {
        problems.extend(failure_problem(group));
    }
    Some(AcmeStatus {
        names: certificates.len(),
        placeholders: placeholders.len(),
        problems,
        on_demand: None,
    })
}

/// Describes the certificate of one ACME name, which `rules` serve.
pub fn acme_certificate(status: CertificateStatus, rules: Vec<String>, now_ms: u64) -> Certificate {
    let next_order_ms = status.next_order_ms();
    let renewal_source = match (&status.failure, &status.certificate) {
        // After a failed order, the next order is a retry, whatever started the first attempt.
        (Some(_), _) => Some("retry"),
        (None, Some(served)) => Some(match served.renewal_source {
            RenewalSource::Lifetime => "lifetime",
            RenewalSource::Ca => "ca",
            RenewalSource::Operator => "operator",
        }),
        (None, None) => None,
    };
    let dated = match &status.certificate {
        None => Certificate { state: CertificateState::Placeholder, ..Certificate::default() },
        Some(served) => issued_certificate(served, status.failure.is_some(), now_ms),
    };
    Certificate {
        name: status.name,
        source: CertificateSource::Acme,
        location: status.directory,
        rules,
        next_renewal: next_order_ms.map(time::rfc3339),
        next_renewal_s: next_order_ms.map(|ms| ms as f64 / 1000.0),
        renewal_source: renewal_source.map(str::to_owned),
        ordering: status.is_ordering,
        error: status.failure.map(|failure| OrderError {
            reason: failure.kind.label().to_owned(),
            message: failure.message,
            attempts: failure.count,
            at: time::rfc3339(failure.at_ms),
        }),
        ..dated
    }
}

/// Describes the validity of an issued ACME certificate. `has_failed` says whether the latest order
/// failed. There is no expiry warning while renewal is still on schedule.
fn issued_certificate(served: &ServedCertificate, has_failed: bool, now_ms: u64) -> Certificate {
    let validity = Expiring {
        kind: ExpiringKind::Certificate,
        file: PathBuf::new(),
        name: String::new(),
        serial: served.serial.clone(),
        from_ms: served.not_before_ms,
        until_ms: served.not_after_ms,
    };
    let mut certificate = with_validity(&validity, now_ms);
    certificate.ordered_by = Some(served.ordered_by.clone());
    // The CA may suggest a renewal time within the warning period.
    let is_on_schedule = !has_failed && now_ms < served.renew_at_ms;
    if certificate.state == CertificateState::Expiring && is_on_schedule {
        (certificate.state, certificate.warning) = (CertificateState::Valid, None);
    }
    certificate
}

/// Returns a certificate with only the fields that follow from the validity period.
fn with_validity(item: &Expiring, now_ms: u64) -> Certificate {
    let warning = item.trouble(now_ms);
    let state = match warning {
        None => CertificateState::Valid,
        Some(_) if item.until_ms <= now_ms => CertificateState::Expired,
        Some(_) if now_ms < item.from_ms => CertificateState::NotYetValid,
        Some(_) => CertificateState::Expiring,
    };
    Certificate {
        state,
        serial: Some(item.serial.clone()),
        not_before: Some(time::rfc3339(item.from_ms)),
        expires: Some(time::rfc3339(item.until_ms)),
        expires_s: Some(item.until_ms as f64 / 1000.0),
        warning,
        ..Certificate::default()
    }
}

/// Reports the names in `group`, which still use a self-signed placeholder. The problem is critical
/// once an order for any of them has failed. Returns `None` for an empty group.
fn placeholder_problem(group: &[&Certificate]) -> Option<AcmeProblem> {
    let rules: BTreeSet<&str> =
        group.iter().flat_map(|certificate| &certificate.rules).map(String::as_str).collect();
    let (noun, verb) = if rules.len() == 1 { ("rule", "serves") } else { ("rules", "serve") };
    let (rules, names) = (short_list(rules), short_list(group.iter().map(|c| c.name.as_str())));
    (!group.is_empty()).then(|| AcmeProblem {
        kind: AcmeProblemKind::Placeholder,
        count: group.len(),
        critical: group.iter().any(|certificate| certificate.error.is_some()),
        text: format!(
            "{noun} {rules} {verb} a self-signed placeholder for {names} until the CA issues a \
             certificate"
        ),
    })
}

/// Reports a group of expired or expiring certificates as one problem. The text describes the
/// certificate that expires first, and lists the others. Returns `None` for an empty group.
fn expiry_problem(kind: AcmeProblemKind, group: &[&Certificate]) -> Option<AcmeProblem> {
    let first = group.iter().min_by(|left, right| left.expires.cmp(&right.expires))?;
    let mut text = format!("the certificate for {} {}", first.name, first.warning.as_ref()?);
    if group.len() > 1 {
        let others = group.iter().map(|c| c.name.as_str()).filter(|name| *name != first.name);
        text += &format!("; also {}: {}", first.state.label(), short_list(others));
    }
    Some(AcmeProblem { kind, count: group.len(), critical: kind == AcmeProblemKind::Expired, text })
}

/// Describes failures of one class, with the error of the name that is closest to an outage. That
/// choice is stable, so the text does not change with every retry.
fn failure_problem(group: &[(&Certificate, &OrderError)]) -> Option<AcmeProblem> {
    // `None` sorts before every date, so a name without a certificate is selected first.
    let (example, error) =
        group.iter().max_by_key(|(c, _)| Reverse((c.expires.as_deref(), c.name.as_str())))?;
    let message = printable(&error.message, MAX_ERROR_CHARS);
    let text = match group {
        [_] => format!("the order for {} failed: {message}", example.name),
        _ => {
            let names = short_list(group.iter().map(|(c, _)| c.name.as_str()));
            format!("the orders for {names} failed. The error for {}: {message}", example.name)
        }
    };
    Some(AcmeProblem {
        kind: AcmeProblemKind::OrderFailed,
        count: group.len(),
        critical: false,
        text,
    })
}
