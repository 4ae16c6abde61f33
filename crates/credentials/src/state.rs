//! The result of all records that a process has applied.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidegate_base::auth::api_keys::KeyTables;

use crate::entry::Entry;
use crate::key_store::KeyStore;
use crate::record::Record;
use crate::tokens::Tokens;

/// The current keys and tokens.
pub struct State {
    /// The key stores that have any record, by name.
    pub stores: BTreeMap<String, KeyStore>,
    /// The admin tokens.
    pub tokens: Arc<Tokens>,
    tables: Arc<KeyTables>,
}

impl State {
    pub(crate) fn new(tables: Arc<KeyTables>) -> Self {
        State { stores: BTreeMap::new(), tokens: Arc::default(), tables }
    }

    pub(crate) fn apply(&mut self, entry: &Entry) {
        for record in entry.decode() {
            match record {
                Record::Store(name, record) => {
                    let create = |name: &String| KeyStore::new(self.tables.table(name));
                    self.stores.entry(name).or_insert_with_key(create).apply(record);
                }
                Record::Token(hash, token) => self.tokens.insert(hash, token),
                Record::RevokedToken(hash) => self.tokens.revoke(hash),
            }
        }
    }
}
