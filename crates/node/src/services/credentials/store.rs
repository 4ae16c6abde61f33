//! The node's replica. It is loaded before gossip starts.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use tidegate_base::auth::api_keys::{KeyHash, KeyTables, Revocations};
use tidegate_cluster::replication::channel::Channel;
use tidegate_config::Plan;
use tidegate_credentials::{DiskError, FILE_NAME, Heads, Replica, Token, Tokens};
use tokio::sync::watch;

use super::LOG_TARGET;
use super::transfer_error::{KEYS_FILE, STATE_DIR, TransferError};
use super::uses::uses_store;
use crate::lifecycle::boot_error::BootError;
use crate::peers::peer_channels;
use crate::storage::disk_queue::DiskQueue;

const PROTOCOL: &[u8] = b"tidegate-credentials/1";
/// A disk counts as hanging after this time, which is below the timeout of a peer's request.
pub(super) const DISK_TIMEOUT: Duration = Duration::from_secs(4);

pub(crate) struct CredentialStore {
    pub(crate) channel: Option<Arc<Channel>>,
    /// The error names the setting that the node lacks.
    replica: Result<Arc<Replica>, &'static str>,
    pub(super) disk: DiskQueue,
    /// Keeps an older summary from replacing a newer one.
    summary_order: Arc<Mutex<()>>,
    pub(super) tokens: Arc<Tokens>,
    pub(super) tables: Arc<KeyTables>,
    /// The revocations that the node has seen in keys files.
    pub(super) file_revocations: Arc<Revocations>,
    pub(super) summary: Arc<Mutex<Summary>>,
    pub(super) freshness: watch::Sender<Freshness>,
    is_filled: AtomicBool,
    /// Why the file was set aside at startup, if it was.
    pub(super) damage: Option<String>,
}

/// The facts about the replica that must be available while it is busy.
#[derive(Default)]
pub(super) struct Summary {
    pub(super) heads: Heads,
    disk_error: Option<String>,
    pub(super) key_counts: Vec<(String, usize)>,
}

/// Whether the replica has the changes from the time before this process started.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Freshness {
    /// The node is fetching them, and is not ready.
    CatchingUp,
    /// The node serves its own copy, because its peers have not confirmed it.
    Unconfirmed,
    /// The node has them, or has no reason to expect any.
    Current,
}

impl CredentialStore {
    /// Loads the file, if there is one, and publishes its keys in `tables`.
    pub(crate) fn open(
        plan: &Plan,
        tables: &Arc<KeyTables>,
        file_revocations: Arc<Revocations>,
        is_successor: bool,
    ) -> Result<Self, BootError> {
        let channel = peer_channels::open(PROTOCOL, plan).map_err(BootError::ReplicationKeys)?;
        let mut damage = None;
        let replica = match &plan.state_dir {
            None => Err(STATE_DIR),
            Some(_) if plan.cluster.is_some() && channel.is_none() => Err(KEYS_FILE),
            Some(dir) => {
                let failed = |error| BootError::CredentialFile(dir.join(FILE_NAME), error);
                let replica =
                    Replica::new(dir, rand::random(), Arc::clone(tables), file_revocations.clone());
                // In an upgrade, the running process has verified the file and still writes to it.
                if !is_successor {
                    damage = set_aside_if_damaged(&replica, dir).map_err(failed)?;
                }
                replica.load().map_err(failed)?;
                Ok(replica)
            }
        };
        let may_be_behind = plan.cluster.is_some() && replica.is_ok() && !is_successor;
        let freshness = if may_be_behind { Freshness::CatchingUp } else { Freshness::Current };
        tables.set_incomplete(may_be_behind);
        let summary = replica.as_ref().map(Summary::of).unwrap_or_default();
        Ok(CredentialStore {
            channel,
            tables: Arc::clone(tables),
            tokens: replica
                .as_ref()
                .map(|replica| replica.state().tokens.clone())
                .unwrap_or_default(),
            is_filled: AtomicBool::new(summary.heads.count() > 0),
            summary: Arc::new(Mutex::new(summary)),
            replica: replica.map(Arc::new),
            disk: DiskQueue::default(),
            summary_order: Arc::default(),
            freshness: watch::Sender::new(freshness),
            damage,
            file_revocations,
        })
    }

    /// Looks up an admin token. A node that is catching up accepts none, because it may have missed
    /// a revocation.
    pub(crate) fn token(&self, hash: KeyHash) -> Option<Token> {
        if self.is_catching_up() { None } else { self.tokens.get(hash) }
    }

    pub(crate) fn not_ready_reason(&self, plan: &Plan) -> Option<String> {
        (self.is_catching_up() && self.is_in_use(plan))
            .then(|| "fetching API keys and admin tokens from the cluster".to_owned())
    }

    /// The setting without which this node has no store.
    pub(crate) fn missing_setting(&self) -> Option<&'static str> {
        self.replica.as_ref().err().copied()
    }

    pub(crate) fn is_catching_up(&self) -> bool {
        *self.freshness.borrow() == Freshness::CatchingUp
    }

    /// Whether the replica has entries, other than the first batches of an unfinished transfer.
    pub(crate) fn is_filled(&self) -> bool {
        self.is_filled.load(Relaxed)
    }

    /// Records that the replica's entries, if it has any, are not just a part of a transfer.
    pub(super) fn mark_filled(&self) {
        self.is_filled.fetch_or(self.entry_count() > 0, Relaxed);
    }

    pub(super) fn mark_unfilled(&self) {
        self.is_filled.store(false, Relaxed);
    }

    pub(super) fn entry_count(&self) -> u64 {
        self.summary.lock().heads.count()
    }

    pub(super) fn is_in_use(&self, plan: &Plan) -> bool {
        self.entry_count() > 0 || uses_store(plan)
    }

    /// Why the latest changes may not be on the disk.
    pub(super) fn disk_error(&self) -> Option<String> {
        if self.disk.is_busy_for(DISK_TIMEOUT) {
            return Some(DiskError::Stalled.to_string());
        }
        self.summary.lock().disk_error.clone()
    }

    /// Runs `operation`, which must not save or load, on a blocking thread. The error is worded to
    /// follow the node's name.
    pub(super) async fn with_replica<T: Send + 'static>(
        &self,
        operation: impl FnOnce(&Replica) -> Result<T, DiskError> + Send + 'static,
    ) -> Result<T, String> {
        let task = tokio::task::spawn_blocking(self.job(operation)?);
        task.await.map_err(disk_failure)?.map_err(disk_failure)
    }

    /// Runs an `operation` that saves or loads, and waits at most `limit` for it. The error is
    /// worded to follow the node's name.
    pub(super) async fn with_file(
        &self,
        limit: Duration,
        operation: fn(&Replica) -> Result<(), DiskError>,
    ) -> Result<(), String> {
        let result = self.disk.run_within(limit, self.job(operation)?).await;
        result.map_err(disk_failure)?.map_err(disk_failure)
    }

    /// Reads the entries that another process has saved.
    pub(crate) async fn load(&self) -> Result<(), String> {
        self.with_file(DISK_TIMEOUT, Replica::load).await
    }

    /// Saves the entries that a peer has pushed. The peer adds the file's name to the error.
    pub(super) async fn save_pushed(&self) -> Result<(), String> {
        let job = self.job(Replica::save)?;
        let result = self.disk.run_within(DISK_TIMEOUT, job).await;
        result.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
    }

    /// Returns a blocking function that runs `operation` and then updates the summary.
    fn job<T: 'static>(
        &self,
        operation: impl FnOnce(&Replica) -> T + Send + 'static,
    ) -> Result<Box<dyn FnOnce() -> T + Send>, String> {
        let replica =
            self.replica.clone().map_err(|setting| TransferError::NoStore(setting).to_string())?;
        let (summary, order) = (Arc::clone(&self.summary), Arc::clone(&self.summary_order));
        Ok(Box::new(move || {
            let result = operation(&replica);
            let _order = order.lock();
            let next = Summary::of(&replica);
            let error = next.disk_error.clone();
            let previous = std::mem::replace(&mut *summary.lock(), next);
            if let (None, Some(error)) = (previous.disk_error, error) {
                tracing::error!(target: LOG_TARGET, error, "cannot save the credential store");
            }
            result
        }))
    }
}

impl Summary {
    fn of(replica: &Replica) -> Self {
        let mut key_counts = Vec::new();
        for (name, store) in &replica.state().stores {
            key_counts.push((name.clone(), store.count()));
        }
        Summary { heads: replica.heads(), disk_error: replica.disk_error(), key_counts }
    }
}

pub(super) fn disk_failure(error: impl std::fmt::Display) -> String {
    format!("cannot use {FILE_NAME}: {error}")
}

/// Renames a damaged file and describes the damage. The node then starts with an empty store, so
/// that its other rules work and its peers can refill the store.
fn set_aside_if_damaged(replica: &Replica, dir: &Path) -> Result<Option<String>, DiskError> {
    let error = match replica.verify() {
        Err(DiskError::Damaged(error)) => error,
        result => return result.map(|()| None),
    };
    let moved_to = dir.join(format!("{FILE_NAME}.damaged"));
    std::fs::rename(dir.join(FILE_NAME), &moved_to)?;
    tracing::error!(target: LOG_TARGET, error, moved_to = %moved_to.display(), "the credential store is damaged");
    Ok(Some(format!("the damaged file was moved to {}: {error}", moved_to.display())))
}
