//! The task that reads an endpoint's socket and inbox, and dispatches each datagram.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::mem::MaybeUninit;
use std::net::{SocketAddr, UdpSocket};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::BytesMut;
use quinn_proto::DatagramEvent;
use tidegate_base::common::time;
use tidegate_base::common::time::timer::Timer;
use tidegate_net::datagram::{AddressPair, BATCH_SIZE, Listener, ReceiveBatch};
use tokio::io::ReadBuf;
use tokio::net::UnixDatagram;

use super::accept::Acceptor;
use super::connection_id::{Issuer, has_long_header};
use super::endpoint::Endpoint;
use super::{LOG_TARGET, inbox};

/// Larger datagrams are dropped. The advertised maximum is 1,472 bytes.
const MAX_DATAGRAM_BYTES: usize = 2048;
/// Maximum number of batches before the connections run.
const MAX_BATCHES_PER_TURN: usize = 4;
/// How often a closed endpoint without connections checks whether others still need its socket.
const RELEASE_CHECK_INTERVAL: Duration = Duration::from_millis(100);

thread_local! {
    static BATCH: RefCell<Box<ReceiveBatch>> = RefCell::default();
}

/// An endpoint on its way to a worker.
pub(crate) struct Receiver {
    pub(super) endpoint: Arc<Endpoint>,
    /// A duplicate of the endpoint's descriptor.
    pub(super) socket: UdpSocket,
    pub(super) inbox: std::os::unix::net::UnixDatagram,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    Socket,
    /// Another endpoint has forwarded the datagram, so it is not forwarded again.
    Inbox,
}

/// The result of routing a datagram from the socket.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Routing {
    /// This endpoint handles the datagram. For an unknown connection, it may send a stateless reset.
    Local,
    /// The datagram went to the endpoint that owns its connection.
    Forwarded,
    Dropped,
}

struct Dispatcher {
    endpoint: Arc<Endpoint>,
    acceptor: Acceptor,
}

impl Receiver {
    /// Serves the endpoint until it is closed and no connection depends on it.
    pub(crate) async fn run(self) {
        let address = self.endpoint.context.address;
        if let Err(error) = self.serve().await {
            tracing::error!(target: LOG_TARGET, %address, %error, "cannot register a QUIC socket");
        }
    }

    /// Dispatches the datagrams from the socket and from other endpoints. After the listener
    /// closes, this continues until no connection needs the socket.
    async fn serve(self) -> io::Result<()> {
        let endpoint = self.endpoint;
        let mut listener = Some(Listener::new(self.socket)?);
        let mut inbox = Some(UnixDatagram::from_std(self.inbox)?);
        let acceptor = Acceptor::new(Arc::clone(&endpoint));
        let mut dispatcher = Dispatcher { endpoint: Arc::clone(&endpoint), acceptor };
        let mut release_check = Timer::new(time::now());
        poll_fn(|cx| {
            endpoint.receiver.register(cx.waker());
            listener.take_if(|_| endpoint.is_handed_over.load(Relaxed));
            // A panic that one client's packet causes must not disconnect all others.
            let has_more = catch_unwind(AssertUnwindSafe(|| {
                let has_forwarded =
                    inbox.as_ref().is_some_and(|inbox| dispatcher.read_inbox(cx, inbox));
                listener.as_ref().is_some_and(|socket| dispatcher.read_socket(cx, socket))
                    || has_forwarded
            }));
            if has_more.unwrap_or(true) {
                cx.waker().wake_by_ref();
            }
            if endpoint.is_accepting() || endpoint.quic.lock().open_connections() > 0 {
                return Poll::Pending;
            }
            // Closing the inbox unregisters this endpoint. The socket is still read while other
            // endpoints depend on it.
            inbox = None;
            if listener.is_none() {
                return Poll::Ready(Ok(()));
            }
            while release_check.poll(cx).is_ready() {
                if !endpoint.router.has_endpoints(endpoint.context.address) {
                    return Poll::Ready(Ok(()));
                }
                release_check.set(time::now() + RELEASE_CHECK_INTERVAL);
            }
            Poll::Pending
        })
        .await
    }
}

impl Dispatcher {
    /// Reads and dispatches a limited number of batches from the socket. Returns whether more
    /// datagrams may be queued.
    fn read_socket(&mut self, cx: &mut Context<'_>, listener: &Listener) -> bool {
        BATCH.with_borrow_mut(|batch| {
            (0..MAX_BATCHES_PER_TURN).all(|_| {
                let has_more = listener.receive_or_wait(cx, batch);
                for (addresses, datagram) in batch.addressed() {
                    if self.route(addresses, datagram) == Routing::Local {
                        self.deliver(*addresses, datagram, Source::Socket);
                    }
                }
                has_more
            })
        })
    }

    /// Processes a limited number of datagrams that other endpoints have forwarded. Returns whether
    /// more may be queued.
    fn read_inbox(&mut self, cx: &mut Context<'_>, socket: &UnixDatagram) -> bool {
        let mut buffer = [MaybeUninit::uninit(); inbox::HEADER_BYTES + MAX_DATAGRAM_BYTES];
        for _ in 0..2 * BATCH_SIZE {
            let mut message = ReadBuf::uninit(&mut buffer);
            let Poll::Ready(Ok(())) = socket.poll_recv(cx, &mut message) else { return false };
            let Some((addresses, datagram)) = inbox::decode(message.filled()) else { return false };
            self.deliver(addresses, datagram, Source::Inbox);
        }
        true
    }

    /// Finds the endpoint that issued the datagram's connection ID, and forwards the datagram if that
    /// is another endpoint. After an upgrade, for example, the new process reads the socket, and
    /// forwards the datagrams of existing connections to the old process.
    fn route(&self, addresses: &AddressPair, datagram: &[u8]) -> Routing {
        if datagram.len() > MAX_DATAGRAM_BYTES {
            return Routing::Dropped;
        }
        let router = &self.endpoint.router;
        let issuer = Issuer::of_packet(datagram);
        if let Some(issuer) = &issuer {
            if issuer.endpoint == self.endpoint.number {
                return Routing::Local;
            }
            if router.forward(issuer.endpoint, addresses, datagram) {
                return Routing::Forwarded;
            }
        }
        // A handshake packet with an unknown ID may start a new connection.
        if has_long_header(datagram) {
            return Routing::Local;
        }
        // An old process sends no reset, because the connection may belong to one of its successors,
        // whose endpoints it does not know.
        if let Some(issuer) = issuer
            && self.endpoint.is_accepting()
            && router.resets.read().allows_reset(issuer, addresses.local.ip())
        {
            return Routing::Local;
        }
        Routing::Dropped
    }

    /// Passes a datagram to this QUIC endpoint, which queues it for its connection, starts a new
    /// connection, or responds immediately.
    fn deliver(&mut self, mut addresses: AddressPair, datagram: &[u8], source: Source) {
        // A client keeps its address whether or not a dual-stack socket received the datagram. Linux
        // accepts IPv4 destinations on such sockets.
        if addresses.peer.ip().to_canonical().is_ipv4() {
            addresses.peer =
                SocketAddr::new(addresses.peer.ip().to_canonical(), addresses.peer.port());
        }
        let (endpoint, AddressPair { peer, local }) = (&self.endpoint, addresses);
        let (data, mut response) = (BytesMut::from(datagram), Vec::new());
        let event = endpoint.quic.lock().handle(
            time::now(),
            peer,
            Some(local.ip()),
            None,
            data,
            &mut response,
        );
        let transmit = match event {
            None => None,
            Some(DatagramEvent::ConnectionEvent(handle, event)) => {
                if let Some(queue) = endpoint.queues.lock().get_mut(handle.0) {
                    queue.push(event, datagram.len());
                }
                None
            }
            Some(DatagramEvent::Response(transmit)) => Some(transmit),
            Some(DatagramEvent::NewConnection(incoming)) => {
                let listener = endpoint.context.address;
                if source == Source::Socket
                    && !endpoint.is_accepting()
                    && endpoint.router.forward_to_replacement(listener, &addresses, datagram)
                {
                    return endpoint.quic.lock().ignore(incoming);
                }
                self.acceptor.handle(incoming, local, &mut response)
            }
        };
        if let Some(transmit) = transmit {
            endpoint.send(&transmit, &response, local);
        }
    }
}
