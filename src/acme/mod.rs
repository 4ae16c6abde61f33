//! Obtains certificates from an ACME CA (RFC 8555), and decides when to renew them.
//!
//! This module knows nothing about listeners or peers. `node::acme` connects it to both.

mod ca;
mod connect;
mod dns;
mod order;

mod plan;

mod status;

pub use ca::Ca;
pub use order::{
    Account, Challenge, ChallengeKind, Failure, FailureKind, Issued, Journal, PendingOrder,
    RenewalWindow,
};
pub use plan::{
    AcmePlan, DnsPlan, EabPlan, IssuerPlan, LETSENCRYPT, LETSENCRYPT_STAGING, MAX_NAMES, Secret,
    TsigAlgorithm,
};
pub use status::{CertificateStatus, FailureStatus, OrderCounts, RenewalSource, ServedCertificate};
