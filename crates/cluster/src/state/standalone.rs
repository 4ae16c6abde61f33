//! Saves the overrides of a node without a `cluster` section. It uses the file, the lock and the
//! writer of a cluster node, so the node keeps its overrides when it becomes a member.

use std::fs::File;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use tidegate_base::common::time;

use super::{State, StateDir, StateWriter, WriterStatus, new_node_id};
use crate::overrides::{OverrideKey, Overrides};
use crate::{ClusterError, InheritedIdentity};

/// Writes `state.json` after each change of the overrides, as the gossip agent does in a cluster.
#[derive(Debug)]
pub struct StandaloneStore {
    /// A former member keeps its generation and its peers, in case it returns to its cluster.
    state: State,
    status: Arc<WriterStatus>,
    /// `None` once the store is closed.
    open: Mutex<Option<OpenDir>>,
}

#[derive(Debug)]
struct OpenDir {
    writer: Arc<StateWriter>,
    /// A duplicate of the directory's lock, for a successor process.
    lock: Option<File>,
}

impl StandaloneStore {
    /// Locks the directory at `path`, and loads its overrides. With an `inherited` identity, the
    /// overrides come from the running process instead, and the store starts suspended.
    ///
    /// # Errors
    /// Another node uses the directory, or the writer thread cannot be started.
    pub fn open(
        path: &Path,
        overrides: &Arc<Overrides>,
        inherited: Option<InheritedIdentity>,
    ) -> Result<Arc<Self>, ClusterError> {
        let is_successor = inherited.is_some();
        let dir = match inherited.and_then(|identity| identity.state_lock) {
            Some(lock) => StateDir::open_with_lock(path, lock)?,
            None => StateDir::open(path)?,
        };
        let (node, state) = match dir.read() {
            Some(saved) => {
                if !is_successor {
                    overrides.merge(time::now(), &saved.overrides);
                }
                (saved.node, saved.state)
            }
            None => (new_node_id().map_err(ClusterError::Thread)?, State::default()),
        };
        let lock = dir.duplicate_lock();
        let writer =
            StateWriter::start(dir, node, Arc::clone(overrides)).map_err(ClusterError::Thread)?;
        if is_successor {
            writer.suspend();
        }
        let store = Arc::new(StandaloneStore {
            state: State { is_standalone: true, ..state },
            status: writer.status(),
            open: Mutex::new(Some(OpenDir { writer: Arc::new(writer), lock })),
        });
        let weak = Arc::downgrade(&store);
        overrides.on_change(move || {
            if let Some(store) = weak.upgrade() {
                store.request_save();
            }
        });
        store.request_save();
        Ok(store)
    }

    /// Waits up to 2 s until the overrides of `keys` are on disk.
    ///
    /// # Errors
    /// Explains why they are not saved yet.
    pub async fn save_overrides(&self, keys: Vec<OverrideKey>) -> Result<(), String> {
        let saver = self.writer().map(|writer| writer.override_saver());
        saver.ok_or("the node is shutting down")?.save(keys).await
    }

    /// Like [`StandaloneStore::save_overrides`], but does not wait for the write.
    pub fn start_saving_overrides(&self, keys: Vec<OverrideKey>) {
        if let Some(writer) = self.writer() {
            writer.override_saver().request(keys);
        }
    }

    /// Counts of writes, and the last error.
    pub fn status(&self) -> &WriterStatus {
        &self.status
    }

    /// Passes the lock to a successor process. A standalone node has no identity among peers.
    pub fn identity_for_successor(&self) -> InheritedIdentity {
        let open = self.open.lock();
        let state_lock = open.as_ref().and_then(|open| open.lock.as_ref()?.try_clone().ok());
        InheritedIdentity { node: None, address: None, state_lock }
    }

    /// Stops writing until [`StandaloneStore::resume`]. Blocks briefly during a write.
    pub fn suspend(&self) {
        if let Some(writer) = self.writer() {
            writer.suspend();
        }
    }

    /// Allows writes and requests a save, because another process may have written the file.
    pub fn resume(&self) {
        if let Some(writer) = self.writer() {
            writer.resume();
        }
        self.request_save();
    }

    /// Writes any pending change, and releases the directory. Blocks for up to 2 s.
    pub fn close(&self) {
        // The mutex is released first, so that a slow disk delays no change of the overrides.
        let open = self.open.lock().take();
        drop(open);
    }

    fn request_save(&self) {
        if let Some(open) = &*self.open.lock() {
            open.writer.save(self.state.clone());
        }
    }

    fn writer(&self) -> Option<Arc<StateWriter>> {
        self.open.lock().as_ref().map(|open| Arc::clone(&open.writer))
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use tidegate_test_support::wait::block_until;

    use super::*;
    use crate::overrides::OverrideValue;

    fn ban(overrides: &Overrides, host: u8) {
        let key = OverrideKey::Client(IpAddr::from([192, 0, 2, host]).into());
        let entry = (key, OverrideValue::Ban { close_connections: false });
        overrides.issue(time::now(), 1, &[entry], None).unwrap();
    }

    #[test]
    fn change_without_a_command_is_saved_and_loaded() {
        let (dir, overrides) = (tempfile::tempdir().unwrap(), Overrides::empty());
        let store = StandaloneStore::open(dir.path(), &overrides, None).unwrap();
        assert!(StandaloneStore::open(dir.path(), &Overrides::empty(), None).is_err());
        ban(&overrides, 1);
        store.close();
        let loaded = Overrides::empty();
        let _store = StandaloneStore::open(dir.path(), &loaded, None).unwrap();
        assert_eq!(loaded.digest(), overrides.digest());
    }

    /// Without a change, the next regular write would come after an hour.
    #[test]
    fn requested_save_does_not_wait_for_the_next_regular_write() {
        let dir = tempfile::tempdir().unwrap();
        let store = StandaloneStore::open(dir.path(), &Overrides::empty(), None).unwrap();
        block_until("the first state is written", || store.status().written() == 1);
        store.start_saving_overrides(Vec::new());
        block_until("the state is written again", || store.status().written() == 2);
    }

    #[test]
    fn successor_ignores_the_saved_overrides_and_writes_only_after_it_resumes() {
        let (dir, old) = (tempfile::tempdir().unwrap(), Overrides::empty());
        let saved_count = || StateDir::peek(dir.path()).unwrap().overrides.len();
        let running = StandaloneStore::open(dir.path(), &old, None).unwrap();
        ban(&old, 1);
        let identities = [(); 2].map(|()| running.identity_for_successor());
        running.close();
        for (identity, takes_over) in identities.into_iter().zip([false, true]) {
            let new = Overrides::empty();
            let successor = StandaloneStore::open(dir.path(), &new, Some(identity)).unwrap();
            ban(&new, 2);
            ban(&new, 3);
            if takes_over {
                successor.resume();
            }
            successor.close();
            assert_eq!(saved_count(), if takes_over { 2 } else { 1 });
        }
    }
}
