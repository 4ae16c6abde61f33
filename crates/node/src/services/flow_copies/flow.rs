//! The compact form in which the flows of one floating IP are stored.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use tidegate_net::socket_registry::Transport;
use tidegate_proxy::{FlowCopy, FlowKey};

/// The client's side of a flow. The field names are a wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Key {
    /// An IPv4 address is mapped to IPv6.
    pub(super) client: Ipv6Addr,
    pub(super) client_port: u16,
    pub(super) listen_port: u16,
    pub(super) protocol: Transport,
}

/// The backend's side of a flow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Target {
    /// An IPv4 address is mapped to IPv6.
    pub(super) backend: Ipv6Addr,
    pub(super) backend_port: u16,
    pub(super) source_port: u16,
    /// Whether the backend sees the client's address. Otherwise it sees the floating IP.
    pub(super) preserves_client: bool,
    /// The start of the flow, on the [`Clock`].
    pub(super) started: i32,
}

/// The addresses of a flow as its backend sees them. Only one flow can have them at a time.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct BackendTuple {
    protocol: Transport,
    /// `None` stands for the floating IP.
    source: Option<Ipv6Addr>,
    source_port: u16,
    backend: Ipv6Addr,
    backend_port: u16,
}

/// Expresses the start of a flow in seconds since an origin, which takes four bytes.
#[derive(Clone, Copy)]
pub(super) struct Clock(pub(super) Instant);

impl Key {
    pub(super) fn of(key: &FlowKey) -> Key {
        Key {
            client: to_ipv6(key.client.ip()),
            client_port: key.client.port(),
            listen_port: key.listen.port(),
            protocol: key.protocol,
        }
    }

    /// Returns the complete key of a flow to the floating IP `address`.
    pub(super) fn expand(&self, address: IpAddr) -> FlowKey {
        FlowKey {
            protocol: self.protocol,
            client: SocketAddr::new(in_family_of(address, self.client), self.client_port),
            listen: SocketAddr::new(address, self.listen_port),
        }
    }
}

impl Target {
    /// Returns `None` if the backend replies to this node's own address, so that no other node can
    /// carry the flow.
    pub(super) fn of(flow: &FlowCopy, clock: Clock, now: Instant) -> Option<Target> {
        let preserves_client = flow.source.ip() != flow.key.listen.ip();
        if preserves_client && flow.source.ip() != flow.key.client.ip() {
            return None;
        }
        Some(Target {
            backend: to_ipv6(flow.backend.ip()),
            backend_port: flow.backend.port(),
            source_port: flow.source.port(),
            preserves_client,
            started: clock.start(now, flow.age.as_secs()),
        })
    }

    pub(super) fn backend_tuple(&self, key: &Key) -> BackendTuple {
        BackendTuple {
            protocol: key.protocol,
            source: self.preserves_client.then_some(key.client),
            source_port: self.source_port,
            backend: self.backend,
            backend_port: self.backend_port,
        }
    }

    /// Returns the complete description of the flow from `key` to the floating IP `address`.
    pub(super) fn expand(&self, key: &Key, address: IpAddr, age: Duration) -> FlowCopy {
        let key = key.expand(address);
        let source = if self.preserves_client { key.client.ip() } else { address };
        FlowCopy {
            key,
            backend: SocketAddr::new(in_family_of(address, self.backend), self.backend_port),
            source: SocketAddr::new(source, self.source_port),
            age,
        }
    }
}

impl Clock {
    /// Returns the start of a flow that is `age` seconds old.
    pub(super) fn start(self, now: Instant, age: u64) -> i32 {
        self.seconds(now).saturating_sub(age.try_into().unwrap_or(i32::MAX))
    }

    /// Returns the age of a flow in seconds.
    pub(super) fn age(self, now: Instant, started: i32) -> u32 {
        self.seconds(now).saturating_sub(started).try_into().unwrap_or(0)
    }

    fn seconds(self, now: Instant) -> i32 {
        now.saturating_duration_since(self.0).as_secs().try_into().unwrap_or(i32::MAX)
    }
}

fn in_family_of(address: IpAddr, ip: Ipv6Addr) -> IpAddr {
    if address.is_ipv4() { ip.to_canonical() } else { ip.into() }
}

fn to_ipv6(ip: IpAddr) -> Ipv6Addr {
    match ip {
        IpAddr::V4(ip) => ip.to_ipv6_mapped(),
        IpAddr::V6(ip) => ip,
    }
}
