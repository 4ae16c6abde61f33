//! Decides which records a command writes. Errors repeat no argument, because a caller may have
//! passed a secret by mistake.

use std::collections::{BTreeMap, BTreeSet};

use tidegate_base::auth::api_keys::{KeyHash, KeyId, Mark};

use crate::key_store::KeyStore;
use crate::record::{ClaimValues, KeyRecord, Record, Token, next_version};
use crate::state::State;
use crate::withdrawal::Withdrawal;

/// Maximum size of the names and values of a user's claims, which each request copies.
const MAX_CLAIM_BYTES: usize = 8 << 10;

/// A change of the store.
#[derive(Clone, Debug)]
pub enum Command {
    /// Changes the key store with this name.
    Keys(String, KeyCommand),
    /// Adds the admin token with this hash.
    CreateToken(KeyHash, Token),
    /// Revokes the admin tokens with this name.
    RevokeToken(String),
}

/// A change of one key store.
#[derive(Clone, Debug)]
pub enum KeyCommand {
    /// Adds a key, and sets the given claims of its user.
    Add(NewKey),
    /// Revokes the marked keys, and adds the unknown keys. Known users keep their claims, so an old
    /// file cannot undo a change.
    Import(Vec<NewKey>, Vec<Mark>),
    /// Changes all keys of a user.
    Set {
        /// The user.
        user: String,
        /// The claims to change.
        claims: ClaimValues,
        /// The new expiry time, in Unix milliseconds.
        expires_ms: Option<u64>,
    },
    /// Changes the expiry time of one key.
    SetExpiry {
        /// The key's ID.
        id: KeyId,
        /// If given, the key must belong to this user.
        user: Option<String>,
        /// The new expiry time, in Unix milliseconds.
        expires_ms: u64,
    },
    /// Undoes an `Add` whose key the caller never received.
    Withdraw(Withdrawal),
    /// Revokes all keys of this user, and clears the user's claims.
    RemoveUser(String),
    /// Revokes all keys of this user.
    RevokeUser(String),
    /// Revokes the key with this ID. If a user is given, the key must belong to that user.
    RevokeKey(KeyId, Option<String>),
}

/// A key to add.
#[derive(Clone, Debug)]
pub struct NewKey {
    /// The hash of the key.
    pub hash: KeyHash,
    /// The key's user.
    pub user: String,
    /// The user's claims.
    pub claims: ClaimValues,
    /// The expiry time, in Unix milliseconds.
    pub expires_ms: u64,
}

/// Why a command has changed nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    /// The user has never had a key.
    #[error("the store has no such user; `tidegate api-keys list` shows the users")]
    UnknownUser,
    /// No key has ever had the ID.
    #[error("no key in the store matches; `tidegate api-keys list` shows the IDs")]
    UnknownKey,
    /// No token has ever had the name.
    #[error("no token has this name; `tidegate tokens list` shows the names")]
    UnknownToken,
    /// Several hashes start with the ID.
    #[error("several keys have this ID; name the user too")]
    AmbiguousId,
    /// A valid token has the name.
    #[error("a token with this name exists; revoke it first, or choose another name")]
    TokenExists,
    /// The user would have too many claims.
    #[error("the claims of a user are limited to {MAX_CLAIM_BYTES} bytes")]
    ClaimsTooLarge,
    /// Merging the claims could give a key more rights than it had.
    #[error("two keys of one user have different claims, but a store keeps claims per user")]
    ClaimsDiffer,
}

/// The records to write, and the number of keys or tokens that they affect.
type Decision<R> = Result<(Vec<R>, usize), Rejection>;

impl Command {
    /// Whether the command only revokes credentials.
    pub fn is_revocation(&self) -> bool {
        use KeyCommand::{RemoveUser, RevokeKey, RevokeUser};
        matches!(
            self,
            Command::RevokeToken(_)
                | Command::Keys(_, RemoveUser(_) | RevokeUser(_) | RevokeKey(..))
        )
    }

    pub(crate) fn decide(self, state: &State, now_ms: u64) -> Decision<Record> {
        let is_valid = |hash: &KeyHash| state.tokens.get(*hash).is_some();
        match self {
            Command::Keys(name, command) => {
                let (records, count) = match state.stores.get(&name) {
                    Some(store) => command.decide(store, now_ms)?,
                    None => command.decide(&KeyStore::default(), now_ms)?,
                };
                let records = records.into_iter().map(|record| Record::Store(name.clone(), record));
                Ok((records.collect(), count))
            }
            Command::CreateToken(hash, token) => {
                if state.tokens.named(&token.name).iter().any(is_valid) {
                    return Err(Rejection::TokenExists);
                }
                Ok((vec![Record::Token(hash, token)], 1))
            }
            Command::RevokeToken(name) => {
                let hashes = state.tokens.named(&name);
                if hashes.is_empty() {
                    return Err(Rejection::UnknownToken);
                }
                Ok(counted(hashes.into_iter().filter(is_valid).map(Record::RevokedToken)))
            }
        }
    }
}

impl KeyCommand {
    fn decide(self, store: &KeyStore, now_ms: u64) -> Decision<KeyRecord> {
        match self {
            KeyCommand::Add(key) => {
                // The claims come first, so that the key never works without them.
                let claims = claims_record(store, &key.user, &key.claims, now_ms)?;
                Ok((claims.into_iter().chain([key.record(now_ms)]).collect(), 1))
            }
            KeyCommand::Import(keys, marks) => import(store, &keys, &marks, now_ms),
            KeyCommand::Withdraw(withdrawal) => Ok((withdrawal.records(store), 1)),
            KeyCommand::Set { user, .. }
            | KeyCommand::RevokeUser(user)
            | KeyCommand::RemoveUser(user)
                if !store.users.contains_key(user.as_str()) =>
            {
                Err(Rejection::UnknownUser)
            }
            KeyCommand::Set { user, claims, expires_ms } => {
                let mut records = Vec::from_iter(claims_record(store, &user, &claims, now_ms)?);
                if let Some(expires_ms) = expires_ms {
                    for (hash, key) in store.keys(Some(&user), None) {
                        let (user, version) = (user.clone(), next_version(key.version, now_ms));
                        records.push(KeyRecord::Key { hash, user, expires_ms, version });
                    }
                }
                Ok((records, store.keys(Some(&user), None).count()))
            }
            KeyCommand::SetExpiry { id, user, expires_ms } => {
                let [hash] = find_keys(store, id, user.as_deref())?[..] else {
                    return Err(Rejection::UnknownKey);
                };
                let key = store.table.get(hash).ok_or(Rejection::UnknownKey)?;
                let user = key.row.user().to_owned();
                let version = next_version(key.version, now_ms);
                Ok((vec![KeyRecord::Key { hash, user, expires_ms, version }], 1))
            }
            KeyCommand::RemoveUser(user) => {
                // The revocations come first, so that no key works without its claims.
                let (mut records, count) = revoke_user(store, &user);
                let cleared = store.claims(&user).into_keys().map(|name| (name, String::new()));
                records.extend(claims_record(store, &user, &cleared.collect(), now_ms)?);
                Ok((records, count))
            }
            KeyCommand::RevokeUser(user) => Ok(revoke_user(store, &user)),
            KeyCommand::RevokeKey(id, user) => revoke_key(store, id, user.as_deref()),
        }
    }
}

impl NewKey {
    fn record(&self, version: u64) -> KeyRecord {
        let NewKey { hash, expires_ms, .. } = *self;
        KeyRecord::Key { hash, user: self.user.clone(), expires_ms, version }
    }
}

fn import(store: &KeyStore, keys: &[NewKey], marks: &[Mark], now_ms: u64) -> Decision<KeyRecord> {
    let (mut records, mut changed, mut claims) = (Vec::new(), BTreeSet::new(), BTreeMap::new());
    for mark in marks {
        if !store.is_revoked(mark.hash) && changed.insert(mark.hash) {
            records.push(KeyRecord::Revoked(mark.hash));
        }
    }
    for key in keys {
        let is_known = store.revoked.contains(&key.hash) || store.table.get(key.hash).is_some();
        if is_known || !changed.insert(key.hash) {
            continue;
        }
        match claims.insert(&key.user, &key.claims) {
            Some(earlier) if *earlier != key.claims => return Err(Rejection::ClaimsDiffer),
            None if !store.has_account(&key.user) => {
                records.extend(claims_record(store, &key.user, &key.claims, now_ms)?);
            }
            _ => {}
        }
        records.push(key.record(now_ms));
    }
    Ok((records, changed.len()))
}

fn find_keys(store: &KeyStore, id: KeyId, user: Option<&str>) -> Result<Vec<KeyHash>, Rejection> {
    let mut hashes = store.table.find(id);
    if let Some(user) = user {
        hashes.retain(|&hash| store.table.get(hash).is_some_and(|key| key.row.user() == user));
    } else if hashes.len() > 1 {
        return Err(Rejection::AmbiguousId);
    }
    Ok(hashes)
}

fn revoke_user(store: &KeyStore, user: &str) -> (Vec<KeyRecord>, usize) {
    counted(store.keys(Some(user), None).map(|(hash, _)| KeyRecord::Revoked(hash)))
}

fn revoke_key(store: &KeyStore, id: KeyId, user: Option<&str>) -> Decision<KeyRecord> {
    let hashes = find_keys(store, id, user)?;
    // A repeated revocation succeeds, so that a caller can retry it.
    if hashes.is_empty() && store.revoked.range(id.hashes()).next().is_none() {
        return Err(Rejection::UnknownKey);
    }
    Ok(counted(hashes.into_iter().map(KeyRecord::Revoked)))
}

fn claims_record(
    store: &KeyStore,
    user: &str,
    values: &ClaimValues,
    now_ms: u64,
) -> Result<Option<KeyRecord>, Rejection> {
    if values.is_empty() {
        return Ok(None);
    }
    let known = store.users.get(user);
    let mut merged: BTreeMap<_, _> = known.iter().flat_map(|user| user.row.claims()).collect();
    merged.extend(values.iter().map(|(name, value)| (name.as_str(), value.as_str())));
    if merged.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>() > MAX_CLAIM_BYTES
    {
        return Err(Rejection::ClaimsTooLarge);
    }
    let previous = known.and_then(|user| user.versions.iter().copied().max());
    let version = next_version(previous.unwrap_or(0), now_ms);
    Ok(Some(KeyRecord::Claims { user: user.to_owned(), values: values.clone(), version }))
}

fn counted<R>(records: impl Iterator<Item = R>) -> (Vec<R>, usize) {
    let records = Vec::from_iter(records);
    let count = records.len();
    (records, count)
}
