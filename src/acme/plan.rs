//! Validated ACME settings.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use base64ct::{Base64, Encoding as _};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use zeroize::Zeroizing;

use super::order::ChallengeKind;
use crate::base::{Endpoint, RuleName};
use crate::net::tls::Roots;

/// The directory URL of `directory: letsencrypt`.
pub const LETSENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";
/// The directory URL of `directory: letsencrypt-staging`.
pub const LETSENCRYPT_STAGING: &str = "https://acme-staging-v02.api.letsencrypt.org/directory";
/// Maximum number of names in all rules together.
pub const MAX_NAMES: usize = 20_000;

/// The ACME settings of all rules.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct AcmePlan {
    /// The top-level `state_dir`, or else `cluster.state_dir`. Required if there are names.
    pub state_dir: Option<PathBuf>,
    /// The issuer of each name. A name is a lowercase ASCII host name without a trailing dot, a
    /// wildcard (`*.example.com`), or an IP address in canonical form. Each gets one certificate.
    pub names: BTreeMap<String, Arc<IssuerPlan>>,
    /// The names that each rule serves, in file order.
    pub rules: BTreeMap<RuleName, Vec<String>>,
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
    /// The DNS server for dns-01.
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

/// A DNS server that accepts signed updates (RFC 2136).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DnsPlan {
    /// The primary server of the zone.
    pub server: Endpoint,
    /// The name of the TSIG key.
    pub key_name: String,
    /// The decoded TSIG key.
    pub key: Secret,
    /// The TSIG algorithm.
    pub algorithm: TsigAlgorithm,
    /// How long to wait for secondary servers after the primary has accepted a record.
    pub propagation_delay: std::time::Duration,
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

/// Key material. It is hidden from `Debug` output, erased on drop, and serialized as Base64.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(Zeroizing<Vec<u8>>);

impl Secret {
    /// Wraps `bytes`.
    pub fn new(bytes: Vec<u8>) -> Secret {
        Secret(Zeroizing::new(bytes))
    }

    /// The key material.
    pub fn expose(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

impl Serialize for Secret {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&Zeroizing::new(Base64::encode_string(&self.0)))
    }
}

impl<'de> Deserialize<'de> for Secret {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Secret, D::Error> {
        let text = Zeroizing::new(String::deserialize(deserializer)?);
        Base64::decode_vec(&text).map(Secret::new).map_err(serde::de::Error::custom)
    }
}
