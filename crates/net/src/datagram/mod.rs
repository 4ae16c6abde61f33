//! Batched I/O on UDP sockets. Nothing here blocks or queues: the caller decides what to do with a
//! datagram that the kernel does not accept.

use std::hash::{Hash, Hasher};
use std::io;
use std::net::{SocketAddr, SocketAddrV4};

mod address;
mod error_queue;
mod listener;
mod poller;
mod quic;
mod receive;
mod send;
mod send_guard;
mod socket;
mod wake_set;

pub use error_queue::{QueuedErrors, clear_errors};
pub use listener::Listener;
pub use poller::Poller;
pub use quic::{clear_quic_options, forbid_fragmentation, steer_by_connection_id};
pub use receive::ReceiveBatch;
pub use send::{Transmit, send};
pub use send_guard::SendGuard;
pub use socket::{
    disconnect, enable_errors, has_unsent, open, set_range_descriptors, socket_limit, source_for,
};
pub use wake_set::WakeSet;

/// Maximum number of datagrams per system call.
pub const BATCH_SIZE: usize = 32;

/// The two ends of a datagram on a listening socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AddressPair {
    /// The remote address. On a dual-stack socket, an IPv4 peer has an IPv4-mapped address.
    pub peer: SocketAddr,
    /// The address that the peer sent to, and from which it expects replies. It is never IPv4-mapped.
    pub local: SocketAddr,
}

impl Hash for AddressPair {
    /// Packs an IPv4 pair into one write, because the default hasher has a high cost per write.
    fn hash<H: Hasher>(&self, state: &mut H) {
        if let (SocketAddr::V4(peer), SocketAddr::V4(local)) = (self.peer, self.local) {
            state.write_u128((pack(peer) << 64) | pack(local));
        } else {
            (self.peer, self.local).hash(state);
        }
    }
}

fn pack(address: SocketAddrV4) -> u128 {
    (u128::from(address.ip().to_bits()) << 16) | u128::from(address.port())
}

/// Converts the return value of a system call.
fn check(result: libc::c_int) -> io::Result<usize> {
    usize::try_from(result).map_err(|_| io::Error::last_os_error())
}

#[cfg(test)]
mod tests;
