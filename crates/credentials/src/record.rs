//! The facts that the store consists of. Their names are a disk and wire format.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tidegate_base::auth::api_keys::KeyHash;

/// Claims by lowercase name. An empty value removes a claim.
pub type ClaimValues = BTreeMap<String, String>;

/// An admin token, without its secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    /// The name that commands and events use.
    pub name: String,
    /// The role, as text because later versions may add roles.
    pub role: String,
    /// The key store to which the role is restricted.
    pub store: Option<String>,
    /// The creation time, in Unix milliseconds.
    pub created_ms: u64,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Record {
    /// A record of the key store with this name.
    Store(String, KeyRecord),
    Token(KeyHash, Token),
    RevokedToken(KeyHash),
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum KeyRecord {
    Key { hash: KeyHash, user: String, expires_ms: u64, version: u64 },
    Claims { user: String, values: ClaimValues, version: u64 },
    Revoked(KeyHash),
}

/// Returns the version of a write that replaces `previous`. The clock orders only writes that are
/// unaware of each other, so a version from the future cannot block later writes.
pub(crate) fn next_version(previous: u64, now_ms: u64) -> u64 {
    previous.saturating_add(1).max(now_ms)
}
