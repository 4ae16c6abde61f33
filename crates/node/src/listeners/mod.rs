//! The node's listeners. A rule's address is bound once and stays open across every reload that
//! still uses it.

mod assigned_ports;
mod port_index;
mod quic;
mod sizing;
mod udp;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;

use rustix::io::Errno;
use socket2::{Domain, Socket, Type};
use tidegate_base::common::{DrainWatch, Draining, ListenAddr};
use tidegate_config::Plan;
use tidegate_net::socket_registry::{Registration, SocketRegistry, Transport};
use tidegate_net::{TcpOptions, has_address, port_in_use_hint};
use tidegate_proxy::{QuicRouter, Workers};

pub(crate) use self::assigned_ports::AssignedPorts;
pub(crate) use self::port_index::PortIndex;
pub(crate) use self::quic::quic_addresses;
use self::quic::{PendingQuic, QuicListeners};
pub(crate) use self::sizing::reserve_range_descriptors;
use self::sizing::{check_descriptors, socket_counts};
pub(crate) use self::udp::HeldSockets;
use self::udp::{PendingUdp, UdpListeners};

const LOG_TARGET: &str = "tidegate::node::listeners";

/// The addresses on which the workers currently accept connections.
#[derive(Debug, Default)]
pub(crate) struct Listeners {
    open: BTreeMap<ListenAddr, Registration>,
    pub(crate) assigned_ports: AssignedPorts,
    pub(crate) udp: UdpListeners,
    pub(crate) quic: QuicListeners,
    /// `cluster.cache_addr`, which no reload changes.
    pub(crate) cache_peers: Option<Registration>,
}

/// Sockets that are bound but not served yet. Dropping this closes them.
#[derive(Debug)]
pub(crate) struct PendingListeners {
    sockets: Vec<(ListenAddr, Vec<TcpListener>, Registration)>,
    /// All TCP addresses of the plan, each with its number of sockets.
    addresses: BTreeMap<ListenAddr, usize>,
    udp: PendingUdp,
    pub(crate) quic: PendingQuic,
}

/// A listener that the control runtime serves: the admin API or the health endpoint.
#[derive(Debug)]
pub(crate) struct ControlListener {
    listener: TcpListener,
    registration: Registration,
}

/// An address that could not be bound.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot listen on {address}{}: {error}{}",
    if *.transport == Transport::Udp { "/udp" } else { "" },
    bind_error_hint(.error, .address, *.transport)
)]
pub struct ListenError {
    pub(crate) address: SocketAddr,
    transport: Transport,
    pub(crate) error: io::Error,
}

impl ListenError {
    pub(crate) fn tcp(address: SocketAddr, error: io::Error) -> Self {
        ListenError { address, transport: Transport::Tcp, error }
    }

    fn udp(address: SocketAddr, error: io::Error) -> Self {
        ListenError { address, transport: Transport::Udp, error }
    }
}

/// The addresses on which the rules of `plan` listen with `transport`.
pub(crate) fn listen_addresses(
    plan: &Plan,
    transport: Transport,
) -> impl Iterator<Item = SocketAddr> {
    let rules =
        plan.rules.iter().filter(move |rule| rule.udp.is_some() == (transport == Transport::Udp));
    rules.flat_map(|rule| rule.all_listeners())
}

impl Listeners {
    /// Binds the addresses of `plan` that are not open yet.
    pub(crate) fn bind(
        &self,
        registry: &SocketRegistry,
        router: &Arc<QuicRouter>,
        plan: &Plan,
        workers: usize,
    ) -> Result<PendingListeners, ListenError> {
        self.check_udp_protocols(plan)?;
        check_descriptors(plan, workers)?;
        let addresses = socket_counts(plan, Transport::Tcp, workers);
        let open = PortIndex::new(self.open.keys().copied());
        let mut sockets = Vec::new();
        let mut checked_ips = BTreeSet::new();
        for (&address, &count) in &addresses {
            if self.open.contains_key(&address) {
                continue;
            }
            // The address cannot be bound exclusively while a wider or narrower listener, which
            // this reload closes, is still open.
            let bound = if open.overlaps(address) {
                registry.bind_overlapping_tcp_group(address.0, count, &plan.tcp)
            } else {
                registry.bind_tcp_group(address.0, count, &plan.tcp)
            };
            let (group, registration) =
                bound.map_err(|error| ListenError::tcp(address.0, error))?;
            if checked_ips.insert(address.0.ip()) {
                warn_if_unassigned(address.0);
            }
            sockets.push((address, group, registration));
        }
        let udp = self.udp.bind(registry, plan, workers)?;
        let quic = self.quic.bind(registry, router, plan, workers)?;
        Ok(PendingListeners { sockets, addresses, udp, quic })
    }

    /// Checks that [`Listeners::bind`] would succeed, without affecting the open listeners.
    pub(crate) fn check_bindable(
        &self,
        registry: &SocketRegistry,
        plan: &Plan,
        workers: usize,
    ) -> Result<(), ListenError> {
        check_descriptors(plan, workers)?;
        self.check_udp_protocols(plan)?;
        let open = PortIndex::new(self.open.keys().copied());
        let (overlapping, separate): (Vec<SocketAddr>, Vec<SocketAddr>) =
            listen_addresses(plan, Transport::Tcp)
                .filter(|address| !self.open.contains_key(&ListenAddr(*address)))
                .partition(|address| open.overlaps(ListenAddr(*address)));
        for address in overlapping {
            bind_without_listening(address).map_err(|error| ListenError::tcp(address, error))?;
        }
        for address in separate {
            let bound = registry.bind_tcp_group(address, 1, &plan.tcp);
            drop(bound.map_err(|error| ListenError::tcp(address, error))?);
        }
        listen_addresses(plan, Transport::Udp).chain(quic_addresses(plan)).try_for_each(|address| {
            registry.check_udp_bindable(address).map_err(|error| ListenError::udp(address, error))
        })
    }

    /// Rejects a plan that moves a bound address between HTTP/3 and a UDP rule.
    fn check_udp_protocols(&self, plan: &Plan) -> Result<(), ListenError> {
        let conflict = |address, text: &str| Err(ListenError::udp(address, io::Error::other(text)));
        let quic: BTreeSet<_> = self.quic.bound_addresses().into_iter().collect();
        if let Some(address) = listen_addresses(plan, Transport::Udp).find(|new| quic.contains(new))
        {
            return conflict(
                address,
                "HTTP/3 still uses this port; disable it first, and wait for its connections to end",
            );
        }
        let udp: BTreeSet<_> = self.udp.socket_ids().map(|id| id.listener.0).collect();
        match quic_addresses(plan).find(|new| udp.contains(new)) {
            Some(address) => {
                conflict(address, "a UDP rule still uses this port; remove it in a separate reload")
            }
            None => Ok(()),
        }
    }

    /// Closes the listeners that `pending` no longer needs. Connections in their accept queues are
    /// accepted first, under the current snapshot.
    pub(crate) async fn close_removed(
        &mut self,
        pending: &mut PendingListeners,
        workers: &Workers,
    ) {
        let removed =
            self.open.extract_if(.., |address, _| !pending.addresses.contains_key(address));
        for (address, registration) in removed {
            // The workers must hold the last descriptors, so that each socket closes as soon as its
            // queue is empty.
            drop(registration);
            workers.unlisten(address);
        }
        self.udp.close_removed(&mut pending.udp, workers);
        workers.settled().await;
    }

    /// Hands the new sockets to the workers. The snapshot with their rules must be published first.
    pub(crate) fn open(&mut self, pending: PendingListeners, workers: &Workers) {
        self.open_except(pending, &[], workers);
    }

    /// Like [`Listeners::open`], but returns the UDP sockets of the `inherited` addresses instead of
    /// serving them.
    pub(crate) fn open_except(
        &mut self,
        pending: PendingListeners,
        inherited: &[SocketAddr],
        workers: &Workers,
    ) -> HeldSockets {
        for (address, group, registration) in pending.sockets {
            self.assigned_ports.record(address.0, &registration);
            workers.listen(address, group);
            self.open.insert(address, registration);
        }
        self.quic.open(pending.quic, workers);
        self.udp.open(pending.udp, inherited, &self.assigned_ports, workers)
    }

    /// Closes all listeners, after accepting the connections in their queues.
    pub(crate) async fn close_all(&mut self, workers: &Workers) {
        self.open.clear();
        self.cache_peers = None;
        self.udp = UdpListeners::default();
        self.quic.close_except(&BTreeSet::new());
        workers.unlisten_all().await;
    }

    /// Closes this process's descriptors of all listeners. The new process has taken over those in
    /// `kept`, and the connections in the queues of the others are accepted first.
    pub(crate) async fn hand_over(&mut self, kept: &[SocketAddr], workers: &Workers) {
        let kept: BTreeSet<_> = kept.iter().copied().map(ListenAddr).collect();
        let removed =
            std::mem::take(&mut self.open).into_keys().filter(|open| !kept.contains(open));
        removed.for_each(|address| workers.unlisten(address));
        self.cache_peers = None;
        self.udp = UdpListeners::default();
        workers.hand_over().await;
    }
}

impl PendingListeners {
    /// Adapts inherited sockets to the number of workers and to the `tcp` section.
    pub(crate) fn reconfigure(&mut self, tcp: &TcpOptions) {
        for (address, group, registration) in &mut self.sockets {
            if let Err(error) = registration.reconfigure(group, self.addresses[&*address], tcp) {
                tracing::warn!(target: LOG_TARGET, listen = %address, %error, "cannot reconfigure an inherited listener");
            }
        }
    }
}

impl ControlListener {
    /// Binds `admin.listen`.
    pub(crate) fn admin(registry: &SocketRegistry, address: SocketAddr) -> io::Result<Self> {
        registry.bind_tcp(address).map(Self::new)
    }

    /// Binds `admin.health_endpoint`, which may be a floating address that this host gets later.
    pub(crate) fn health(
        registry: &SocketRegistry,
        address: SocketAddr,
    ) -> Result<Self, ListenError> {
        let bound = registry.bind_tcp_freebind(address).map(Self::new);
        warn_if_unassigned(address);
        bound.map_err(|error| ListenError::tcp(address, error))
    }

    /// The bound address, with the actual port if port 0 was configured.
    pub(crate) fn address(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// Runs `server` on the listener. The socket leaves the registry when the drain starts, although
    /// the server may take longer to finish its open connections.
    pub(crate) async fn serve<F: Future<Output = ()>>(
        self,
        mut drain: DrainWatch,
        server: impl FnOnce(tokio::net::TcpListener, DrainWatch) -> F,
    ) {
        let ControlListener { listener, registration } = self;
        let listener = match tokio::net::TcpListener::from_std(listener) {
            Ok(listener) => listener,
            Err(error) => {
                return tracing::error!(target: LOG_TARGET, %error, "cannot register an admin listener");
            }
        };
        let serving = server(listener, drain.clone());
        let deregister = async move {
            drain.reached(Draining::Started).await;
            drop(registration);
        };
        tokio::join!(deregister, serving);
    }

    fn new((listener, registration): (TcpListener, Registration)) -> Self {
        ControlListener { listener, registration }
    }
}

/// Tests whether `address` can be bound. The socket never listens, so it takes no connections from
/// an open listener with an overlapping address.
fn bind_without_listening(address: SocketAddr) -> io::Result<()> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    if address.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    socket.set_reuse_address(true)?;
    socket.set_reuse_port(true)?;
    // This option also applies to IPv6 sockets.
    socket.set_freebind_v4(true)?;
    socket.bind(&address.into())
}

fn bind_error_hint(error: &io::Error, address: &SocketAddr, transport: Transport) -> String {
    if transport == Transport::Udp && error.kind() == io::ErrorKind::AddrInUse {
        return format!(
            "; another process is using this port (see `ss -uanp 'sport = :{}'`): stop it, or \
             choose another address",
            address.port()
        );
    }
    if let Some(holder) = port_in_use_hint(error, address) {
        return format!("; {holder}");
    }
    let hint = match error.kind() {
        io::ErrorKind::PermissionDenied => {
            "; ports below 1024 require CAP_NET_BIND_SERVICE: grant it, or choose another port"
        }
        io::ErrorKind::AddrNotAvailable => "; this host has no such address",
        _ if Errno::from_io_error(error) == Some(Errno::MFILE) => {
            "; raise `LimitNOFILE` or `ulimit -Hn`, or remove other listeners in a separate reload"
        }
        _ => "",
    };
    hint.to_owned()
}

fn warn_if_unassigned(address: SocketAddr) {
    if !has_address(address) {
        tracing::warn!(target: LOG_TARGET, listen = %address, "listen address is not assigned to this host yet");
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream;

    use futures_util::FutureExt as _;
    use tidegate_base::common::drain_signal;
    use tidegate_test_support::wait::block_until;

    use super::*;

    #[tokio::test]
    async fn control_listener_queues_no_connections_after_its_server_stops_accepting() {
        let registry = SocketRegistry::default();
        let listener = ControlListener::admin(&registry, ([127, 0, 0, 1], 0).into()).unwrap();
        let address = listener.address().unwrap();
        let (signal, drain) = drain_signal();
        signal.advance(Draining::Started);
        let mut serving = Box::pin(listener.serve(drain, |listener, _| {
            drop(listener);
            std::future::pending()
        }));
        assert!(serving.as_mut().now_or_never().is_none());
        // A process that another test is spawning has a copy of the socket until its `exec`.
        block_until("the port is closed", || {
            TcpStream::connect(address)
                .is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
        });
    }
}
