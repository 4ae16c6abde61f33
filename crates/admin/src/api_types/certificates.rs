//! `GET /api/v1/certificates`, and the ACME summary in the status.

use serde::{Deserialize, Serialize};

use crate::problems::{Problem, ProblemCode, Severity};

#[cfg(test)]
use crate::schema_types;

/// The certificates of one node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Certificates {
    /// ACME certificates, then certificate files, then CAs. Each group is sorted by name.
    pub certificates: Vec<Certificate>,
    /// Why files failed to load, one error per line.
    pub files_error: Option<String>,
}

/// A certificate from a file or from an ACME CA. Times are RFC 3339 UTC, or Unix seconds in the
/// fields that end in `_s`.
/// A placeholder has no serial number and no validity period.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "ListedCertificate"))]
pub struct Certificate {
    /// The ACME name, or the first name in the file.
    pub name: String,
    /// Where the certificate comes from.
    pub source: CertificateSource,
    /// The file, or the directory URL of the ACME CA.
    pub location: String,
    /// The rules that use the certificate.
    pub rules: Vec<String>,
    /// Whether clients can accept the certificate.
    pub state: CertificateState,
    /// The serial number in hexadecimal. Like the validity period, `None` for a placeholder.
    pub serial: Option<String>,
    /// The start of the validity period.
    #[cfg_attr(test, schemars(with = "Option<schema_types::Timestamp>"))]
    pub not_before: Option<String>,
    /// The end of the validity period.
    #[cfg_attr(test, schemars(with = "Option<schema_types::Timestamp>"))]
    pub expires: Option<String>,
    /// The end of the validity period.
    pub expires_s: Option<f64>,
    /// A warning about the validity period.
    pub warning: Option<String>,
    /// When the next order starts. `None` for a file, and before the first order has finished.
    #[cfg_attr(test, schemars(with = "Option<schema_types::Timestamp>"))]
    pub next_renewal: Option<String>,
    /// When the next order starts.
    pub next_renewal_s: Option<f64>,
    /// The origin of that time: `lifetime`, `ca`, `operator` or `retry`.
    #[cfg_attr(test, schemars(with = "Option<schema_types::RenewalSource>"))]
    pub renewal_source: Option<String>,
    /// Whether an order is in progress.
    pub ordering: bool,
    /// The node that obtained the certificate.
    pub ordered_by: Option<String>,
    /// The latest failure, until an order succeeds.
    pub error: Option<OrderError>,
    /// Present only for an on-demand name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(with = "OnDemandUse"))]
    pub on_demand: Option<OnDemandUse>,
    /// True for an earlier certificate that is served until its replacement is valid, and for an
    /// ACME name that is served with such a certificate instead of a placeholder.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub fallback: bool,
}

/// The facts that decide whether an on-demand name is renewed.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct OnDemandUse {
    /// The latest handshake on any node, RFC 3339 UTC.
    #[cfg_attr(test, schemars(with = "schema_types::Timestamp"))]
    pub last_used: String,
    /// The same time in Unix seconds.
    pub last_used_s: f64,
    /// Whether `ask` has denied the renewal.
    pub denied: bool,
}

/// The origin of a [`Certificate`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum CertificateSource {
    /// `tls.acme`.
    Acme,
    /// A file with a certificate that the node presents.
    #[default]
    File,
    /// A file with trusted CAs.
    CaFile,
}

/// The validity of a [`Certificate`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum CertificateState {
    /// The certificate is valid.
    #[default]
    Valid,
    /// The certificate is valid, but its renewal is overdue.
    Expiring,
    /// The validity period has ended.
    Expired,
    /// The validity period has not started.
    NotYetValid,
    /// The CA has not issued a certificate yet, so a self-signed one is served.
    Placeholder,
}

impl CertificateState {
    /// The state as tables show it.
    pub fn label(self) -> &'static str {
        match self {
            CertificateState::Valid => "valid",
            CertificateState::Expiring => "expiring",
            CertificateState::Expired => "expired",
            CertificateState::NotYetValid => "not yet valid",
            CertificateState::Placeholder => "self-signed",
        }
    }
}

/// Consecutive failed orders for one name.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct OrderError {
    /// The class of the latest failure, as in the `reason` label of the metrics.
    #[cfg_attr(test, schemars(with = "schema_types::OrderFailure"))]
    pub reason: String,
    /// The latest error. It contains untrusted text from the CA.
    pub message: String,
    /// The number of attempts.
    pub attempts: u32,
    /// When the latest attempt failed, RFC 3339 UTC.
    #[cfg_attr(test, schemars(with = "schema_types::Timestamp"))]
    pub at: String,
}

/// A summary of the ACME certificates. Its size does not depend on the number of names.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct AcmeStatus {
    /// The number of names.
    pub names: usize,
    /// The number of names that are served with a self-signed certificate.
    pub placeholders: usize,
    /// The problems, each for all names that have it.
    pub problems: Vec<AcmeProblem>,
    /// The on-demand names, which the other fields exclude. Omitted unless a rule has `on_demand`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(with = "OnDemandStatus"))]
    pub on_demand: Option<OnDemandStatus>,
}

/// A summary of the on-demand names.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct OnDemandStatus {
    /// Names with a valid certificate and no problem.
    pub valid: usize,
    /// Approved names without a certificate.
    pub pending: usize,
    /// Names with a valid certificate whose renewal has failed.
    pub renewal_failed: usize,
    /// Names with a valid certificate whose renewal `ask` has denied.
    pub denied: usize,
    /// Names with an expired certificate.
    pub expired: usize,
    /// The cluster's orders for new names in the last hour.
    pub recent_orders: usize,
    /// The limit on these orders.
    pub max_orders_per_hour: usize,
    /// Why this node's latest `ask` request failed.
    pub ask_error: Option<String>,
}

impl OnDemandStatus {
    /// The number of names in each state.
    pub fn by_state(&self) -> [(&'static str, usize); 5] {
        [
            ("valid", self.valid),
            ("pending", self.pending),
            ("renewal_failed", self.renewal_failed),
            ("denied", self.denied),
            ("expired", self.expired),
        ]
    }
}

/// A problem of one or more ACME names.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct AcmeProblem {
    /// The kind of problem.
    pub kind: AcmeProblemKind,
    /// The number of names.
    pub count: usize,
    /// Whether clients are affected until an operator intervenes or the CA recovers.
    pub critical: bool,
    /// A description with the first few names. It may contain untrusted text from the CA.
    pub text: String,
}

/// The kind of an [`AcmeProblem`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum AcmeProblemKind {
    /// A self-signed certificate is served.
    Placeholder,
    /// The certificate has expired.
    Expired,
    /// The renewal is overdue.
    Expiring,
    /// The latest order failed.
    OrderFailed,
}

impl From<&AcmeProblem> for Problem {
    fn from(problem: &AcmeProblem) -> Problem {
        let code = match problem.kind {
            AcmeProblemKind::Placeholder => ProblemCode::AcmePlaceholder,
            AcmeProblemKind::OrderFailed => ProblemCode::AcmeOrderFailed,
            AcmeProblemKind::Expiring => ProblemCode::AcmeExpiring,
            AcmeProblemKind::Expired => ProblemCode::AcmeExpired,
        };
        let level = if problem.critical { Severity::Bad } else { Severity::Warn };
        Problem::new(code, level, problem.text.clone())
    }
}
