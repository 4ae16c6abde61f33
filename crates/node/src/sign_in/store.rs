//! A node's part of the state of all sessions, and the requests that change it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tidegate_base::common::time;
use tidegate_proxy::sessions::{SessionId, Sessions, SignOut};

use super::ledger::{Claim, Ledger, Outcome, Verdict};
use super::saved::SavedSession;
use crate::replicated::Replica;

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
    pub(super) replica: Replica,
    pub(super) ledger: Mutex<Ledger>,
    /// The ledger changes too often to be saved before the node stops.
    pub(super) is_stopping: AtomicBool,
}

impl Store {
    pub(super) fn new(sessions: Arc<Sessions>, replica: Replica) -> Store {
        Store { sessions, replica, ledger: Mutex::default(), is_stopping: AtomicBool::new(false) }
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

    /// Adds `records`, and returns whether any sign-out was new. Refreshes need the session keys.
    pub(super) fn import(&self, records: &[SavedSession]) -> bool {
        let (now, mut has_changed) = (time::unix_ms() / 1000, false);
        for record in records {
            match record {
                SavedSession::SignOut(entry) => {
                    has_changed |= entry.until > now && self.sessions.sign_outs.insert(*entry);
                }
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
        has_changed
    }

    /// Handles a request from this node or from a peer.
    pub(super) fn handle(&self, request: Request) -> Response {
        let (sign_outs, now_ms) = (&self.sessions.sign_outs, time::unix_ms());
        match request {
            Request::Claim(claim) if sign_outs.contains(&claim.id) => {
                let reason = "the session has signed out".to_owned();
                Response::Verdict(Verdict::Known(Outcome::Ended { version: claim.version, reason }))
            }
            Request::Claim(claim) => Response::Verdict(self.ledger.lock().claim(claim, now_ms)),
            Request::Lookup { id, version } => Response::Outcome(self.lookup(&id, version)),
            Request::Finish { claim, outcome, retention_ms } => {
                self.ledger.lock().finish(claim, outcome, retention_ms, now_ms);
                Response::Done
            }
            Request::SignOut { entry, version } => {
                self.add_sign_outs(vec![entry]);
                Response::Outcome(self.lookup(&entry.id, version))
            }
            Request::Merge { entries, digests } => {
                self.add_sign_outs(entries);
                let entries = sign_outs.differing_from(&digests);
                Response::SignOuts { entries, digests: sign_outs.digests() }
            }
        }
    }

    fn add_sign_outs(&self, entries: Vec<SignOut>) {
        let records = Vec::from_iter(entries.into_iter().map(SavedSession::SignOut));
        if self.import(&records) {
            self.replica.publish(&records);
        }
    }
}
