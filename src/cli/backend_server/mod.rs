//! `tidegate backend-server`: a small named backend, for trying things out, for the demo and for
//! the compose cluster. Its answers name it, so that balancing can be seen, and it prints what it
//! receives, so that traffic can be followed at the backend as well.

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
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;

use self::http::HttpResponder;
use self::lines::Peer;
use crate::base::{DrainWatch, Draining};
use crate::net::proxy_header::{HeaderFault, read_header};
use crate::net::tls::{
    Certificate, CertificateFiles, ClientsPlan, HandshakeFault, MaterialError, Roots, ServedPlan,
    SetupError, TerminatePlan, Terminator, TicketKeys, TlsVersion,
};

/// Rest after a failed accept.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// A PROXY header and a handshake must be done within this.
const GREETING_TIMEOUT: Duration = Duration::from_secs(5);

/// The way a backend answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Every line is printed, and answered by `Reply from upstream NAME: ` and the line.
    Lines,
    /// Every byte comes back, after the line `Reply from upstream NAME` if `greet`.
    Echo {
        /// Whether its name comes first.
        greet: bool,
    },
    /// HTTP/1.1 with keep-alive: the backend's name, and the request as it came. `/` is answered
    /// by the name alone, `/healthz`, `/fail` (toggles the status of `/healthz`), `/bytes/N`,
    /// `/delay/TIME` and `/status/CODE` do what they say.
    Http,
}

/// Prints one line about a backend's traffic.
pub type Printer = Box<dyn Fn(&str) + Send + Sync>;

/// A backend that is not served yet.
pub struct Backend {
    /// Its name.
    pub name: String,
    /// The way it answers.
    pub mode: Mode,
    /// TLS with its clients; `None`: connections are in the clear.
    pub tls: Option<Terminator>,
    /// Connections begin with a PROXY header.
    pub proxy_protocol: bool,
    /// Prints what is received: in [`Mode::Lines`] all of it, else only connections that were
    /// refused. A connection that closes without sending anything is never printed.
    pub print: Printer,
}

/// Why a backend cannot speak TLS.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file cannot be used.
    #[error(transparent)]
    File(#[from] MaterialError),
    /// The certificates do not fit together.
    #[error(transparent)]
    Setup(#[from] SetupError),
}

/// TLS with this certificate; with `client_ca` clients must show certificates of it.
///
/// # Errors
/// A file cannot be read, or holds something else.
pub fn terminator(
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
    // Where clients must show certificates, each connection has them shown: a session would go on
    // with one that was renewed since.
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

    /// Serves until `drain` reaches [`Draining::Over`] or its owner is gone; connections that are
    /// open then are cut. A failed accept does not end it.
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
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            };
            // Small answers must not wait for the client's acknowledgement.
            let _ = stream.set_nodelay(true);
            let (backend, responder) = (Arc::clone(&backend), Arc::clone(&responder));
            connections
                .spawn(async move { backend.serve_connection(stream, address, responder).await });
        }
    }

    /// One connection to its end.
    async fn serve_connection(
        &self,
        mut stream: TcpStream,
        address: SocketAddr,
        responder: Arc<HttpResponder>,
    ) {
        let mut peer = Peer::new(address);
        if self.proxy_protocol {
            match within_deadline(header(&mut stream)).await {
                Ok(named) => peer.named = named,
                Err(why) => return self.print_refused(&peer, why.as_deref()),
            }
        }
        let Some(tls) = &self.tls else { return self.answer(stream, &peer, responder).await };
        match within_deadline(tls.accept_plainly(stream)).await {
            Ok((stream, identity)) => {
                peer.identity = identity.map(|identity| identity.name().to_owned());
                self.answer(stream, &peer, responder).await;
            }
            Err(why) => self.print_refused(&peer, why.as_deref()),
        }
    }

    /// `why`: `None` if the peer closed by itself, as health checks do.
    fn print_refused(&self, peer: &Peer, why: Option<&str>) {
        if let Some(why) = why {
            (self.print)(&peer.not_served(why));
        }
    }

    /// Answers in the way of `mode` until the client closes; how it closes does not matter.
    async fn answer(&self, stream: impl Stream, peer: &Peer, responder: Arc<HttpResponder>) {
        match self.mode {
            Mode::Lines => lines::answer(stream, &self.name, peer, &self.print).await,
            Mode::Echo { greet } => drop(self.echo(stream, greet).await),
            Mode::Http => responder.serve(stream).await,
        }
    }

    async fn echo(&self, stream: impl Stream, greet: bool) -> io::Result<()> {
        let (mut from, mut to) = tokio::io::split(stream);
        if greet {
            to.write_all(greeting(&self.name).as_bytes()).await?;
        }
        tokio::io::copy(&mut from, &mut to).await?;
        to.shutdown().await
    }
}

/// With TLS or without.
trait Stream: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin + 'static> Stream for S {}

fn greeting(name: &str) -> String {
    format!("Reply from upstream {name}\n")
}

/// The result of `greeting` within its time, or why there is none; `None`: the peer closed.
async fn within_deadline<T, E: Into<RefusalReason>>(
    greeting: impl Future<Output = Result<T, E>>,
) -> Result<T, Option<String>> {
    match timeout(GREETING_TIMEOUT, greeting).await {
        Ok(done) => done.map_err(|error| error.into().0),
        Err(_) => Err(Some(format!("handshake timed out after {} s", GREETING_TIMEOUT.as_secs()))),
    }
}

/// Why a connection was refused; `None`: the peer closed by itself.
struct RefusalReason(Option<String>);

impl From<HandshakeFault> for RefusalReason {
    fn from(fault: HandshakeFault) -> Self {
        RefusalReason(match fault {
            HandshakeFault::Gone(_) => None,
            fault => Some(fault.to_string()),
        })
    }
}

impl From<HeaderFault> for RefusalReason {
    fn from(fault: HeaderFault) -> Self {
        RefusalReason(Some(fault.to_string()))
    }
}

impl From<io::Error> for RefusalReason {
    fn from(_: io::Error) -> Self {
        RefusalReason(None)
    }
}

/// The client that the PROXY header names. Reads byte by byte, so that nothing behind it is
/// consumed.
async fn header(stream: &mut TcpStream) -> Result<Option<SocketAddr>, RefusalReason> {
    let mut bytes = Vec::new();
    loop {
        bytes.push(stream.read_u8().await?);
        if let Some((header, _)) = read_header(&bytes)? {
            return Ok(header.source);
        }
    }
}
