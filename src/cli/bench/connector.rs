//! Opens connections to the benchmark target.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use super::failure::{Failure, FailureKind};
use super::plan::BenchTls;
use crate::base::{Endpoint, Host};
use crate::net::tls::Originator;
use crate::net::{TcpOptions, connect};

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
        to: &Endpoint,
        tls: Option<&BenchTls>,
        protocols: &[&[u8]],
        reset: bool,
    ) -> Result<Connector, Failure> {
        let address = match &to.host {
            Host::Ip(ip) => SocketAddr::new(*ip, to.port),
            Host::Name(name) => {
                let unreached = |error: io::Error| Failure::connecting(&error);
                let found = tokio::net::lookup_host((&**name, to.port)).await;
                let found: Vec<SocketAddr> = found.map_err(unreached)?.collect();
                match *found {
                    [only] => only,
                    _ => {
                        let first = TcpStream::connect(&*found).await.map_err(unreached)?;
                        first.peer_addr().map_err(unreached)?
                    }
                }
            }
        };
        let tls = tls.map(|tls| {
            let originator = Originator::new(&tls.plan, to).offering(protocols);
            if tls.resume { originator } else { originator.without_resumption() }
        });
        if let Some(fault) = tls.as_ref().and_then(Originator::fault) {
            return Err(Failure::new(FailureKind::Tls, fault));
        }
        Ok(Connector { address, tls, options: TcpOptions::default(), reset })
    }

    /// Connects and completes the TLS handshake, if any. Also returns the protocol negotiated by
    /// ALPN.
    pub(super) async fn open(&self) -> Result<(Box<dyn Stream>, Option<Vec<u8>>), Failure> {
        let stream = connect(self.address, &self.options).await;
        let stream = stream.map_err(|error| Failure::connecting(&error))?;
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
