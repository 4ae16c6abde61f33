//! The keys, users and revocations of one store, and the rules by which records merge.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use tidegate_base::auth::api_keys::{KeyHash, KeyTable, TableKey};
use tidegate_base::auth::jwt::KeyRow;

use crate::record::{ClaimValues, KeyRecord};

/// The API keys that `auth.api_keys.store` refers to by one name.
#[derive(Default)]
pub struct KeyStore {
    pub(crate) table: Arc<KeyTable>,
    pub(crate) users: BTreeMap<Arc<str>, User>,
    pub(crate) revoked: BTreeSet<KeyHash>,
    /// The keys of `table`, in the order of a listing.
    by_user: BTreeSet<(Arc<str>, KeyHash)>,
}

pub(crate) struct User {
    /// A removed claim stays with an empty value, so that an older write cannot restore it.
    pub(crate) row: Arc<KeyRow>,
    /// The version of each claim in `row`.
    pub(crate) versions: Box<[u64]>,
}

impl KeyStore {
    pub(crate) fn new(table: Arc<KeyTable>) -> Self {
        KeyStore { table, ..KeyStore::default() }
    }

    /// The number of keys that are not revoked, including expired keys.
    pub fn count(&self) -> usize {
        self.by_user.len()
    }

    /// The keys of `user` or of all users that follow the position `after`, by user and hash.
    pub fn keys(
        &self,
        user: Option<&str>,
        after: Option<(&str, KeyHash)>,
    ) -> impl Iterator<Item = (KeyHash, TableKey)> {
        let first = (user.unwrap_or_default(), KeyHash::MIN);
        let start = match after {
            Some(after) if after >= first => Bound::Excluded(after),
            _ => Bound::Included(first),
        };
        self.by_user
            .range((start.map(|(name, hash)| (Arc::<str>::from(name), hash)), Bound::Unbounded))
            .take_while(move |(name, _)| user.is_none_or(|user| user == &**name))
            .filter_map(|&(_, hash)| Some((hash, self.table.get(hash)?)))
    }

    /// Whether this store has revoked the key.
    pub fn is_revoked(&self, hash: KeyHash) -> bool {
        self.revoked.contains(&hash)
    }

    /// Whether `user` has a key or a claim. A removed user has neither.
    pub(crate) fn has_account(&self, user: &str) -> bool {
        self.keys(Some(user), None).next().is_some() || !self.claims(user).is_empty()
    }

    /// The claims of `user` that have a value.
    pub(crate) fn claims(&self, user: &str) -> ClaimValues {
        let Some(user) = self.users.get(user) else { return ClaimValues::new() };
        let claims = user.row.claims().filter(|(_, value)| !value.is_empty());
        claims.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    pub(crate) fn apply(&mut self, record: KeyRecord) {
        match record {
            KeyRecord::Key { hash, user, expires_ms, version } => {
                self.merge_key(hash, &user, expires_ms, version);
            }
            KeyRecord::Claims { user, values, version } => {
                self.merge_claims(&user, &values, version)
            }
            KeyRecord::Revoked(hash) => {
                self.revoked.insert(hash);
                if let Some(key) = self.table.remove(hash) {
                    self.by_user.remove(&(key.row.user().into(), hash));
                }
            }
        }
    }

    fn merge_key(&mut self, hash: KeyHash, user: &str, expires_ms: u64, version: u64) {
        let entry = self.users.entry(user.into());
        let name = Arc::clone(entry.key());
        let row = Arc::clone(&entry.or_insert_with(|| User::new(user, &BTreeMap::new())).row);
        if self.revoked.contains(&hash) {
            return;
        }
        if let Some(known) = self.table.get(hash) {
            // The content breaks a tie, so that all nodes select the same write.
            if (known.version, known.row.user(), known.expires_ms) >= (version, user, expires_ms) {
                return;
            }
            self.by_user.remove(&(known.row.user().into(), hash));
        }
        self.table.insert(hash, TableKey { row, expires_ms, version });
        self.by_user.insert((name, hash));
    }

    /// Merges each claim separately, so that concurrent writes of different claims both apply.
    fn merge_claims(&mut self, user: &str, values: &ClaimValues, version: u64) {
        let known = self.users.get(user);
        let mut claims = known.map(User::claims).unwrap_or_default();
        for (name, value) in values {
            let claim = claims.entry(name).or_default();
            *claim = (version, value.as_str()).max(*claim);
        }
        let merged = User::new(user, &claims);
        if known.is_some() {
            for (hash, key) in self.keys(Some(user), None) {
                self.table.insert(hash, TableKey { row: Arc::clone(&merged.row), ..key });
            }
        }
        self.users.insert(user.into(), merged);
    }
}

/// The version and the value of each claim, by name.
type VersionedClaims<'a> = BTreeMap<&'a str, (u64, &'a str)>;

impl User {
    fn new(name: &str, claims: &VersionedClaims<'_>) -> Self {
        let values = claims.iter().map(|(&name, &(_, value))| (name, value));
        User {
            row: Arc::new(KeyRow::with_claims(name, values)),
            versions: claims.values().map(|&(version, _)| version).collect(),
        }
    }

    pub(crate) fn claims(&self) -> VersionedClaims<'_> {
        let claims = self.row.claims().zip(&self.versions);
        claims.map(|((name, value), &version)| (name, (version, value))).collect()
    }
}
