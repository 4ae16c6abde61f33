//! Applies new keys, from the key file or from a rotation, to gossip and to everything that derives
//! its keys from the gossip keys.

use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use tidegate_admin::problems::{Problem, ProblemCode};
use tidegate_cluster::Cluster;
use tidegate_cluster::transport::keyring::rotated::ActiveKeys;
use tidegate_cluster::transport::keyring::{self, Keyring, KeyringError};
use tidegate_http::balancing::sticky_cookie::CookieKeys;
use tidegate_http::cache::Caches;
use tidegate_proxy::sessions::Sessions;

use super::saved::{SAVE_TIMEOUT, SavedKeys};
use super::store::KeyStore;
use super::{CONCURRENT_CHANGE, LOG_TARGET};
use crate::peers::peer_channels::PeerChannels;
use crate::services::{Drain, Hook, LoadedState, Service, Startup, UpgradeCheck, done};
use crate::sign_in::install_keys;
use crate::state::{NodeHandles, Tasks};
use crate::storage::state_file::StateFile;

/// The only path by which the keys of a running node change.
pub(crate) struct GossipKeys {
    pub(crate) node: Arc<NodeHandles>,
    pub(crate) store: Arc<KeyStore>,
    pub(crate) caches: Arc<Caches>,
    pub(crate) cookie_keys: Arc<CookieKeys>,
    pub(crate) sessions: Arc<Sessions>,
    pub(crate) channels: PeerChannels,
    pub(crate) saved: Arc<StateFile<SavedKeys>>,
    /// Serializes changes. It is never held during a write, because reloads wait for it.
    pub(crate) change_lock: Mutex<()>,
    pub(crate) file_error: Mutex<Option<String>>,
}

impl GossipKeys {
    /// Reloads the key file that was configured at startup.
    ///
    /// # Errors
    /// The file is unreadable or invalid. The previous keys stay in use.
    pub(crate) fn reload_keys(&self) -> Result<(), String> {
        let Some(path) = self.keys_file() else { return Ok(()) };
        let _guard = self.change_lock.lock();
        let result = self.apply_file(path);
        // An unreadable file is read again every few seconds, so each error is logged once.
        if let Err(error) = &result
            && self.error().as_ref() != Some(error)
        {
            tracing::error!(target: LOG_TARGET, "keeping the previous gossip keys: {error}");
        }
        *self.file_error.lock() = result.clone().err();
        result
    }

    /// Why the key file was rejected, if it was.
    pub(crate) fn error(&self) -> Option<String> {
        self.file_error.lock().clone()
    }

    /// The path of the key file, if a rotation has replaced its keys.
    pub(crate) fn outdated_file(&self) -> Option<String> {
        if !self.store.current()?.is_file_outdated() {
            return None;
        }
        let path = self.keys_file()?;
        Some(std::path::absolute(path).as_deref().unwrap_or(path).display().to_string())
    }

    /// Returns the keys and the state directory if the node can take part in a rotation now. The
    /// error is worded to follow the node's name.
    pub(super) fn check_rotatable(&self) -> Result<(ActiveKeys, &Path), &'static str> {
        let active = self.store.current().ok_or("has no `cluster.keys_file`")?;
        // A node that starts later with the secret alone could not join.
        if self.uses_secret() {
            return Err(
                "derives its key from a secret, which cannot hold a second key; on each such node, \
                 run `tidegate keys export --output FILE`, set `cluster.keys_file` to that file, \
                 and run `tidegate upgrade`",
            );
        }
        let state_dir = self.state_dir().ok_or("has no `state_dir` to store the new key")?;
        // The new process of an upgrade reads the keys only when it starts.
        if self.node.phase.is_upgrading() || self.node.phase.is_taking_over() {
            return Err("is being upgraded");
        }
        if !self.node.phase.is_serving() {
            return Err("is still starting");
        }
        Ok((active, state_dir))
    }

    /// Saves `keyring` and then uses it, provided that the current keys have the summary `expected`.
    /// The call blocks on disk I/O. The error is worded to follow the node's name.
    pub(super) fn replace(&self, expected: &str, mut keyring: Keyring) -> Result<(), String> {
        let _disk_guard = self.saved.source().disk_lock.lock();
        let (current, state_dir) = self.check_rotatable()?;
        if !current.keyring.is_same_cluster(&keyring) {
            return Err("has a key file with another salt".to_owned());
        }
        if current.keyring.summary() != expected {
            return Err(CONCURRENT_CHANGE.to_owned());
        }
        // A reload of the key file may have added retirements since this node reported them.
        keyring.merge_retirements(current.keyring.retirements());
        let next = ActiveKeys { keyring: Arc::new(keyring), ..current.clone() };
        next.write(state_dir).map_err(|error| format!("cannot save the keys: {error}"))?;
        let _guard = self.change_lock.lock();
        // The key file may have been edited during the write.
        if self.store.current() != Some(current) {
            self.saved.mark_changed();
            return Err(CONCURRENT_CHANGE.to_owned());
        }
        self.activate(next).map_err(|error| format!("rejected the keys: {error}"))
    }

    fn apply_file(&self, path: &Path) -> Result<(), String> {
        let file = keyring::file::read(path).map_err(|error| error.to_string())?;
        let next = ActiveKeys::select(Arc::new(file), self.store.current());
        self.activate(next).map_err(|error| format!("key file {}: {error}", path.display()))?;
        self.saved.mark_changed();
        self.log_reverted_file();
        Ok(())
    }

    /// Explains why the key file is ignored, if it has returned to a retired key.
    fn reverted_file_error(&self) -> Option<String> {
        if !self.store.current()?.is_file_reverted {
            return None;
        }
        let file = self.outdated_file()?;
        Some(format!(
            "{file} has returned to a retired key, so the node keeps its current key; deploy the \
             output of `tidegate keys export` instead"
        ))
    }

    fn log_reverted_file(&self) {
        if let Some(error) = self.reverted_file_error() {
            tracing::warn!(target: LOG_TARGET, error, "ignoring the outdated key file");
        }
    }

    /// Passes the keys to the cluster. If they changed, also updates the keys of cookies, of
    /// cache peers and of replication, which are derived from them.
    fn activate(&self, next: ActiveKeys) -> Result<(), KeyringError> {
        let Some(cluster) = &self.node.cluster else { return Ok(()) };
        let ring = &next.keyring;
        if cluster.rekey(ring)? {
            self.cookie_keys.publish_with_retired(ring.roots(), ring.retired());
            install_keys(&self.sessions.keys, ring);
            let label =
                self.node.config.boot_plan.cluster.as_ref().map_or("", |cluster| &cluster.label);
            crate::services::cache::install_keys(&self.caches, ring, label);
            self.channels.rekey(ring);
            *self.store.damage.lock() = None;
            tracing::info!(target: LOG_TARGET, seals = %ring.primary().id, keys = ?ring.ids(), "gossip keys changed");
        }
        *self.store.active.lock() = Some(next);
        Ok(())
    }

    /// Saves the keys for the new process of an upgrade, after any rotation step in flight.
    async fn save_for_successor(&self) -> Result<(), String> {
        // This detects an export that the file watcher has not seen yet. The new process reports an
        // invalid file.
        let _ = self.reload_keys();
        if self.saved.flush_within(SAVE_TIMEOUT).await {
            return Ok(());
        }
        Err("cannot save the gossip keys, because the disk of `state_dir` does not respond".into())
    }

    /// Rejects a new process that could fall back to the outdated key file.
    fn check_successor(&self, next: &LoadedState) -> Result<(), String> {
        let (Some(active), Some(file)) = (self.store.current(), self.outdated_file()) else {
            return Ok(());
        };
        if next.gossip_keys != active.file_summary {
            return Ok(());
        }
        Err(format!(
            "`state_dir` lacks the rotated gossip keys, and the key file is outdated; first run \
             `tidegate keys export --output {file}`"
        ))
    }

    /// The key file that was configured at startup.
    pub(crate) fn keys_file(&self) -> Option<&Path> {
        Some(self.node.config.boot_plan.cluster.as_ref()?.keys_file()?)
    }

    fn uses_secret(&self) -> bool {
        let cluster = self.node.config.boot_plan.cluster.as_ref();
        cluster.is_some_and(|cluster| cluster.keys_from_secret().is_some())
    }

    fn state_dir(&self) -> Option<&Path> {
        self.node.config.boot_plan.cluster.as_ref()?.state_dir.as_deref()
    }
}

impl Service for Arc<GossipKeys> {
    fn start<'a>(&'a self, _: &'a Tasks, step: Startup) -> Hook<'a> {
        if step == Startup::Accepting {
            self.log_reverted_file();
            self.saved.mark_changed();
        }
        done()
    }

    fn check_upgrade<'a>(&'a self, step: UpgradeCheck<'a>) -> Hook<'a, Result<(), String>> {
        Box::pin(async move {
            match step {
                UpgradeCheck::Launch => self.save_for_successor().await,
                UpgradeCheck::Successor(next) => self.check_successor(&next.services),
                UpgradeCheck::Handover => Ok(()),
            }
        })
    }

    fn drain<'a>(&'a self, step: Drain) -> Hook<'a> {
        match step {
            Drain::Idle { .. } => Box::pin(self.saved.flush()),
            _ => done(),
        }
    }

    fn state_file(&self) -> Option<Arc<StateFile>> {
        Some(self.saved.clone())
    }

    fn report_loaded(&self, state: &mut LoadedState) {
        let summary = self.store.current().map(|active| active.keyring.summary());
        state.gossip_keys = summary.unwrap_or_default();
        state.reads_cluster_secret = true;
    }

    fn problems(&self) -> Vec<Problem> {
        // An active peer proves that the key file is sufficient.
        let has_peer = self.node.cluster.as_deref().is_some_and(Cluster::has_active_peer);
        let damage = if has_peer { None } else { self.store.damage.lock().clone() };
        let reverted = self.reverted_file_error();
        let problems = [
            ProblemCode::GossipKeysLost.report(damage),
            ProblemCode::KeyFileOutdated.report(reverted),
        ];
        problems.into_iter().flatten().collect()
    }
}
