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
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};

use super::push_pull::{DEADLINE, StreamId};
use crate::cluster::calls::CLOSED;

/// Log target of this file, kept from 0.1.0.
const LOG: &str = "tidegate::cluster::streams";

/// Maximum bytes per read.
const PIECE: usize = 16 << 10;
/// Capacity of the event queue to the state machine. Streams are not read while it is full.
const WAITING: usize = 16;
/// Time allowed for the peer to receive the final bytes and close its end.
const CLOSING: Duration = Duration::from_secs(5);
/// Delay after a failed accept, which usually means that file descriptors are exhausted.
const PAUSE: Duration = Duration::from_millis(200);
/// Maximum incoming streams, including streams that are closing.
const MOST: usize = 320;
/// Delay between accepts. It keeps a connection flood from starving gossip, and gives a real peer
/// time to authenticate before newer connections evict it.
const BETWEEN: Duration = Duration::from_millis(2);

/// An event of a stream's socket.
#[derive(Debug)]
pub(in crate::cluster) enum SocketEvent {
    Accepted(SocketAddr),
    Rejected,
    Connected,
    Bytes(Vec<u8>),
    Closed(String),
}

/// All streams.
pub(in crate::cluster) struct Streams {
    /// Source address of outgoing streams, or `None` to let the system choose.
    own: Option<IpAddr>,
    /// Each stream's send queue and task. Dropping the sender closes the stream after the queued
    /// bytes are sent.
    open: HashMap<StreamId, (UnboundedSender<Vec<u8>>, AbortHandle)>,
    room: Arc<Semaphore>,
    events_sender: Sender<(StreamId, SocketEvent)>,
    events: Receiver<(StreamId, SocketEvent)>,
    /// Accepted connections. Each is served once it is reported to the state machine.
    accepted: Receiver<(TcpStream, SocketAddr)>,
    /// Number of the last incoming stream.
    incoming: u64,
}

impl Streams {
    /// Starts accepting connections on `listener`.
    pub(in crate::cluster) fn open(listener: StdListener) -> io::Result<Streams> {
        // Connect from the listening address, because firewalls may filter by source address.
        let own = Some(listener.local_addr()?.ip()).filter(|ip| !ip.is_unspecified());
        let (events_sender, events) = channel(WAITING);
        let (accepted_sender, accepted) = channel(1);
        tokio::spawn(accept(TcpListener::from_std(listener)?, accepted_sender));
        let room = Arc::new(Semaphore::new(MOST));
        Ok(Streams {
            own,
            open: HashMap::new(),
            room,
            events_sender,
            events,
            accepted,
            incoming: 0,
        })
    }

    /// The next event.
    pub(in crate::cluster) async fn next(&mut self) -> (StreamId, SocketEvent) {
        tokio::select! {
            Some(event) = self.events.recv() => event,
            Some((socket, from)) = self.accepted.recv() => match self.take(socket) {
                Some(stream) => (stream, SocketEvent::Accepted(from)),
                None => (StreamId::In(0), SocketEvent::Rejected),
            },
        }
    }

    /// Opens a stream to `to`.
    pub(in crate::cluster) fn connect(&mut self, stream: StreamId, to: SocketAddr) {
        let (out, sending) = unbounded_channel();
        let events = self.events_sender.clone();
        let own = self.own.filter(|own| own.is_ipv4() == to.is_ipv4());
        let task = tokio::spawn(async move {
            match timeout(DEADLINE, connect(own, to)).await {
                Ok(Ok(socket)) => {
                    if events.send((stream, SocketEvent::Connected)).await.is_ok() {
                        carry(stream, socket, sending, events).await;
                    }
                }
                Ok(Err(error)) => {
                    let _ = events.send((stream, SocketEvent::Closed(error.to_string()))).await;
                }
                Err(_) => {}
            }
        });
        self.open.insert(stream, (out, task.abort_handle()));
    }

    /// Serves an accepted connection, if there is room for it.
    fn take(&mut self, socket: TcpStream) -> Option<StreamId> {
        let room = Arc::clone(&self.room).try_acquire_owned().ok()?;
        self.incoming += 1;
        let stream = StreamId::In(self.incoming);
        let (out, sending) = unbounded_channel();
        let carried = carry(stream, socket, sending, self.events_sender.clone());
        let task = tokio::spawn(async move {
            carried.await;
            drop(room);
        });
        self.open.insert(stream, (out, task.abort_handle()));
        Some(stream)
    }

    /// Sends `bytes`, unless the stream is closed.
    pub(in crate::cluster) fn write(&mut self, stream: StreamId, bytes: Vec<u8>) {
        if let Some((out, _)) = self.open.get(&stream) {
            let _ = out.send(bytes);
        }
    }

    /// Closes a stream. A graceful close first sends the queued bytes. Otherwise the stream is
    /// aborted, which frees its slot immediately.
    pub(in crate::cluster) fn close(&mut self, stream: StreamId, graceful: bool) {
        if let Some((_, task)) = self.open.remove(&stream)
            && !graceful
        {
            task.abort();
        }
    }
}

async fn connect(own: Option<IpAddr>, to: SocketAddr) -> io::Result<TcpStream> {
    let socket = if to.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    if let Some(own) = own {
        socket.bind(SocketAddr::new(own, 0))?;
    }
    socket.connect(to).await
}

async fn accept(listener: TcpListener, accepted: Sender<(TcpStream, SocketAddr)>) {
    loop {
        match listener.accept().await {
            Ok((socket, from)) => {
                let from = SocketAddr::new(from.ip().to_canonical(), from.port());
                if accepted.send((socket, from)).await.is_err() {
                    return;
                }
                sleep(BETWEEN).await;
            }
            Err(error) => {
                tracing::debug!(target: LOG, %error, "cannot accept a push/pull connection");
                sleep(PAUSE).await;
            }
        }
    }
}

/// Transfers bytes in both directions until the peer or the state machine closes the stream.
async fn carry(
    stream: StreamId,
    mut socket: TcpStream,
    mut sending: UnboundedReceiver<Vec<u8>>,
    events: Sender<(StreamId, SocketEvent)>,
) {
    let mut buffer = vec![0; PIECE];
    let closed = loop {
        tokio::select! {
            read = socket.read(&mut buffer) => match read {
                Ok(0) => break CLOSED.to_owned(),
                Ok(length) => {
                    let piece = SocketEvent::Bytes(buffer[..length].to_vec());
                    if events.send((stream, piece)).await.is_err() {
                        return;
                    }
                }
                Err(error) => break error.to_string(),
            },
            bytes = sending.recv() => match bytes {
                Some(bytes) => match timeout(DEADLINE, socket.write_all(&bytes)).await {
                    Ok(Ok(())) => {}
                    Ok(Err(error)) => break error.to_string(),
                    Err(_) => break "write timed out".to_owned(),
                },
                None => {
                    // Closing with unread data would send a TCP reset and could discard the last
                    // bytes.
                    let end = async {
                        socket.shutdown().await?;
                        while socket.read(&mut buffer).await? > 0 {}
                        io::Result::Ok(())
                    };
                    let _ = timeout(CLOSING, end).await;
                    return;
                }
            },
        }
    };
    let _ = events.send((stream, SocketEvent::Closed(closed))).await;
}
