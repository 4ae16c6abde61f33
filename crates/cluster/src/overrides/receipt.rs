//! Names one version of an override, so that a peer can confirm that it has arrived.

use serde::{Deserialize, Serialize};
use tidegate_base::common::Endpoint;

use super::entry::{BackendRef, OverrideKey};
use super::store::OverrideStore;

/// A key and its version. The field and variant names are a wire format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OverrideReceipt {
    key: WireKey,
    version: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum WireKey {
    Client(String),
    /// The pool and the backend.
    Drain(String, String),
    Backend(String, String),
}

impl OverrideReceipt {
    /// The receipt for the stored version of `key`.
    pub fn new(store: &OverrideStore, key: &OverrideKey) -> Option<Self> {
        let version = store.version(key)?;
        let key = match key {
            OverrideKey::Client(network) => WireKey::Client(network.to_string()),
            OverrideKey::Drain(target) => {
                WireKey::Drain(target.rule.to_string(), target.backend.to_wire())
            }
            OverrideKey::Backend(target) => {
                WireKey::Backend(target.rule.to_string(), target.backend.to_wire())
            }
        };
        Some(OverrideReceipt { key, version })
    }

    /// Whether the override bans or unbans a client.
    pub fn is_for_client(&self) -> bool {
        matches!(self.key, WireKey::Client(_))
    }

    /// Whether `store` has this version or a later one.
    pub fn is_in(&self, store: &OverrideStore) -> bool {
        let key = match &self.key {
            WireKey::Client(network) => network.parse().ok().map(OverrideKey::Client),
            WireKey::Drain(pool, backend) => backend_ref(pool, backend).map(OverrideKey::Drain),
            WireKey::Backend(pool, backend) => backend_ref(pool, backend).map(OverrideKey::Backend),
        };
        key.is_some_and(|key| store.version(&key) >= Some(self.version))
    }
}

fn backend_ref(pool: &str, backend: &str) -> Option<BackendRef> {
    Some(BackendRef { rule: pool.into(), backend: Endpoint::from_wire(backend)? })
}
