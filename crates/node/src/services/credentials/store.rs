//! The node's replica. It is loaded before gossip starts.

use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use tidegate_base::auth::api_keys::{KeyHash, KeyTables, Revocations};
use tidegate_cluster::replication::channel::Channel;
use tidegate_config::Plan;
use tidegate_credentials::{DiskError, FILE_NAME, Heads, Replica, Token, Tokens};
use tokio::sync::watch;

use super::LOG_TARGET;
use super::uses::uses_store;
use crate::lifecycle::boot_error::BootError;
use crate::peers::peer_channels;

const PROTOCOL: &[u8] = b"tidegate-credentials/1";

pub(crate) struct CredentialStore {
    pub(crate) channel: Option<Arc<Channel>>,
    /// The error names the setting that the node lacks.
    replica: Result<Arc<tokio::sync::Mutex<Replica>>, &'static str>,
    pub(super) tokens: Arc<Tokens>,
    pub(super) tables: Arc<KeyTables>,
    /// The revocations that the node has seen in keys files.
    pub(super) file_revocations: Arc<Revocations>,
    pub(super) summary: Arc<Mutex<Summary>>,
    pub(super) freshness: watch::Sender<Freshness>,
    /// Why the file was set aside at startup, if it was.
    pub(super) damage: Option<String>,
}

/// The facts about the replica that must be available while it waits for the disk.
#[derive(Default)]
pub(super) struct Summary {
    pub(super) heads: Heads,
    pub(super) disk_error: Option<String>,
    pub(super) key_counts: Vec<(String, usize)>,
}

/// Whether the replica has the changes from the time before this process started.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Freshness {
    /// The node is fetching them, and is not ready.
    CatchingUp,
    /// The node serves its own copy, because no peer has responded.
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
        let replica = match &plan.acme.state_dir {
            None => Err("`state_dir`"),
            Some(_) if plan.cluster.is_some() && channel.is_none() => Err("`cluster.keys_file`"),
            Some(dir) => {
                let failed = |error| BootError::CredentialFile(dir.join(FILE_NAME), error);
                let mut replica =
                    Replica::new(dir, rand::random(), Arc::clone(tables), file_revocations.clone());
                // In an upgrade, the running process has verified the file and still writes to it.
                if !is_successor {
                    damage = set_aside_if_damaged(&mut replica, dir).map_err(failed)?;
                }
                replica.load().map_err(failed)?;
                Ok(replica)
            }
        };
        let may_be_behind = plan.cluster.is_some() && replica.is_ok() && !is_successor;
        let freshness = if may_be_behind { Freshness::CatchingUp } else { Freshness::Current };
        tables.set_incomplete(may_be_behind);
        Ok(CredentialStore {
            channel,
            tables: Arc::clone(tables),
            tokens: replica
                .as_ref()
                .map(|replica| replica.state().tokens.clone())
                .unwrap_or_default(),
            summary: Arc::new(Mutex::new(replica.as_ref().map(Summary::of).unwrap_or_default())),
            replica: replica.map(|replica| Arc::new(tokio::sync::Mutex::new(replica))),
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

    pub(super) fn entry_count(&self) -> u64 {
        self.summary.lock().heads.count()
    }

    pub(super) fn is_in_use(&self, plan: &Plan) -> bool {
        self.entry_count() > 0 || uses_store(plan)
    }

    /// Runs `operation` on a blocking thread. The error is worded to follow the node's name.
    pub(super) async fn with_replica<T: Send + 'static>(
        &self,
        operation: impl FnOnce(&mut Replica) -> Result<T, DiskError> + Send + 'static,
    ) -> Result<T, String> {
        let replica = self.replica.clone().map_err(|setting| format!("has no {setting}"))?;
        let (mut replica, summary) = (replica.lock_owned().await, Arc::clone(&self.summary));
        let task = tokio::task::spawn_blocking(move || {
            let result = operation(&mut replica);
            let previous = std::mem::replace(&mut *summary.lock(), Summary::of(&replica));
            if let (None, Some(error)) = (previous.disk_error, replica.disk_error()) {
                tracing::error!(target: LOG_TARGET, error, "cannot save the credential store");
            }
            result
        });
        task.await.map_err(disk_failure)?.map_err(disk_failure)
    }
}

impl Summary {
    fn of(replica: &Replica) -> Self {
        let stores = replica.state().stores.iter();
        Summary {
            heads: replica.heads().clone(),
            disk_error: replica.disk_error().map(str::to_owned),
            key_counts: stores.map(|(name, store)| (name.clone(), store.count())).collect(),
        }
    }
}

pub(super) fn disk_failure(error: impl std::fmt::Display) -> String {
    format!("cannot use {FILE_NAME}: {error}")
}

/// Renames a damaged file and describes the damage. The node then starts with an empty store, so
/// that its other rules work and its peers can refill the store.
fn set_aside_if_damaged(replica: &mut Replica, dir: &Path) -> Result<Option<String>, DiskError> {
    let error = match replica.verify() {
        Err(DiskError::Damaged(error)) => error,
        result => return result.map(|()| None),
    };
    let moved_to = dir.join(format!("{FILE_NAME}.damaged"));
    std::fs::rename(dir.join(FILE_NAME), &moved_to)?;
    tracing::error!(target: LOG_TARGET, error, moved_to = %moved_to.display(), "the credential store is damaged");
    Ok(Some(format!("the damaged file was moved to {}: {error}", moved_to.display())))
}
