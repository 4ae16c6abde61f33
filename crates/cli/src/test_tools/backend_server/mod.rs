//! `tidegate backend-server`: a test backend, also used by the demo and the Compose cluster. Its
//! responses contain its name, which makes load balancing visible, and it prints what it receives.

mod http;
mod lines;
mod request_dump;
#[cfg(test)]
mod tests;

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use rustls::crypto::aws_lc_rs;
use tidegate_base::common::{DrainWatch, Draining};
use tidegate_net::proxy_header::{HeaderFault, read_header};
use tidegate_net::tls::{
    Certificate, CertificateFiles, ClientsPlan, HandshakeFault, MaterialError, Roots, ServedPlan,
    SetupError, TerminatePlan, Terminator, TicketKeys, TlsVersion,
};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;

use self::http::HttpResponder;
use self::lines::Peer;

/// Delay after a failed accept.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);
/// Time allowed for the PROXY header, and separately for the TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// The protocol that a backend serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Prints each line, and replies with `Reply from upstream NAME: ` followed by the line.
    Lines,
    /// Echoes every byte.
    Echo {
        /// Send the line `Reply from upstream NAME` first.
        greet: bool,
    },
    /// Serves HTTP/1.1 with keep-alive. Responses contain the backend's name and the request,
    /// except that `/` returns only the name. `/bytes/N`, `/delay/TIME`, `/status/CODE` and
    /// `/max-age/SECONDS` control the response, and `/fail` toggles the status of `/healthz`.
    /// `/work/TIME` is a delay that occupies one of four workers.
    Http,
}

/// Prints one line about a backend's traffic.
pub type Printer = Box<dyn Fn(&str) + Send + Sync>;

/// The settings of a test backend.
pub struct Backend {
    /// The name used in responses.
    pub name: String,
    /// The protocol to serve.
    pub mode: Mode,
    /// TLS termination, or `None` for plaintext.
    pub tls: Option<Terminator>,
    /// Require a PROXY header on every connection.
    pub proxy_protocol: bool,
    /// Prints all traffic in [`Mode::Lines`], and only rejected connections in other modes. A
    /// connection that closes without sending anything is never printed.
    pub print: Printer,
}

/// An error in a backend's TLS setup.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file is unreadable or invalid.
    #[error(transparent)]
    File(#[from] MaterialError),
    /// The certificates are inconsistent.
    #[error(transparent)]
    Setup(#[from] SetupError),
}

/// Builds a TLS terminator. With `client_ca`, clients must present a certificate from that CA.
///
/// # Errors
/// A file is unreadable or invalid.
pub fn build_terminator(
    files: CertificateFiles,
    client_ca: Option<PathBuf>,
) -> Result<Terminator, TlsError> {
    let certificate = Arc::new(Certificate::read(files)?);
    let clients = client_ca.map(Roots::read).transpose()?.map(|roots| ClientsPlan {
        ca: Arc::new(roots),
        required: true,
        crl: None,
    });
    let plan = TerminatePlan {
        certificates: vec![ServedPlan { server_name: None, certificate }],
        clients,
        min_version: TlsVersion::Tls12,
        alpn: Vec::new(),
    };
    // Disable resumption with mTLS, because a resumed session would keep using a client certificate
    // that has since been renewed.
    let tickets = match &plan.clients {
        Some(_) => TicketKeys::new().ticketer(b""),
        None => aws_lc_rs::Ticketer::new().map_err(SetupError::Tls)?,
    };
    Ok(Terminator::new(&plan, tickets)?)
}

impl Backend {
    /// A backend without TLS that prints nothing.
    pub fn quiet(name: impl Into<String>, mode: Mode) -> Backend {
        Backend {
            name: name.into(),
            mode,
            tls: None,
            proxy_protocol: false,
            print: Box::new(|_| {}),
        }
    }

    /// Serves until `drain` reaches [`Draining::Over`] or its signal is dropped, then closes all
    /// open connections. Accept errors are retried.
    pub async fn serve(self, listener: TcpListener, mut drain: DrainWatch) {
        let responder = Arc::new(HttpResponder::new(&self.name));
        let backend = Arc::new(self);
        let mut connections = JoinSet::new();
        loop {
            let accepted = tokio::select! {
                biased;
                () = drain.reached(Draining::Over) => return,
                Some(_) = connections.join_next() => continue,
                accepted = listener.accept() => accepted,
            };
            let Ok((stream, address)) = accepted else {
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            };
            // Do not let Nagle's algorithm delay small responses.
            let _ = stream.set_nodelay(true);
            let (backend, responder) = (Arc::clone(&backend), Arc::clone(&responder));
            connections
                .spawn(async move { backend.serve_connection(stream, address, responder).await });
        }
    }

    /// Reads the PROXY header and completes the TLS handshake, where configured, and then serves
    /// the connection.
    async fn serve_connection(
        &self,
        mut stream: TcpStream,
        address: SocketAddr,
        responder: Arc<HttpResponder>,
    ) {
        let mut peer = Peer::new(address);
        if self.proxy_protocol {
            match with_handshake_timeout(read_proxy_source(&mut stream)).await {
                Ok(proxy_source) => peer.proxy_source = proxy_source,
                Err(reason) => return self.print_rejected(&peer, reason.as_deref()),
            }
        }
        let Some(tls) = &self.tls else { return self.respond(stream, &peer, responder).await };
        match with_handshake_timeout(tls.accept_plainly(stream)).await {
            Ok((stream, identity)) => {
                peer.identity = identity.map(|identity| identity.name().to_owned());
                self.respond(stream, &peer, responder).await;
            }
            Err(reason) => self.print_rejected(&peer, reason.as_deref()),
        }
    }

    /// Prints why a connection was rejected. Prints nothing if `reason` is `None`, which means that
    /// the peer simply closed the connection, as health checks do.
    fn print_rejected(&self, peer: &Peer, reason: Option<&str>) {
        if let Some(reason) = reason {
            (self.print)(&peer.rejection_message(reason));
        }
    }

    /// Serves the configured protocol until the client closes, and ignores errors.
    async fn respond(&self, stream: impl Stream, peer: &Peer, responder: Arc<HttpResponder>) {
        match self.mode {
            Mode::Lines => lines::respond(stream, &self.name, peer, &self.print).await,
            Mode::Echo { greet } => drop(self.echo(stream, greet).await),
            Mode::Http => responder.serve(stream).await,
        }
    }

    async fn echo(&self, stream: impl Stream, greet: bool) -> io::Result<()> {
        let (mut reader, mut writer) = tokio::io::split(stream);
        if greet {
            writer.write_all(greeting(&self.name).as_bytes()).await?;
        }
        tokio::io::copy(&mut reader, &mut writer).await?;
        writer.shutdown().await
    }
}

/// A plaintext or TLS stream.
trait Stream: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin + 'static> Stream for S {}

fn greeting(name: &str) -> String {
    format!("Reply from upstream {name}\n")
}

/// Applies the handshake timeout. The error is the reason to print, or `None` if the peer closed
/// the connection.
async fn with_handshake_timeout<T, E: Into<RejectReason>>(
    handshake: impl Future<Output = Result<T, E>>,
) -> Result<T, Option<String>> {
    match timeout(HANDSHAKE_TIMEOUT, handshake).await {
        Ok(result) => result.map_err(|error| error.into().0),
        Err(_) => Err(Some(format!("handshake timed out after {} s", HANDSHAKE_TIMEOUT.as_secs()))),
    }
}

/// Why a connection was rejected, or `None` if the peer closed it.
struct RejectReason(Option<String>);

impl From<HandshakeFault> for RejectReason {
    fn from(error: HandshakeFault) -> Self {
        RejectReason(match error {
            HandshakeFault::Gone(_) => None,
            error => Some(error.to_string()),
        })
    }
}

impl From<HeaderFault> for RejectReason {
    fn from(error: HeaderFault) -> Self {
        RejectReason(Some(error.to_string()))
    }
}

impl From<io::Error> for RejectReason {
    fn from(_: io::Error) -> Self {
        RejectReason(None)
    }
}

/// Reads the PROXY header and returns its source address. Reads one byte at a time, so that no
/// payload is consumed.
async fn read_proxy_source(stream: &mut TcpStream) -> Result<Option<SocketAddr>, RejectReason> {
    let mut bytes = Vec::new();
    loop {
        bytes.push(stream.read_u8().await?);
        if let Some((header, _)) = read_header(&bytes)? {
            return Ok(header.source);
        }
    }
}
