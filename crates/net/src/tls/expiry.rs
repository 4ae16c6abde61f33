//! Expiry warnings for certificates, CAs, CRLs and OCSP responses.

use std::path::PathBuf;

use tidegate_base::common::text::phrases::pluralize;
use tidegate_base::common::time;

const MINUTE_MS: u64 = 60 * 1000;
const HOUR_MS: u64 = 60 * MINUTE_MS;
const DAY_MS: u64 = 24 * HOUR_MS;
/// How long before expiry a long-lived certificate is reported, to leave time for renewal.
const MAX_WARNING_PERIOD_MS: u64 = 14 * DAY_MS;

/// The validity period of a certificate, CRL or OCSP response in use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expiring {
    /// The kind of item.
    pub kind: ExpiringKind,
    /// The file that it was loaded from.
    pub file: PathBuf,
    /// The name of the certificate's subject, or of the CRL's issuer.
    pub name: String,
    /// The certificate's serial number in hexadecimal. Empty for a CRL.
    pub serial: String,
    /// Start of the validity period, in Unix milliseconds.
    pub from_ms: u64,
    /// End of the validity period, in Unix milliseconds.
    pub until_ms: u64,
}

/// The kinds of items that expire.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum ExpiringKind {
    /// A leaf or intermediate certificate that is presented to peers.
    Certificate,
    /// A trusted CA certificate.
    Authority,
    /// A CRL, which expires at its `nextUpdate`.
    RevocationList,
    /// An OCSP response, which expires at its `nextUpdate`.
    OcspResponse,
}

impl ExpiringKind {
    /// Returns the metric label.
    pub fn label(self) -> &'static str {
        match self {
            ExpiringKind::Certificate => "certificate",
            ExpiringKind::Authority => "authority",
            ExpiringKind::RevocationList => "revocation_list",
            ExpiringKind::OcspResponse => "ocsp_response",
        }
    }
}

impl Expiring {
    /// Describes the item as the subject of a sentence.
    pub fn subject(&self) -> String {
        let (file, name) = (self.file.display(), &self.name);
        match self.kind {
            ExpiringKind::Certificate => format!("the certificate {file}"),
            ExpiringKind::Authority => format!("the CA certificate `{name}` in {file}"),
            ExpiringKind::RevocationList => format!("the revocation list of `{name}` in {file}"),
            ExpiringKind::OcspResponse => format!("the OCSP response {file}"),
        }
    }

    /// Like [`Expiring::subject`], but also names a certificate, to distinguish an intermediate
    /// from the leaf in the same file.
    pub fn named_subject(&self) -> String {
        match self.kind {
            ExpiringKind::Certificate => {
                format!("the certificate `{}` in {}", self.name, self.file.display())
            }
            _ => self.subject(),
        }
    }

    /// Describes a validity problem at `now_ms` and its consequence, if there is one. Certificates
    /// are reported when less than 14 days and less than a quarter of their lifetime remain. CRLs
    /// and OCSP responses are short-lived, so they get no advance warning.
    pub fn trouble(&self, now_ms: u64) -> Option<String> {
        let format_date = |ms| time::rfc3339(ms)[..10].to_owned();
        let (from, until) = (self.from_ms, self.until_ms);
        let warns_early = matches!(self.kind, ExpiringKind::Certificate | ExpiringKind::Authority);
        if until <= now_ms {
            let consequence = match self.kind {
                ExpiringKind::Certificate => "is no longer trusted",
                ExpiringKind::Authority => "is no longer trusted for client certificates",
                ExpiringKind::RevocationList => {
                    "admits its issuer's clients only within `client_crl_max_stale`"
                }
                ExpiringKind::OcspResponse => "is no longer stapled",
            };
            Some(format!("expired on {}, and {consequence}", format_date(until)))
        } else if from > now_ms {
            Some(format!("is not valid before {}", format_date(from)))
        } else if warns_early && until - now_ms < warning_period_ms(until - from) {
            Some(format!("expires on {}, in {}", format_date(until), format_span(until - now_ms)))
        } else {
            None
        }
    }

    /// Returns a hint on how to fix the problem.
    pub fn remedy(&self) -> &'static str {
        match self.kind {
            ExpiringKind::Certificate => "renew the certificate and overwrite the file",
            ExpiringKind::Authority => {
                "reissue its certificates from a new CA, then replace it with the new CA certificate"
            }
            ExpiringKind::RevocationList | ExpiringKind::OcspResponse => {
                "fetch a current version and overwrite the file"
            }
        }
    }
}

/// Certificates are normally renewed with a third of their lifetime left, so a warning at a quarter
/// means that the renewal is overdue.
fn warning_period_ms(lifetime_ms: u64) -> u64 {
    (lifetime_ms / 4).min(MAX_WARNING_PERIOD_MS)
}

/// Formats a duration in its largest unit, rounded down.
fn format_span(ms: u64) -> String {
    let (count, unit) = match ms {
        DAY_MS.. => (ms / DAY_MS, "day"),
        HOUR_MS.. => (ms / HOUR_MS, "hour"),
        MINUTE_MS.. => (ms / MINUTE_MS, "minute"),
        _ => (ms / 1000, "second"),
    };
    pluralize(count, unit)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expiring(kind: ExpiringKind) -> Expiring {
        Expiring {
            kind,
            file: PathBuf::from("file"),
            name: String::new(),
            serial: String::new(),
            from_ms: 1_000 * DAY_MS,
            until_ms: 1_100 * DAY_MS,
        }
    }

    #[test]
    fn reports_expiring_expired_and_not_yet_valid_certificates() {
        let certificate = expiring(ExpiringKind::Certificate);
        let problem_at = |ms| certificate.trouble(ms);
        assert_eq!(problem_at(1_050 * DAY_MS), None);
        assert_eq!(problem_at(1_086 * DAY_MS), None);
        let soon = problem_at(1_086 * DAY_MS + 1);
        assert_eq!(soon.as_deref(), Some("expires on 1973-01-05, in 13 days"));
        let expired = problem_at(1_100 * DAY_MS);
        assert_eq!(expired.as_deref(), Some("expired on 1973-01-05, and is no longer trusted"));
        let early = problem_at(999 * DAY_MS);
        assert_eq!(early.as_deref(), Some("is not valid before 1972-09-27"));
    }

    #[test]
    fn warning_period_follows_the_lifetime() {
        for (lifetime, period, text) in [
            (60_000, 15_000, "in 14 seconds"),
            (HOUR_MS, 15 * MINUTE_MS, "in 14 minutes"),
            (DAY_MS, 6 * HOUR_MS, "in 5 hours"),
            (160 * HOUR_MS, 40 * HOUR_MS, "in 1 day"),
            (45 * DAY_MS, 270 * HOUR_MS, "in 11 days"),
            (64 * DAY_MS, 14 * DAY_MS, "in 13 days"),
            (398 * DAY_MS, 14 * DAY_MS, "in 13 days"),
        ] {
            let mut certificate = expiring(ExpiringKind::Certificate);
            certificate.from_ms = certificate.until_ms - lifetime;
            let with_left = |ms| certificate.trouble(certificate.until_ms - ms);
            assert_eq!(with_left(lifetime), None, "new");
            assert_eq!(with_left(lifetime / 3), None, "due for renewal");
            assert_eq!(with_left(period), None);
            assert!(with_left(period - 1).unwrap().ends_with(text), "{:?}", with_left(period - 1));
        }
    }

    #[test]
    fn crls_and_ocsp_responses_are_reported_only_after_expiry() {
        for (kind, consequence) in [
            (ExpiringKind::RevocationList, "client_crl_max_stale"),
            (ExpiringKind::OcspResponse, "no longer stapled"),
            (ExpiringKind::Authority, "no longer trusted for client"),
        ] {
            let short_lived = kind != ExpiringKind::Authority;
            assert_eq!(
                expiring(kind).trouble(1_100 * DAY_MS - 1).is_none(),
                short_lived,
                "{kind:?}"
            );
            let expired = expiring(kind).trouble(1_100 * DAY_MS).unwrap();
            assert!(expired.contains(consequence), "{expired}");
        }
    }
}
