//! Socket groups, indexed by port because a port range adds thousands of them.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::os::fd::OwnedFd;

use serde::{Deserialize, Serialize};

use super::{SocketKey, Transport};

/// Identifies a group of listening sockets to another process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SocketDescription {
    /// The transport protocol.
    pub transport: Transport,
    /// The configured address, whose port may be 0.
    pub requested: SocketAddr,
    /// The address that the sockets are bound to.
    pub bound: SocketAddr,
}

/// A listening socket, or a `SO_REUSEPORT` group of them.
#[derive(Debug)]
pub struct SocketGroup {
    /// The protocol and address.
    pub description: SocketDescription,
    /// The sockets.
    pub sockets: Vec<OwnedFd>,
}

impl SocketDescription {
    pub(super) fn key(&self) -> SocketKey {
        SocketKey { transport: self.transport, address: self.bound }
    }
}

#[derive(Debug, Default)]
pub(super) struct SocketGroups {
    /// Keyed by the bound port and a sequence number.
    groups: BTreeMap<(u16, u64), SocketGroup>,
    next_sequence: u64,
}

impl SocketGroups {
    pub(super) fn push(&mut self, group: SocketGroup) {
        self.groups.insert((group.description.bound.port(), self.next_sequence), group);
        self.next_sequence += 1;
    }

    pub(super) fn on_port(&self, port: u16) -> impl Iterator<Item = &SocketGroup> {
        self.groups.range(keys(port, port)).map(|(_, group)| group)
    }

    pub(super) fn get_mut(&mut self, key: SocketKey) -> Option<&mut SocketGroup> {
        let port = key.address.port();
        let mut groups = self.groups.range_mut(keys(port, port)).map(|(_, group)| group);
        groups.find(|group| group.description.key() == key)
    }

    /// Removes the oldest matching group on `port`. Port 0 stands for any port.
    pub(super) fn remove(
        &mut self,
        port: u16,
        is_match: impl Fn(&SocketDescription) -> bool,
    ) -> Option<SocketGroup> {
        let candidates = self.groups.range(keys(port, if port == 0 { u16::MAX } else { port }));
        let matches = candidates.filter(|(_, group)| is_match(&group.description));
        let key = matches.map(|(key, _)| *key).min_by_key(|(_, sequence)| *sequence)?;
        self.groups.remove(&key)
    }

    pub(super) fn oldest_first(&self) -> impl Iterator<Item = &SocketGroup> {
        let mut groups: Vec<_> = self.groups.iter().collect();
        groups.sort_unstable_by_key(|(key, _)| key.1);
        groups.into_iter().map(|(_, group)| group)
    }
}

fn keys(first_port: u16, last_port: u16) -> RangeInclusive<(u16, u64)> {
    (first_port, 0)..=(last_port, u64::MAX)
}
