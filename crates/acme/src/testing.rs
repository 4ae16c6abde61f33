//! Fixtures for unit tests.

use std::sync::Arc;
use std::time::Duration;

use rcgen::{CertificateParams, KeyPair, date_time_ymd};

use crate::order::{Account, ChallengeKind, FailureKind, Issued};
use crate::plan::IssuerPlan;
use crate::record::{Backoff, Obtained, Registration};
use crate::secret::Secret;

pub(crate) const DIRECTORY: &str = "https://ca.test/directory";
pub(crate) const HOUR_MS: u64 = 3_600_000;
pub(crate) const DAY_MS: u64 = 24 * HOUR_MS;

pub(crate) fn issuer() -> Arc<IssuerPlan> {
    Arc::new(IssuerPlan {
        directory: DIRECTORY.to_owned(),
        ca: None,
        email: None,
        profile: None,
        eab: None,
        dns: None,
        challenges: vec![ChallengeKind::Http01],
    })
}

/// A certificate that is valid between two days since the Unix epoch.
pub(crate) fn obtained(name: &str, first_day: u64, last_day: u64) -> Obtained {
    let day = |day| date_time_ymd(1970, 1, 1) + Duration::from_millis(day * DAY_MS);
    let mut params = CertificateParams::new([name.to_owned()]).unwrap();
    (params.not_before, params.not_after) = (day(first_day), day(last_day));
    let key = KeyPair::generate().unwrap();
    let chain = params.self_signed(&key).unwrap().pem();
    let issued = Issued { chain, key: Secret::new(key.serialize_der()), challenge: None };
    Obtained { issued, ordered_by: "node-a".to_owned() }
}

pub(crate) fn registration(created_ms: u64) -> Registration {
    let url = format!("https://ca.test/accounts/{created_ms}");
    Registration { account: Account { url, key: Secret::new(vec![1]) }, email: None, created_ms }
}

pub(crate) fn failed_validation(at_ms: u64) -> Backoff {
    Backoff {
        kind: FailureKind::Validation,
        message: String::new(),
        count: 1,
        streak: 1,
        slow_count: 1,
        at_ms,
        retry_at_ms: at_ms + 120_000,
        not_before_ms: at_ms,
        settings: 0,
    }
}
