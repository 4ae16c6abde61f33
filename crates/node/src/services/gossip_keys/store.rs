//! Selects the keys with which a node starts.

use std::sync::Arc;

use parking_lot::Mutex;
use tidegate_cluster::replication::channel::Channel;
use tidegate_cluster::transport::keyring::rotated::ActiveKeys;
use tidegate_config::Plan;

use super::LOG_TARGET;
use crate::peers::peer_channels;

/// The ALPN name of the channel that carries new keys.
const PROTOCOL: &[u8] = b"tidegate-keys/1";

/// The keys of a node. All fields are `None` if its gossip is plaintext.
#[derive(Default)]
pub(crate) struct KeyStore {
    pub(crate) channel: Option<Arc<Channel>>,
    pub(super) active: Mutex<Option<ActiveKeys>>,
    /// Why the keys in `state_dir` could not be read at startup.
    pub(super) damage: Mutex<Option<String>>,
}

impl KeyStore {
    /// Replaces the keys in `plan` with the rotated keys, if those apply. It must run before
    /// anything is derived from the keys.
    pub(crate) fn open(plan: &mut Plan) -> Result<KeyStore, rustls::Error> {
        let mut store = KeyStore::default();
        let Some(cluster) = &mut plan.node.cluster else { return Ok(store) };
        let Some(keys) = &mut cluster.keys else { return Ok(store) };
        let rotated = match cluster.state_dir.as_deref().map_or(Ok(None), ActiveKeys::read) {
            Ok(rotated) => rotated,
            // The key file may be current, and a node can serve clients even if it is not.
            Err(error) => {
                tracing::error!(target: LOG_TARGET, %error, "ignoring the rotated gossip keys");
                *store.damage.get_mut() = Some(error.to_string());
                None
            }
        };
        let active = ActiveKeys::select(Arc::clone(&keys.keyring), rotated);
        keys.keyring = Arc::clone(&active.keyring);
        *store.active.get_mut() = Some(active);
        store.channel = peer_channels::open(PROTOCOL, plan)?;
        Ok(store)
    }

    /// The keys in use.
    pub(crate) fn current(&self) -> Option<ActiveKeys> {
        self.active.lock().clone()
    }
}
