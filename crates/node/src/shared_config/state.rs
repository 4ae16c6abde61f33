//! The shared configuration state that a node owns.

use std::collections::{BTreeSet, HashMap};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Weak};
use std::time::Instant;

use arc_swap::ArcSwap;
use bytes::Bytes;
use parking_lot::Mutex;
use tidegate_base::common::Actor;
use tidegate_cluster::replication::channel::Channel;
use tidegate_cluster::replication::{
    History, Objection, Replica, Revision, RevisionId, Store, StoredAcceptor,
};
use tidegate_cluster::transport::keyring::Keyring;
use tidegate_config::bundle::{FileDir, REPLICATION_PROTOCOL};
use tidegate_config::{ConfigErrors, Plan, SharedRules};
use tidegate_proxy::jwt_keys::KeyLocation;
use tidegate_proxy::upstream::Carryover;
use tokio::sync::Notify;

use super::disk::RevisionDisk;
use super::services::Service;
use crate::storage::registry::{REVISION_MARKER, REVISIONS};

const LOG_TARGET: &str = "tidegate::node::shared_config::state";

/// A shared configuration error that prevents a node from starting.
#[derive(Debug, thiserror::Error)]
pub enum SharedConfigError {
    /// The TLS library rejected the derived keys.
    #[error("cannot derive the keys for shared configuration: {0}")]
    Keys(#[from] rustls::Error),
    /// The stored revision is unusable.
    #[error("cannot use the stored shared configuration: {0}")]
    Stored(String),
}

/// The state of `cluster.shared_config`.
pub(crate) struct SharedConfig {
    pub(super) store: Store,
    pub(super) files: FileDir,
    /// After startup, all access to the files goes through it.
    pub(super) disk: RevisionDisk,
    /// The path of the `REVISION_MARKER` file.
    pub(super) marker: PathBuf,
    pub(crate) channel: Arc<Channel>,
    pub(super) replica: Mutex<Replica<Staged>>,
    pub(crate) acceptor: Arc<StoredAcceptor>,
    /// The highest round of Paxos that a response has mentioned.
    pub(super) highest_round: AtomicU64,
    /// Why the acceptor's file cannot be written.
    pub(super) acceptor_error: Mutex<Option<String>>,
    /// The bundle of the committed revision, from which lost files are restored.
    pub(super) committed_payload: Mutex<Bytes>,
    /// A hash of the metadata that the revision's files had when they were last found intact.
    pub(super) verified_files: Mutex<Option<u64>>,
    pub(super) active: Mutex<ActiveRules>,
    /// The plan of the node's own file, with its own rules.
    pub(super) file_plan: ArcSwap<Plan>,
    pub(super) probation: Mutex<Option<Arc<Probation>>>,
    /// The bundle of the change that this node coordinates, so that it is loaded only once.
    pub(super) proposed: Mutex<Weak<Staged>>,
    /// Why the newest revision cannot be activated.
    pub(super) activation_error: Mutex<Option<String>>,
    /// Why the newest revision cannot be read or written.
    pub(super) store_error: Mutex<Option<String>>,
    /// A revision that the cluster has committed and this node could not store, with the reason.
    pub(super) unstored: Mutex<Option<(Revision, String)>>,
    /// Whether the stored history was unreadable at startup.
    pub(super) was_damaged: bool,
    /// Peer processes that do not take part, and are not contacted again.
    pub(super) unsupported: Mutex<HashMap<Actor, Objection>>,
    /// Held while this node coordinates a change.
    pub(super) apply_lock: tokio::sync::Mutex<()>,
    /// Wakes the synchronization task.
    pub(super) wake: Arc<Notify>,
    /// Wakes the task that copies older revisions.
    pub(super) committed: Arc<Notify>,
    /// Whether peers may have older revisions that this node lacks.
    pub(super) may_lack_revisions: AtomicBool,
    /// Whether `state_dir` may contain files that are no longer needed.
    pub(super) needs_cleanup: AtomicBool,
    pub(super) counters: Counters,
}

/// The origin of the running rules.
#[derive(Clone)]
pub(super) enum ActiveRules {
    /// The node's own file, because the cluster has no revision.
    File,
    /// A revision.
    Revision(Box<Revision>, Arc<SharedRules>),
    /// No rules are running, because the stored revision was unusable at startup.
    Nothing,
}

/// A bundle that is valid on this node.
#[derive(Clone)]
pub(super) struct Staged {
    pub(super) payload: Bytes,
    pub(super) rules: Arc<SharedRules>,
    /// The running plan at the time of validation. `plan` is outdated once it is replaced.
    pub(super) base: Arc<Plan>,
    pub(super) plan: Arc<Plan>,
    pub(super) warnings: Vec<String>,
}

/// The node's health before it activated an uncommitted revision.
pub(super) struct Probation {
    pub(super) started: Instant,
    pub(super) was_ready: bool,
    pub(super) services: Vec<Service>,
    /// The JWT key sources that already had no keys.
    pub(super) unusable_keys: Vec<KeyLocation>,
    /// A rollback restores this state, so that it depends neither on DNS nor on a single check.
    pub(super) backends: Carryover,
}

#[derive(Default)]
pub(super) struct Counters {
    pub(super) committed: AtomicU64,
    pub(super) failed: AtomicU64,
    pub(super) rollbacks: AtomicU64,
    pub(super) conflicts: AtomicU64,
}

impl SharedConfig {
    /// Reads the stored history, without writing. Returns `None` unless `plan` enables shared
    /// configuration.
    pub(crate) fn open(plan: &Plan) -> Result<Option<SharedConfig>, SharedConfigError> {
        let cluster = plan.cluster.as_ref().filter(|cluster| cluster.shared_config);
        let Some((cluster, (keys, state_dir))) =
            cluster.and_then(|c| Some((c, c.keys.as_ref().zip(c.state_dir.as_ref())?)))
        else {
            if plan.state_dir.as_ref().is_some_and(|dir| REVISION_MARKER.path(dir).exists()) {
                tracing::warn!(
                    target: LOG_TARGET, "ignoring the stored revision, because `cluster.shared_config` is off"
                );
            }
            return Ok(None);
        };
        let (store, marker) =
            (Store::new(REVISIONS.path(state_dir)), REVISION_MARKER.path(state_dir));
        let (history, payload, store_error) = match store.load() {
            Ok(Some((history, payload))) => (Some(history), payload, None),
            Ok(None) if marker.exists() => {
                let error = format!(
                    "the stored revision is missing from {}; start a peer that has it, apply it \
                     again, or delete {} and restart to use this node's own rules",
                    store.dir().display(),
                    marker.display()
                );
                (None, Bytes::new(), Some(error))
            }
            Ok(None) => (None, Bytes::new(), None),
            Err(error) => (None, Bytes::new(), Some(error.to_string())),
        };
        // The node's own rules may be long outdated, so they do not replace a damaged revision.
        let has_revision = history.is_some() || store_error.is_some();
        Ok(Some(SharedConfig {
            files: file_dir(&store, &keys.keyring),
            acceptor: Arc::new(StoredAcceptor::open(store.dir(), rand::random())),
            highest_round: AtomicU64::new(0),
            acceptor_error: Mutex::default(),
            store,
            disk: RevisionDisk::default(),
            marker,
            channel: Arc::new(Channel::new(
                REPLICATION_PROTOCOL,
                &cluster.label,
                &keys.keyring,
                cluster.sync_bind.ip(),
            )?),
            replica: Mutex::new(Replica::new(history)),
            committed_payload: Mutex::new(payload),
            verified_files: Mutex::default(),
            active: Mutex::new(if has_revision { ActiveRules::Nothing } else { ActiveRules::File }),
            file_plan: ArcSwap::from_pointee(plan.clone()),
            probation: Mutex::default(),
            proposed: Mutex::default(),
            activation_error: Mutex::default(),
            unstored: Mutex::default(),
            was_damaged: store_error.is_some(),
            store_error: Mutex::new(store_error),
            unsupported: Mutex::default(),
            apply_lock: tokio::sync::Mutex::default(),
            wake: Arc::default(),
            committed: Arc::default(),
            may_lack_revisions: AtomicBool::new(true),
            needs_cleanup: AtomicBool::new(true),
            counters: Counters::default(),
        }))
    }

    /// Returns the plan to run for a reloaded `file_plan`: its settings with the active rules. The
    /// caller must hold `reload_lock`, and call [`SharedConfig::set_file_plan`] on success.
    pub(crate) fn with_active_rules(&self, file_plan: &Plan) -> Result<Plan, ConfigErrors> {
        let active = self.active.lock().clone();
        match active {
            ActiveRules::File => Ok(file_plan.clone()),
            ActiveRules::Revision(_, rules) => Ok(file_plan.with_shared_rules(&rules)?.0),
            ActiveRules::Nothing => Ok(file_plan.clone().without_rules()),
        }
    }

    /// Whether a reloaded `file_plan` removes rules that no committed revision replaces. A first
    /// revision on probation can still be rolled back to them.
    pub(crate) fn would_lose_rules(&self, file_plan: &Plan) -> bool {
        let removes_rules = file_plan.rules.is_empty() && !self.file_plan.load().rules.is_empty();
        removes_rules && self.replica.lock().head().is_none()
    }

    /// Records the plan of the node's own file after a successful reload.
    pub(crate) fn set_file_plan(&self, plan: Plan) {
        self.file_plan.store(Arc::new(plan));
    }

    /// The plan of the node's own file, with the current certificates and token.
    pub(crate) fn file_plan(&self) -> Plan {
        self.file_plan.load().reload_material().0
    }

    /// Whether the node is trying a revision that is not committed yet.
    pub(crate) fn is_on_probation(&self) -> bool {
        let replica = self.replica.lock();
        replica.desired() != replica.head()
    }

    /// Whether the node takes part in an apply or rollback that has not ended.
    pub(super) fn has_pending_change(&self) -> bool {
        self.replica.lock().pending().is_some()
    }

    /// Why this node cannot run the newest revision, if it cannot.
    pub(super) fn revision_error(&self) -> Option<String> {
        let activation_error = self.activation_error.lock().clone();
        if activation_error.is_some() {
            return activation_error;
        }
        if let Some((_, error)) = self.unstored_revision() {
            return Some(error);
        }
        self.store_error.lock().clone()
    }

    /// Like [`SharedConfig::revision_error`], or else why this node cannot vote.
    pub(crate) fn error(&self) -> Option<String> {
        self.revision_error().or_else(|| self.acceptor_error.lock().clone())
    }

    /// The revisions in the committed and the decided history.
    pub(crate) fn revision_ids(&self) -> BTreeSet<RevisionId> {
        let committed = self.replica.lock().history().cloned();
        ids([committed, self.decided_history()])
    }

    /// The history of the newest known decision. The node may not have stored it yet.
    pub(super) fn decided_history(&self) -> Option<History> {
        self.acceptor.current().decision.as_ref()?.history.clone()
    }

    /// A committed revision that is newer than the stored one, and why it could not be stored.
    pub(super) fn unstored_revision(&self) -> Option<(Revision, String)> {
        let unstored = self.unstored.lock().clone();
        unstored.filter(|(revision, _)| self.replica.lock().is_behind(revision))
    }

    /// Why the running rules are not the committed ones, if the node has failed to switch to them.
    fn outdated_reason(&self) -> Option<String> {
        let active = self.active.lock().revision().cloned();
        // A revision that is finally stored still has to be activated.
        let unstored = self.unstored.lock().clone().map(|(revision, _)| revision);
        let unstored = unstored.filter(|revision| revision.outranks(active.as_ref()));
        let has_failed = self.activation_error.lock().is_some();
        let replica = self.replica.lock();
        let is_current = [replica.head(), replica.desired()].contains(&active.as_ref());
        let reason = match (has_failed && !is_current, replica.head()) {
            (true, Some(head)) => format!("cannot activate {head}"),
            (true, None) => "cannot restore the rules of this node's file".to_owned(),
            (false, _) => format!("cannot store {}", unstored?),
        };
        Some(format!("outdated rules: {reason}"))
    }

    /// Why the node must not report ready while it runs `plan`, or `None` if it may.
    pub(crate) fn not_ready_reason(&self, plan: &Plan) -> Option<String> {
        if !plan.rules.is_empty() {
            return self.outdated_reason();
        }
        if self.unstored_revision().is_some() {
            return Some("no rules: cannot store the shared configuration".to_owned());
        }
        let is_unusable = matches!(*self.active.lock(), ActiveRules::Nothing);
        (is_unusable || self.replica.lock().head().is_some())
            .then(|| "no rules: the shared configuration is not active".to_owned())
    }

    /// Whether the node's file has no rules, and it has not activated a committed revision either.
    pub(crate) fn lacks_rules(&self) -> bool {
        let is_active = self.active.lock().revision().is_some();
        let has_revision = is_active && self.replica.lock().head().is_some();
        !has_revision && self.file_plan.load().rules.is_empty()
    }

    /// Whether the node has compared its revision with the cluster since it started.
    pub(crate) fn is_confirmed(&self) -> bool {
        self.replica.lock().is_confirmed()
    }

    /// Whether that comparison has found no revision.
    pub(crate) fn is_confirmed_empty(&self) -> bool {
        let replica = self.replica.lock();
        replica.is_confirmed() && replica.head().is_none()
    }

    /// Whether the node runs the revision that it should.
    pub(super) fn is_converged(&self) -> bool {
        let desired = self.replica.lock().desired().map(|revision| revision.id);
        let active = self.active.lock().clone();
        match active {
            ActiveRules::Revision(revision, _) => desired == Some(revision.id),
            ActiveRules::File | ActiveRules::Nothing => desired.is_none(),
        }
    }

    /// Whether the running rules are neither on probation nor possibly outdated.
    pub(crate) fn has_final_rules(&self, plan: &Plan) -> bool {
        let is_converged = self.is_converged();
        let replica = self.replica.lock();
        is_converged
            && replica.pending().is_none()
            && replica.is_confirmed()
            && !plan.rules.is_empty()
    }
}

/// The revisions in `state_dir`. They can be read while a node is using the directory.
pub fn revision_store(state_dir: &Path) -> Store {
    Store::new(REVISIONS.path(state_dir))
}

/// The directory with the extracted files of the revisions in `store`.
pub(super) fn file_dir(store: &Store, keyring: &Keyring) -> FileDir {
    FileDir::new(&store.dir().join("files"), keyring.salt())
}

/// Like [`SharedConfig::revision_ids`], for a `state_dir` that is not in use yet.
pub(crate) fn stored_revisions(state_dir: &Path) -> BTreeSet<RevisionId> {
    let store = revision_store(state_dir);
    let committed = store.load().ok().flatten().map(|(history, _)| history);
    let decision = StoredAcceptor::open(store.dir(), 0).current().decision.clone();
    ids([committed, decision.and_then(|decision| decision.history)])
}

fn ids(histories: [Option<History>; 2]) -> BTreeSet<RevisionId> {
    histories.iter().flatten().flat_map(History::revisions).map(|revision| revision.id).collect()
}

impl Staged {
    /// Rejects unsafe rules in a new bundle. A rollback restores a stored revision instead, which
    /// runs with these rules narrowed.
    pub(super) fn reject_unsafe(self, is_rollback: bool) -> Result<Staged, String> {
        match self.plan.written.unsafe_rules() {
            errors if is_rollback || errors.is_empty() => Ok(self),
            errors => Err(errors.to_string()),
        }
    }

    /// Whether loading `payload` on top of `base` would give this result again.
    pub(super) fn is_current(&self, payload: &Bytes, base: &Arc<Plan>) -> bool {
        self.payload == *payload
            && Arc::ptr_eq(&self.base, base)
            && matches!(self.plan.written.contents(), Ok(Some(_)))
    }
}

impl ActiveRules {
    pub(super) fn revision(&self) -> Option<&Revision> {
        match self {
            ActiveRules::Revision(revision, _) => Some(revision),
            ActiveRules::File | ActiveRules::Nothing => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn staged_bundle_is_outdated_by_another_payload_plan_or_file() {
        let dir = tempfile::tempdir().unwrap();
        let page = dir.path().join("a.html");
        std::fs::write(&page, "old").unwrap();
        let text = "rules: [{ listen: 8080, protocol: http, backends: ['b:1'], \
                    error_pages: { 5xx: a.html } }]";
        let load = || Arc::new(tidegate_config::parse(text, "lb.yaml", dir.path()).unwrap().plan);
        let rules = r#"{"name": "", "texts": [], "variables": {}, "files": {}, "missing_dir": ""}"#;
        let staged = Staged {
            payload: Bytes::from("a"),
            rules: serde_json::from_str(rules).unwrap(),
            base: load(),
            plan: load(),
            warnings: Vec::new(),
        };
        assert!(staged.is_current(&staged.payload, &staged.base));
        assert!(!staged.is_current(&Bytes::from("b"), &staged.base));
        assert!(!staged.is_current(&staged.payload, &load()));
        std::fs::write(&page, "changed").unwrap();
        assert!(!staged.is_current(&staged.payload, &staged.base));
    }
}
