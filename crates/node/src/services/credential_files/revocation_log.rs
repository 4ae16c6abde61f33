//! Keeps the marks of keys files after the files have lost them, for example in a rollback.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tidegate_base::auth::api_keys::{Mark, MarkSet, Revocations};
use tidegate_config::Plan;
use tokio::sync::watch;

use crate::storage::registry::{Item, REVOKED_KEYS, REVOKED_KEYS_SPARE};
use crate::storage::state_file::{SaveOutcome, SavePolicy, StateFile, StateSource, json};

/// Keeps a response to a peer at about 200 kB.
const MARKS_PER_PAGE: usize = 2000;
const COPIES: &[Item] = &[REVOKED_KEYS, REVOKED_KEYS_SPARE];
const POLICY: SavePolicy = SavePolicy {
    failure_message: "cannot save the revoked API keys",
    min_interval: Duration::from_millis(100),
    poll_interval: None,
    retry_delay: Duration::from_secs(10),
    wait_timeout: Duration::from_secs(5),
};

/// The latest mark of each key that this node has seen in a file or received from a peer.
pub(crate) struct RevocationLog {
    pub(super) file: Arc<StateFile<Arc<Revocations>>>,
    changes: watch::Sender<()>,
}

impl RevocationLog {
    /// `revocations` is the set that the workers read.
    pub(crate) fn new(plan: &Plan, revocations: Arc<Revocations>) -> Self {
        let file = StateFile::new(plan.state_dir.clone(), POLICY, revocations);
        RevocationLog { file, changes: watch::Sender::new(()) }
    }

    pub(crate) fn current(&self) -> Arc<MarkSet> {
        self.file.source().current()
    }

    /// Enforces `marks` immediately, and saves them in the background.
    pub(crate) fn merge(&self, marks: &[Mark]) {
        if self.file.source().merge(marks) {
            self.file.mark_changed();
            self.changes.send_replace(());
        }
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// The marks from index `start` on. No key ever leaves the set, so a concurrent change can
    /// repeat a mark on the next page, but cannot skip an existing one.
    pub(crate) fn page(&self, start: usize) -> Vec<Mark> {
        self.current().as_slice().iter().skip(start).take(MARKS_PER_PAGE).copied().collect()
    }

    /// Merges both copies. The save that follows replaces a missing or outdated copy.
    pub(super) fn load(&self) {
        let Some(dir) = self.file.dir() else { return };
        for item in COPIES {
            self.merge(&json::load::<Mark>(dir, item));
        }
    }
}

impl StateSource for Arc<Revocations> {
    fn items(&self) -> &'static [Item] {
        COPIES
    }

    fn write(&self, dir: &Path) -> io::Result<SaveOutcome> {
        let marks = self.current();
        if marks.as_slice().is_empty() {
            return Ok(SaveOutcome::NothingToSave);
        }
        for item in COPIES {
            json::save(dir, item, marks.as_slice())?;
        }
        Ok(SaveOutcome::Written)
    }

    fn has_unmarked_changes(&self, _dir: &Path) -> bool {
        false
    }
}
