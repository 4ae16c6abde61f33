//! The side effects of a command, and how to undo it. Both depend on the state before the command.

use tidegate_base::auth::api_keys::KeyHash;

use crate::command::{Command, KeyCommand, NewKey};
use crate::key_store::KeyStore;
use crate::record::{ClaimValues, KeyRecord, Record};
use crate::state::State;
use crate::withdrawal::Withdrawal;

/// The result of a command.
#[derive(Debug, Default)]
pub struct Outcome {
    /// The number of keys or tokens that the command affects.
    pub count: usize,
    /// The user's earlier claims that an added key has although the command did not set them.
    pub inherited_claims: ClaimValues,
    /// The expired keys that are valid again, with their users.
    pub revived: Vec<(KeyHash, String)>,
    /// The stored keys that an import has revoked, with their users.
    pub dropped: Vec<(KeyHash, String)>,
    /// The imported keys that have their user's stored claims instead of the imported claims.
    pub with_other_claims: Vec<(KeyHash, String)>,
    /// The imported keys whose user had been removed, and now has an account again.
    pub reopened: Vec<(KeyHash, String)>,
    /// Undoes a command that creates a secret.
    pub withdrawal: Option<Command>,
}

impl Outcome {
    /// Describes `command`, whose `records` have not been applied to `state` yet.
    pub(crate) fn new(command: &Command, records: &[Record], state: &State, now_ms: u64) -> Self {
        let mut outcome = Outcome::default();
        match command {
            Command::Keys(name, KeyCommand::Add(key)) => {
                let store = state.stores.get(name);
                let mut claims = store.map(|store| store.claims(&key.user)).unwrap_or_default();
                let version = claims_version(records).unwrap_or_default();
                let withdrawal = KeyCommand::Withdraw(Withdrawal::new(
                    key.hash,
                    &key.user,
                    &key.claims,
                    &claims,
                    version,
                ));
                outcome.withdrawal = Some(Command::Keys(name.clone(), withdrawal));
                claims.retain(|name, _| !key.claims.contains_key(name));
                outcome.inherited_claims = claims;
            }
            Command::Keys(name, command) => {
                let Some(store) = state.stores.get(name) else { return outcome };
                outcome.revived = revived_keys(store, records, now_ms);
                if let KeyCommand::Import(keys, marks) = command {
                    for mark in marks {
                        if let Some(key) = store.table.get(mark.hash) {
                            outcome.dropped.push((mark.hash, key.row.user().to_owned()));
                        }
                    }
                    outcome.describe_imported_keys(store, keys);
                }
            }
            Command::CreateToken(_, token) => {
                outcome.withdrawal = Some(Command::RevokeToken(token.name.clone()));
            }
            Command::RevokeToken(_) => {}
        }
        outcome
    }

    fn describe_imported_keys(&mut self, store: &KeyStore, keys: &[NewKey]) {
        for key in keys {
            let is_new = !store.is_revoked(key.hash) && store.table.get(key.hash).is_none();
            if !is_new || !store.users.contains_key(key.user.as_str()) {
                continue;
            }
            let imported = key.claims.iter().filter(|(_, value)| !value.is_empty());
            if !store.has_account(&key.user) {
                self.reopened.push((key.hash, key.user.clone()));
            } else if imported.ne(&store.claims(&key.user)) {
                self.with_other_claims.push((key.hash, key.user.clone()));
            }
        }
    }
}

fn claims_version(records: &[Record]) -> Option<u64> {
    records.iter().find_map(|record| match record {
        Record::Store(_, KeyRecord::Claims { version, .. }) => Some(*version),
        _ => None,
    })
}

fn revived_keys(store: &KeyStore, records: &[Record], now_ms: u64) -> Vec<(KeyHash, String)> {
    let mut revived = Vec::new();
    for record in records {
        if let Record::Store(_, KeyRecord::Key { hash, user, expires_ms, .. }) = record
            && *expires_ms > now_ms
            && store.table.get(*hash).is_some_and(|key| key.expires_ms <= now_ms)
        {
            revived.push((*hash, user.clone()));
        }
    }
    revived
}
