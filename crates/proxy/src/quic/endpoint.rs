//! The state that one socket's receiver shares with its connections.

use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::task::Waker;
use std::time::Duration;

use futures_util::task::AtomicWaker;
use parking_lot::Mutex;
use quinn_proto::{
    ConnectionEvent, ConnectionId, ConnectionIdGenerator, EndpointConfig, ServerConfig, Transmit,
};
use tidegate_net::datagram::{self, AddressPair, SendGuard};
use tokio::sync::Semaphore;

use super::connection_id::{ID_LENGTH, Issuer, address_tag};
use super::router::QuicRouter;
use super::settings;
use crate::listener::context::ListenerContext;

pub(super) const QUIC_VERSION_1: u32 = 1;
/// Allows 50,000 stateless resets per second. Each is smaller than the packet that caused it.
const MIN_RESET_INTERVAL: Duration = Duration::from_micros(20);
/// Maximum number of closed connections that stay to repeat their `CONNECTION_CLOSE`.
const MAX_LINGERING: usize = 256;
/// Maximum number of datagrams that wait for the task of one connection.
const MAX_QUEUED_DATAGRAMS: usize = 512;
/// The typical bytes of a datagram that are not stream data.
const DATAGRAM_OVERHEAD: usize = 64;

/// The owner of a `SO_REUSEPORT` group. Endpoints keep it until their connections have ended.
pub trait QuicSockets: Send + Sync + 'static {
    /// The sockets, in the order in which they were bound.
    fn sockets(&self) -> &[UdpSocket];
}

#[cfg(feature = "node")]
impl QuicSockets for tidegate_net::socket_registry::UdpGroup {
    fn sockets(&self) -> &[UdpSocket] {
        &self.sockets
    }
}

/// One socket of a listener in this process. Only its worker takes the locks.
pub(super) struct Endpoint {
    /// The number by which connection IDs and the router refer to this endpoint.
    pub(super) number: u32,
    pub(super) context: Arc<ListenerContext>,
    pub(super) router: Arc<QuicRouter>,
    pub(super) base_config: Arc<ServerConfig>,
    pub(super) quic: Mutex<quinn_proto::Endpoint>,
    /// The input of each connection, by its handle.
    pub(super) queues: Mutex<Vec<InputQueue>>,
    pub(super) send_buffer: Mutex<Vec<u8>>,
    pub(super) lingering: Semaphore,
    pub(super) receiver: AtomicWaker,
    pub(super) is_closed: AtomicBool,
    /// Set once another endpoint reads the socket.
    pub(super) is_handed_over: AtomicBool,
    group: Arc<dyn QuicSockets>,
    index: usize,
    send_guard: Mutex<SendGuard>,
    /// The address tag for the next connection IDs.
    address: Arc<AtomicU32>,
}

/// The datagrams that a connection's task has yet to process.
#[derive(Default)]
pub(super) struct InputQueue {
    pub(super) events: Vec<ConnectionEvent>,
    /// An estimate of their stream data.
    pub(super) bytes: usize,
    pub(super) waker: Option<Waker>,
}

impl InputQueue {
    /// Queues a received datagram for its connection, or drops it if the queue is full. Only the
    /// first datagram wakes the connection's task, which then takes the whole queue.
    pub(super) fn push(&mut self, event: ConnectionEvent, datagram_size: usize) {
        if self.events.is_empty() {
            self.waker.iter().for_each(Waker::wake_by_ref);
        }
        if self.events.len() < MAX_QUEUED_DATAGRAMS {
            self.events.push(event);
            self.bytes += datagram_size.saturating_sub(DATAGRAM_OVERHEAD);
        }
    }
}

impl Endpoint {
    /// Creates the endpoint for the socket at `index` in `group`.
    pub(super) fn new(
        number: u32,
        context: Arc<ListenerContext>,
        router: Arc<QuicRouter>,
        (group, index): (Arc<dyn QuicSockets>, usize),
    ) -> io::Result<Self> {
        let address = Arc::new(AtomicU32::new(0));
        let generator = IdGenerator {
            issuer: Issuer { socket: index as u16, endpoint: number, ..Issuer::default() },
            address: Arc::clone(&address),
            router: Arc::clone(&router),
        };
        let mut config = EndpointConfig::new(Arc::<QuicRouter>::clone(&router));
        config
            .cid_generator(move || Box::new(generator.clone()))
            .supported_versions(vec![QUIC_VERSION_1])
            .min_reset_interval(MIN_RESET_INTERVAL);
        let base_config = Arc::new(settings::for_endpoint()?);
        let can_probe_mtu = datagram::forbid_fragmentation(&group.sockets()[index]).is_ok();
        let server = Some(Arc::clone(&base_config));
        let quic = quinn_proto::Endpoint::new(Arc::new(config), server, can_probe_mtu, None);
        Ok(Endpoint {
            number,
            context,
            router,
            base_config,
            quic: Mutex::new(quic),
            queues: Mutex::default(),
            send_buffer: Mutex::default(),
            lingering: Semaphore::new(MAX_LINGERING),
            receiver: AtomicWaker::new(),
            is_closed: AtomicBool::new(false),
            is_handed_over: AtomicBool::new(false),
            group,
            index,
            send_guard: Mutex::default(),
            address,
        })
    }

    pub(super) fn socket(&self) -> &UdpSocket {
        &self.group.sockets()[self.index]
    }

    pub(super) fn is_accepting(&self) -> bool {
        !self.is_closed.load(Relaxed) && !self.context.worker.is_stopping()
    }

    /// Makes the next connection IDs name `local`. quinn passes no context to its ID generator.
    pub(super) fn issue_ids_for(&self, local: IpAddr) {
        self.address.store(address_tag(local), Relaxed);
    }

    /// Sends the datagrams in `buffer` from `local`. Returns `false` if the socket is full. Any other
    /// failure, such as `EMSGSIZE` for an MTU probe, is equivalent to packet loss.
    pub(super) fn send(&self, transmit: &Transmit, buffer: &[u8], local: SocketAddr) -> bool {
        let addresses = AddressPair { peer: transmit.destination, local };
        let (payload, size) =
            (&buffer[..transmit.size], transmit.segment_size.unwrap_or(transmit.size));
        let result = self.send_guard.lock().send_segments(self.socket(), &addresses, payload, size);
        !result.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
    }
}

#[derive(Clone)]
struct IdGenerator {
    issuer: Issuer,
    address: Arc<AtomicU32>,
    router: Arc<QuicRouter>,
}

impl ConnectionIdGenerator for IdGenerator {
    fn generate_cid(&mut self) -> ConnectionId {
        let issuer = Issuer { address: self.address.load(Relaxed), ..self.issuer };
        ConnectionId::new(&self.router.resets.read().complete(issuer).encode(rand::random()))
    }

    fn cid_len(&self) -> usize {
        ID_LENGTH
    }

    fn cid_lifetime(&self) -> Option<Duration> {
        None
    }
}
