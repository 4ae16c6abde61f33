//! The admin tokens. They have their own lock, so that authentication never waits for the disk.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::RwLock;
use tidegate_base::auth::api_keys::KeyHash;

use crate::record::Token;

/// The admin tokens, by the hash of their secret.
#[derive(Default)]
pub struct Tokens(RwLock<Sets>);

#[derive(Default)]
struct Sets {
    created: BTreeMap<KeyHash, Token>,
    revoked: BTreeSet<KeyHash>,
}

impl Tokens {
    /// Returns the token with this hash, unless it is revoked.
    pub fn get(&self, hash: KeyHash) -> Option<Token> {
        let sets = self.0.read();
        if sets.revoked.contains(&hash) { None } else { sets.created.get(&hash).cloned() }
    }

    /// Returns the valid tokens that follow the position `after`, by name and hash.
    pub fn list(&self, after: Option<(&str, KeyHash)>) -> Vec<(KeyHash, Token)> {
        let (sets, mut tokens) = (self.0.read(), Vec::new());
        for (&hash, token) in &sets.created {
            if !sets.revoked.contains(&hash) && Some((token.name.as_str(), hash)) > after {
                tokens.push((hash, token.clone()));
            }
        }
        tokens.sort_by(|(_, a), (_, b)| a.name.cmp(&b.name));
        tokens
    }

    /// The hashes of all tokens that were ever created with this name.
    pub(crate) fn named(&self, name: &str) -> Vec<KeyHash> {
        let sets = self.0.read();
        sets.created.iter().filter(|(_, token)| token.name == name).map(|(hash, _)| *hash).collect()
    }

    pub(crate) fn insert(&self, hash: KeyHash, token: Token) {
        self.0.write().created.insert(hash, token);
    }

    pub(crate) fn revoke(&self, hash: KeyHash) {
        self.0.write().revoked.insert(hash);
    }
}
