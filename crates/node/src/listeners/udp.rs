//! The listeners of UDP rules. Their flows persist for as long as the address stays configured.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{SocketAddr, UdpSocket};

use tidegate_base::common::ListenAddr;
use tidegate_config::Plan;
use tidegate_net::socket_registry::{Registration, SocketRegistry, Transport, UdpGroup};
use tidegate_proxy::{UdpSocketId, Workers};

use super::quic::quic_addresses;
use super::sizing::socket_counts;
use super::{AssignedPorts, ListenError, PortIndex, listen_addresses, warn_if_unassigned};

const LOG_TARGET: &str = "tidegate::node::listeners::udp";

/// The open listeners, each with its number of sockets.
#[derive(Debug, Default)]
pub(crate) struct UdpListeners(BTreeMap<ListenAddr, (Registration, usize)>);

/// Sockets that are bound but not served yet.
#[derive(Debug)]
pub(super) struct PendingUdp {
    groups: Vec<(ListenAddr, UdpGroup)>,
    addresses: BTreeSet<ListenAddr>,
    /// The addresses that a removed listener must make way for: the new groups and HTTP/3.
    claimed: PortIndex,
}

/// Inherited sockets that the previous process is still reading from.
pub(crate) type HeldSockets = BTreeMap<UdpSocketId, UdpSocket>;

impl UdpListeners {
    /// The sockets of all open listeners.
    pub(crate) fn socket_ids(&self) -> impl Iterator<Item = UdpSocketId> {
        self.0.iter().flat_map(|(&listener, (_, count))| {
            (0..*count).map(move |index| UdpSocketId { listener, index })
        })
    }

    pub(super) fn bind(
        &self,
        registry: &SocketRegistry,
        plan: &Plan,
        workers: usize,
    ) -> Result<PendingUdp, ListenError> {
        let counts = socket_counts(plan, Transport::Udp, workers);
        let mut groups = Vec::new();
        let mut checked_ips = BTreeSet::new();
        for (&address, &count) in &counts {
            if self.0.contains_key(&address) {
                continue;
            }
            let group = registry.bind_udp_group(address.0, count);
            let group = group.map_err(|error| ListenError::udp(address.0, error))?;
            if checked_ips.insert(address.0.ip()) {
                warn_if_unassigned(address.0);
            }
            if group.sockets.len() < count {
                let sockets = group.sockets.len();
                tracing::warn!(target: LOG_TARGET, listen = %address, sockets, workers, "UDP listener needs a restart to use all workers");
            }
            groups.push((address, group));
        }
        let new = groups.iter().map(|(address, _)| *address);
        let claimed = PortIndex::new(new.chain(quic_addresses(plan).map(ListenAddr)));
        Ok(PendingUdp { groups, addresses: counts.into_keys().collect(), claimed })
    }

    /// Closes the listeners that `pending` no longer needs. During a probation, a removed listener
    /// is closed only if a new listener needs its address.
    pub(super) fn close_removed(&mut self, pending: &mut PendingUdp, workers: &Workers) {
        let removed = self.0.extract_if(.., |address, _| {
            // A rollback could not restore the flows, so a listener stays open during a probation.
            let is_replaced = || pending.claimed.overlaps(*address);
            !pending.addresses.contains(address) && (!workers.is_on_probation() || is_replaced())
        });
        let removed: Vec<_> = removed.collect();
        if !removed.is_empty() {
            // The port must not be closed between a wildcard listener and its replacement.
            pending.activate();
        }
        for (address, _) in removed {
            workers.unlisten_udp(address);
        }
    }

    /// Applies `plan` to the open flows, and closes the listeners that were kept for a rollback.
    pub(crate) fn end_probation(&mut self, plan: &Plan, workers: &Workers) {
        workers.set_probation(false);
        let addresses = listen_addresses(plan, Transport::Udp).map(ListenAddr).collect();
        self.close_removed(
            &mut PendingUdp { groups: Vec::new(), addresses, claimed: PortIndex::default() },
            workers,
        );
    }

    /// Hands the new sockets to the workers, but returns the sockets of the `inherited` addresses.
    pub(super) fn open(
        &mut self,
        mut pending: PendingUdp,
        inherited: &[SocketAddr],
        assigned_ports: &AssignedPorts,
        workers: &Workers,
    ) -> HeldSockets {
        pending.activate();
        let inherited: BTreeSet<SocketAddr> = inherited.iter().copied().collect();
        let mut held = HeldSockets::new();
        for (listener, UdpGroup { sockets, registration, .. }) in pending.groups {
            assigned_ports.record(listener.0, &registration);
            self.0.insert(listener, (registration, sockets.len()));
            let sockets = (0..).map(|index| UdpSocketId { listener, index }).zip(sockets);
            match inherited.contains(&listener.0) {
                true => held.extend(sockets),
                false => sockets.for_each(|(id, socket)| workers.listen_udp(id, socket)),
            }
        }
        held
    }
}

impl PendingUdp {
    fn activate(&mut self) {
        for (address, group) in &mut self.groups {
            if let Err(error) = group.activate() {
                tracing::error!(target: LOG_TARGET, listen = %address, %error, "cannot activate a UDP listener");
            }
        }
    }
}
