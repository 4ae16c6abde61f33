//! Keeps a detected advertised address in line with the host's routes. A node that starts before its
//! network is ready finds only its loopback address, or the address of another interface. Other
//! hosts would reach themselves at that address, or reach nothing.

use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use tidegate_base::common::Actor;

use super::GossipMachine;
use crate::agent::interfaces::DEFAULT_ROUTE_PROBE;
use crate::wire::Reason;
use crate::wire::records::Join;

const LOG_TARGET: &str = "tidegate::cluster::machine::own_address";

/// Minimum interval between log messages about an unreachable node.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// Interval between comparisons of the advertised address with the routes.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A node with active peers moves only after its address has been wrong for this long, because a
/// route can disappear briefly, and a multipath route has several source addresses.
const MOVE_DELAY: Duration = Duration::from_secs(3);
/// Maximum number of members whose routes are looked up in one check.
const MAX_LOOKUPS: usize = 16;

/// The inputs and the schedule of the address detection.
#[derive(Default)]
pub(super) struct OwnAddress {
    /// The resolved addresses of the configured peers, which may include this node.
    pub(super) seeds: Vec<SocketAddr>,
    /// The source of the last join request from another host.
    last_joiner: Option<SocketAddr>,
    checked_at: Option<Instant>,
    wrong_since: Option<Instant>,
}

impl GossipMachine {
    /// Changes a detected address if the host now reaches its peers from another address.
    pub(super) fn update_address(&mut self, now: Instant) {
        let OwnAddress { checked_at, wrong_since, .. } = self.diagnostics.own_address;
        let has_peers = self.driver.active_count() > 0;
        let is_due =
            wrong_since.is_some() || checked_at.is_none_or(|at| now >= at + CHECK_INTERVAL);
        if !self.setup.address_detected || self.is_leaving() || (has_peers && !is_due) {
            return;
        }
        self.diagnostics.own_address.checked_at = Some(now);
        let previous = self.setup.address;
        let address = SocketAddr::new(self.detect_ip().unwrap_or(previous.ip()), previous.port());
        if address == previous {
            self.diagnostics.own_address.wrong_since = None;
            return;
        }
        // A route can disappear briefly, so a node with peers waits before it moves.
        if has_peers
            && now < *self.diagnostics.own_address.wrong_since.get_or_insert(now) + MOVE_DELAY
        {
            return;
        }
        tracing::info!(target: LOG_TARGET, %address, %previous, "advertised address changed");
        (self.setup.address, self.diagnostics.own_address.wrong_since) = (address, None);
        self.driver.change_address(now, address);
        // The metadata contains the push/pull address, and peers accept only a newer version.
        self.announce_meta(now);
        self.rejoin.remove_peer(address);
        self.diagnostics.isolation.remove_seed(address);
    }

    /// Returns the local address that leads to the seeds, or without a route to any of them, to the
    /// other known nodes. The current address wins a tie, because the order of DNS results varies.
    fn detect_ip(&self) -> Option<IpAddr> {
        let (current, seeds) = (self.setup.address, &self.diagnostics.own_address.seeds);
        let is_listed = seeds.contains(&current) && !current.ip().is_loopback();
        // A listed address is the operator's choice, unless it now leads to another host.
        if is_listed && (self.deps.route_lookup)(current).is_none() {
            return Some(current.ip());
        }
        let to_seeds = seeds.iter().filter_map(|seed| self.source_ip(*seed));
        if let Some(ip) = prefer(current.ip(), to_seeds) {
            return Some(ip);
        }
        let members = self.peers().into_iter().map(|peer| peer.address).take(MAX_LOOKUPS);
        let mut nodes: Vec<_> = members.chain(self.diagnostics.own_address.last_joiner).collect();
        if nodes.is_empty() {
            nodes.extend(self.setup.state.peers.keys().take(MAX_LOOKUPS));
        }
        let sources: Vec<_> = nodes.into_iter().filter_map(|node| self.source_ip(node)).collect();
        let ip = prefer(current.ip(), sources.iter().copied())?;
        // Nodes in different networks are most likely to reach the address of the default route.
        self.source_ip(DEFAULT_ROUTE_PROBE).filter(|default| sources.contains(default)).or(Some(ip))
    }

    /// Returns the source address of the route to another host, if this node may advertise it.
    fn source_ip(&self, peer: SocketAddr) -> Option<IpAddr> {
        let ip = (self.deps.route_lookup)(peer)?;
        (!ip.is_loopback() && self.datagrams.may_contact(SocketAddr::new(ip, peer.port())))
            .then_some(ip)
    }

    /// Checks that loopback addresses do not keep this node and a joiner on another host from
    /// reaching each other, and corrects this node's address if it was detected.
    pub(super) fn check_join_reachability(
        &mut self,
        now: Instant,
        from: SocketAddr,
        join: &Join,
    ) -> Result<(), Reason> {
        if self.setup.address_detected && self.source_ip(from).is_some() {
            self.diagnostics.own_address.last_joiner = Some(from);
            self.update_address(now);
        }
        let (local_address, joiner) = (self.driver.identity().address, join.identity.address);
        let is_loopback = |address: SocketAddr| address.ip().is_loopback();
        if is_loopback(from) || !(is_loopback(local_address) || is_loopback(joiner)) {
            return Ok(());
        }
        // Without a route to another host, the joiner is treated as local, where loopback works.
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
        if self.should_log(now, "own loopback", LOG_INTERVAL) {
            tracing::error!(target: LOG_TARGET, node, %from, address = %local_address, "a node on another host is joining, but this node advertises a loopback \
                 address; set `cluster.advertise_addr` on this node, probably to {address}");
        }
        // A configured loopback address may be reachable through forwarding, unless the ports are
        // equal: then the joiner would reach itself.
        let unreachable = self.setup.address_detected || joiner.port() == local_address.port();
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
        // Look up the route only if the result matters. It is `None` for a sender on this host.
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

/// Returns `current` if it is one of the `sources`, and otherwise the first of them.
fn prefer(current: IpAddr, mut sources: impl Iterator<Item = IpAddr>) -> Option<IpAddr> {
    let first = sources.next()?;
    Some(if first == current || sources.any(|ip| ip == current) { current } else { first })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tidegate_base::common::{BootId, NodeId};

    use super::*;
    use crate::machine::{Input, MachineDeps, Output, Setup};

    /// Has a node on another host join a node that advertises loopback, and returns the latter's
    /// address and member count. `source_ip` is its source address towards the joiner, and `port`
    /// is the joiner's port.
    fn join_loopback_node(
        source_ip: &str,
        address_detected: bool,
        port: u16,
    ) -> (SocketAddr, usize) {
        let now = Instant::now();
        let source_ip: IpAddr = source_ip.parse().unwrap();
        let node = |id: u64, address: SocketAddr, address_detected| {
            let actor = Actor { node: NodeId(id), boot: BootId::new(id) };
            let setup =
                Setup { address_detected, rng_seed: id, ..Setup::new(actor, "n".into(), address) };
            let deps = MachineDeps {
                route_lookup: Arc::new(move |_| Some(source_ip)),
                ..MachineDeps::empty()
            };
            GossipMachine::new(setup, deps, now)
        };
        let (first_address, joiner_address) =
            (SocketAddr::new(source_ip, 9090), ([10, 0, 0, 2], port).into());
        let mut first = node(1, ([127, 0, 0, 1], 9090).into(), address_detected);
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
