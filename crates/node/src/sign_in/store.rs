//! A node's part of the state of all sessions, the requests that change it, and its file.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tidegate_base::common::time;
use tidegate_proxy::sessions::{SessionId, Sessions, SignOut};

use super::ledger::{Claim, Ledger, Outcome, Verdict};
use super::saved::SavedSession;
use crate::storage::registry::{Item, SESSIONS};
use crate::storage::state_file::{SaveOutcome, SavePolicy, StateFile, StateSource, json};

pub(super) const POLICY: SavePolicy = SavePolicy {
    failure_message: "cannot save the signed-out sessions",
    min_interval: Duration::from_secs(1),
    poll_interval: None,
    retry_delay: Duration::from_secs(10),
    wait_timeout: Duration::from_secs(3),
};
/// Separates saved entries from cookies, which have the same keys.
const CONTEXT: &[&[u8]] = &[b"saved refresh"];

/// A request to another node. The names are a wire format.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Request {
    /// Returns [`Response::Verdict`].
    Claim(Claim),
    /// Returns [`Response::Outcome`], without taking the lease.
    Lookup { id: SessionId, version: u32 },
    /// Releases a lease, and stores its result.
    Finish { claim: Claim, outcome: Option<Outcome>, retention_ms: u64 },
    /// Rejects a session, and returns [`Response::Outcome`].
    SignOut { entry: SignOut, version: u32 },
    /// Adds `entries` to the sign-outs, and returns [`Response::SignOuts`].
    Merge { entries: Vec<SignOut>, digests: BTreeMap<u64, u64> },
}

/// The names are a wire format.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Response {
    Done,
    Verdict(Verdict),
    /// The outcome that supersedes the version in the request.
    Outcome(Option<Outcome>),
    /// The node's digests, and its entries for the digests that differ from the request.
    SignOuts {
        entries: Vec<SignOut>,
        digests: BTreeMap<u64, u64>,
    },
}

pub(super) struct Store {
    pub(super) sessions: Arc<Sessions>,
    pub(super) ledger: Mutex<Ledger>,
    /// The ledger changes too often to be saved before the node stops.
    pub(super) is_stopping: AtomicBool,
}

impl Store {
    pub(super) fn new(sessions: Arc<Sessions>) -> Store {
        Store { sessions, ledger: Mutex::default(), is_stopping: AtomicBool::new(false) }
    }

    pub(super) fn lookup(&self, id: &SessionId, version: u32) -> Option<Outcome> {
        self.ledger.lock().lookup(id, version, time::unix_ms()).cloned()
    }

    pub(super) fn expire(&self) {
        let now_ms = time::unix_ms();
        self.ledger.lock().expire(now_ms);
        self.sessions.sign_outs.expire(now_ms / 1000);
    }

    pub(super) fn export(&self, includes_ledger: bool) -> Vec<SavedSession> {
        let sign_outs = self.sessions.sign_outs.differing_from(&BTreeMap::new());
        let mut records = Vec::from_iter(sign_outs.into_iter().map(SavedSession::SignOut));
        let entries = if includes_ledger { self.ledger.lock().entries() } else { Vec::new() };
        for plaintext in entries.iter().filter_map(|entry| serde_json::to_vec(entry).ok()) {
            let encrypted = self.sessions.keys.encrypt(CONTEXT, &plaintext);
            records.extend(encrypted.map(SavedSession::Refresh));
        }
        records
    }

    /// Adds the records of a previous process. The node must have its keys already.
    pub(super) fn import(&self, records: &[SavedSession]) {
        for record in records {
            match record {
                SavedSession::SignOut(entry) => _ = self.sessions.sign_outs.insert(*entry),
                SavedSession::Refresh(text) => {
                    let decrypted =
                        self.sessions.keys.decrypt(CONTEXT, text.as_bytes(), u64::MAX, 0);
                    if let Some(decrypted) = decrypted
                        && let Ok(entry) = serde_json::from_slice(&decrypted.plaintext)
                    {
                        self.ledger.lock().insert(entry);
                    }
                }
            }
        }
        self.expire();
    }
}

impl StateSource for Store {
    fn items(&self) -> &'static [Item] {
        &[SESSIONS]
    }

    fn write(&self, dir: &Path) -> io::Result<SaveOutcome> {
        let records = self.export(self.is_stopping.load(SeqCst));
        if records.is_empty() && !SESSIONS.path(dir).exists() {
            return Ok(SaveOutcome::NothingToSave);
        }
        json::save(dir, &SESSIONS, &records).map(|()| SaveOutcome::Written)
    }
}

/// Handles a request from this node or from a peer.
pub(super) fn handle(file: &StateFile<Store>, request: Request) -> Response {
    let (store, now_ms) = (file.source(), time::unix_ms());
    let sign_outs = &store.sessions.sign_outs;
    match request {
        Request::Claim(claim) if sign_outs.contains(&claim.id) => {
            let reason = "the session has signed out".to_owned();
            Response::Verdict(Verdict::Known(Outcome::Ended { version: claim.version, reason }))
        }
        Request::Claim(claim) => Response::Verdict(store.ledger.lock().claim(claim, now_ms)),
        Request::Lookup { id, version } => Response::Outcome(store.lookup(&id, version)),
        Request::Finish { claim, outcome, retention_ms } => {
            store.ledger.lock().finish(claim, outcome, retention_ms, now_ms);
            Response::Done
        }
        Request::SignOut { entry, version } => {
            sign_outs.insert(entry);
            file.mark_changed();
            Response::Outcome(store.lookup(&entry.id, version))
        }
        Request::Merge { entries, digests } => {
            for entry in entries {
                if entry.until > now_ms / 1000 && sign_outs.insert(entry) {
                    file.mark_changed();
                }
            }
            let entries = sign_outs.differing_from(&digests);
            Response::SignOuts { entries, digests: sign_outs.digests() }
        }
    }
}
