//! The node's TCP listeners. A rule's address is bound once and stays open across every reload that
//! still uses it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{SocketAddr, TcpListener};

use socket2::{Domain, Socket, Type};

use crate::base::{DrainWatch, Draining, ListenAddr};
use crate::internal::proxy::Workers;
use crate::net::socket_registry::{Registration, SocketRegistry};
use crate::net::{TcpOptions, has_address, port_in_use_hint};

/// The addresses on which the workers currently accept connections.
#[derive(Debug, Default)]
pub(super) struct Listeners {
    open: BTreeMap<ListenAddr, Registration>,
    /// `cluster.cache_addr`, which no reload changes.
    pub(super) cache_peers: Option<Registration>,
}

/// Sockets that are bound but not served yet. Dropping this closes them.
#[derive(Debug)]
pub(super) struct PendingListeners {
    sockets: Vec<(ListenAddr, Vec<TcpListener>, Registration)>,
    addresses: BTreeSet<ListenAddr>,
}

/// A listener that the control runtime serves: the admin API or the health endpoint.
#[derive(Debug)]
pub(super) struct ControlListener {
    listener: TcpListener,
    registration: Registration,
}

/// An address that could not be bound.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {address}: {error}{}", bind_error_hint(.error, .address))]
pub struct ListenError {
    pub(super) address: SocketAddr,
    pub(super) error: io::Error,
}

impl Listeners {
    /// Binds the `addresses` that are not open yet, with one socket per worker.
    pub(super) fn bind(
        &self,
        registry: &SocketRegistry,
        addresses: impl IntoIterator<Item = SocketAddr>,
        workers: usize,
        tcp: &TcpOptions,
    ) -> Result<PendingListeners, ListenError> {
        let addresses: BTreeSet<ListenAddr> = addresses.into_iter().map(ListenAddr).collect();
        let mut sockets = Vec::new();
        for &address in addresses.iter().filter(|address| !self.open.contains_key(address)) {
            // The address cannot be bound exclusively while a wider or narrower listener, which
            // this reload closes, is still open.
            let bound = if self.open.keys().any(|open| open.overlaps(address)) {
                registry.bind_overlapping_tcp_group(address.0, workers, tcp)
            } else {
                registry.bind_tcp_group(address.0, workers, tcp)
            };
            let (group, registration) =
                bound.map_err(|error| ListenError { address: address.0, error })?;
            warn_if_unassigned(address.0);
            sockets.push((address, group, registration));
        }
        Ok(PendingListeners { sockets, addresses })
    }

    /// Checks that [`Listeners::bind`] would succeed, without affecting the open listeners.
    pub(super) fn check_bindable(
        &self,
        registry: &SocketRegistry,
        addresses: impl Iterator<Item = SocketAddr>,
        tcp: &TcpOptions,
    ) -> Result<(), ListenError> {
        let (overlapping, separate): (Vec<SocketAddr>, Vec<SocketAddr>) = addresses
            .filter(|address| !self.open.contains_key(&ListenAddr(*address)))
            .partition(|address| self.open.keys().any(|open| open.overlaps(ListenAddr(*address))));
        for address in overlapping {
            bind_without_listening(address).map_err(|error| ListenError { address, error })?;
        }
        self.bind(registry, separate, 1, tcp).map(drop)
    }

    /// Closes the listeners that `pending` no longer needs. Connections in their accept queues are
    /// accepted first, under the current snapshot.
    pub(super) async fn close_removed(&mut self, pending: &PendingListeners, workers: &Workers) {
        let removed = self.open.extract_if(.., |address, _| !pending.addresses.contains(address));
        for (address, registration) in removed {
            // The workers must hold the last descriptors, so that each socket closes as soon as its
            // queue is empty.
            drop(registration);
            workers.unlisten(address);
        }
        workers.settled().await;
    }

    /// Hands the new sockets to the workers. The snapshot with their rules must be published first.
    pub(super) fn open(&mut self, pending: PendingListeners, workers: &Workers) {
        for (address, group, registration) in pending.sockets {
            workers.listen(address, group);
            self.open.insert(address, registration);
        }
    }

    /// Closes all listeners, after accepting the connections in their queues.
    pub(super) async fn close_all(&mut self, workers: &Workers) {
        self.open.clear();
        self.cache_peers = None;
        workers.unlisten_all().await;
    }

    /// Closes this process's descriptors of all listeners. The new process has taken over those in
    /// `kept`, and the connections in the queues of the others are accepted first.
    pub(super) async fn hand_over(&mut self, kept: &[SocketAddr], workers: &Workers) {
        let kept: BTreeSet<_> = kept.iter().copied().map(ListenAddr).collect();
        let removed =
            std::mem::take(&mut self.open).into_keys().filter(|open| !kept.contains(open));
        removed.for_each(|address| workers.unlisten(address));
        self.cache_peers = None;
        workers.hand_over().await;
    }
}

impl PendingListeners {
    /// Adapts inherited sockets to the number of `workers` and to the `tcp` section.
    pub(super) fn reconfigure(&mut self, workers: usize, tcp: &TcpOptions) {
        for (address, group, registration) in &mut self.sockets {
            if let Err(error) = registration.reconfigure(group, workers, tcp) {
                tracing::warn!(listen = %address, %error, "cannot reconfigure an inherited listener");
            }
        }
    }
}

impl ControlListener {
    /// Binds `admin.listen`.
    pub(super) fn admin(registry: &SocketRegistry, address: SocketAddr) -> io::Result<Self> {
        registry.bind_tcp(address).map(Self::new)
    }

    /// Binds `admin.health_endpoint`, which may be a floating address that this host gets later.
    pub(super) fn health(
        registry: &SocketRegistry,
        address: SocketAddr,
    ) -> Result<Self, ListenError> {
        let bound = registry.bind_tcp_freebind(address).map(Self::new);
        warn_if_unassigned(address);
        bound.map_err(|error| ListenError { address, error })
    }

    /// Runs `server` on the listener. The socket leaves the registry when the drain is over, although
    /// the server may take longer to finish its open connections.
    pub(super) async fn serve<F: Future<Output = ()>>(
        self,
        mut drain: DrainWatch,
        server: impl FnOnce(tokio::net::TcpListener, DrainWatch) -> F,
    ) {
        let ControlListener { listener, registration } = self;
        let listener = match tokio::net::TcpListener::from_std(listener) {
            Ok(listener) => listener,
            Err(error) => return tracing::error!(%error, "cannot register an admin listener"),
        };
        let serving = server(listener, drain.clone());
        let deregister = async move {
            drain.reached(Draining::Over).await;
            drop(registration);
        };
        tokio::join!(deregister, serving);
    }

    fn new((listener, registration): (TcpListener, Registration)) -> Self {
        ControlListener { listener, registration }
    }
}

/// Finds the conflicts that a listener would have, but takes no connections from overlapping ones.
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

fn bind_error_hint(error: &io::Error, address: &SocketAddr) -> String {
    if let Some(holder) = port_in_use_hint(error, address) {
        return format!("; {holder}");
    }
    let hint = match error.kind() {
        io::ErrorKind::PermissionDenied => {
            "; ports below 1024 require CAP_NET_BIND_SERVICE: grant it, or choose another port"
        }
        io::ErrorKind::AddrNotAvailable => "; this host has no such address",
        _ => "",
    };
    hint.to_owned()
}

fn warn_if_unassigned(address: SocketAddr) {
    if !has_address(address) {
        tracing::warn!(listen = %address, "listen address is not assigned to this host yet");
    }
}
