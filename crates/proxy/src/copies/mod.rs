//! The interface through which a node copies its kernel flows to the standbys of a floating IP.

mod sources;

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tidegate_net::socket_registry::Transport;

pub use self::sources::{SourceAddresses, Survival};

/// Identifies a flow by the addresses that its client uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FlowKey {
    /// TCP or UDP.
    pub protocol: Transport,
    /// The client's address.
    pub client: SocketAddr,
    /// The address to which the client sends.
    pub listen: SocketAddr,
}

/// Everything that another node needs to carry a flow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FlowCopy {
    /// The client's side of the flow.
    pub key: FlowKey,
    /// The backend's address.
    pub backend: SocketAddr,
    /// The source address that the backend sees.
    pub source: SocketAddr,
    /// The time since the flow started. It is zero if that is unknown.
    pub age: Duration,
}

/// An entry in the journal of an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlowChange {
    /// A TCP handshake has completed or a UDP flow has reached its backend, or the node has adopted
    /// or imported the flow. It replaces an earlier flow with the same key.
    Opened(FlowCopy),
    /// The flow has ended, or was cut.
    Closed(FlowKey),
}

/// The data plane of kernel rules. `address` is always the IP address to which clients send. Every
/// method may block until the kernel has applied the change.
pub trait FlowCarrier: Send + Sync {
    /// Uses `sources` for new flows.
    fn set_sources(&self, sources: SourceAddresses);

    /// Starts a new journal for `address`, which first lists all its present flows as opened.
    fn watch(&self, address: IpAddr);

    /// Discards the journal of `address`.
    fn unwatch(&self, address: IpAddr);

    /// Reads the kernel's pending events, and then empties the journal of `address`.
    fn take_changes(&self, address: IpAddr) -> Vec<FlowChange>;

    /// With `false`, first packets to `address` are dropped without being charged to a limit.
    fn set_admitting(&self, address: IpAddr, is_admitting: bool);

    /// Reads the kernel's pending events, and then returns whether an admitted TCP flow of `address`
    /// has yet to complete its handshake. Such a flow is not in the journal.
    fn has_handshakes(&self, address: IpAddr) -> bool;

    /// Creates `flows` in the kernel as established, replacing any conflicting entries, and counts
    /// them without admitting them again. Returns the number of flows that were created.
    fn import(&self, flows: Vec<FlowCopy>) -> usize;

    /// Deletes the flows of `address`, because another node carries them. It resets the connections
    /// that cannot move. The ends of the `unconfirmed` connections are made to send a segment, which
    /// the other node resets if it lacks the connection.
    fn release(&self, address: IpAddr, unconfirmed: Vec<FlowKey>);
}
