//! Applies the key file to gossip, and to everything that derives its keys from that file.

use std::sync::Arc;

use parking_lot::Mutex;
use tidegate_cluster::Cluster;
use tidegate_cluster::transport::keyring::{self, Keyring, KeyringError};
use tidegate_http::balancing::sticky_cookie::CookieKeys;
use tidegate_http::cache::Caches;

use super::LOG_TARGET;
use crate::peers::peer_channels::PeerChannels;
use crate::state::ActiveConfig;

/// Reads the key file that the node was started with.
pub(crate) struct GossipKeys {
    config: Arc<ActiveConfig>,
    cluster: Option<Arc<Cluster>>,
    caches: Arc<Caches>,
    cookie_keys: Arc<CookieKeys>,
    channels: PeerChannels,
    error: Mutex<Option<String>>,
}

impl GossipKeys {
    pub(crate) fn new(
        config: Arc<ActiveConfig>,
        cluster: Option<Arc<Cluster>>,
        caches: Arc<Caches>,
        cookie_keys: Arc<CookieKeys>,
        channels: PeerChannels,
    ) -> Self {
        GossipKeys { config, cluster, caches, cookie_keys, channels, error: Mutex::default() }
    }

    /// Reloads the key file that was configured at startup.
    ///
    /// # Errors
    /// The file is unreadable or invalid. The previous keys stay in use.
    pub(crate) fn reload_keys(&self) -> Result<(), String> {
        let Some(keys) = self.config.boot_plan.cluster.as_ref().and_then(|plan| plan.keys.as_ref())
        else {
            return Ok(());
        };
        let loaded = keyring::file::read(&keys.file).map_err(|error| error.to_string());
        let result = loaded.and_then(|ring| {
            let describe = |error| format!("key file {}: {error}", keys.file.display());
            self.apply_keys(&Arc::new(ring)).map_err(describe)
        });
        if let Err(error) = &result {
            tracing::error!(target: LOG_TARGET, "keeping the previous gossip keys: {error}");
        }
        *self.error.lock() = result.clone().err();
        result
    }

    /// Passes new gossip keys to the cluster. If they changed, also updates the keys of sticky
    /// cookies, of cache peers and of replication, which are derived from them.
    fn apply_keys(&self, ring: &Arc<Keyring>) -> Result<(), KeyringError> {
        let Some(cluster) = &self.cluster else { return Ok(()) };
        if cluster.rekey(ring)? {
            self.cookie_keys.publish(ring.roots());
            let label = self.config.boot_plan.cluster.as_ref().map_or("", |cluster| &cluster.label);
            crate::services::cache::install_keys(&self.caches, ring, label);
            self.channels.rekey(ring);
            tracing::info!(target: LOG_TARGET, seals = %ring.primary().id, keys = ?ring.ids(), "gossip keys changed");
        }
        Ok(())
    }

    /// Why the key file was rejected, if it was.
    pub(crate) fn error(&self) -> Option<String> {
        self.error.lock().clone()
    }
}
