//! Opens a connection to a server: the DNS lookup, TCP and optionally TLS.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures_util::future::select_ok;
use tidegate_base::common::Endpoint;
use tidegate_net::tls::{HandshakeFault, Originator};
use tidegate_net::{ResolveError, Resolver};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;

const DEFAULT_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);

/// A connection with or without TLS.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// The step at which a connection failed. It displays as a message for operators.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The DNS lookup failed.
    #[error(transparent)]
    Resolve(#[from] ResolveError),
    /// No address accepted the connection.
    #[error("cannot connect to {0}: {1}")]
    Tcp(Endpoint, io::Error),
    /// The TLS handshake failed.
    #[error("TLS handshake with {0} failed: {1}")]
    Tls(Endpoint, HandshakeFault),
}

impl ConnectError {
    /// Returns the message, followed by `hint` if the server's certificate is not trusted.
    pub fn with_ca_hint(&self, hint: &str) -> String {
        match self {
            ConnectError::Tls(_, HandshakeFault::Untrusted(_)) => format!("{self}; {hint}"),
            _ => self.to_string(),
        }
    }
}

/// The settings for connecting to one server.
#[derive(Clone, Copy, Debug)]
pub struct Connector<'a> {
    server: &'a Endpoint,
    tls: Option<&'a Originator>,
    attempt_timeout: Duration,
    is_concurrent: bool,
}

impl<'a> Connector<'a> {
    /// Creates a connector that tries the addresses of `server` in order, each for up to 5 s.
    pub fn new(server: &'a Endpoint, tls: Option<&'a Originator>) -> Self {
        Connector { server, tls, attempt_timeout: DEFAULT_ATTEMPT_TIMEOUT, is_concurrent: false }
    }

    /// Sets the TCP timeout for each address. The caller limits the lookup and the TLS handshake.
    pub fn with_attempt_timeout(self, attempt_timeout: Duration) -> Self {
        Connector { attempt_timeout, ..self }
    }

    /// Tries all addresses concurrently, so that a silent address cannot use up a short deadline.
    pub fn concurrent(self) -> Self {
        Connector { is_concurrent: true, ..self }
    }

    /// Looks up the server, and connects to the first address that accepts.
    pub async fn connect(self, resolver: &Resolver) -> Result<Box<dyn Stream>, ConnectError> {
        let stream = self.connect_tcp(resolver).await?;
        self.start_tls(stream).await
    }

    /// Like [`Connector::connect`], for a server whose addresses are known.
    pub async fn connect_to(self, ips: &[IpAddr]) -> Result<Box<dyn Stream>, ConnectError> {
        let stream = self.try_addresses(ips).await?;
        self.start_tls(stream).await
    }

    /// Like [`Connector::connect`], but stops before TLS and returns the socket.
    pub async fn connect_tcp(self, resolver: &Resolver) -> Result<TcpStream, ConnectError> {
        let resolved = Box::pin(resolver.resolve(&self.server.host)).await?;
        self.try_addresses(&resolved.addresses).await
    }

    async fn try_addresses(self, ips: &[IpAddr]) -> Result<TcpStream, ConnectError> {
        let result = if self.is_concurrent && ips.len() > 1 {
            let attempts = select_ok(ips.iter().map(|ip| Box::pin(self.attempt(*ip))));
            attempts.await.map(|(stream, _others)| stream)
        } else {
            self.try_in_order(ips).await
        };
        result.map_err(|error| ConnectError::Tcp(self.server.clone(), error))
    }

    /// Connects to each address in turn until one succeeds. If all fail, this returns the first
    /// error, because later addresses are IPv6, which the host may not support.
    async fn try_in_order(self, ips: &[IpAddr]) -> io::Result<TcpStream> {
        let mut first_error = None;
        for ip in ips {
            match self.attempt(*ip).await {
                Ok(stream) => return Ok(stream),
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
        Err(first_error.unwrap_or_else(|| io::ErrorKind::AddrNotAvailable.into()))
    }

    async fn attempt(self, ip: IpAddr) -> io::Result<TcpStream> {
        let address = SocketAddr::new(ip, self.server.port);
        let stream = timeout(self.attempt_timeout, TcpStream::connect(address)).await??;
        let _ = stream.set_nodelay(true);
        Ok(stream)
    }

    async fn start_tls(self, stream: TcpStream) -> Result<Box<dyn Stream>, ConnectError> {
        let Some(tls) = self.tls else { return Ok(Box::new(stream)) };
        match tls.connect_plainly(stream).await {
            Ok(stream) => Ok(Box::new(stream)),
            Err(error) => Err(ConnectError::Tls(self.server.clone(), error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use tidegate_net::tls::{OriginatePlan, Trust};
    use tokio::io::AsyncWriteExt as _;
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    #[tokio::test]
    async fn connection_fails_only_if_every_address_fails() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let open = listener.local_addr().unwrap();
        // A socket that is bound but does not listen refuses connections.
        let closed = SocketAddr::from(([127, 0, 0, 2], open.port()));
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(closed).unwrap();
        let server = Endpoint::from(open);
        let in_order = Connector::new(&server, None);
        for connector in [in_order, in_order.concurrent()] {
            assert!(connector.connect_to(&[closed.ip(), open.ip()]).await.is_ok());
            let error = connector.connect_to(&[closed.ip(); 2]).await.err().unwrap();
            let expected = format!("cannot connect to {open}: Connection refused");
            assert!(error.to_string().starts_with(&expected), "{error}");
        }
    }

    #[tokio::test]
    async fn plaintext_server_fails_the_handshake_without_a_ca_hint() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (server, ips) = (Endpoint::from(address), [address.ip()]);
        let plan = OriginatePlan { trust: Trust::Anybody, server_name: None, certificate: None };
        let tls = Originator::new(&plan, &server);
        let respond = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await.unwrap();
            stream
        };
        let connect = Connector::new(&server, Some(&tls)).connect_to(&ips);
        let (result, _stream) = tokio::join!(connect, respond);
        let error = result.err().unwrap();
        assert!(matches!(error, ConnectError::Tls(..)), "{error}");
        assert_eq!(error.with_ca_hint("set `ca`"), error.to_string());
    }
}
