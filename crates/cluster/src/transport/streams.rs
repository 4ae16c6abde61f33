//! Push/pull sockets. Each stream has one task, which transfers bytes without interpreting them.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener as StdListener};
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::Semaphore;
use tokio::sync::mpsc::{
    Receiver, Sender, UnboundedReceiver, UnboundedSender, channel, unbounded_channel,
};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};

use super::push_pull::{EXCHANGE_TIMEOUT, StreamId};

const LOG: &str = "tidegate::cluster::streams";

/// Maximum bytes per read.
const READ_BUFFER_SIZE: usize = 16 << 10;
/// Capacity of the event queue to the state machine. Streams are not read while it is full.
const EVENT_QUEUE_CAPACITY: usize = 16;
/// Time allowed for the peer to receive the final bytes and close its end.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay after a failed accept, which usually means that file descriptors are exhausted.
const ACCEPT_ERROR_DELAY: Duration = Duration::from_millis(200);
/// Maximum incoming streams, including streams that are closing.
const MAX_INCOMING_STREAMS: usize = 320;
/// Delay between accepts. It keeps a connection flood from starving gossip, and gives a real peer
/// time to authenticate before newer connections evict it.
const ACCEPT_INTERVAL: Duration = Duration::from_millis(2);
/// The first byte of a TLS connection. A push/pull stream starts with the wire version instead.
const TLS_HANDSHAKE_RECORD: u8 = 22;
/// A connection that stays silent for this long is treated as a push/pull stream.
const FIRST_BYTE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum connections that are waiting for their first byte.
const MAX_UNCLASSIFIED: usize = 1024;

/// Receives the connections to the push/pull port that start a TLS handshake.
pub type TlsStreamSender = Sender<std::net::TcpStream>;

/// An event of a stream's socket.
#[derive(Debug)]
pub(crate) enum SocketEvent {
    Accepted(SocketAddr),
    Rejected,
    Connected,
    Bytes(Vec<u8>),
    Eof,
    Closed(String),
}

/// The sockets of all push/pull streams.
pub(crate) struct Streams {
    /// Source address of outgoing streams, or `None` to let the system choose.
    source_ip: Option<IpAddr>,
    /// Each stream's send queue and task. Dropping the sender closes the stream after the queued
    /// bytes are sent.
    streams: HashMap<StreamId, (UnboundedSender<Vec<u8>>, AbortHandle)>,
    incoming_slots: Arc<Semaphore>,
    events_sender: Sender<(StreamId, SocketEvent)>,
    events: Receiver<(StreamId, SocketEvent)>,
    /// Accepted connections. Each is served once it is reported to the state machine.
    accepted: Receiver<(TcpStream, SocketAddr)>,
    /// Number of the last incoming stream.
    last_incoming_id: u64,
}

impl Streams {
    /// Starts accepting connections on `listener`. TLS connections go to `tls`, if it is set.
    pub(crate) fn open(listener: StdListener, tls: Option<TlsStreamSender>) -> io::Result<Streams> {
        // Connect from the listening address, because firewalls may filter by source address.
        let source_ip = Some(listener.local_addr()?.ip()).filter(|ip| !ip.is_unspecified());
        let (events_sender, events) = channel(EVENT_QUEUE_CAPACITY);
        let (accepted_sender, accepted) = channel(1);
        tokio::spawn(accept_loop(TcpListener::from_std(listener)?, accepted_sender, tls));
        let incoming_slots = Arc::new(Semaphore::new(MAX_INCOMING_STREAMS));
        Ok(Streams {
            source_ip,
            streams: HashMap::new(),
            incoming_slots,
            events_sender,
            events,
            accepted,
            last_incoming_id: 0,
        })
    }

    /// Waits for the next event on any stream, or for an incoming connection. A connection that
    /// exceeds the stream limit is reported as `Rejected` with a placeholder ID.
    pub(crate) async fn next(&mut self) -> (StreamId, SocketEvent) {
        tokio::select! {
            Some(event) = self.events.recv() => event,
            Some((socket, from)) = self.accepted.recv() => match self.serve_incoming(socket) {
                Some(stream) => (stream, SocketEvent::Accepted(from)),
                None => (StreamId::In(0), SocketEvent::Rejected),
            },
        }
    }

    /// Opens a stream to `to`.
    pub(crate) fn connect(&mut self, stream: StreamId, to: SocketAddr) {
        let (write_sender, write_queue) = unbounded_channel();
        let events = self.events_sender.clone();
        let source_ip = self.source_ip.filter(|source_ip| source_ip.is_ipv4() == to.is_ipv4());
        let task = tokio::spawn(async move {
            match timeout(EXCHANGE_TIMEOUT, connect(source_ip, to)).await {
                Ok(Ok(socket)) => {
                    if events.send((stream, SocketEvent::Connected)).await.is_ok() {
                        run_stream(stream, socket, write_queue, events).await;
                    }
                }
                Ok(Err(error)) => {
                    let _ = events.send((stream, SocketEvent::Closed(error.to_string()))).await;
                }
                // No event is needed, because the state machine has its own deadline for the
                // stream.
                Err(_) => {}
            }
        });
        self.streams.insert(stream, (write_sender, task.abort_handle()));
    }

    /// Serves an accepted connection, if there is room for it.
    fn serve_incoming(&mut self, socket: TcpStream) -> Option<StreamId> {
        let permit = Arc::clone(&self.incoming_slots).try_acquire_owned().ok()?;
        self.last_incoming_id += 1;
        let stream = StreamId::In(self.last_incoming_id);
        let (write_sender, write_queue) = unbounded_channel();
        let transfer = run_stream(stream, socket, write_queue, self.events_sender.clone());
        let task = tokio::spawn(async move {
            transfer.await;
            drop(permit);
        });
        self.streams.insert(stream, (write_sender, task.abort_handle()));
        Some(stream)
    }

    /// Sends `bytes`, unless the stream is closed.
    pub(crate) fn write(&mut self, stream: StreamId, bytes: Vec<u8>) {
        if let Some((write_sender, _)) = self.streams.get(&stream) {
            let _ = write_sender.send(bytes);
        }
    }

    /// Closes a stream. A graceful close first sends the queued bytes. Otherwise the stream is
    /// aborted, which frees its slot immediately.
    pub(crate) fn close(&mut self, stream: StreamId, graceful: bool) {
        if let Some((_, task)) = self.streams.remove(&stream)
            && !graceful
        {
            task.abort();
        }
    }
}

/// Connects to `to`, from `source_ip` if it is set.
pub(crate) async fn connect(source_ip: Option<IpAddr>, to: SocketAddr) -> io::Result<TcpStream> {
    let socket = if to.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    if let Some(source_ip) = source_ip {
        socket.bind(SocketAddr::new(source_ip, 0))?;
    }
    socket.connect(to).await
}

/// Passes incoming connections to `accepted`, at most one per `ACCEPT_INTERVAL`, until that channel
/// closes. If `tls` is set, connections that start a TLS handshake go there instead.
async fn accept_loop(
    listener: TcpListener,
    accepted: Sender<(TcpStream, SocketAddr)>,
    tls: Option<TlsStreamSender>,
) {
    let mut unclassified = JoinSet::new();
    loop {
        match listener.accept().await {
            Ok((socket, from)) => {
                let from = SocketAddr::new(from.ip().to_canonical(), from.port());
                match &tls {
                    None => {
                        if accepted.send((socket, from)).await.is_err() {
                            return;
                        }
                    }
                    Some(_) if accepted.is_closed() => return,
                    Some(tls) => {
                        // Reap finished tasks, and wait if too many connections have sent nothing
                        // yet.
                        while unclassified.try_join_next().is_some() {}
                        if unclassified.len() >= MAX_UNCLASSIFIED {
                            unclassified.join_next().await;
                        }
                        unclassified.spawn(classify(socket, from, accepted.clone(), tls.clone()));
                    }
                }
                sleep(ACCEPT_INTERVAL).await;
            }
            Err(error) => {
                tracing::debug!(target: LOG, %error, "cannot accept a push/pull connection");
                sleep(ACCEPT_ERROR_DELAY).await;
            }
        }
    }
}

/// Passes a connection to `tls` or to `push_pull`, depending on its first byte.
async fn classify(
    socket: TcpStream,
    from: SocketAddr,
    push_pull: Sender<(TcpStream, SocketAddr)>,
    tls: TlsStreamSender,
) {
    let mut first = [0];
    let _ = timeout(FIRST_BYTE_TIMEOUT, socket.peek(&mut first)).await;
    // If the receiver is gone or overloaded, dropping the socket closes the connection.
    if first != [TLS_HANDSHAKE_RECORD] {
        let _ = push_pull.send((socket, from)).await;
    } else if let Ok(socket) = socket.into_std() {
        let _ = tls.try_send(socket);
    }
}

/// Transfers bytes in both directions until the peer or the state machine closes the stream.
async fn run_stream(
    stream: StreamId,
    mut socket: TcpStream,
    mut write_queue: UnboundedReceiver<Vec<u8>>,
    events: Sender<(StreamId, SocketEvent)>,
) {
    let mut buffer = vec![0; READ_BUFFER_SIZE];
    let end = loop {
        tokio::select! {
            read = socket.read(&mut buffer) => match read {
                Ok(0) => break SocketEvent::Eof,
                Ok(length) => {
                    let event = SocketEvent::Bytes(buffer[..length].to_vec());
                    if events.send((stream, event)).await.is_err() {
                        return;
                    }
                }
                Err(error) => break SocketEvent::Closed(error.to_string()),
            },
            bytes = write_queue.recv() => match bytes {
                Some(bytes) => match timeout(EXCHANGE_TIMEOUT, socket.write_all(&bytes)).await {
                    Ok(Ok(())) => {}
                    Ok(Err(error)) => break SocketEvent::Closed(error.to_string()),
                    Err(_) => break SocketEvent::Closed("write timed out".to_owned()),
                },
                None => {
                    // Closing with unread data would send a TCP reset and could discard the last
                    // bytes.
                    let shutdown = async {
                        socket.shutdown().await?;
                        while socket.read(&mut buffer).await? > 0 {}
                        io::Result::Ok(())
                    };
                    let _ = timeout(CLOSE_TIMEOUT, shutdown).await;
                    return;
                }
            },
        }
    };
    let _ = events.send((stream, end)).await;
}
