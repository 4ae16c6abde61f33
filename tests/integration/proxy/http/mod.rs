//! HTTP/1.x requests through an HTTP rule, verified byte by byte where that matters.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tidegate_proxy::RuleSpec;
use tidegate_proxy::plan::http_plan::{HttpOptions, HttpPlan};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use crate::support::TEST_TIMEOUT;
use crate::support::proxy::{Proxy, plan};

mod access;
mod backends;
mod bodies;
mod chain;
mod compression;
mod disconnect;
mod early_responses;
mod empty_upload;
mod error_pages;
mod framing;
mod grpc;
mod headers;
mod http2;
mod http3;
mod limits;
mod max_header;
mod metrics;
mod parking;
mod reload;
mod requests;
mod timeouts;

/// A backend that reads complete requests and responds with the result of a handler.
pub(crate) struct Backend {
    pub(crate) address: SocketAddr,
    connections: Arc<AtomicUsize>,
}

impl Backend {
    pub(crate) async fn with_handler<F>(handler: F) -> Backend
    where
        F: Fn(&str) -> String + Clone + Send + Sync + 'static,
    {
        Backend::with_tls(None, handler).await
    }

    /// Like [`Backend::with_handler`], but uses TLS if an acceptor is given.
    pub(crate) async fn with_tls<F>(acceptor: Option<TlsAcceptor>, handler: F) -> Backend
    where
        F: Fn(&str) -> String + Clone + Send + Sync + 'static,
    {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let connections = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&connections);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                count.fetch_add(1, Ordering::SeqCst);
                let (acceptor, handler) = (acceptor.clone(), handler.clone());
                tokio::spawn(async move {
                    let Some(acceptor) = acceptor else { return serve(stream, handler).await };
                    if let Ok(stream) = acceptor.accept(stream).await {
                        serve(stream, handler).await;
                    }
                });
            }
        });
        Backend { address, connections }
    }

    /// Echoes each request in the response body.
    pub(crate) async fn echo() -> Backend {
        Backend::with_handler(ok).await
    }

    /// Number of accepted connections.
    pub(crate) fn connections(&self) -> usize {
        self.connections.load(Ordering::SeqCst)
    }
}

async fn serve(mut stream: impl AsyncRead + AsyncWrite + Unpin, handler: impl Fn(&str) -> String) {
    while let Some(request) = read_message(&mut stream).await {
        let response = handler(&request);
        let close = response.contains("Connection: close");
        let sent = stream.write_all(response.as_bytes()).await;
        if sent.is_err() || stream.flush().await.is_err() || close {
            return;
        }
    }
}

/// A backend that the test drives directly.
pub(crate) struct ManualBackend {
    pub(crate) address: SocketAddr,
    listener: TcpListener,
}

impl ManualBackend {
    pub(crate) async fn new() -> ManualBackend {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        ManualBackend { address: listener.local_addr().unwrap(), listener }
    }

    /// Accepts the next connection from the proxy. It is wrapped in `Client` to reuse its read
    /// methods.
    pub(crate) async fn accept(&self) -> Client {
        let accepted =
            timeout(TEST_TIMEOUT, self.listener.accept()).await.expect("no connection in time");
        Client(accepted.unwrap().0)
    }
}

/// A 200 response with `body`.
pub(crate) fn ok(body: &str) -> String {
    format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len())
}

/// Reads one message, framed by `Content-Length` or chunked encoding. Returns `None` at EOF.
pub(crate) async fn read_message(stream: &mut (impl AsyncRead + Unpin)) -> Option<String> {
    let mut bytes = Vec::new();
    let mut byte = [0];
    while !bytes.ends_with(b"\r\n\r\n") {
        if stream.read(&mut byte).await.unwrap_or(0) == 0 {
            return None;
        }
        bytes.push(byte[0]);
    }
    let head = String::from_utf8_lossy(&bytes).to_lowercase();
    if head.contains("transfer-encoding: chunked") {
        let start = bytes.len();
        while !bytes[start..].ends_with(b"0\r\n\r\n") {
            if stream.read(&mut byte).await.unwrap_or(0) == 0 {
                return None;
            }
            bytes.push(byte[0]);
        }
    } else if let Some(offset) = head.find("content-length: ") {
        let length: usize = head[offset + 16..].lines().next().unwrap().trim().parse().unwrap();
        let start = bytes.len();
        bytes.resize(start + length, 0);
        stream.read_exact(&mut bytes[start..]).await.ok()?;
    }
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

/// An HTTP rule for `backends`.
pub(crate) fn http_plan(backends: &[SocketAddr]) -> RuleSpec {
    RuleSpec { http: Some(HttpPlan::default()), ..plan(backends) }
}

/// The `http:` options of the rule itself.
fn options_mut(plan: &mut RuleSpec) -> &mut HttpOptions {
    Arc::make_mut(&mut plan.http.as_mut().unwrap().options)
}

/// A client that sends raw bytes.
pub(crate) struct Client<S = TcpStream>(pub(crate) S);

impl Client {
    pub(crate) async fn connect(proxy: &Proxy) -> Client {
        Client(proxy.connect().await)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Client<S> {
    pub(crate) async fn send(&mut self, bytes: &str) {
        self.0.write_all(bytes.as_bytes()).await.unwrap();
    }

    /// Reads up to and including `delimiter`.
    pub(crate) async fn read_until(&mut self, delimiter: &str) -> String {
        let mut bytes = Vec::new();
        let read = async {
            while !bytes.ends_with(delimiter.as_bytes()) {
                let byte = self.0.read_u8().await;
                bytes.push(byte.unwrap_or_else(|error| {
                    panic!("{error} after{:?}", String::from_utf8_lossy(&bytes))
                }));
            }
        };
        let read = timeout(TEST_TIMEOUT, read).await;
        assert!(read.is_ok(), "only {:?} in time", String::from_utf8_lossy(&bytes));
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// Reads the next header section, without the body.
    pub(crate) async fn read_head(&mut self) -> String {
        self.read_until("\r\n\r\n").await
    }

    /// Reads until the connection closes, which must happen cleanly.
    pub(crate) async fn read_to_close(&mut self) -> String {
        let mut rest = Vec::new();
        let read = timeout(TEST_TIMEOUT, self.0.read_to_end(&mut rest))
            .await
            .expect("the connection did not close");
        let rest = String::from_utf8_lossy(&rest).into_owned();
        assert!(read.is_ok(), "{read:?} after{rest:?}");
        rest
    }

    /// Reads the next response, including its body.
    pub(crate) async fn read_response(&mut self) -> String {
        let read =
            timeout(TEST_TIMEOUT, read_message(&mut self.0)).await.expect("no response in time");
        read.expect("closed without a response")
    }

    /// Sends a raw request and reads its response.
    pub(crate) async fn request(&mut self, bytes: &str) -> String {
        self.send(bytes).await;
        self.read_response().await
    }

    /// Returns whether the connection closes cleanly with no further data.
    pub(crate) async fn closes_cleanly(&mut self) -> bool {
        let mut rest = Vec::new();
        timeout(TEST_TIMEOUT, self.0.read_to_end(&mut rest))
            .await
            .expect("the connection did not close")
            .is_ok()
            && rest.is_empty()
    }
}
