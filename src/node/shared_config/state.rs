//! The shared configuration state that a node owns.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Instant;

use arc_swap::ArcSwap;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::base::{Actor, RuleName};
use crate::cluster::replication::channel::Channel;
use crate::cluster::replication::{Objection, Replica, Revision, Store};
use crate::config::bundle::{FileDir, REPLICATION_PROTOCOL};
use crate::config::{ConfigErrors, Plan, SharedRules};

/// The subdirectory of `state_dir`.
const DIR_NAME: &str = "shared-config";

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
pub(in crate::node) struct SharedConfig {
    pub(super) store: Store,
    pub(super) files: FileDir,
    pub(in crate::node) channel: Arc<Channel>,
    pub(super) replica: Mutex<Replica<Staged>>,
    pub(super) active: Mutex<ActiveRules>,
    /// The plan of the node's own file, with its own rules.
    pub(super) file_plan: ArcSwap<Plan>,
    pub(super) probation: Mutex<Option<Probation>>,
    /// Why the newest revision cannot be activated.
    pub(super) activation_error: Mutex<Option<String>>,
    /// Why the newest revision cannot be read or written.
    pub(super) store_error: Mutex<Option<String>>,
    /// Whether the stored history was unreadable at startup.
    pub(super) was_damaged: bool,
    /// Peer processes that do not take part, and are not contacted again.
    pub(super) unsupported: Mutex<HashMap<Actor, Objection>>,
    /// Held while this node coordinates a change.
    pub(super) apply_lock: tokio::sync::Mutex<()>,
    /// Wakes the synchronization task.
    pub(super) wake: Arc<Notify>,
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
    Revision(Revision, Arc<SharedRules>),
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
#[derive(Clone)]
pub(super) struct Probation {
    pub(super) started: Instant,
    pub(super) was_ready: bool,
    /// The rules and routes that had an available backend.
    pub(super) served: Vec<RuleName>,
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
    pub(in crate::node) fn open(plan: &Plan) -> Result<Option<SharedConfig>, SharedConfigError> {
        let cluster = plan.cluster.as_ref().filter(|cluster| cluster.shared_config);
        let Some((cluster, (keys, state_dir))) =
            cluster.and_then(|c| Some((c, c.keys.as_ref().zip(c.state_dir.as_ref())?)))
        else {
            return Ok(None);
        };
        let store = Store::new(state_dir.join(DIR_NAME));
        let (history, store_error) = match store.load() {
            Ok(history) => (history, None),
            Err(error) => (None, Some(error.to_string())),
        };
        // The node's own rules may be long outdated, so they do not replace a damaged revision.
        let has_revision = history.is_some() || store_error.is_some();
        Ok(Some(SharedConfig {
            files: FileDir::new(&store.dir().join("files"), keys.keyring.salt()),
            store,
            channel: Arc::new(Channel::new(
                REPLICATION_PROTOCOL,
                &cluster.label,
                &keys.keyring,
                cluster.sync_bind.ip(),
            )?),
            replica: Mutex::new(Replica::new(history)),
            active: Mutex::new(if has_revision { ActiveRules::Nothing } else { ActiveRules::File }),
            file_plan: ArcSwap::from_pointee(plan.clone()),
            probation: Mutex::default(),
            activation_error: Mutex::default(),
            was_damaged: store_error.is_some(),
            store_error: Mutex::new(store_error),
            unsupported: Mutex::default(),
            apply_lock: tokio::sync::Mutex::default(),
            wake: Arc::default(),
            needs_cleanup: AtomicBool::new(true),
            counters: Counters::default(),
        }))
    }

    /// Returns the plan to run for a reloaded `file_plan`: its settings with the active rules. The
    /// caller must hold `reload_lock`, and call [`SharedConfig::set_file_plan`] on success.
    pub(in crate::node) fn with_active_rules(
        &self,
        file_plan: &Plan,
    ) -> Result<Plan, ConfigErrors> {
        let active = self.active.lock().clone();
        match active {
            ActiveRules::File => Ok(file_plan.clone()),
            ActiveRules::Revision(_, rules) => Ok(file_plan.with_shared_rules(&rules)?.0),
            ActiveRules::Nothing => Ok(file_plan.clone().without_rules()),
        }
    }

    /// Records the plan of the node's own file after a successful reload.
    pub(in crate::node) fn set_file_plan(&self, plan: Plan) {
        self.file_plan.store(Arc::new(plan));
    }

    /// The plan of the node's own file, with the current certificates and token.
    pub(in crate::node) fn file_plan(&self) -> Plan {
        self.file_plan.load().reload_material().0
    }

    /// Why this node cannot run the newest revision, if it cannot.
    pub(in crate::node) fn error(&self) -> Option<String> {
        self.activation_error.lock().clone().or_else(|| self.store_error.lock().clone())
    }

    /// Why the node must not report ready, given that it runs `plan`.
    pub(in crate::node) fn not_ready_reason(&self, plan: &Plan) -> Option<String> {
        if !plan.rules.is_empty() {
            return None;
        }
        let is_unusable = matches!(*self.active.lock(), ActiveRules::Nothing);
        let replica = self.replica.lock();
        let reason = if is_unusable || replica.head().is_some() {
            "no rules: the shared configuration is not active"
        } else if !replica.is_confirmed() {
            "no rules: no peer has provided the shared configuration yet"
        } else {
            return None;
        };
        Some(reason.to_owned())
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
