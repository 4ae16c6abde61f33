//! The inputs and results of an order. Most of them are stored on disk and sent to peers.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::secret::Secret;

/// A registered ACME account.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Account {
    /// The account URL.
    pub url: String,
    /// The P-256 account key, as PKCS#8.
    pub key: Secret,
}

/// Everything that another node needs to finish an order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingOrder {
    /// The order URL.
    pub url: String,
    /// The URL of the account that created the order.
    pub account_url: String,
    /// When the order was created, in Unix milliseconds. 0 if an operator wants it replaced.
    #[serde(default)]
    pub created_ms: u64,
    /// The private key of the future certificate, as PKCS#8.
    pub key: Secret,
    /// The challenge that is being validated. `None` if the name is already authorized.
    pub challenge: Option<Challenge>,
    /// The number of failed attempts to finish the order.
    #[serde(default)]
    pub failures: u32,
    /// False if an earlier release has stored the record, which then lacks the challenge's TXT value.
    #[serde(default)]
    pub is_txt_listed: bool,
    /// Whether the CA has accepted the challenge.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_validated: bool,
}

/// A challenge and its expected response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Challenge {
    /// The challenge type.
    pub kind: ChallengeKind,
    /// The token from the CA.
    pub token: String,
    /// The token, a dot and the account key's thumbprint (RFC 8555, section 8.1).
    pub key_authorization: String,
}

/// A challenge type.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ChallengeKind {
    /// A file on port 80 (RFC 8555, section 8.3).
    #[serde(rename = "http-01")]
    Http01,
    /// A special certificate on port 443 (RFC 8737).
    #[serde(rename = "tls-alpn-01")]
    TlsAlpn01,
    /// A TXT record (RFC 8555, section 8.4).
    #[serde(rename = "dns-01")]
    Dns01,
}

impl fmt::Display for ChallengeKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ChallengeKind::Http01 => "http-01",
            ChallengeKind::TlsAlpn01 => "tls-alpn-01",
            ChallengeKind::Dns01 => "dns-01",
        })
    }
}

/// A certificate as the CA returned it, with its key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Issued {
    /// The PEM chain, leaf first.
    pub chain: String,
    /// The private key, as PKCS#8.
    pub key: Secret,
    /// The challenge type that succeeded. The renewal attempts it first.
    pub challenge: Option<ChallengeKind>,
}

/// The period in which the CA suggests renewing a certificate (RFC 9773).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RenewalWindow {
    /// The start, in Unix milliseconds.
    pub start_ms: u64,
    /// The end, in Unix milliseconds.
    pub end_ms: u64,
    /// When to request the window again.
    pub retry_after: Duration,
}

/// Why a request to the CA, or a whole order, failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    /// Selects the backoff.
    pub kind: FailureKind,
    /// The error for operators. It includes the CA's own problem type and detail.
    pub message: String,
    /// The CA's `Retry-After`.
    pub retry_after: Option<Duration>,
    /// The response was no ACME problem, so it may come from a proxy that only this node uses.
    pub is_error_page: bool,
}

impl Failure {
    /// Creates a failure without `Retry-After`.
    pub fn new(kind: FailureKind, message: impl Into<String>) -> Failure {
        Failure { kind, message: message.into(), retry_after: None, is_error_page: false }
    }
}

/// The class of a [`Failure`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FailureKind {
    /// The CA could not be reached, timed out or returned a 5xx status, or a proxy responded.
    Unavailable,
    /// The CA returned 429 or `rateLimited`.
    RateLimited,
    /// Every challenge type failed.
    Validation,
    /// The CA no longer accepts the account, so a new one is needed.
    AccountInvalid,
    /// The CA rejected the request for another reason, or its response is invalid.
    Rejected,
    /// A step on our side failed before the CA validated anything, such as a DNS update.
    Local,
    /// Another node has taken over the order. This is not recorded as a failure.
    Superseded,
}

impl FailureKind {
    /// The `reason` in the metrics and the admin API.
    pub fn label(self) -> &'static str {
        match self {
            FailureKind::Unavailable => "unavailable",
            FailureKind::RateLimited => "rate_limited",
            FailureKind::Validation => "validation",
            FailureKind::AccountInvalid => "account_invalid",
            FailureKind::Rejected => "rejected",
            FailureKind::Local => "local",
            FailureKind::Superseded => "superseded",
        }
    }
}

/// Records the progress of an order, so that it persists across restarts and node failures.
pub trait Journal: Sync {
    /// Returns once `order` is stored and every live node serves its challenge. `None` records that
    /// the previous order has failed and cannot be resumed.
    fn save(&self, order: Option<PendingOrder>)
    -> impl Future<Output = Result<(), Failure>> + Send;

    /// Records and publishes the TXT value of a dns-01 challenge, and waits until it has propagated.
    /// The inner error is that of the DNS provider.
    fn publish_txt(
        &self,
        key_authorization: &str,
    ) -> impl Future<Output = Result<Result<(), String>, Failure>> + Send;

    /// Whether the order budget allows another order, for the next challenge type.
    fn may_fall_back(&self) -> bool;

    /// Removes the recorded TXT values. A failure does not affect the order.
    fn remove_txt(&self) -> impl Future<Output = ()> + Send;
}
