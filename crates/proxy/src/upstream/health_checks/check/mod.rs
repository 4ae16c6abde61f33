//! Runs one health check of one backend, bounded by the configured timeout and the size limits
//! here.

mod connection;
mod datagram;
mod grpc;
mod h2;
mod mysql;
mod patroni;
mod unfinished;

use http::request::Builder;
use std::fmt::Display;
use std::io;
use std::io::ErrorKind::{HostUnreachable, NetworkDown, NetworkUnreachable, TimedOut};
use std::time::Duration;

pub(in crate::upstream) use datagram::{datagram_failure, run_datagram_check};
use http_body_util::{BodyExt, Full};
use hyper::body::{Body, Bytes, Incoming};
use hyper::{Request, Response, header};
use tidegate_base::common::BackendSocket;
use tidegate_base::health::{
    CheckKind, CheckPlan, Dialogue, Finding, Password, RoleReport, Step, dialogue, role_dialogue,
};
use tidegate_http::client::{self, CloseMode};
use tidegate_net::tls::Originator;
use tidegate_net::{self as net, HeaderVersion, TcpOptions};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use self::connection::{Usage, connect};
use self::mysql::MysqlTransport;
pub(in crate::upstream) use self::unfinished::CheckState;
use self::unfinished::KeptSocket;
use crate::upstream::error::describe_handshake_error;
use crate::upstream::plan::{BackendProtocol, CheckRequest, MYSQL_PORT};

/// Limit on response headers. It is above the largest `max_header`, so a backend that can serve
/// clients does not fail its check.
const MAX_HEADER_BYTES: usize = 64 * 1024;
/// Maximum number of bytes read from an HTTP body or from a response in another protocol.
const MAX_BODY_BYTES: usize = 64 * 1024;
/// How long to wait for the server to close after a graceful shutdown.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(200);

/// The result of a check, with a description for operators.
#[derive(Clone, Debug)]
pub(in crate::upstream) enum CheckOutcome {
    Healthy(String),
    Unhealthy(String),
    /// The server has stated its role, or that it is stopped.
    Stated(RoleReport, String),
    /// The backend's host rejected the connection attempt.
    Refused(String),
    /// The connection attempt failed without a response from the backend's host.
    Unreachable(String),
    TimedOut(String),
    /// The previous state still applies: this node lacked the resources to run the check, or the
    /// backend is at its own connection limit.
    Inconclusive(String),
}

impl CheckOutcome {
    fn timed_out(timeout: Duration) -> Self {
        CheckOutcome::TimedOut(format!("timed out after {}", Millis(timeout)))
    }
}

impl From<Finding> for CheckOutcome {
    fn from(finding: Finding) -> Self {
        match finding {
            Finding::Up(message) => CheckOutcome::Healthy(message),
            Finding::Down(message) => CheckOutcome::Unhealthy(message),
            Finding::Full(message) => CheckOutcome::Inconclusive(format!("full: {message}")),
        }
    }
}

impl From<Result<String, String>> for CheckOutcome {
    fn from(result: Result<String, String>) -> Self {
        match result {
            Ok(message) => CheckOutcome::Healthy(message),
            Err(message) => CheckOutcome::Unhealthy(message),
        }
    }
}

impl From<io::Error> for CheckOutcome {
    fn from(error: io::Error) -> Self {
        if net::is_out_of_ports(&error) {
            return CheckOutcome::Inconclusive("no local port available for the check".to_owned());
        }
        let message = format!("connect: {error}");
        if net::is_resource_exhaustion(&error) {
            CheckOutcome::Inconclusive(message)
        } else if matches!(
            error.kind(),
            HostUnreachable | NetworkUnreachable | NetworkDown | TimedOut
        ) {
            CheckOutcome::Unreachable(message)
        } else {
            CheckOutcome::Refused(message)
        }
    }
}

/// The backend to check and how to connect to it.
#[derive(Clone, Copy)]
pub(in crate::upstream) struct CheckTarget<'a> {
    pub(in crate::upstream) address: &'a BackendSocket,
    /// The default `Host` header.
    pub(in crate::upstream) name: &'a str,
    pub(in crate::upstream) tcp: &'a TcpOptions,
    pub(in crate::upstream) request: Option<&'a CheckRequest>,
    pub(in crate::upstream) queries_role: bool,
    pub(in crate::upstream) mysql_password: Option<&'a Password>,
    pub(in crate::upstream) send_proxy: Option<HeaderVersion>,
    pub(in crate::upstream) tls: Option<&'a Originator>,
    pub(in crate::upstream) protocol: BackendProtocol,
    /// Set if the connection must stay open after a timeout.
    pub(in crate::upstream) kept_socket: Option<&'a KeptSocket>,
}

impl CheckTarget<'_> {
    /// Whether a TCP check must complete MySQL's handshake before it closes the connection.
    fn expects_mysql_greeting(&self) -> bool {
        self.tls.is_none() && self.address.tcp().is_some_and(|address| address.port() == MYSQL_PORT)
    }
}

/// Checks once. `transport` carries state from one MySQL check of this backend to the next.
async fn run_check(
    plan: &CheckPlan,
    target: CheckTarget<'_>,
    transport: &mut MysqlTransport,
) -> CheckOutcome {
    let Some(kind) = &plan.kind else {
        return CheckOutcome::Healthy("health checks are disabled".to_owned());
    };
    let mut outcome = None;
    // The futures for TLS and HTTP take kilobytes. They are boxed so that TCP checks do not copy them.
    let attempt = async {
        if let (CheckKind::Mysql { user }, None) = (kind, target.tls) {
            return Box::pin(mysql::run_check(user, target, transport, &mut outcome)).await;
        }
        let stream = match connect(target, Usage::of(kind, target)).await {
            Ok(stream) => stream,
            Err(error) => return outcome = Some(error.into()),
        };
        let Some(tls) = target.tls else {
            let protocol = target.protocol.negotiated(None);
            run_protocol_check(kind, target, ("http", target.name), protocol, stream, &mut outcome)
                .await;
            return;
        };
        let check_over_tls = async {
            let connected = match kind {
                CheckKind::Grpc { .. } => tls.connect_plainly_by_h2(stream).await,
                _ => tls.connect_plainly(stream).await,
            };
            match connected {
                Ok(stream) => {
                    // Send the SNI name as `Host`, or a server with virtual hosts may route to another
                    // site.
                    let name = tls.server_name().unwrap_or(target.name);
                    let protocol =
                        target.protocol.negotiated(Some(stream.get_ref().1.alpn_protocol()));
                    let requires_http1 = run_protocol_check(
                        kind,
                        target,
                        ("https", name),
                        protocol,
                        stream,
                        &mut outcome,
                    )
                    .await;
                    // Requests fall back to HTTP/1.1 in this case, so the check does too.
                    if requires_http1 && target.protocol == BackendProtocol::Auto {
                        let tls = tls.offering(&[b"http/1.1"]);
                        let target = CheckTarget {
                            tls: Some(&tls),
                            protocol: BackendProtocol::Http1,
                            ..target
                        };
                        outcome = Some(Box::pin(run_check(plan, target, transport)).await);
                    }
                }
                Err(error) => {
                    let reason = format!("tls: {}", describe_handshake_error(&error));
                    outcome = Some(CheckOutcome::Unhealthy(reason));
                }
            }
        };
        Box::pin(check_over_tls).await;
    };
    // A result stays valid even if the timeout expires while the session is closing.
    let _ = tokio::time::timeout(plan.timeout, attempt).await;
    outcome.unwrap_or_else(|| CheckOutcome::timed_out(plan.timeout))
}

/// Runs the HTTP, gRPC or other protocol exchange of a health check on a connected `stream`,
/// and stores the result in `outcome`. `name` is the default `Host`. A TCP check passes
/// immediately. Returns whether the backend rejected an HTTP check with `HTTP_1_1_REQUIRED`.
async fn run_protocol_check(
    kind: &CheckKind,
    target: CheckTarget<'_>,
    (scheme, name): (&str, &str),
    protocol: BackendProtocol,
    stream: impl AsyncRead + AsyncWrite + Unpin,
    outcome: &mut Option<CheckOutcome>,
) -> bool {
    if let CheckKind::Http { path, host, expect_status, expect_body } = kind {
        let host = host.as_deref().unwrap_or(name);
        let request = target.request;
        let http =
            HttpCheck { request, path, host, expect_status, expect_body: expect_body.as_deref() };
        let close = if scheme == "https" { CloseMode::Shutdown } else { CloseMode::Drop };
        let mut requires_http1 = false;
        *outcome = Some(match protocol {
            _ if target.queries_role => {
                let exchange = Box::pin(http.exchange(stream, close, patroni::evaluate));
                exchange.await.unwrap_or_else(CheckOutcome::Unhealthy)
            }
            BackendProtocol::Http2 => {
                Box::pin(http.run_http2(scheme, stream, &mut requires_http1)).await.into()
            }
            _ => Box::pin(http.run(stream, close)).await.into(),
        });
        return requires_http1;
    }
    if let CheckKind::Grpc { service, host } = kind {
        let host = host.as_deref().unwrap_or(name);
        Box::pin(grpc::run_check(service, (scheme, host), stream, outcome)).await;
    } else if target.queries_role
        && let Some(mut dialogue) = role_dialogue(kind, target.mysql_password)
    {
        Box::pin(run_dialogue(&mut *dialogue, stream, outcome)).await;
    } else if let Some(mut dialogue) = dialogue(kind) {
        Box::pin(run_dialogue(&mut *dialogue, stream, outcome)).await;
    } else {
        *outcome = Some(CheckOutcome::Healthy("connected".to_owned()));
        if target.expects_mysql_greeting() {
            Box::pin(mysql::complete_handshake(stream)).await;
        }
    }
    false
}

/// Runs the request-response exchange of a protocol health check, such as MySQL or Redis.
/// Stores the result in `outcome` first, so that a timeout while closing the session cannot
/// lose it.
async fn run_dialogue(
    dialogue: &mut dyn Dialogue,
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    outcome: &mut Option<CheckOutcome>,
) {
    match exchange_messages(dialogue, &mut stream).await {
        Ok((finding, quit_message)) => {
            *outcome = Some(match (dialogue.role_report(), finding) {
                (Some(report), Finding::Up(message) | Finding::Down(message)) => {
                    CheckOutcome::Stated(report, message)
                }
                (_, finding) => finding.into(),
            });
            if !quit_message.is_empty() {
                let _ =
                    tokio::time::timeout(CLOSE_TIMEOUT, close_session(stream, &quit_message)).await;
            }
        }
        Err(message) => *outcome = Some(CheckOutcome::Unhealthy(message)),
    }
}

/// Alternates between sending the health check's messages and passing the server's replies to
/// `dialogue`, until that has a result. Returns the result and the bytes to send afterwards,
/// such as a quit command.
async fn exchange_messages(
    dialogue: &mut dyn Dialogue,
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
) -> Result<(Finding, Vec<u8>), String> {
    let (mut received, mut total) = (Vec::new(), 0);
    let mut outgoing = dialogue.opening();
    loop {
        if !outgoing.is_empty() {
            // Ignore write errors: the server may have sent a response, and otherwise the read
            // fails.
            let _ = stream.write_all(&outgoing).await;
            let _ = stream.flush().await;
        }
        // One read may have returned several responses.
        match dialogue.read(&received) {
            Step::End { send, finding } => return Ok((finding, send)),
            Step::Continue { used, send: next } => {
                received.drain(..used);
                outgoing = next;
                if !outgoing.is_empty() || (used > 0 && !received.is_empty()) {
                    continue;
                }
            }
        }
        if total >= MAX_BODY_BYTES {
            return Err("expected response not found in the first 64 KiB".to_owned());
        }
        let remaining = (MAX_BODY_BYTES - total) as u64;
        match (&mut *stream).take(remaining).read_buf(&mut received).await {
            Ok(0) if total == 0 => return Err("connection closed without a response".to_owned()),
            Ok(0) => return Err("connection closed before the expected response".to_owned()),
            Ok(bytes_read) => total += bytes_read,
            Err(error) => return Err(format!("read failed: {error}")),
        }
    }
}

/// Sends `quit_message` and waits for the server to close, so that it logs no aborted connection.
async fn close_session(mut stream: impl AsyncRead + AsyncWrite + Unpin, quit_message: &[u8]) {
    if stream.write_all(quit_message).await.is_ok() && stream.shutdown().await.is_ok() {
        let _ =
            tokio::io::copy(&mut stream.take(MAX_BODY_BYTES as u64), &mut tokio::io::sink()).await;
    }
}

/// The request to an HTTP backend, and the response that is expected.
struct HttpCheck<'a> {
    request: Option<&'a CheckRequest>,
    path: &'a str,
    host: &'a str,
    expect_status: &'a [(u16, u16)],
    expect_body: Option<&'a str>,
}

impl HttpCheck<'_> {
    /// Sends the health check request over HTTP/1.1. `Ok` means healthy and `Err` unhealthy, and
    /// both contain a description for operators.
    async fn run(
        &self,
        stream: impl AsyncRead + AsyncWrite + Unpin,
        close: CloseMode,
    ) -> Result<String, String> {
        self.exchange(stream, close, |response| self.evaluate(response)).await?
    }

    /// Sends the request over HTTP/1.1, and passes the response to `evaluate`.
    async fn exchange<F: Future>(
        &self,
        stream: impl AsyncRead + AsyncWrite + Unpin,
        close: CloseMode,
        evaluate: impl FnOnce(Response<Incoming>) -> F,
    ) -> Result<F::Output, String> {
        let request = self
            .complete(Request::get(self.path).header(header::HOST, self.host))
            .header(header::CONNECTION, "close")
            .body(Full::default())
            .map_err(|error| format!("cannot build the request for `{}`: {error}", self.path))?;
        let exchange =
            client::exchange_with(stream, close, Some(MAX_HEADER_BYTES), request, evaluate);
        exchange.await.map_err(|error| format!("http: {error}"))
    }

    /// Sets the method of `builder`, and adds the headers that all HTTP versions send.
    fn complete(&self, mut builder: Builder) -> Builder {
        const USER_AGENT: &str = concat!("tidegate/", env!("CARGO_PKG_VERSION"), " check");
        let method = self.request.map_or("GET", |request| &request.method);
        let headers = self.request.map_or(&[][..], |request| &request.headers);
        for (name, value) in [("user-agent", USER_AGENT), ("accept", "*/*")] {
            if !headers.iter().any(|(configured, _)| configured.eq_ignore_ascii_case(name)) {
                builder = builder.header(name, value);
            }
        }
        for (name, value) in headers {
            builder = builder.header(name.as_str(), value.trim());
        }
        // Some servers respond with 411 if these methods come without a length.
        if matches!(method, "POST" | "PUT" | "PATCH") {
            builder = builder.header(header::CONTENT_LENGTH, "0");
        }
        builder.method(method)
    }

    /// Compares `response` with the expected status and body. `Ok` means healthy and `Err`
    /// unhealthy, and both contain a description for operators.
    async fn evaluate<B>(&self, response: Response<B>) -> Result<String, String>
    where
        B: Body<Data = Bytes, Error: Display> + Unpin,
    {
        let status = response.status().as_u16();
        if !self.expect_status.iter().any(|&(low, high)| (low..=high).contains(&status)) {
            return Err(format!("status {status}"));
        }
        let Some(expected) = self.expect_body else { return Ok(format!("status {status}")) };
        let mut body = response.into_body();
        let mut received = Vec::new();
        while received.len() < MAX_BODY_BYTES {
            match body.frame().await {
                None => break,
                Some(Err(error)) => return Err(format!("status {status}, body: {error}")),
                Some(Ok(frame)) => {
                    let chunk = frame.into_data().unwrap_or_default();
                    let remaining = MAX_BODY_BYTES - received.len();
                    // Search only the new chunk and an overlap, so that a body in tiny chunks does
                    // not take quadratic time.
                    let search_start = received.len().saturating_sub(expected.len());
                    received.extend_from_slice(&chunk[..chunk.len().min(remaining)]);
                    if contains(&received[search_start..], expected.as_bytes()) {
                        return Ok(format!("status {status}, body matches"));
                    }
                }
            }
        }
        match contains(&received, expected.as_bytes()) {
            true => Ok(format!("status {status}, body matches")),
            false => Err(format!("status {status}, expected text not found in the body")),
        }
    }
}

fn contains(haystack: &[u8], needle: &[u8]) -> bool {
    needle.is_empty() || haystack.windows(needle.len()).any(|window| window == needle)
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

    const CHECK: HttpCheck<'static> = HttpCheck {
        request: None,
        path: "/",
        host: "a",
        expect_status: &[(200, 200)],
        expect_body: None,
    };

    #[tokio::test]
    async fn http_check_shuts_down_its_stream_only_on_request() {
        for (close, is_writable) in [(CloseMode::Shutdown, false), (CloseMode::Drop, true)] {
            let (mut client, mut server) = tokio::io::duplex(4096);
            let respond = async {
                server.read_u8().await.unwrap();
                let response = b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 0\r\n\r\n";
                server.write_all(response).await.unwrap();
            };
            let (result, ()) = tokio::join!(CHECK.run(&mut client, close), respond);
            assert_eq!(result, Ok("status 200".to_owned()));
            assert_eq!(client.write_u8(0).await.is_ok(), is_writable, "{close:?}");
        }
    }

    #[tokio::test]
    async fn http_check_accepts_obsolete_header_syntax() {
        for field in ["X : y", "X: y\r\n z"] {
            let (client, mut server) = tokio::io::duplex(4096);
            let response = format!("HTTP/1.1 200 OK\r\n{field}\r\nContent-Length: 0\r\n\r\n");
            let respond = async {
                server.read_u8().await.unwrap();
                server.write_all(response.as_bytes()).await.unwrap();
            };
            let (result, ()) = tokio::join!(CHECK.run(client, CloseMode::Drop), respond);
            assert_eq!(result, Ok("status 200".to_owned()), "{field}");
        }
    }

    #[test]
    fn check_is_inconclusive_without_descriptors_or_ports() {
        let outcome_for = |code| CheckOutcome::from(io::Error::from_raw_os_error(code));
        assert!(matches!(outcome_for(libc::EMFILE), CheckOutcome::Inconclusive(_)));
        assert!(matches!(outcome_for(libc::ECONNREFUSED), CheckOutcome::Refused(_)));
        assert!(matches!(outcome_for(libc::EADDRNOTAVAIL), CheckOutcome::Inconclusive(_)));
        // An IPv6 backend on a host without IPv6 is unusable and must be reported as down.
        assert!(matches!(outcome_for(libc::ENETUNREACH), CheckOutcome::Unreachable(_)));
    }
}
