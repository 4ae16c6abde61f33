//! Undoes a sign-up whose key the caller never received.

use tidegate_base::auth::api_keys::KeyHash;

use crate::key_store::KeyStore;
use crate::record::{ClaimValues, KeyRecord};

/// Revokes an added key, and restores the claims that were set with it.
#[derive(Clone, Debug)]
pub struct Withdrawal {
    /// The hash of the key.
    pub hash: KeyHash,
    user: String,
    previous_claims: ClaimValues,
    /// The version of the claims that were set with the key.
    version: u64,
}

impl Withdrawal {
    pub(crate) fn new(
        hash: KeyHash,
        user: &str,
        set: &ClaimValues,
        stored: &ClaimValues,
        version: u64,
    ) -> Self {
        let mut previous_claims = ClaimValues::new();
        for name in set.keys() {
            previous_claims.insert(name.clone(), stored.get(name).cloned().unwrap_or_default());
        }
        Withdrawal { hash, user: user.to_owned(), previous_claims, version }
    }

    pub(crate) fn records(self, store: &KeyStore) -> Vec<KeyRecord> {
        let Withdrawal { hash, user, previous_claims: mut values, version } = self;
        let mut records = vec![KeyRecord::Revoked(hash)];
        let Some(account) = store.users.get(user.as_str()) else { return records };
        // A claim that another command has set since then keeps its value.
        let current = account.claims();
        values.retain(|name, _| current.get(name.as_str()).is_some_and(|claim| claim.0 == version));
        if !values.is_empty() {
            // The lowest sufficient version also loses to later writes that are still on their way.
            records.push(KeyRecord::Claims { user, values, version: version.saturating_add(1) });
        }
        records
    }
}
