//! Connected sockets to one name server. The UDP sockets of hickory are unconnected, so they would
//! wait for a timeout if the server is down. A connected socket gets the ICMP error immediately.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use hickory_resolver::net::runtime::iocompat::AsyncIoTokioAsStd;
use hickory_resolver::net::runtime::{DnsUdpSocket, RuntimeProvider, TokioRuntimeProvider};
use tokio::io::{Join, ReadBuf};
use tokio::net::UdpSocket;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};

use super::lame::{LameFilter, mark_lame_as_refused};

type BoxedIoFuture<'a, T> = Pin<Box<dyn Future<Output = io::Result<T>> + Send + 'a>>;

/// Connects every socket to `server`. The address that hickory passes lacks the IPv6 scope ID,
/// which a link-local server requires.
#[derive(Clone)]
pub(super) struct ConnectedProvider {
    pub(super) server: SocketAddr,
    pub(super) tokio: TokioRuntimeProvider,
    /// Set on the first TCP connection attempt.
    pub(super) has_used_tcp: Arc<AtomicBool>,
    pub(super) port: Arc<PortState>,
}

/// Whether the server's port was closed at the latest contact. hickory reports all I/O errors alike.
#[derive(Debug, Default)]
pub(super) struct PortState(AtomicBool);

impl PortState {
    pub(super) fn is_closed(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// Records the `result` of receiving a datagram, or of connecting.
    fn observe<T>(&self, result: io::Result<T>) -> io::Result<T> {
        let is_closed =
            matches!(&result, Err(error) if error.kind() == io::ErrorKind::ConnectionRefused);
        self.0.store(is_closed, Ordering::Relaxed);
        result
    }
}

impl RuntimeProvider for ConnectedProvider {
    type Handle = <TokioRuntimeProvider as RuntimeProvider>::Handle;
    type Timer = <TokioRuntimeProvider as RuntimeProvider>::Timer;
    type Udp = ConnectedUdp;
    type Tcp = AsyncIoTokioAsStd<Join<LameFilter<OwnedReadHalf>, OwnedWriteHalf>>;

    fn create_handle(&self) -> Self::Handle {
        self.tokio.create_handle()
    }

    fn connect_tcp(
        &self,
        _server: SocketAddr,
        local: Option<SocketAddr>,
        timeout: Option<Duration>,
    ) -> BoxedIoFuture<'static, Self::Tcp> {
        self.has_used_tcp.store(true, Ordering::Relaxed);
        let connecting = self.tokio.connect_tcp(self.server, local, timeout);
        let port = Arc::clone(&self.port);
        Box::pin(async move {
            let (reader, writer) = port.observe(connecting.await)?.0.into_split();
            Ok(AsyncIoTokioAsStd(tokio::io::join(LameFilter::new(reader), writer)))
        })
    }

    fn bind_udp(
        &self,
        local: SocketAddr,
        _server: SocketAddr,
    ) -> BoxedIoFuture<'static, ConnectedUdp> {
        let (server, port) = (self.server, Arc::clone(&self.port));
        Box::pin(async move {
            let socket = UdpSocket::bind(local).await?;
            socket.connect(server).await?;
            Ok(ConnectedUdp { socket, port })
        })
    }
}

pub(super) struct ConnectedUdp {
    socket: UdpSocket,
    port: Arc<PortState>,
}

impl DnsUdpSocket for ConnectedUdp {
    type Time = <TokioRuntimeProvider as RuntimeProvider>::Timer;

    fn poll_recv_from(
        &self,
        cx: &mut Context<'_>,
        buf: &mut [u8],
    ) -> Poll<io::Result<(usize, SocketAddr)>> {
        let mut buf = ReadBuf::new(buf);
        self.socket.poll_recv_from(cx, &mut buf).map(|result| self.port.observe(result)).map_ok(
            |from| {
                mark_lame_as_refused(buf.filled_mut());
                (buf.filled().len(), from)
            },
        )
    }

    /// The default implementation uses Tokio's `poll_recv_from`, which a socket error does not
    /// wake.
    fn recv_from<'socket, 'buf, 'both>(
        &'socket self,
        buf: &'buf mut [u8],
    ) -> BoxedIoFuture<'both, (usize, SocketAddr)>
    where
        'socket: 'both,
        'buf: 'both,
        Self: 'both,
    {
        Box::pin(async move {
            let (len, from) = self.port.observe(self.socket.recv_from(buf).await)?;
            mark_lame_as_refused(&mut buf[..len]);
            Ok((len, from))
        })
    }

    fn poll_send_to(
        &self,
        cx: &mut Context<'_>,
        buf: &[u8],
        target: SocketAddr,
    ) -> Poll<io::Result<usize>> {
        self.socket.poll_send_to(cx, buf, target)
    }
}
