//! Tracks expected peers that are not members: failed peers and configured seeds. Traffic from
//! their addresses shows operators whether they are dead or partitioned. This is diagnostic only,
//! and does not require decrypting the traffic.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use tidegate_base::common::NodeName;

use super::GossipMachine;
use crate::membership::roster::MemberState;
use crate::wire::Reason;

/// An expected peer that is not currently a member.
#[derive(Clone, Debug, PartialEq)]
pub struct AbsentPeer {
    /// The peer's name, or its address if the name is unknown.
    pub name: NodeName,
    /// The peer's gossip address.
    pub address: SocketAddr,
    /// The peer's push/pull address, or its gossip address if that is unknown.
    pub sync_address: SocketAddr,
    /// Whether the peer was a member, and failed.
    pub failed: bool,
    /// When a datagram last arrived from the peer while it was absent.
    pub last_received: Option<Instant>,
    /// Explains why that datagram was dropped, if the keys or labels differ.
    pub rejection: Option<String>,
}

/// The arrival time and drop reason of each absent peer's last datagram, by address.
#[derive(Debug, Default)]
pub(super) struct AbsentPeers(BTreeMap<SocketAddr, Option<(Instant, Option<Reason>)>>);

impl AbsentPeers {
    /// Records a datagram from `from`. `reject_reason` is set if the keys or labels differ.
    /// Addresses that do not belong to an absent peer are ignored.
    pub(super) fn record(&mut self, now: Instant, from: SocketAddr, reject_reason: Option<Reason>) {
        if let Some(last) = self.0.get_mut(&from) {
            *last = Some((now, reject_reason));
        }
    }

    /// Whether an absent peer with matching keys and label has sent a datagram within `max_age`.
    pub(super) fn has_valid_sender(&self, now: Instant, max_age: Duration) -> bool {
        self.0.values().flatten().any(|(received_at, reject_reason)| {
            reject_reason.is_none() && now.saturating_duration_since(*received_at) < max_age
        })
    }

    /// Returns when the last datagram from `address` arrived, and why it was rejected if its keys
    /// or label differ. Returns `None` if the address is not tracked or has sent nothing.
    fn last_datagram(&self, address: SocketAddr) -> Option<(Instant, Option<Reason>)> {
        self.0.get(&address).copied().flatten()
    }
}

impl GossipMachine {
    /// Recomputes which expected peers are not members, keeping each one's last recorded datagram.
    pub(super) fn update_absent_peers(&mut self) {
        let addresses = self.absent_peers().into_iter().map(|peer| peer.address);
        self.diagnostics.absent_peers = AbsentPeers(
            addresses
                .map(|address| (address, self.diagnostics.absent_peers.last_datagram(address)))
                .collect(),
        );
    }

    /// Returns failed peers and configured peers that are not members, excluding addresses that
    /// this node may not contact.
    pub fn absent_peers(&self) -> Vec<AbsentPeer> {
        let mut peers = Vec::new();
        for row in self.roster.rows().filter(|row| row.state == MemberState::Failed) {
            let address = row.identity.address;
            let sync_address = row.meta.as_ref().and_then(|meta| meta.sync).unwrap_or(address);
            peers.push(AbsentPeer {
                sync_address,
                failed: true,
                ..self.absent_peer(row.name(), address)
            });
        }
        for &seed in self.diagnostics.isolation.seeds() {
            let is_listed = self.roster.rows().any(|row| row.identity.address == seed);
            if !is_listed {
                peers.push(self.absent_peer(NodeName::from(seed.to_string().as_str()), seed));
            }
        }
        peers.retain(|peer| self.datagrams.may_contact(peer.sync_address));
        peers
    }

    /// Describes a peer by the last datagram that arrived from its `address`.
    fn absent_peer(&self, name: NodeName, address: SocketAddr) -> AbsentPeer {
        let last = self.diagnostics.absent_peers.last_datagram(address);
        let rejection = match last {
            Some((_, Some(reason))) => Some(self.explain_rejection(address, reason)),
            _ => None,
        };
        AbsentPeer {
            name,
            address,
            sync_address: address,
            failed: false,
            last_received: last.map(|(at, _)| at),
            rejection,
        }
    }
}
