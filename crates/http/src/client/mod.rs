//! The HTTP/1.1 client for tidegate's own requests. Callers set the timeout.

mod connector;

use std::future::poll_fn;
use std::pin::{Pin, pin};

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, LengthLimitError, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1::{Builder, Connection, SendRequest};
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};

pub use self::connector::{ConnectError, Connector, Stream};

/// The value of `User-Agent`.
pub const AGENT: &str = concat!("tidegate/", env!("CARGO_PKG_VERSION"));

/// Sends requests on one connection.
pub type Sender = SendRequest<Full<Bytes>>;
/// The body is truncated, or exceeds its limit (`LengthLimitError`).
pub type BodyError = Box<dyn std::error::Error + Send + Sync>;

/// How an exchange closes its stream.
#[derive(Clone, Copy, Debug)]
pub enum CloseMode {
    /// Shuts down the stream when the connection ends, which sends the `close_notify` alert of TLS.
    Shutdown,
    /// Only drops the stream, which saves a system call on a plaintext socket.
    Drop,
}

/// Starts HTTP on `stream`. Requests make progress only while the connection is polled.
pub async fn open<S: AsyncRead + AsyncWrite + Unpin>(
    stream: S,
    max_header_bytes: Option<usize>,
) -> hyper::Result<(Sender, Connection<TokioIo<S>, Full<Bytes>>)> {
    let mut builder = Builder::new();
    // A health check must accept the responses that the proxy accepts.
    builder.allow_spaces_after_header_name_in_responses(true);
    builder.allow_obsolete_multiline_headers_in_responses(true);
    if let Some(max) = max_header_bytes {
        builder.max_buf_size(max);
    }
    builder.handshake(TokioIo::new(stream)).await
}

/// Sends one request, and passes the response to `read`. It leaves no task behind.
pub fn exchange<F: Future>(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    max_header_bytes: Option<usize>,
    request: Request<Full<Bytes>>,
    read: impl FnOnce(Response<Incoming>) -> F,
) -> impl Future<Output = hyper::Result<F::Output>> {
    exchange_with(stream, CloseMode::Shutdown, max_header_bytes, request, read)
}

/// Like [`exchange`], with a choice of how to close `stream`.
pub async fn exchange_with<F: Future>(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    close: CloseMode,
    max_header_bytes: Option<usize>,
    request: Request<Full<Bytes>>,
    read: impl FnOnce(Response<Incoming>) -> F,
) -> hyper::Result<F::Output> {
    let (mut sender, mut connection) = open(stream, max_header_bytes).await?;
    let connection = poll_fn(move |cx| match close {
        CloseMode::Shutdown => Pin::new(&mut connection).poll(cx),
        CloseMode::Drop => connection.poll_without_shutdown(cx),
    });
    let mut exchange = pin!(async {
        let response = sender.send_request(request).await?;
        hyper::Result::Ok(read(response).await)
    });
    tokio::select! {
        biased;
        result = &mut exchange => result,
        // An error of the connection also fails the exchange.
        _ = connection => exchange.await,
    }
}

/// Reads a complete body of at most `max_bytes`.
pub async fn read_body(body: Incoming, max_bytes: usize) -> Result<Bytes, BodyError> {
    Ok(Limited::new(body, max_bytes).collect().await?.to_bytes())
}

/// Like [`read_body`], for a limit of whole MiB. The error is a message for operators.
pub async fn read_document(body: Incoming, max_bytes: usize) -> Result<Bytes, String> {
    read_body(body, max_bytes).await.map_err(|error| match error.is::<LengthLimitError>() {
        true => format!("the response exceeds {} MiB", max_bytes >> 20),
        false => format!("truncated response: {error}"),
    })
}
