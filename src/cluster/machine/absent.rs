//! Tracks expected peers that are not members: failed peers and configured seeds. Traffic from
//! their addresses shows operators whether they are dead or partitioned. This is diagnostic only,
//! and does not require decrypting the traffic.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Instant;

use super::GossipMachine;
use crate::base::NodeName;
use crate::cluster::membership::roster::MemberState;
use crate::cluster::wire::Reason;

/// An expected peer that is not currently a member.
#[derive(Clone, Debug, PartialEq)]
pub struct AbsentPeer {
    /// Its name, or its address if the name is unknown.
    pub name: NodeName,
    /// Its gossip address.
    pub address: SocketAddr,
    /// Its push/pull address, or its gossip address if that is unknown.
    pub sync: SocketAddr,
    /// Whether it was a member, and failed.
    pub failed: bool,
    /// When a datagram last arrived from it while it was absent.
    pub heard: Option<Instant>,
    /// Explains why that datagram was dropped, if the keys or labels differ.
    pub rejected: Option<String>,
}

/// The arrival time and drop reason of each absent peer's last datagram, by address.
#[derive(Debug, Default)]
pub(super) struct Absent(BTreeMap<SocketAddr, Option<(Instant, Option<Reason>)>>);

impl Absent {
    /// Records a datagram from `from`. `rejected` is set if the keys or labels differ.
    pub(super) fn record(&mut self, now: Instant, from: SocketAddr, rejected: Option<Reason>) {
        if let Some(last) = self.0.get_mut(&from) {
            *last = Some((now, rejected));
        }
    }

    fn last(&self, address: SocketAddr) -> Option<(Instant, Option<Reason>)> {
        self.0.get(&address).copied().flatten()
    }
}

impl GossipMachine {
    /// Updates the set of absent peers.
    pub(super) fn update_absent(&mut self) {
        let absent = self.absent().into_iter().map(|peer| peer.address);
        self.absent = Absent(absent.map(|at| (at, self.absent.last(at))).collect());
    }

    /// Returns failed peers and configured peers that are not members, excluding addresses that
    /// this node may not contact.
    pub fn absent(&self) -> Vec<AbsentPeer> {
        let peer = |name: NodeName, address, sync, failed| {
            let last = self.absent.last(address);
            let rejected =
                last.and_then(|(_, reason)| Some(self.explain_rejected(address, reason?)));
            AbsentPeer { name, address, sync, failed, heard: last.map(|(at, _)| at), rejected }
        };
        let failed = self.roster.rows().filter(|row| row.state == MemberState::Failed).map(|row| {
            let address = row.identity.address;
            let sync = row.meta.as_ref().and_then(|meta| meta.sync).unwrap_or(address);
            peer(row.name(), address, sync, true)
        });
        let known = |seed| self.roster.rows().any(|row| row.identity.address == seed);
        let seeds = self.isolation.seeds().iter().copied().filter(|seed| !known(*seed));
        let named = |seed: SocketAddr| NodeName::from(seed.to_string().as_str());
        let all = failed.chain(seeds.map(|seed| peer(named(seed), seed, seed, false)));
        all.filter(|peer| self.may_open_to(peer.sync)).collect()
    }
}
