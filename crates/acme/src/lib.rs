//! Obtains certificates from an ACME CA (RFC 8555), and decides when to renew them.
//!
//! This crate knows nothing about listeners or peers. `node::services::acme` connects it to both.

#![forbid(unsafe_code)]

mod budget;
mod ca;
mod certificates;
mod dns;
mod entry;
pub mod message;
mod on_demand;
mod order;
mod peers;
mod plan;
mod record;
mod replica;
mod schedule;
mod secret;
mod status;
mod store;
#[cfg(test)]
mod testing;
mod turns;

pub use budget::{Attempt, OrderBudget, Usage};
pub use ca::Ca;
pub use certificates::{
    CertificateError, LoadedCertificate, SelfSigner, challenge_server_name, is_placeholder,
};
pub use dns::is_executable;
pub use entry::{Entry, Managed, Queue, Task};
pub use on_demand::{
    AskClient, AskGate, DemandOutcome, Permission, Review, Takeovers, is_orderable, review,
};
pub use order::{
    Account, Challenge, ChallengeKind, Failure, FailureKind, Issued, Journal, PendingOrder,
    RenewalWindow,
};
pub use peers::{Candidacy, PeerTable};
pub use plan::{
    AcmePlan, AskUrl, DEFAULT_CERTIFICATE_NAME, DnsPlan, DnsProvider, EabPlan, IssuerPlan,
    LETSENCRYPT, LETSENCRYPT_STAGING, MAX_NAMES, OnDemandPlan, OrderLimits, TsigAlgorithm,
    UpdateServer,
};
pub use record::{
    Backoff, Demand, Obtained, Record, RecordId, RecordKey, Registration, Renewal, TxtValue,
    Version,
};
pub use replica::{Agenda, Replica};
pub use schedule::{
    CLOCK_TOLERANCE_MS, Settings, Validity, back_off, cluster_failure, corrected_time,
    count_early_renewals, directory_pause, update_renewal,
};
pub use secret::Secret;
pub use status::{
    CertificateStatus, FailureStatus, OnDemandCounts, OrderCounts, RenewalSource, ServedCertificate,
};
pub use store::Store;
pub use turns::Turns;
