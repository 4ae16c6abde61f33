//! The valid keys of a credential store. Unlike the keys of a file, they change one at a time while
//! workers read them.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;

use parking_lot::{Mutex, RwLock};

use super::hash::{KeyHash, KeyId};
use super::revocations::Revocations;
use crate::auth::jwt::{Claims, KeyRow};

/// Enough that workers rarely share a lock, and that the trees stay shallow with a million keys.
const SHARDS: usize = 1024;

/// The tables of a node, by store name. Rules keep their table across reloads and rollbacks.
#[derive(Default)]
pub struct KeyTables {
    by_store: Mutex<HashMap<String, Arc<KeyTable>>>,
    is_incomplete: Arc<AtomicBool>,
}

/// The keys of one store that have not been revoked.
pub struct KeyTable {
    shards: Box<[Shard]>,
    is_incomplete: Arc<AtomicBool>,
}

type Shard = RwLock<BTreeMap<KeyHash, TableKey>>;

/// One key of a [`KeyTable`].
#[derive(Clone, Debug)]
pub struct TableKey {
    /// The user and the claims, which all keys of that user share.
    pub row: Arc<KeyRow>,
    /// The expiry time, in Unix milliseconds.
    pub expires_ms: u64,
    /// Orders the writes of this key.
    pub version: u64,
}

impl KeyTables {
    /// Returns the table of `store`, which is empty if the store has no keys yet.
    pub fn table(&self, store: &str) -> Arc<KeyTable> {
        let create = || {
            let is_incomplete = Arc::clone(&self.is_incomplete);
            Arc::new(KeyTable { is_incomplete, ..KeyTable::default() })
        };
        Arc::clone(self.by_store.lock().entry(store.to_owned()).or_insert_with(create))
    }

    /// Sets [`KeyTable::is_incomplete`] for all current and future tables.
    pub fn set_incomplete(&self, is_incomplete: bool) {
        self.is_incomplete.store(is_incomplete, SeqCst);
    }
}

impl Default for KeyTable {
    fn default() -> Self {
        let shards = (0..SHARDS).map(|_| Shard::default()).collect();
        KeyTable { shards, is_incomplete: Arc::default() }
    }
}

impl KeyTable {
    /// Whether the node still waits for the cluster's keys, so that an unknown key may be valid.
    pub fn is_incomplete(&self) -> bool {
        self.is_incomplete.load(SeqCst)
    }

    /// Looks up `key`. The caller must check whether it has expired.
    pub fn verify(&self, key: &[u8], revocations: &Revocations) -> Option<Claims> {
        let hash = KeyHash::of(key);
        // A keys file may have revoked the key after it was imported.
        if revocations.is_marked(hash) {
            return None;
        }
        let shard = self.shard(hash).read();
        let key = shard.get(&hash)?;
        Some(Claims::of_api_key(hash, KeyRow::clone(&key.row), key.expires_ms))
    }

    /// Returns the key with this hash.
    pub fn get(&self, hash: KeyHash) -> Option<TableKey> {
        self.shard(hash).read().get(&hash).cloned()
    }

    /// Returns the hashes that start with `id`.
    pub fn find(&self, id: KeyId) -> Vec<KeyHash> {
        let hashes = id.hashes();
        self.shard(*hashes.start()).read().range(hashes).map(|(hash, _)| *hash).collect()
    }

    /// Adds or replaces a key.
    pub fn insert(&self, hash: KeyHash, key: TableKey) {
        self.shard(hash).write().insert(hash, key);
    }

    /// Removes a key, and returns it.
    pub fn remove(&self, hash: KeyHash) -> Option<TableKey> {
        self.shard(hash).write().remove(&hash)
    }

    fn shard(&self, hash: KeyHash) -> &Shard {
        &self.shards[hash.bucket(SHARDS)]
    }
}
