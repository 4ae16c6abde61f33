//! Opens connections to the benchmark target.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use socket2::SockRef;
use tidegate_base::common::Endpoint;
use tidegate_net::resolver::resolve_endpoint;
use tidegate_net::tls::Originator;
use tidegate_net::{TcpOptions, connect};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use super::failure::{Failure, FailureKind};
use super::plan::BenchTls;

/// A plaintext or TLS stream.
pub(super) trait Stream: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin + 'static> Stream for S {}

/// Opens connections to one address.
#[derive(Debug)]
pub(super) struct Connector {
    address: SocketAddr,
    tls: Option<Originator>,
    options: TcpOptions,
    /// Close with a TCP reset, which avoids TIME_WAIT.
    reset: bool,
}

impl Connector {
    /// Resolves the target once, and picks the first address that accepts a connection.
    ///
    /// # Errors
    /// The name does not resolve, or the TLS setup fails.
    pub(super) async fn new(
        target: &Endpoint,
        tls: Option<&BenchTls>,
        protocols: &[&[u8]],
        reset: bool,
    ) -> Result<Connector, Failure> {
        let connect_failure = |error: io::Error| Failure::from_connect_error(&error);
        let addresses = resolve_endpoint(target).await.map_err(connect_failure)?;
        let address = match *addresses {
            [only] => only,
            _ => {
                let first = TcpStream::connect(&*addresses).await.map_err(connect_failure)?;
                first.peer_addr().map_err(connect_failure)?
            }
        };
        let tls = tls.map(|tls| {
            let originator = Originator::new(&tls.plan, target).offering(protocols);
            if tls.resume { originator } else { originator.without_resumption() }
        });
        if let Some(error) = tls.as_ref().and_then(Originator::fault) {
            return Err(Failure::new(FailureKind::Tls, error));
        }
        Ok(Connector { address, tls, options: TcpOptions::default(), reset })
    }

    /// Connects and completes the TLS handshake, if any. Also returns the protocol negotiated by
    /// ALPN.
    pub(super) async fn open(&self) -> Result<(Box<dyn Stream>, Option<Vec<u8>>), Failure> {
        let stream = connect(self.address, &self.options).await;
        let stream = stream.map_err(|error| Failure::from_connect_error(&error))?;
        if self.reset {
            // If this fails, connections close normally and ports run out sooner.
            let _ = SockRef::from(&stream).set_linger(Some(Duration::ZERO));
        }
        let Some(tls) = &self.tls else { return Ok((Box::new(stream), None)) };
        let stream = tls.connect_plainly(stream).await?;
        let protocol = stream.get_ref().1.alpn_protocol().map(<[u8]>::to_vec);
        Ok((Box::new(stream), protocol))
    }
}
