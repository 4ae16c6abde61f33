//! Carries one request and its response per TLS 1.3 connection, on the push/pull port.
//!
//! Both ends authenticate with a key pair that is derived from the cluster key. Session keys are
//! ephemeral, so recorded traffic stays confidential even if the cluster key leaks later.
//!
//! All nodes have the same key pair, so a caller puts the ID of the intended node in the TLS server
//! name. Any other node rejects the request without handling it.

use std::collections::VecDeque;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use rustls::pki_types::ServerName;
use rustls::server::Acceptor;
use rustls::{AlertDescription, CertificateError};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tidegate_base::auth::PeerKeys;
use tidegate_base::common::NodeId;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::Mutex;
use tokio::sync::mpsc::{self, Receiver, Sender};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::timeout;
use tokio_rustls::server::TlsStream;
use tokio_rustls::{LazyConfigAcceptor, TlsConnector};

use super::join::{self, ConnectionIps, Inviter};
use super::message::{self, Misdirected};
use crate::transport::keyring::Keyring;
use crate::transport::streams::connect;

const LOG_TARGET: &str = "tidegate::cluster::replication::channel";

/// Maximum number of unauthenticated connections. A new connection evicts the oldest. All peers of the
/// largest supported cluster can connect at the same time.
pub const MAX_HANDSHAKES: usize = 128;
/// Maximum number of requests in progress. Further connections are closed.
const MAX_REQUESTS: usize = 256;
/// Time limit for connecting and for the handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Time limit for connecting in a test of the keys, which delays readiness if a host is down.
const TEST_CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Time limit for receiving a request or sending a response.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(30);

/// Why a request failed. The message is worded to follow the peer's name.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// No TCP connection was established.
    #[error("is unreachable: {0}")]
    Connect(io::Error),
    /// The peer does not support the channel, or has no key in common with this node.
    #[error("did not complete the TLS handshake: {0}")]
    Handshake(io::Error),
    /// The connection failed later.
    #[error("did not respond: {0}")]
    Transfer(io::Error),
    /// The peer's address leads to another node, which may be the caller.
    #[error(
        "has been replaced by another node, or advertises a wrong address: {0} leads to the node \
         with ID {1}; check `cluster.advertise_addr` and `cluster.sync_addr`"
    )]
    WrongNode(SocketAddr, NodeId),
}

impl Error {
    /// Whether one of the nodes does not know the other's key, or their labels differ.
    pub fn is_unknown_key(&self) -> bool {
        // In TLS 1.3, the server's rejection arrives after the client has finished its handshake.
        matches!(self, Error::Handshake(error) | Error::Transfer(error) if is_unknown_key(error))
    }
}

/// The result of testing this node's keys against a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Authentication {
    /// Each node accepts the other's key.
    Succeeded,
    /// One of the nodes does not know the other's key, or their labels differ.
    Failed,
    /// The peer is unreachable, or does not serve the channel.
    Unknown,
}

/// One node's end of the channel.
#[derive(Debug)]
pub struct Channel {
    protocol: &'static [u8],
    label: String,
    keys: ArcSwap<PeerKeys>,
    source_ip: Option<IpAddr>,
    is_accepting: AtomicBool,
    /// Authenticated connections that wait for [`Channel::serve`].
    queue: Sender<Box<Accepted>>,
    accepted: Mutex<Receiver<Box<Accepted>>>,
}

/// An authenticated connection, and the node that has accepted it.
#[derive(Debug)]
struct Accepted {
    stream: TlsStream<TcpStream>,
    local: NodeId,
}

impl Channel {
    /// Creates the channel for the ALPN name `protocol` in the cluster `label`. Connections
    /// originate from `local_ip`, unless it is unspecified.
    ///
    /// # Errors
    /// The TLS library rejects the keys.
    pub fn new(
        protocol: &'static [u8],
        label: &str,
        keyring: &Keyring,
        local_ip: IpAddr,
    ) -> Result<Channel, rustls::Error> {
        let (queue, accepted) = mpsc::channel(MAX_REQUESTS);
        Ok(Channel {
            queue,
            accepted: Mutex::new(accepted),
            protocol,
            is_accepting: AtomicBool::new(true),
            label: label.to_owned(),
            keys: ArcSwap::from_pointee(derive_keys(protocol, label, keyring)?),
            source_ip: Some(local_ip).filter(|ip| !ip.is_unspecified()),
        })
    }

    /// Uses `keyring` for new connections.
    ///
    /// # Errors
    /// The TLS library rejects the keys. The previous keys stay in use.
    pub fn rekey(&self, keyring: &Keyring) -> Result<(), rustls::Error> {
        self.keys.store(Arc::new(derive_keys(self.protocol, &self.label, keyring)?));
        Ok(())
    }

    /// Sends a request to any node at `to`, and waits up to `response_timeout` for the response.
    ///
    /// # Errors
    /// The connection failed or timed out, or the response is invalid.
    pub async fn request<T: DeserializeOwned>(
        &self,
        to: SocketAddr,
        request: &impl Serialize,
        payload: &[u8],
        response_timeout: Duration,
    ) -> Result<(T, Bytes), Error> {
        self.request_node(None, to, request, payload, response_timeout).await
    }

    /// Like [`Channel::request`], but only `node` may handle the request, if it is given.
    ///
    /// # Errors
    /// As [`Channel::request`], or another node has the address `to`.
    pub async fn request_node<T: DeserializeOwned>(
        &self,
        node: Option<NodeId>,
        to: SocketAddr,
        request: &impl Serialize,
        payload: &[u8],
        response_timeout: Duration,
    ) -> Result<(T, Bytes), Error> {
        let name = match node {
            Some(node) => ServerName::try_from(server_name(node))
                .map_err(|error| Error::Connect(io::Error::other(error)))?,
            None => to.ip().into(),
        };
        let mut stream = self.open(name, to, HANDSHAKE_TIMEOUT).await?;
        let exchange = async {
            message::write(&mut stream, request, payload).await?;
            message::read_unparsed(&mut stream).await
        };
        let (header, payload) =
            within(response_timeout, exchange).await.map_err(Error::Transfer)?;
        if let Ok(Misdirected::WrongNode(other)) = serde_json::from_slice(&header) {
            return Err(Error::WrongNode(to, other));
        }
        let invalid = |_| Error::Transfer(io::Error::other("its response is invalid"));
        Ok((serde_json::from_slice(&header).map_err(invalid)?, payload))
    }

    /// Runs only the handshake with the node at `to`.
    pub async fn test_keys(&self, to: SocketAddr) -> Authentication {
        let mut stream = match self.open(to.ip().into(), to, TEST_CONNECT_TIMEOUT).await {
            Ok(stream) => stream,
            Err(Error::Handshake(error)) if is_unknown_key(&error) => {
                return Authentication::Failed;
            }
            Err(_) => return Authentication::Unknown,
        };
        // In TLS 1.3, the server verifies the client's key after the client has finished its
        // handshake. The server's alert can be read even if the shutdown fails.
        let _ = stream.shutdown().await;
        match within(HANDSHAKE_TIMEOUT, stream.read_u8()).await {
            Err(error) if is_unknown_key(&error) => Authentication::Failed,
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Authentication::Succeeded,
            _ => Authentication::Unknown,
        }
    }

    /// With `false`, incoming connections are closed as if this node did not have the channel.
    pub fn set_accepting(&self, is_accepting: bool) {
        self.is_accepting.store(is_accepting, Relaxed);
    }

    /// Serves the connections that [`accept`] passes to this channel. `handler` receives each
    /// request, or `None` for a request that this version does not know.
    pub async fn serve<Q, R, F>(
        &self,
        handler: impl Fn(Option<Q>, Bytes) -> F + Clone + Send + 'static,
    ) where
        Q: DeserializeOwned + Send + 'static,
        R: Serialize + Send + Sync + 'static,
        F: Future<Output = (R, Bytes)> + Send + 'static,
    {
        let (mut accepted, mut requests) = (self.accepted.lock().await, JoinSet::new());
        loop {
            tokio::select! {
                Some(stream) = accepted.recv() => {
                    if requests.len() < MAX_REQUESTS {
                        requests.spawn(respond(*stream, handler.clone()));
                    }
                }
                Some(_) = requests.join_next() => {}
            }
        }
    }

    async fn open(
        &self,
        name: ServerName<'static>,
        to: SocketAddr,
        connect_timeout: Duration,
    ) -> Result<tokio_rustls::client::TlsStream<TcpStream>, Error> {
        match self.open_once(name.clone(), to, connect_timeout).await {
            // On a busy host, the ClientHello can be so late that the peer no longer expects TLS. A
            // frozen peer causes a timeout instead, and gets no second attempt.
            Err(Error::Handshake(error))
                if !is_unknown_key(&error) && error.kind() != io::ErrorKind::TimedOut =>
            {
                self.open_once(name, to, connect_timeout).await
            }
            result => result,
        }
    }

    async fn open_once(
        &self,
        name: ServerName<'static>,
        to: SocketAddr,
        connect_timeout: Duration,
    ) -> Result<tokio_rustls::client::TlsStream<TcpStream>, Error> {
        let source_ip = self.source_ip.filter(|ip| ip.is_ipv4() == to.is_ipv4());
        let socket = within(connect_timeout, connect(source_ip, to)).await;
        let socket = socket.map_err(Error::Connect)?;
        // TCP_NODELAY only affects latency, so a failure is harmless.
        let _ = socket.set_nodelay(true);
        let connector = TlsConnector::from(Arc::clone(&self.keys.load().client));
        let handshake = Box::pin(connector.connect(name, socket));
        within(HANDSHAKE_TIMEOUT, handshake).await.map_err(Error::Handshake)
    }
}

/// Authenticates each `incoming` connection, and passes it to the channel that its ALPN name selects.
/// `local` is this node's ID, and `inviter` serves joining hosts. Returns when `incoming` closes.
pub async fn accept(
    mut incoming: Receiver<std::net::TcpStream>,
    channels: Arc<[Arc<Channel>]>,
    local: NodeId,
    inviter: Option<Weak<dyn Inviter>>,
) {
    let mut handshakes = JoinSet::new();
    let mut by_age: VecDeque<AbortHandle> = VecDeque::new();
    loop {
        tokio::select! {
            socket = incoming.recv() => {
                let Some(socket) = socket else { return };
                by_age.retain(|handshake| !handshake.is_finished());
                if by_age.len() >= MAX_HANDSHAKES {
                    by_age.pop_front().inspect(AbortHandle::abort);
                }
                let handshake = Box::pin(authenticate(socket, Arc::clone(&channels), local, inviter.clone()));
                by_age.push_back(handshakes.spawn(within(HANDSHAKE_TIMEOUT, handshake)));
            }
            Some(result) = handshakes.join_next() => {
                if let Ok(Err(error)) = result {
                    tracing::debug!(target: LOG_TARGET, %error, "replication handshake failed");
                }
            }
        }
    }
}

/// Whether this node has rejected the peer's key, or the peer has rejected this node's key.
fn is_unknown_key(error: &io::Error) -> bool {
    matches!(
        error.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>()),
        Some(
            rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer)
                | rustls::Error::AlertReceived(AlertDescription::UnknownCA)
        )
    )
}

fn server_name(node: NodeId) -> String {
    format!("{node}.node.invalid")
}

fn derive_keys(protocol: &[u8], label: &str, keyring: &Keyring) -> Result<PeerKeys, rustls::Error> {
    PeerKeys::new(protocol, keyring.roots().map(|(_, root)| root), label)
}

/// Completes the TLS handshake with the keys of the channel that the client selects by ALPN, and
/// queues the connection for that channel. A joining host has no cluster key, and goes to `inviter`.
async fn authenticate(
    socket: std::net::TcpStream,
    channels: Arc<[Arc<Channel>]>,
    local: NodeId,
    inviter: Option<Weak<dyn Inviter>>,
) -> io::Result<()> {
    socket.set_nodelay(true)?;
    let ips = ConnectionIps {
        client: socket.peer_addr()?.ip().to_canonical(),
        local: socket.local_addr()?.ip().to_canonical(),
    };
    let start = LazyConfigAcceptor::new(Acceptor::default(), TcpStream::from_std(socket)?).await?;
    let is_offered = |protocol: &[u8]| {
        start.client_hello().alpn().is_some_and(|mut names| names.any(|n| n == protocol))
    };
    if let Some(inviter) = inviter
        && is_offered(join::PROTOCOL)
    {
        return Box::pin(join::serve(start, ips, inviter)).await;
    }
    let channel = channels
        .iter()
        .find(|channel| is_offered(channel.protocol) && channel.is_accepting.load(Relaxed));
    let channel = channel.ok_or(io::ErrorKind::Unsupported)?;
    let config = Arc::clone(&channel.keys.load().server);
    let stream = start.into_stream(config).await?;
    // Dropping the stream closes the connection if the queue is full.
    let _ = channel.queue.try_send(Box::new(Accepted { stream, local }));
    Ok(())
}

/// Reads one request, passes it to `handler`, and writes the response.
async fn respond<Q: DeserializeOwned, R: Serialize, F: Future<Output = (R, Bytes)>>(
    Accepted { mut stream, local }: Accepted,
    handler: impl Fn(Option<Q>, Bytes) -> F,
) -> io::Result<()> {
    let (request, payload) = within(TRANSFER_TIMEOUT, message::read(&mut stream)).await?;
    // The TLS server name identifies the intended node. Without one, any node may respond.
    if stream.get_ref().1.server_name().is_some_and(|name| name != server_name(local)) {
        let response = Misdirected::WrongNode(local);
        return within(TRANSFER_TIMEOUT, message::write(&mut stream, &response, &[])).await;
    }
    let (response, payload) = handler(request, payload).await;
    within(TRANSFER_TIMEOUT, message::write(&mut stream, &response, &payload)).await?;
    within(TRANSFER_TIMEOUT, stream.shutdown()).await
}

async fn within<T>(limit: Duration, io: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(limit, io).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}
