//! Runs one health check of one backend, bounded by the configured timeout and the size limits
//! here.

mod grpc;
mod h2;
mod mysql;

use std::fmt::Display;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use http_body_util::{BodyExt, Empty};
use hyper::body::{Body, Bytes};
use hyper::client::conn::http1;
use hyper::{Request, Response, header};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::plan::BackendProtocol;
use crate::health::{CheckKind, CheckPlan, Dialogue, Finding, Step, dialogue};
use crate::net::tls::Originator;
use crate::net::{self, HeaderVersion, ProxyInfo, TcpOptions, write_header, write_local};

pub(super) use mysql::MysqlTransport;

/// Limit on response headers. It is above the largest `max_header`, so a backend that can serve
/// clients does not fail its check.
const MAX_HEAD: usize = 64 * 1024;
/// Maximum number of bytes read from an HTTP body or from a response in another protocol.
const MAX_BODY: usize = 64 * 1024;
/// How long to wait for the server to close after a graceful shutdown.
const FAREWELL: Duration = Duration::from_millis(200);

/// The result of a check, with a description for operators.
#[derive(Debug)]
pub(super) enum ProbeResult {
    Good(String),
    Bad(String),
    /// The previous state still applies: this node lacked the resources to run the check, or the
    /// backend is at its own connection limit.
    Inconclusive(String),
}

impl From<Finding> for ProbeResult {
    fn from(finding: Finding) -> Self {
        match finding {
            Finding::Up(message) => ProbeResult::Good(message),
            Finding::Down(message) => ProbeResult::Bad(message),
            Finding::Full(message) => ProbeResult::Inconclusive(format!("full: {message}")),
        }
    }
}

impl From<Result<String, String>> for ProbeResult {
    fn from(found: Result<String, String>) -> Self {
        match found {
            Ok(message) => ProbeResult::Good(message),
            Err(message) => ProbeResult::Bad(message),
        }
    }
}

impl From<io::Error> for ProbeResult {
    fn from(error: io::Error) -> Self {
        if net::is_out_of_ports(&error) {
            return ProbeResult::Inconclusive("no local port available for the check".to_owned());
        }
        let message = format!("connect: {error}");
        if net::is_resource_exhaustion(&error) {
            ProbeResult::Inconclusive(message)
        } else {
            ProbeResult::Bad(message)
        }
    }
}

/// The backend to check and how to connect to it.
#[derive(Clone, Copy)]
pub(super) struct Target<'a> {
    pub(super) address: SocketAddr,
    /// The endpoint as configured.
    pub(super) name: &'a str,
    pub(super) tcp: &'a TcpOptions,
    /// The same as for client traffic. A separate check port gets neither a PROXY header nor TLS.
    pub(super) send_proxy: Option<HeaderVersion>,
    pub(super) tls: Option<&'a Originator>,
    /// The HTTP version. A separate check port uses HTTP/1.1.
    pub(super) protocol: BackendProtocol,
}

/// Checks once. `transport` carries state from one MySQL check of this backend to the next.
pub(super) async fn check(
    plan: &CheckPlan,
    target: Target<'_>,
    transport: &mut MysqlTransport,
) -> ProbeResult {
    let Some(kind) = &plan.kind else {
        return ProbeResult::Good("health checks are disabled".to_owned());
    };
    let target = match plan.port {
        None => target,
        Some(port) => {
            let address = SocketAddr::new(target.address.ip(), port);
            let protocol = BackendProtocol::Http1;
            Target { address, send_proxy: None, tls: None, protocol, ..target }
        }
    };
    let mut found = None;
    let work = async {
        if let (CheckKind::Mysql { user }, None) = (kind, target.tls) {
            return Box::pin(mysql::probe(user, target, transport, &mut found)).await;
        }
        let stream = match connect(target).await {
            Ok(stream) => stream,
            Err(error) => return found = Some(error.into()),
        };
        let Some(tls) = target.tls else {
            let protocol = target.protocol.agreed(None);
            return probe(kind, ("http", target.name), protocol, stream, &mut found).await;
        };
        let connected = match kind {
            CheckKind::Grpc { .. } => tls.connect_plainly_by_h2(stream).await,
            _ => tls.connect_plainly(stream).await,
        };
        match connected {
            Ok(stream) => {
                // Send the SNI name as `Host`, or a server with virtual hosts may route to another
                // site.
                let name = tls.server_name().unwrap_or(target.name);
                let protocol = target.protocol.agreed(Some(stream.get_ref().1.alpn_protocol()));
                probe(kind, ("https", name), protocol, stream, &mut found).await;
            }
            Err(fault) => found = Some(ProbeResult::Bad(format!("tls: {fault}"))),
        }
    };
    // A result stays valid even if the timeout expires while the session is closing.
    let _ = tokio::time::timeout(plan.timeout, work).await;
    found.unwrap_or_else(|| ProbeResult::Bad(format!("timed out after {}", Millis(plan.timeout))))
}

/// Connects to the backend and sends the PROXY header, if it expects one.
async fn connect(target: Target<'_>) -> io::Result<TcpStream> {
    let mut stream = net::connect(target.address, target.tcp).await?;
    if let Some(version) = target.send_proxy {
        let header = own_header(version, &stream)?;
        stream.write_all(&header).await?;
    }
    Ok(stream)
}

/// The PROXY header for a connection that has no client. Version 2 has the `LOCAL` command. For
/// version 1 the specification recommends the connection's own addresses, because some backends
/// reject `UNKNOWN`.
fn own_header(version: HeaderVersion, stream: &TcpStream) -> io::Result<Vec<u8>> {
    if version == HeaderVersion::V2 {
        return Ok(write_local(version));
    }
    let info = ProxyInfo {
        source: stream.local_addr()?,
        destination: stream.peer_addr()?,
        server_name: None,
        alpn: None,
        tls: None,
    };
    Ok(write_header(version, &info))
}

/// Runs the protocol part of a check on an established connection.
async fn probe(
    kind: &CheckKind,
    (scheme, name): (&str, &str),
    protocol: BackendProtocol,
    stream: impl AsyncRead + AsyncWrite + Unpin,
    found: &mut Option<ProbeResult>,
) {
    if let CheckKind::Http { path, host, expect_status, expect_body } = kind {
        let host = host.as_deref().unwrap_or(name);
        let http = HttpProbe { path, host, expect_status, expect_body: expect_body.as_deref() };
        *found = Some(match protocol {
            BackendProtocol::Http2 => http.run_by_h2(scheme, stream).await.into(),
            _ => http.run(stream).await.into(),
        });
        return;
    }
    if let CheckKind::Grpc { service, host } = kind {
        let host = host.as_deref().unwrap_or(name);
        return grpc::probe(service, (scheme, host), stream, found).await;
    }
    let Some(mut dialogue) = dialogue(kind) else {
        *found = Some(ProbeResult::Good("connected".to_owned()));
        return;
    };
    run_dialogue(&mut *dialogue, stream, found).await;
}

/// Runs `dialogue`, stores its result in `found`, and then closes the session.
async fn run_dialogue(
    dialogue: &mut dyn Dialogue,
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    found: &mut Option<ProbeResult>,
) {
    match converse(dialogue, &mut stream).await {
        Ok((finding, farewell)) => {
            *found = Some(finding.into());
            if !farewell.is_empty() {
                let _ = tokio::time::timeout(FAREWELL, end_session(stream, &farewell)).await;
            }
        }
        Err(message) => *found = Some(ProbeResult::Bad(message)),
    }
}

/// Runs `dialogue` until it has a result. Also returns the bytes that close the session.
async fn converse(
    dialogue: &mut dyn Dialogue,
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
) -> Result<(Finding, Vec<u8>), String> {
    let (mut received, mut total) = (Vec::new(), 0);
    let mut send = dialogue.opening();
    loop {
        if !send.is_empty() {
            // Ignore write errors: the server may have sent a response, and otherwise the read
            // fails.
            let _ = stream.write_all(&send).await;
            let _ = stream.flush().await;
        }
        // One read may have returned several responses.
        match dialogue.read(&received) {
            Step::End { send, finding } => return Ok((finding, send)),
            Step::Continue { used, send: next } => {
                received.drain(..used);
                send = next;
                if !send.is_empty() {
                    continue;
                }
            }
        }
        if total >= MAX_BODY {
            return Err("expected response not found in the first 64 KiB".to_owned());
        }
        let room = (MAX_BODY - total) as u64;
        match (&mut *stream).take(room).read_buf(&mut received).await {
            Ok(0) if total == 0 => return Err("connection closed without a response".to_owned()),
            Ok(0) => return Err("connection closed before the expected response".to_owned()),
            Ok(read) => total += read,
            Err(error) => return Err(format!("read failed: {error}")),
        }
    }
}

/// Sends `farewell` and waits for the server to close, so that it logs no aborted connection.
async fn end_session(mut stream: impl AsyncRead + AsyncWrite + Unpin, farewell: &[u8]) {
    if stream.write_all(farewell).await.is_ok() && stream.shutdown().await.is_ok() {
        let _ = tokio::io::copy(&mut stream.take(MAX_BODY as u64), &mut tokio::io::sink()).await;
    }
}

/// The request to an HTTP backend, and the response that is expected.
struct HttpProbe<'a> {
    path: &'a str,
    host: &'a str,
    expect_status: &'a [(u16, u16)],
    expect_body: Option<&'a str>,
}

impl HttpProbe<'_> {
    async fn run(&self, stream: impl AsyncRead + AsyncWrite + Unpin) -> Result<String, String> {
        let request = Request::get(self.path)
            .header(header::HOST, self.host)
            .header(header::USER_AGENT, concat!("tidegate/", env!("CARGO_PKG_VERSION"), " check"))
            .header(header::ACCEPT, "*/*")
            .header(header::CONNECTION, "close")
            .body(Empty::<Bytes>::new())
            .map_err(|error| format!("cannot build the request for `{}`: {error}", self.path))?;
        let (mut sender, connection) = http1::Builder::new()
            .max_buf_size(MAX_HEAD)
            .handshake(TokioIo::new(stream))
            .await
            .map_err(|error| format!("http: {error}"))?;
        let exchange = async {
            let response =
                sender.send_request(request).await.map_err(|error| format!("http: {error}"))?;
            self.evaluate(response).await
        };
        tokio::pin!(exchange, connection);
        // Drive the connection here, so that a check leaves no task behind.
        tokio::select! {
            biased;
            found = &mut exchange => found,
            _ = &mut connection => exchange.await,
        }
    }

    async fn evaluate<B>(&self, response: Response<B>) -> Result<String, String>
    where
        B: Body<Data = Bytes, Error: Display> + Unpin,
    {
        let status = response.status().as_u16();
        if !self.expect_status.iter().any(|&(low, high)| (low..=high).contains(&status)) {
            return Err(format!("status {status}"));
        }
        let Some(wanted) = self.expect_body else { return Ok(format!("status {status}")) };
        let mut body = response.into_body();
        let mut read = Vec::new();
        while read.len() < MAX_BODY {
            match body.frame().await {
                None => break,
                Some(Err(error)) => return Err(format!("status {status}, body: {error}")),
                Some(Ok(frame)) => {
                    let piece = frame.into_data().unwrap_or_default();
                    let room = MAX_BODY - read.len();
                    // Search only the new chunk and an overlap, so that a body in tiny chunks does
                    // not take quadratic time.
                    let from = read.len().saturating_sub(wanted.len());
                    read.extend_from_slice(&piece[..piece.len().min(room)]);
                    if contains(&read[from..], wanted.as_bytes()) {
                        return Ok(format!("status {status}, body matches"));
                    }
                }
            }
        }
        match contains(&read, wanted.as_bytes()) {
            true => Ok(format!("status {status}, body matches")),
            false => Err(format!("status {status}, expected text not found in the body")),
        }
    }
}

fn contains(text: &[u8], wanted: &[u8]) -> bool {
    wanted.is_empty() || text.windows(wanted.len()).any(|window| window == wanted)
}

/// Formats a duration in milliseconds.
struct Millis(Duration);

impl std::fmt::Display for Millis {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} ms", self.0.as_millis())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_check_without_descriptors_or_ports_is_inconclusive() {
        let of = |code| ProbeResult::from(io::Error::from_raw_os_error(code));
        assert!(matches!(of(libc::EMFILE), ProbeResult::Inconclusive(_)));
        assert!(matches!(of(libc::ECONNREFUSED), ProbeResult::Bad(_)));
        assert!(matches!(of(libc::EADDRNOTAVAIL), ProbeResult::Inconclusive(_)));
        // An IPv6 backend on a host without IPv6 is unusable and must be reported as down.
        assert!(matches!(of(libc::ENETUNREACH), ProbeResult::Bad(_)));
    }
}
