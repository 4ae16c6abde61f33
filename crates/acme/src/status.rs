//! The state of each managed name, for the admin API and the metrics.

use crate::order::FailureKind;

/// The state of one name. All times are Unix milliseconds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateStatus {
    /// The name.
    pub name: String,
    /// The CA's directory URL.
    pub directory: String,
    /// The CA's certificate. `None` while a self-signed certificate is served.
    pub certificate: Option<ServedCertificate>,
    /// Whether an order has been created and has not finished.
    pub is_ordering: bool,
    /// The latest failure of the order or of the account registration, until one succeeds.
    pub failure: Option<FailureStatus>,
}

impl CertificateStatus {
    /// When the next order starts: the retry after a failure, or else the renewal. `None` before the
    /// first order has finished.
    pub fn next_order_ms(&self) -> Option<u64> {
        let retry = self.failure.as_ref().map(|failure| failure.retry_at_ms);
        retry.or(self.certificate.as_ref().map(|certificate| certificate.renew_at_ms))
    }
}

/// A certificate from the CA.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServedCertificate {
    /// The serial number in hex.
    pub serial: String,
    /// The start of the validity period.
    pub not_before_ms: u64,
    /// The end of the validity period.
    pub not_after_ms: u64,
    /// When the renewal starts.
    pub renew_at_ms: u64,
    /// The origin of `renew_at_ms`.
    pub renewal_source: RenewalSource,
    /// The name of the node that obtained the certificate.
    pub ordered_by: String,
}

/// The origin of a renewal time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RenewalSource {
    /// Two thirds of the lifetime.
    Lifetime,
    /// The CA's renewal information (RFC 9773).
    Ca,
    /// `tidegate certificates renew`.
    Operator,
}

/// Consecutive failed attempts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailureStatus {
    /// The class of the latest failure.
    pub kind: FailureKind,
    /// The latest error, on one line. It contains text from the CA.
    pub message: String,
    /// The number of attempts.
    pub count: u32,
    /// When the latest attempt failed.
    pub at_ms: u64,
    /// When the next attempt starts.
    pub retry_at_ms: u64,
}

/// The orders that this process has run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OrderCounts {
    /// Orders that produced a certificate.
    pub issued: u64,
    /// Failed orders and account registrations.
    pub failed: u64,
}

/// The number of on-demand names in each state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OnDemandCounts {
    /// Names with a valid certificate and no problem.
    pub valid: usize,
    /// Names without a certificate.
    pub pending: usize,
    /// Names with a valid certificate whose renewal has failed.
    pub renewal_failed: usize,
    /// Names with a valid certificate whose renewal `ask` has denied.
    pub denied: usize,
    /// Names with an expired certificate.
    pub expired: usize,
    /// The pending names that wait for a background order.
    pub background: usize,
    /// Names whose first certificate was ordered and issued in the last hour.
    pub recently_issued: usize,
    /// Pending names whose order has failed in the last hour, or waits for a `Retry-After`.
    pub recently_failed: usize,
}
