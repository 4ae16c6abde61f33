//! Why a node cannot take part in its cluster.

use std::io;
use std::net::SocketAddr;

use crate::cluster::state::DirError;
use crate::net::port_in_use;

/// Why a node cannot take part.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// The gossip socket.
    #[error(
        "cannot listen for gossip at {address} (UDP): {error}; {}change `cluster.bind_addr`",
        match error.kind() {
            io::ErrorKind::AddrInUse => "another process is using this port (see `ss -lunp`): stop it, or ",
            _ => "",
        }
    )]
    Bind {
        /// Where.
        address: SocketAddr,
        /// Why not.
        error: io::Error,
    },
    /// The listener of push/pull.
    #[error(
        "cannot listen for push/pull at {address} (TCP): {error}{}; change `cluster.sync_addr`, \
         which defaults to `cluster.bind_addr`",
        port_in_use(.error, .address).map(|holder| format!("; {holder}")).unwrap_or_default()
    )]
    BindSync {
        /// Where.
        address: SocketAddr,
        /// Why not.
        error: io::Error,
    },
    /// Plaintext and a public address.
    #[error(
        "`cluster.{field}`: {address} is a public address and gossip is plaintext; set \
         `cluster.keys_file` to encrypt gossip (`tidegate keys generate` creates the \
         file), use a private address, or set `cluster.insecure: true`"
    )]
    Public {
        /// `bind_addr`, `sync_addr`, `advertise_addr` or `peers`.
        field: &'static str,
        /// The address.
        address: SocketAddr,
    },
    /// An advertised address that no peer can send to.
    #[error("`cluster.advertise_addr`: {0} is not an address that peers can send to")]
    Advertise(SocketAddr),
    /// The state directory.
    #[error(transparent)]
    State(#[from] DirError),
    /// The system gives no thread.
    #[error("cannot start the gossip thread: {0}")]
    Thread(io::Error),
}
