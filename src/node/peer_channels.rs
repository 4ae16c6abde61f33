//! The TLS channels on the push/pull port, which carry shared configuration and ACME records.

use std::net::TcpStream;
use std::sync::Arc;

use tokio::sync::mpsc::{self, Receiver};

use super::instance::Node;
use crate::acme::message::PROTOCOL;
use crate::base::spawn_supervised;
use crate::cluster::replication::channel::{self, Channel};
use crate::cluster::transport::keyring::Keyring;
use crate::cluster::transport::streams::TlsStreamSender;
use crate::config::Plan;

/// Capacity of the queue of accepted connections.
const ACCEPT_QUEUE: usize = 64;

/// Creates the ACME channel if `plan` has a cluster with keys. A node without names needs it too,
/// because it serves its peers' challenges.
pub(super) fn acme_channel(plan: &Plan) -> Result<Option<Arc<Channel>>, rustls::Error> {
    let Some((cluster, keys)) = plan.cluster.as_ref().and_then(|c| Some((c, c.keys.as_ref()?)))
    else {
        return Ok(None);
    };
    let channel = Channel::new(PROTOCOL, &cluster.label, &keys.keyring, cluster.sync_bind.ip())?;
    Ok(Some(Arc::new(channel)))
}

/// Creates the queue through which the cluster thread passes TLS connections to the node.
pub(super) fn connection_queue() -> (TlsStreamSender, Receiver<TcpStream>) {
    mpsc::channel(ACCEPT_QUEUE)
}

impl Node {
    /// Starts passing `incoming` connections to their channels.
    pub(super) fn accept_peer_channels(&self, incoming: Receiver<TcpStream>) {
        let accepting = channel::accept(incoming, self.peer_channels().cloned().collect());
        self.tasks.lock().push(spawn_supervised("peer channels", accepting));
    }

    /// Switches the channels to new cluster keys.
    pub(super) fn rekey_peer_channels(&self, keyring: &Keyring) {
        for error in self.peer_channels().filter_map(|channel| channel.rekey(keyring).err()) {
            tracing::error!(%error, "cannot derive the keys for replication");
        }
    }

    fn peer_channels(&self) -> impl Iterator<Item = &Arc<Channel>> {
        let owner = self.state_owner.as_ref().and_then(|owner| owner.channel.as_ref());
        let shared = self.shared_config.iter().map(|shared| &shared.channel);
        shared.chain(&self.acme.deps.channel).chain(owner)
    }
}
