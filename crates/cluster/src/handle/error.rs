//! Errors from starting a cluster node.

use std::io;
use std::net::SocketAddr;

use tidegate_net::port_in_use_hint;

use crate::state::DirLockedError;

/// Why a cluster node cannot start.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// The gossip socket cannot be bound.
    #[error(
        "cannot listen for gossip at {address} (UDP): {error}; {}change `cluster.bind_addr`",
        match error.kind() {
            io::ErrorKind::AddrInUse => "another process is using this port (see `ss -lunp`): stop it, or ",
            _ => "",
        }
    )]
    Bind {
        /// The bind address.
        address: SocketAddr,
        /// The underlying error.
        error: io::Error,
    },
    /// The push/pull listener cannot be bound.
    #[error(
        "cannot listen for push/pull at {address} (TCP): {error}{}; change `cluster.sync_addr`, \
         which defaults to `cluster.bind_addr`",
        port_in_use_hint(.error, .address).map(|holder| format!("; {holder}")).unwrap_or_default()
    )]
    BindSync {
        /// The bind address.
        address: SocketAddr,
        /// The underlying error.
        error: io::Error,
    },
    /// An address is public while gossip is plaintext.
    #[error(
        "`cluster.{field}`: {address} is a public address and gossip is plaintext; set \
         `cluster.keys_file` to encrypt gossip (`tidegate keys generate` creates the \
         file), or use a private address"
    )]
    PublicAddress {
        /// `bind_addr`, `sync_addr`, `advertise_addr` or `peers`.
        field: &'static str,
        /// The address.
        address: SocketAddr,
    },
    /// An advertised address that no peer can send to.
    #[error("`cluster.advertise_addr`: {0} is not an address that peers can send to")]
    InvalidAdvertiseAddress(SocketAddr),
    /// The state directory is in use by another node.
    #[error(transparent)]
    State(#[from] DirLockedError),
    /// A thread cannot be started.
    #[error("cannot start the thread for gossip or saved state: {0}")]
    Thread(io::Error),
}
