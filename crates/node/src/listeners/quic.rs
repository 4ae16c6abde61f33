//! The UDP listeners of rules with HTTP/3. Unlike a TCP listener, a removed one stays bound until its
//! connections have ended, because they share its sockets.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use tidegate_base::common::ListenAddr;
use tidegate_config::Plan;
use tidegate_net::datagram::clear_quic_options;
use tidegate_net::socket_registry::{SocketRegistry, UdpGroup};
use tidegate_proxy::{QuicListener, QuicRouter, Workers};

use super::ListenError;

const LOG_TARGET: &str = "tidegate::node::listeners::quic";

#[derive(Debug, Default)]
pub(crate) struct QuicListeners {
    open: BTreeMap<ListenAddr, QuicListener<UdpGroup>>,
    draining: BTreeMap<ListenAddr, QuicListener<UdpGroup>>,
}

/// Sockets that are bound but not served yet.
#[derive(Debug)]
pub(crate) struct PendingQuic {
    groups: Vec<(ListenAddr, Arc<UdpGroup>)>,
    addresses: BTreeSet<ListenAddr>,
    router: Arc<QuicRouter>,
}

/// The addresses on which the rules of `plan` serve HTTP/3.
pub(crate) fn quic_addresses(plan: &Plan) -> impl Iterator<Item = SocketAddr> {
    let rules = plan.rules.iter().filter(|rule| rule.has_http3());
    rules.flat_map(|rule| rule.listen.iter().copied())
}

impl PendingQuic {
    /// Takes over the previous process's listeners on `addresses` that the plan does not use. They
    /// drain in this process, because only the current process can forward to all others.
    pub(crate) fn adopt(
        &mut self,
        registry: &SocketRegistry,
        addresses: &[SocketAddr],
    ) -> Result<(), ListenError> {
        for &address in addresses.iter().filter(|address| registry.has_inherited_udp(**address)) {
            // An inherited group keeps its size.
            let group = registry.bind_udp_group(address, 1);
            let group = group.map_err(|error| ListenError::udp(address, error))?;
            self.groups.push((ListenAddr(address), Arc::new(group)));
        }
        Ok(())
    }

    /// The addresses of the sockets, including the adopted ones.
    pub(crate) fn bound_addresses(&self) -> Vec<SocketAddr> {
        self.groups.iter().map(|(address, _)| address.0).collect()
    }
}

impl QuicListeners {
    /// The addresses of the open and the draining listeners.
    pub(crate) fn bound_addresses(&self) -> Vec<SocketAddr> {
        let listeners = self.open.iter().chain(&self.draining);
        let bound = listeners.filter(|(_, listener)| listener.group().is_some());
        bound.map(|(address, _)| address.0).collect()
    }

    /// Binds the HTTP/3 addresses of `plan` that are not open yet. An address that is still
    /// draining reuses its sockets.
    pub(super) fn bind(
        &self,
        registry: &SocketRegistry,
        router: &Arc<QuicRouter>,
        plan: &Plan,
        workers: usize,
    ) -> Result<PendingQuic, ListenError> {
        let addresses: BTreeSet<_> = quic_addresses(plan).map(ListenAddr).collect();
        let mut groups = Vec::new();
        for &address in addresses.iter().filter(|address| !self.open.contains_key(address)) {
            let group = match self.draining.get(&address).and_then(QuicListener::group) {
                Some(group) => Ok(group),
                None => registry.bind_udp_group(address.0, workers).map(Arc::new),
            };
            let group = group.map_err(|error| ListenError::udp(address.0, error))?;
            if group.sockets.len() < workers {
                let sockets = group.sockets.len();
                tracing::warn!(target: LOG_TARGET, listen = %address, sockets, workers, "HTTP/3 listener needs a restart to use all workers");
            }
            groups.push((address, group));
        }
        Ok(PendingQuic { groups, addresses, router: Arc::clone(router) })
    }

    /// Serves the new sockets, and drains the listeners that `pending` no longer needs.
    pub(super) fn open(&mut self, pending: PendingQuic, workers: &Workers) {
        for (address, mut group) in pending.groups {
            self.draining.remove(&address).iter().for_each(QuicListener::hand_over);
            // A group that is shared with a draining listener is already active.
            let activated = Arc::get_mut(&mut group).map_or(Ok(()), UdpGroup::activate);
            match activated.and_then(|()| workers.listen_quic(address, &group, &pending.router)) {
                Ok(listener) => _ = self.open.insert(address, listener),
                Err(error) => {
                    tracing::error!(target: LOG_TARGET, listen = %address, %error, "cannot serve HTTP/3")
                }
            }
        }
        self.close_except(&pending.addresses);
    }

    /// Starts draining the open listeners that are not in `kept`, and forgets the listeners that
    /// have finished draining.
    pub(super) fn close_except(&mut self, kept: &BTreeSet<ListenAddr>) {
        self.draining.retain(|_, listener| listener.group().is_some());
        for (address, listener) in self.open.extract_if(.., |address, _| !kept.contains(address)) {
            listener.close();
            self.draining.insert(address, listener);
        }
    }

    /// Drains all listeners, and stops reading the sockets that the new process uses for HTTP/3
    /// (`for_quic`) or for UDP rules (`for_udp`).
    pub(crate) fn hand_over(&mut self, for_quic: &[SocketAddr], for_udp: &[SocketAddr]) {
        for (address, listener) in self.open.iter().chain(&self.draining) {
            if let Some(group) = listener.group()
                && for_udp.contains(&address.0)
                && let Err(error) = clear_quic_options(&group.sockets)
            {
                tracing::warn!(target: LOG_TARGET, listen = %address, %error, "cannot remove the QUIC socket options");
            }
            if for_quic.contains(&address.0) || for_udp.contains(&address.0) {
                listener.hand_over();
            }
        }
        self.close_except(&BTreeSet::new());
    }
}
