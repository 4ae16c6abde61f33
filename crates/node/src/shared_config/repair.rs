//! Restores the files of the committed revision from memory if they are deleted or changed, so that
//! a reload, an upgrade or a restart finds the rules that are running.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use tidegate_base::common::whole_file::{self, Access};
use tidegate_cluster::replication::{History, Store};
use tidegate_config::SharedRules;
use tidegate_config::bundle::{Bundle, FileDir};

use super::activation::Replicator;
use super::state::ActiveRules;

const LOG_TARGET: &str = "tidegate::node::shared_config::repair";

/// The committed revision as the node has it in memory, and where its files belong.
struct Expected {
    store: Store,
    files: FileDir,
    marker: PathBuf,
    history: History,
    payload: Bytes,
    /// Set if the revision is running, and therefore needs its extracted files.
    rules: Option<Arc<SharedRules>>,
}

impl Replicator {
    /// Like [`Replicator::repair`], but skips a change in progress, whose lease must be renewed on time.
    pub(super) async fn repair_unless_busy(&self) {
        let is_idle = self.shared.replica.lock().pending().is_none();
        if is_idle {
            self.repair().await;
        }
    }

    /// Restores the stored votes and the committed revision's files if they are missing or changed.
    /// The revision's files are read only if their metadata has changed since the last check. A
    /// failure is recorded for the status and logged once.
    pub(super) async fn repair(&self) {
        // Unlike a change, a repair is also useful while the node is draining.
        let _guard = self.reload_lock.lock().await;
        if self.node.phase.is_superseded() || self.node.phase.is_taking_over() {
            return;
        }
        self.restore_votes().await;
        let Some(expected) = self.expected_files() else { return };
        let verified = self.shared.verified_files.lock().take();
        let result = self.shared.disk.write(move || {
            // Taken first, so that a change during the repair is noticed in the next round.
            let fingerprint = expected.fingerprint();
            if Some(fingerprint) != verified && expected.restore()? {
                let dir = expected.store.dir().display();
                tracing::warn!(target: LOG_TARGET, %dir, "restored missing or changed files of the revision");
            }
            Ok(fingerprint)
        });
        let result = result.await.map_err(|error| {
            format!("cannot restore the files in {}: {error}", self.shared.store.dir().display())
        });
        *self.shared.verified_files.lock() = result.clone().ok();
        let error = result.err();
        let previous = std::mem::replace(&mut *self.shared.store_error.lock(), error.clone());
        if let Some(error) = error.filter(|error| previous.as_ref() != Some(error)) {
            tracing::error!(target: LOG_TARGET, error, "the stored revision is incomplete");
        }
    }

    /// Restores the file with this node's votes if necessary. A failure is recorded for the status,
    /// and logged only when it first occurs.
    async fn restore_votes(&self) {
        let acceptor = Arc::clone(&self.shared.acceptor);
        let error = self.shared.disk.write_votes(move || acceptor.restore()).await.err();
        self.record_vote_error(error.map(|error| format!("cannot store its votes: {error}")));
    }

    fn expected_files(&self) -> Option<Expected> {
        let history = self.shared.replica.lock().history().cloned()?;
        let rules = match self.shared.active.lock().clone() {
            ActiveRules::Revision(active, rules) if active.id == history.head().id => Some(rules),
            _ => None,
        };
        let (store, files) = (self.shared.store.clone(), self.shared.files.clone());
        let payload = self.shared.committed_payload.lock().clone();
        let marker = self.shared.marker.clone();
        Some(Expected { store, files, marker, history, payload, rules })
    }
}

impl Expected {
    /// A hash of the files' metadata, which is much cheaper than reading them.
    fn fingerprint(&self) -> u64 {
        let stored = self.store.essential_files(&self.history.head().digest);
        let copies = self.rules.iter().flat_map(|rules| rules.copies());
        let mut hasher = DefaultHasher::new();
        for path in stored.iter().chain([&self.marker]).map(PathBuf::as_path).chain(copies) {
            let metadata = path.metadata().ok();
            metadata.map(|m| (m.ino(), m.len(), m.ctime(), m.ctime_nsec())).hash(&mut hasher);
        }
        hasher.finish()
    }

    /// Rewrites the stored history, the marker and the extracted files where they are missing or
    /// changed. Returns whether the history or an extracted file had to be written.
    fn restore(&self) -> io::Result<bool> {
        let is_stored = self.store.load().is_ok_and(|loaded| {
            loaded.is_some_and(|(history, _)| history.head().id == self.history.head().id)
        });
        if !is_stored {
            self.store.save(&self.history, &self.payload)?;
        }
        if !self.marker.exists() {
            whole_file::create(&self.marker, &[], Access::PRIVATE)?;
        }
        if self.rules.is_none() {
            return Ok(!is_stored);
        }
        let bundle = Bundle::parse(&self.payload);
        let bundle = bundle.map_err(|error| io::Error::other(error.to_string()))?;
        Ok(self.files.restore(bundle)? || !is_stored)
    }
}
