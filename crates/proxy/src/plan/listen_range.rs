//! An item of a rule's `listen` list.

use std::fmt;
use std::net::SocketAddr;

/// An IP address with one port or with consecutive ports.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct ListenRange {
    first: SocketAddr,
    last_port: u16,
}

impl ListenRange {
    /// Returns `None` if the range is descending or includes port 0.
    pub fn new(first: SocketAddr, last_port: u16) -> Option<Self> {
        (1..=last_port).contains(&first.port()).then_some(ListenRange { first, last_port })
    }

    /// The address with the lowest port.
    pub fn first(self) -> SocketAddr {
        self.first
    }

    /// The number of ports, which is at least 1.
    pub fn port_count(self) -> usize {
        usize::from(self.last_port - self.first.port()) + 1
    }

    /// The address with `port`, if the range includes it.
    pub fn address(self, port: u16) -> Option<SocketAddr> {
        let mut address = self.first;
        address.set_port(port);
        (self.first.port()..=self.last_port).contains(&port).then_some(address)
    }

    /// All addresses, in ascending order.
    pub fn addresses(self) -> impl Iterator<Item = SocketAddr> {
        (self.first.port()..=self.last_port).filter_map(move |port| self.address(port))
    }
}

impl From<SocketAddr> for ListenRange {
    fn from(address: SocketAddr) -> Self {
        ListenRange { first: address, last_port: address.port() }
    }
}

impl fmt::Display for ListenRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.port_count() {
            1 => write!(f, "{}", self.first),
            _ => write!(f, "{}-{}", self.first, self.last_port),
        }
    }
}

/// Matches `Display`, as for `SocketAddr`, because log lines contain lists of ranges.
impl fmt::Debug for ListenRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
