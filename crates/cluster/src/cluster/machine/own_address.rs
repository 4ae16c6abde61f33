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

const LOG_TARGET: &str = "tidegate::cluster::machine::own_address";

/// Minimum interval between log messages about an unreachable node.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

impl GossipMachine {
    /// Changes the advertised address, unless this node has active peers. Returns whether it
    /// changed.
    pub(super) fn change_address(&mut self, now: Instant, address: SocketAddr) -> bool {
        if address == self.setup.address || self.driver.active_count() > 0 {
            return false;
        }
        self.setup.address = address;
        let identity = Identity { address, ..self.driver.identity() };
        self.driver.change_identity(now, identity);
        self.outputs.push_back(Output::MembersChanged);
        true
    }

    /// Checks that loopback addresses do not keep this node and a joiner on another host from
    /// reaching each other, and corrects this node's address if it was guessed.
    pub(super) fn check_join_reachability(
        &mut self,
        now: Instant,
        from: SocketAddr,
        join: &Join,
    ) -> Result<(), Reason> {
        let (local_address, joiner) = (self.driver.identity().address, join.identity.address);
        let is_loopback = |address: SocketAddr| address.ip().is_loopback();
        if is_loopback(from) || !(is_loopback(local_address) || is_loopback(joiner)) {
            return Ok(());
        }
        let Some(ip) = (self.deps.route_lookup)(from) else { return Ok(()) };
        let node = &*join.meta.name;
        if is_loopback(joiner) {
            if self.should_log(now, "joiner on the loopback", LOG_INTERVAL) {
                tracing::error!(target: LOG_TARGET, node, %from, address = %joiner, "a node on another host is joining with a loopback address, which peers cannot \
                     reach; set its `cluster.advertise_addr`");
            }
            // Let the challenge decide, because a local port may be forwarded to the joiner.
            return Ok(());
        }
        let address = SocketAddr::new(ip, local_address.port());
        if self.setup.address_guessed
            && self.may_connect_to(address)
            && self.change_address(now, address)
        {
            tracing::info!(target: LOG_TARGET, %address, node, %from, "advertising the address on which the first peer reached this node");
            return Ok(());
        }
        if self.should_log(now, "own loopback", LOG_INTERVAL) {
            tracing::error!(target: LOG_TARGET, node, %from, address = %local_address, "a node on another host is joining, but this node advertises a loopback \
                 address; set `cluster.advertise_addr` on this node, probably to {address}");
        }
        // A configured loopback address may be reachable through forwarding, unless the ports are
        // equal: then the joiner would reach itself.
        let unreachable = self.setup.address_guessed || joiner.port() == local_address.port();
        if unreachable { Err(Reason::Duplicate) } else { Ok(()) }
    }

    /// Logs a member that sends from another host but advertises a loopback address. Drops its
    /// datagrams if the advertised port is also this node's port.
    pub(super) fn check_loopback_member(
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
        let same_port = address.port() == self.driver.identity().address.port();
        let should_log = self.should_log(now, "member on the loopback", LOG_INTERVAL);
        if !(same_port || should_log) || (self.deps.route_lookup)(from).is_none() {
            return Ok(());
        }
        if should_log {
            tracing::error!(target: LOG_TARGET, %node, %from, %address, "a member on another host advertises a loopback address, which peers cannot \
                 reach; set its `cluster.advertise_addr`");
        }
        if same_port { Err(Reason::Duplicate) } else { Ok(()) }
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
    /// address and member count. `source_ip` is its source address towards the joiner, and `port`
    /// is the joiner's port.
    fn join_loopback_node(
        source_ip: &str,
        address_guessed: bool,
        port: u16,
    ) -> (SocketAddr, usize) {
        let now = Instant::now();
        let source_ip: IpAddr = source_ip.parse().unwrap();
        let node = |id: u64, address: SocketAddr, address_guessed| {
            let actor = Actor { node: NodeId(id), boot: BootId::new(id) };
            let setup =
                Setup { address_guessed, rng_seed: id, ..Setup::new(actor, "n".into(), address) };
            let deps = MachineDeps {
                route_lookup: Arc::new(move |_| Some(source_ip)),
                ..MachineDeps::empty()
            };
            GossipMachine::new(setup, deps, now)
        };
        let (first_address, joiner_address) =
            (SocketAddr::new(source_ip, 9090), ([10, 0, 0, 2], port).into());
        let mut first = node(1, ([127, 0, 0, 1], 9090).into(), address_guessed);
        let mut joiner = node(2, joiner_address, false);
        joiner.handle(now, Input::Seeds(vec![first_address]));
        for _ in 0..10 {
            while let Some(output) = joiner.poll_output() {
                if let Output::Send { to, bytes } = output
                    && to == first_address
                {
                    first.handle(now, Input::Datagram { from: joiner_address, bytes: &bytes });
                }
            }
            while let Some(output) = first.poll_output() {
                if let Output::Send { to, bytes } = output
                    && to == joiner_address
                {
                    joiner.handle(now, Input::Datagram { from: first_address, bytes: &bytes });
                }
            }
        }
        (first.identity().address, first.alive_count())
    }

    #[test]
    fn first_remote_join_corrects_guessed_loopback_address() {
        assert_eq!(join_loopback_node("10.0.0.1", true, 9090), (([10, 0, 0, 1], 9090).into(), 2));
        let loopback = SocketAddr::from(([127, 0, 0, 1], 9090));
        // Plaintext gossip never advertises a public address, so the joiner is rejected.
        assert_eq!(join_loopback_node("8.8.8.8", true, 9090), (loopback, 1));
        // A configured address is kept. The joiner is admitted only if it uses a different port.
        assert_eq!(join_loopback_node("10.0.0.1", false, 7000), (loopback, 2));
        assert_eq!(join_loopback_node("10.0.0.1", false, 9090), (loopback, 1));
    }
}
