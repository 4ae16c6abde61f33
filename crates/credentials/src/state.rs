//! The result of all records that a process has applied.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidegate_base::auth::api_keys::{KeyTables, Revocations};

use crate::entry::Entry;
use crate::key_store::KeyStore;
use crate::record::{KeyRecord, Record};
use crate::tokens::Tokens;

/// The current keys and tokens.
pub struct State {
    /// The key stores that have any record, by name.
    pub stores: BTreeMap<String, KeyStore>,
    /// The admin tokens.
    pub tokens: Arc<Tokens>,
    tables: Arc<KeyTables>,
    revocations: Arc<Revocations>,
}

impl State {
    pub(crate) fn new(tables: Arc<KeyTables>, revocations: Arc<Revocations>) -> Self {
        State { stores: BTreeMap::new(), tokens: Arc::default(), tables, revocations }
    }

    pub(crate) fn apply(&mut self, entry: &Entry) {
        for record in entry.decode() {
            match record {
                Record::Store(name, record) => {
                    if let KeyRecord::Revoked(hash) = record {
                        self.revocations.add_from_store(hash);
                    }
                    let create = |name: &String| KeyStore::new(self.tables.table(name));
                    self.stores.entry(name).or_insert_with_key(create).apply(record);
                }
                Record::Token(hash, token) => self.tokens.insert(hash, token),
                Record::RevokedToken(hash) => self.tokens.revoke(hash),
            }
        }
    }
}
