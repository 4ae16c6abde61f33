//! The keys that verify JWT signatures: JSON Web Key Sets (RFC 7517) and shared secrets.

mod algorithm;
mod key;
mod pem;
mod schedule;
#[cfg(test)]
mod tests;

use std::fmt;

use serde_json::Value;

pub use self::algorithm::Algorithm;
use self::key::Key;
pub use self::key::{KeyError, KeyFingerprint};
pub use self::schedule::FetchSchedule;
use crate::common::file::pem::PemError;
use crate::common::text::printable;

/// Maximum size of a key set.
pub const MAX_BYTES: usize = 1 << 20;
const MAX_KEYS: usize = 1000;
/// Maximum number of signature checks for a token that does not identify a single key.
const MAX_ATTEMPTS: usize = 8;

/// The usable keys of one issuer.
#[derive(Clone)]
pub struct KeySet {
    keys: Vec<Key>,
    /// Sorted.
    fingerprints: Vec<KeyFingerprint>,
    skipped: Vec<SkippedKey>,
}

/// A member of a key set that cannot verify signatures.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("key {name}: {cause}")]
pub struct SkippedKey {
    /// The key's ID, or else its position.
    pub name: String,
    /// Why the key is unusable.
    pub cause: KeyError,
}

/// The reason for rejecting a whole key set. The messages contain no key material.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeySetError {
    /// The text is not JSON.
    #[error("invalid JSON: {0}")]
    Syntax(String),
    /// The JSON value has another structure.
    #[error("not a JSON Web Key Set: it has no `keys` list")]
    NoKeyList,
    /// The text is not valid PEM.
    #[error("invalid PEM: {0}")]
    InvalidPem(PemError),
    /// The PEM block with this number is unusable.
    #[error("PEM block {0} is not a valid RSA, EC or Ed25519 public key or certificate")]
    Pem(usize),
    /// The list is too long.
    #[error("more than {MAX_KEYS} keys")]
    TooManyKeys,
    /// Every key was skipped. The variant contains the first.
    #[error("no usable key ({0})")]
    NoUsableKey(SkippedKey),
}

/// The reason for rejecting a signature.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VerifyError {
    /// The set has no key for the token.
    UnknownKey,
    /// The key that the token identifies does not allow the token's algorithm.
    WrongAlgorithm,
    /// The signature does not match.
    BadSignature,
}

impl KeySet {
    /// Parses a local key set, and skips its unusable keys. An empty list is valid.
    ///
    /// # Errors
    /// The text is not a key set, or has only unusable keys.
    pub fn parse(text: &str) -> Result<KeySet, KeySetError> {
        KeySet::parse_with(text, Key::parse)
    }

    /// Like [`KeySet::parse`], but also skips secret keys, with which any reader could sign tokens.
    ///
    /// # Errors
    /// As [`KeySet::parse`].
    pub fn parse_published(text: &str) -> Result<KeySet, KeySetError> {
        KeySet::parse_with(text, |jwk| {
            if jwk["kty"] == "oct" { Err(KeyError::PublishedSecret) } else { Key::parse(jwk) }
        })
    }

    /// Parses PEM public keys and certificates. Their keys have no IDs.
    ///
    /// # Errors
    /// A block contains something else, or all keys are unusable.
    pub fn parse_pem(text: &str) -> Result<KeySet, KeySetError> {
        KeySet::from_members(&pem::to_jwks(text)?, Key::parse)
    }

    /// Creates a set with one HMAC key.
    ///
    /// # Errors
    /// The secret is too short.
    pub fn from_secret(secret: &[u8]) -> Result<KeySet, KeyError> {
        Ok(KeySet::new(vec![Key::from_secret(secret)?], Vec::new()))
    }

    /// Verifies the base64url `signature` of `message`, and returns the key that has signed it.
    /// Keys without an ID apply to every `kid` that the set does not contain.
    ///
    /// # Errors
    /// No key in the set has made the signature.
    pub fn verify(
        &self,
        kid: Option<&str>,
        algorithm: Algorithm,
        message: &[u8],
        signature: &str,
    ) -> Result<KeyFingerprint, VerifyError> {
        let is_known = kid.is_some() && self.keys.iter().any(|key| key.id() == kid);
        let wanted_id = if is_known { kid } else { None };
        // A token without a key ID may have been signed by any key.
        let candidates = self.keys.iter().filter(|key| kid.is_none() || key.id() == wanted_id);
        // This error remains if no candidate allows the algorithm.
        let mut error =
            if is_known { VerifyError::WrongAlgorithm } else { VerifyError::UnknownKey };
        for key in candidates.filter(|key| key.allows(algorithm)).take(MAX_ATTEMPTS) {
            if key.verify(algorithm, message, signature) {
                return Ok(key.fingerprint());
            }
            error = VerifyError::BadSignature;
        }
        Err(error)
    }

    /// Whether the set contains the key, with the same ID and algorithms.
    pub fn contains(&self, key: KeyFingerprint) -> bool {
        self.fingerprints.binary_search(&key).is_ok()
    }

    /// The number of usable keys.
    pub fn count(&self) -> usize {
        self.keys.len()
    }

    /// Whether the set contains an HMAC key.
    pub fn has_secret(&self) -> bool {
        self.keys.iter().any(Key::is_secret)
    }

    /// The unusable signature keys. Many issuers also publish encryption keys, which are omitted.
    pub fn skipped(&self) -> impl Iterator<Item = &SkippedKey> {
        self.skipped.iter().filter(|key| key.cause != KeyError::NotForSignatures)
    }

    fn new(keys: Vec<Key>, skipped: Vec<SkippedKey>) -> KeySet {
        let mut fingerprints: Vec<_> = keys.iter().map(Key::fingerprint).collect();
        fingerprints.sort_unstable();
        KeySet { keys, fingerprints, skipped }
    }

    fn parse_with(
        text: &str,
        parse_key: fn(&Value) -> Result<Key, KeyError>,
    ) -> Result<KeySet, KeySetError> {
        let document: Value =
            serde_json::from_str(text).map_err(|error| KeySetError::Syntax(error.to_string()))?;
        let members = document["keys"].as_array().ok_or(KeySetError::NoKeyList)?;
        KeySet::from_members(members, parse_key)
    }

    /// Builds a set from JSON Web Keys, and records the unusable keys as skipped. An empty list is
    /// valid, but a list with only unusable keys is an error.
    fn from_members(
        members: &[Value],
        parse_key: fn(&Value) -> Result<Key, KeyError>,
    ) -> Result<KeySet, KeySetError> {
        if members.len() > MAX_KEYS {
            return Err(KeySetError::TooManyKeys);
        }
        let (mut keys, mut skipped) = (Vec::new(), Vec::new());
        for (index, jwk) in members.iter().enumerate() {
            match parse_key(jwk) {
                Ok(key) => keys.push(key),
                Err(cause) => {
                    let id = jwk["kid"].as_str().map(|id| format!("`{}`", printable(id, 64)));
                    let name = id.unwrap_or_else(|| (index + 1).to_string());
                    skipped.push(SkippedKey { name, cause });
                }
            }
        }
        match skipped.first() {
            Some(first) if keys.is_empty() => Err(KeySetError::NoUsableKey(first.clone())),
            _ => Ok(KeySet::new(keys, skipped)),
        }
    }
}

impl PartialEq for KeySet {
    fn eq(&self, other: &Self) -> bool {
        self.keys.iter().map(Key::fingerprint).eq(other.keys.iter().map(Key::fingerprint))
    }
}

impl Eq for KeySet {}

/// Shows only the key IDs, because keys can be secret.
impl fmt::Debug for KeySet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.keys.iter().map(Key::id)).finish()
    }
}
