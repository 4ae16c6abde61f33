use super::*;
use crate::acme::{FailureKind, FailureStatus};

const HOUR_MS: u64 = 3_600_000;
/// 2027-01-01T00:00:00Z.
pub(crate) const START_MS: u64 = 1_798_761_600_000;

/// A name with a 144-hour certificate that was issued at `START_MS`.
pub(crate) fn issued(name: &str) -> CertificateStatus {
    let served = ServedCertificate {
        serial: "0a".to_owned(),
        not_before_ms: START_MS,
        not_after_ms: START_MS + 144 * HOUR_MS,
        renew_at_ms: START_MS + 96 * HOUR_MS,
        renewal_source: RenewalSource::Lifetime,
        ordered_by: "lb1".to_owned(),
    };
    CertificateStatus { certificate: Some(served), ..placeholder(name) }
}

pub(crate) fn placeholder(name: &str) -> CertificateStatus {
    CertificateStatus {
        name: name.to_owned(),
        directory: "https://ca.test/dir".to_owned(),
        certificate: None,
        is_ordering: false,
        failure: None,
    }
}

/// Adds two failures, with a retry 97 hours after `START_MS`.
pub(crate) fn failing(status: CertificateStatus, message: &str) -> CertificateStatus {
    let failure = FailureStatus {
        kind: FailureKind::Validation,
        message: message.to_owned(),
        count: 2,
        at_ms: START_MS + 96 * HOUR_MS,
        retry_at_ms: START_MS + 97 * HOUR_MS,
    };
    CertificateStatus { failure: Some(failure), ..status }
}

/// Describes the names of the rule `site`, `hours` after `START_MS`.
pub(crate) fn describe(statuses: Vec<CertificateStatus>, hours: u64) -> Vec<Certificate> {
    let names: Vec<String> = statuses.iter().map(|status| status.name.clone()).collect();
    let rule = RuleName::from("site");
    let names_by_rule = BTreeMap::from([(&rule, names.as_slice())]);
    acme_certificates(statuses, names_by_rule, START_MS + hours * HOUR_MS)
}

fn problems(statuses: Vec<CertificateStatus>, hours: u64) -> Vec<(bool, String)> {
    let problems = acme_status(&describe(statuses, hours)).unwrap().problems;
    problems.into_iter().map(|problem| (problem.critical, problem.text)).collect()
}

#[test]
fn certificate_that_is_renewed_on_schedule_has_no_problem() {
    assert_eq!(acme_status(&[]), None);
    for hours in [0, 96, 100] {
        assert_eq!(problems(vec![issued("a.test")], hours), []);
    }
    let mut late_window = issued("a.test");
    late_window.certificate.as_mut().unwrap().renew_at_ms = START_MS + 120 * HOUR_MS;
    assert_eq!(problems(vec![late_window.clone()], 119), []);
    assert_eq!(problems(vec![late_window], 121).len(), 1);
}

#[test]
fn placeholder_is_critical_once_its_order_fails() {
    let text =
        "rule site serves a self-signed placeholder for a.test until the CA issues a certificate";
    assert_eq!(problems(vec![placeholder("a.test")], 0), [(false, text.to_owned())]);
    assert_eq!(
        problems(vec![failing(placeholder("a.test"), "no\u{1b}[2J")], 0),
        [(true, text.to_owned()), (false, "the order for a.test failed: no\\u{1b}[2J".to_owned())]
    );
}

#[test]
fn failed_renewal_becomes_a_warning_and_then_critical() {
    let at = |hours| problems(vec![failing(issued("a.test"), "no")], hours);
    assert_eq!(at(97), [(false, "the order for a.test failed: no".to_owned())]);
    let expiring = "the certificate for a.test expires on 2027-01-07, in 4 hours";
    assert_eq!(at(140)[0], (false, expiring.to_owned()));
    let expired = "the certificate for a.test expired on 2027-01-07, and is no longer trusted";
    assert_eq!(at(144)[0], (true, expired.to_owned()));
}

#[test]
fn summary_stays_small_with_many_names() {
    let status = |index: u32| {
        let name = format!("n{index:03}.test");
        let status = if index < 500 { issued(&name) } else { placeholder(&name) };
        failing(status, &format!("error {index} {}", "x".repeat(5000)))
    };
    let summary = acme_status(&describe((0..1000).map(status).collect(), 140)).unwrap();
    assert_eq!((summary.names, summary.placeholders), (1000, 500));
    let counts: Vec<_> = summary.problems.iter().map(|problem| problem.count).collect();
    assert_eq!(counts, [500, 500, 1000]);
    let start = "the orders for n000.test, n001.test, n002.test and 997 more failed. The error for \
                 n500.test: error 500 x";
    assert!(summary.problems[2].text.starts_with(start), "{}", summary.problems[2].text);
    assert!(serde_json::to_string(&summary).unwrap().len() < 2000);
}
