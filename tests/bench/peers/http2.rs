//! HTTP/2 clients: a built-in client and h2load.

use std::net::SocketAddr;

use bytes::Bytes;
use h2::RecvStream;
use h2::client::{Builder, SendRequest};
use http::{Request, StatusCode};
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::process::{Cpus, run_client};
use crate::{Fault, tls};

/// Large enough that flow control never blocks a proxy, so the proxy alone decides the send order.
const WINDOW: u32 = 1 << 30;

/// An h2load workload: 64 connections with 10 concurrent requests each.
#[derive(Clone, Copy)]
pub(crate) struct Multiplexed {
    /// `/16k`, or any other path for a small response.
    pub path: &'static str,
    /// The total number of requests.
    pub requests: u64,
}

/// Runs h2load with one thread, and returns the requests per second.
pub(crate) fn h2load(at: SocketAddr, load: Multiplexed, cpus: Cpus) -> Result<f64, Fault> {
    let (url, requests) = (format!("https://{at}{}", load.path), load.requests.to_string());
    let output = run_client("h2load", &["-t1", "-c64", "-m10", "-n", &requests, &url], cpus)?;
    // finished in 690.08ms, 11592.81 req/s, 1.13MB/s
    // requests: 20000 total, 20000 started, 20000 done, 20000 succeeded, 0 failed, …
    let all_answered = format!("{requests} succeeded");
    let rate = output.lines().find_map(|line| {
        line.strip_prefix("finished in ")?.split(", ").nth(1)?.strip_suffix(" req/s")?.parse().ok()
    });
    rate.filter(|_| output.contains(&all_answered) && output.contains("Application protocol: h2"))
        .ok_or_else(|| format!("h2load was not answered as it should: {output}").into())
}

/// Opens connections to one proxy.
pub(crate) struct Client {
    at: SocketAddr,
    tls: Option<TlsConnector>,
}

impl Client {
    /// Creates a client that uses TLS, or cleartext HTTP/2 with prior knowledge.
    pub(crate) fn new(at: SocketAddr, tls: Option<&tls::Client>) -> Client {
        Client { at, tls: tls.map(|client| TlsConnector::from(client.config(b"h2"))) }
    }

    /// One connection. The runtime drives it until the last handle is dropped.
    pub(crate) async fn open(&self) -> Result<SendRequest<Bytes>, Fault> {
        self.open_with(WINDOW).await
    }

    /// Like `open`, with a stream window of `window` bytes.
    pub(crate) async fn open_with(&self, window: u32) -> Result<SendRequest<Bytes>, Fault> {
        let socket = TcpStream::connect(self.at).await?;
        socket.set_nodelay(true)?;
        let Some(tls) = &self.tls else { return begin(socket, window).await };
        let stream = tls.connect(ServerName::try_from("localhost")?, socket).await?;
        if stream.get_ref().1.alpn_protocol() != Some(b"h2") {
            return Err("HTTP/2 was not agreed on".into());
        }
        begin(stream, window).await
    }
}

async fn begin(
    socket: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    window: u32,
) -> Result<SendRequest<Bytes>, Fault> {
    let mut builder = Builder::new();
    builder.initial_window_size(window).initial_connection_window_size(WINDOW).enable_push(false);
    let (requests, connection) = builder.handshake(socket).await?;
    tokio::spawn(async move {
        // A connection error is reported through the requests that it fails.
        let _ = connection.await;
    });
    Ok(requests)
}

/// Requests `path`, and reports the length of each chunk of the response.
pub(crate) async fn get(
    requests: &SendRequest<Bytes>,
    path: &str,
    mut received: impl FnMut(usize),
) -> Result<(), Fault> {
    let mut body = hold(requests, path).await?;
    while let Some(piece) = body.data().await {
        let length = piece?.len();
        received(length);
        body.flow_control().release_capacity(length)?;
    }
    Ok(())
}

/// Requests `path`, and reads only the response headers.
pub(crate) async fn hold(requests: &SendRequest<Bytes>, path: &str) -> Result<RecvStream, Fault> {
    let request = Request::get(format!("https://bench{path}")).body(())?;
    let (response, _) = requests.clone().ready().await?.send_request(request, true)?;
    let response = response.await?;
    match response.status() {
        StatusCode::OK => Ok(response.into_body()),
        status => Err(format!("{path} was answered with {status}").into()),
    }
}
