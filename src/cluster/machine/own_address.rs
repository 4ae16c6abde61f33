//! Corrects a guessed advertised address. The first node of a cluster has no configured peers, and
//! without a default route it may know only its loopback address. Other hosts would reach
//! themselves at that address, and the nodes would keep declaring each other dead. The first join
//! from another host therefore determines the address.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::{GossipMachine, Output};
use crate::base::Actor;
use crate::cluster::membership::identity::Identity;
use crate::cluster::wire::Reason;
use crate::cluster::wire::records::Join;

/// Minimum interval between log messages about an unreachable node.
const LOG_EVERY: Duration = Duration::from_secs(60);

impl GossipMachine {
    /// Changes the advertised address, unless this node has active peers. Returns whether it
    /// changed.
    pub(super) fn take_address(&mut self, now: Instant, address: SocketAddr) -> bool {
        if address == self.setup.address || self.driver.active() > 0 {
            return false;
        }
        self.setup.address = address;
        let identity = Identity { address, ..self.driver.identity() };
        self.driver.change_identity(now, identity);
        self.outputs.push_back(Output::Members);
        true
    }

    /// Checks that loopback addresses do not keep this node and a joiner on another host from
    /// reaching each other, and corrects this node's address if it was guessed.
    pub(super) fn check_ways(
        &mut self,
        now: Instant,
        from: SocketAddr,
        join: &Join,
    ) -> Result<(), Reason> {
        let (own, joiner) = (self.driver.identity().address, join.identity.address);
        let local = |at: SocketAddr| at.ip().is_loopback();
        if local(from) || !(local(own) || local(joiner)) {
            return Ok(());
        }
        let Some(ip) = (self.deps.way_to)(from) else { return Ok(()) };
        let node = &*join.meta.name;
        if local(joiner) {
            if self.may_log(now, "joiner on the loopback", LOG_EVERY) {
                tracing::error!(node, %from, address = %joiner, "a node on another host is joining with a loopback address, which peers cannot \
                     reach; set its `cluster.advertise_addr`");
            }
            // Let the challenge decide, because a local port may be forwarded to the joiner.
            return Ok(());
        }
        let address = SocketAddr::new(ip, own.port());
        if self.setup.guessed && self.may_open_to(address) && self.take_address(now, address) {
            tracing::info!(%address, node, %from, "advertising the address on which the first peer reached this node");
            return Ok(());
        }
        if self.may_log(now, "own loopback", LOG_EVERY) {
            tracing::error!(node, %from, address = %own, "a node on another host is joining, but this node advertises a loopback \
                 address; set `cluster.advertise_addr` on this node, probably to {address}");
        }
        // A configured loopback address may be reachable through forwarding, unless the ports are
        // equal: then the joiner would reach itself.
        let in_vain = self.setup.guessed || joiner.port() == own.port();
        if in_vain { Err(Reason::Duplicate) } else { Ok(()) }
    }

    /// Logs a member that sends from another host but advertises a loopback address. Drops its
    /// datagrams if the advertised port is also this node's port.
    pub(super) fn check_member(
        &mut self,
        now: Instant,
        from: SocketAddr,
        sender: Actor,
    ) -> Result<(), Reason> {
        let Some(row) = self.roster.row(sender) else { return Ok(()) };
        let address = row.identity.address;
        if !address.ip().is_loopback() || from.ip().is_loopback() {
            return Ok(());
        }
        let node = row.name();
        let itself = address.port() == self.driver.identity().address.port();
        let untold = self.may_log(now, "member on the loopback", LOG_EVERY);
        if !(itself || untold) || (self.deps.way_to)(from).is_none() {
            return Ok(());
        }
        if untold {
            tracing::error!(%node, %from, %address, "a member on another host advertises a loopback address, which peers cannot \
                 reach; set its `cluster.advertise_addr`");
        }
        if itself { Err(Reason::Duplicate) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;
    use std::sync::Arc;

    use super::*;
    use crate::base::{BootId, NodeId};
    use crate::cluster::machine::{Input, MachineDeps, Setup};

    /// Has a node on another host join a node that advertises loopback, and returns the latter's
    /// address and member count. `way` is its source address towards the joiner, and `port` is the
    /// joiner's port.
    fn met(way: &str, guessed: bool, port: u16) -> (SocketAddr, usize) {
        let now = Instant::now();
        let way: IpAddr = way.parse().unwrap();
        let node = |id: u64, address: SocketAddr, guessed| {
            let actor = Actor { node: NodeId(id), boot: BootId::new(id) };
            let setup = Setup { guessed, seed: id, ..Setup::new(actor, "n".into(), address) };
            let deps = MachineDeps { way_to: Arc::new(move |_| Some(way)), ..MachineDeps::empty() };
            GossipMachine::new(setup, deps, now)
        };
        let (first_at, other_at) = (SocketAddr::new(way, 9090), ([10, 0, 0, 2], port).into());
        let mut first = node(1, ([127, 0, 0, 1], 9090).into(), guessed);
        let mut other = node(2, other_at, false);
        other.handle(now, Input::Seeds(vec![first_at]));
        for _ in 0..10 {
            while let Some(output) = other.poll_output() {
                if let Output::Send { to, bytes } = output
                    && to == first_at
                {
                    first.handle(now, Input::Datagram { from: other_at, bytes: &bytes });
                }
            }
            while let Some(output) = first.poll_output() {
                if let Output::Send { to, bytes } = output
                    && to == other_at
                {
                    other.handle(now, Input::Datagram { from: first_at, bytes: &bytes });
                }
            }
        }
        (first.identity().address, first.alive())
    }

    #[test]
    fn a_guessed_loopback_address_gives_way_to_the_one_that_the_first_peer_came_by() {
        assert_eq!(met("10.0.0.1", true, 9090), (([10, 0, 0, 1], 9090).into(), 2));
        let loopback = SocketAddr::from(([127, 0, 0, 1], 9090));
        // Plaintext gossip never advertises a public address, so the joiner is rejected.
        assert_eq!(met("8.8.8.8", true, 9090), (loopback, 1));
        // A configured address is kept. The joiner is admitted only if it uses a different port.
        assert_eq!(met("10.0.0.1", false, 7000), (loopback, 2));
        assert_eq!(met("10.0.0.1", false, 9090), (loopback, 1));
    }
}
