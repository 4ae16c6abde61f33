//! Validated ACME settings.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use tidegate_base::common::Endpoint;
use tidegate_net::tls::Roots;

use crate::order::ChallengeKind;
use crate::secret::Secret;

/// The directory URL of `directory: letsencrypt`.
pub const LETSENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";
/// The directory URL of `directory: letsencrypt-staging`.
pub const LETSENCRYPT_STAGING: &str = "https://acme-staging-v02.api.letsencrypt.org/directory";
/// Maximum number of names in all rules together.
pub const MAX_NAMES: usize = 20_000;
/// The name in the self-signed default certificate of a rule that lists no `domains`.
pub const DEFAULT_CERTIFICATE_NAME: &str = "default.tidegate.invalid";

/// The ACME settings of all rules.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct AcmePlan {
    /// The issuer of each name. A name is a lowercase ASCII host name without a trailing dot, a
    /// wildcard (`*.example.com`), or an IP address in canonical form. Each gets one certificate.
    pub names: BTreeMap<String, Arc<IssuerPlan>>,
    /// The program of each of this node's DNS hooks.
    pub dns_hooks: BTreeMap<String, PathBuf>,
    /// The settings for names that no rule lists.
    pub on_demand: Option<OnDemandPlan>,
}

impl AcmePlan {
    /// Whether any certificate can be ordered, for a listed name or on demand.
    pub fn may_order(&self) -> bool {
        !self.names.is_empty() || self.on_demand.is_some()
    }
}

/// The settings of `on_demand`, which are the same in all rules that have it.
#[derive(Clone, Debug, PartialEq)]
pub struct OnDemandPlan {
    /// The endpoint that approves names.
    pub ask: AskUrl,
    /// The issuer of the rules that have the section.
    pub issuer: Arc<IssuerPlan>,
    /// The cluster's limits on orders for names without a certificate.
    pub order_limits: OrderLimits,
    /// The limit on stored names.
    pub max_names: usize,
    /// Each node's limit on `ask` requests for new names.
    pub max_asks_per_second: u32,
}

/// The limits on orders for the first certificates of on-demand names.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OrderLimits {
    /// `max_orders_per_hour`.
    pub per_hour: usize,
    /// `max_background_orders`, which applies to any three hours.
    pub background: usize,
}

/// The parts of the `ask` URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AskUrl {
    /// Whether the connection uses TLS.
    pub is_https: bool,
    /// The host and the port.
    pub server: Endpoint,
    /// The value of the `Host` header.
    pub host: String,
    /// The path and the query.
    pub target: String,
}

/// A CA and how to order from it. Issuers with the same `directory` share one account, so they
/// have the same `ca`, `email` and `eab`.
#[derive(Clone, Debug, PartialEq)]
pub struct IssuerPlan {
    /// The directory URL.
    pub directory: String,
    /// The CAs that verify the directory's own certificate. `None` uses the system trust store.
    pub ca: Option<Arc<Roots>>,
    /// The account's contact address.
    pub email: Option<String>,
    /// The certificate profile.
    pub profile: Option<String>,
    /// External account binding.
    pub eab: Option<EabPlan>,
    /// The settings for dns-01.
    pub dns: Option<DnsPlan>,
    /// The challenge types to attempt, in order. Never empty.
    pub challenges: Vec<ChallengeKind>,
}

/// External account binding (RFC 8555, section 7.3.4).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EabPlan {
    /// The key identifier from the CA.
    pub key_id: String,
    /// The decoded HMAC key.
    pub key: Secret,
}

/// The settings for dns-01.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DnsPlan {
    /// Adds and removes the TXT values.
    pub provider: DnsProvider,
    /// How long to wait for all name servers after the provider has accepted a value.
    pub propagation_delay: std::time::Duration,
}

/// A way to change a zone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DnsProvider {
    /// Signed updates.
    Server(UpdateServer),
    /// A program from `dns_hooks`.
    Hook {
        /// The name, which is the same on every node.
        name: String,
        /// The absolute path on this node.
        program: PathBuf,
    },
}

/// A DNS server that accepts signed updates (RFC 2136).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UpdateServer {
    /// The primary server of the zone.
    pub server: Endpoint,
    /// The name of the TSIG key.
    pub key_name: String,
    /// The decoded TSIG key.
    pub key: Secret,
    /// The TSIG algorithm.
    pub algorithm: TsigAlgorithm,
}

/// A TSIG algorithm (RFC 8945).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TsigAlgorithm {
    /// `hmac-sha256`.
    HmacSha256,
    /// `hmac-sha384`.
    HmacSha384,
    /// `hmac-sha512`.
    HmacSha512,
}
