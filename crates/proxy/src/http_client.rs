//! The HTTP/1.1 client for tidegate's own requests. Callers open the connection and set the timeout.

use std::pin::pin;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1::{Builder, Connection, SendRequest};
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};

/// Sends requests on one connection.
pub type Sender = SendRequest<Full<Bytes>>;
/// The body is truncated, or exceeds its limit (`LengthLimitError`).
pub type BodyError = Box<dyn std::error::Error + Send + Sync>;

/// Starts HTTP on `stream`. Requests make progress only while the connection is polled.
pub async fn open<S: AsyncRead + AsyncWrite + Unpin>(
    stream: S,
    max_header_bytes: Option<usize>,
) -> hyper::Result<(Sender, Connection<TokioIo<S>, Full<Bytes>>)> {
    let mut builder = Builder::new();
    if let Some(max) = max_header_bytes {
        builder.max_buf_size(max);
    }
    builder.handshake(TokioIo::new(stream)).await
}

/// Sends one request, and passes the response to `read`. It leaves no task behind.
pub async fn exchange<F: Future>(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    max_header_bytes: Option<usize>,
    request: Request<Full<Bytes>>,
    read: impl FnOnce(Response<Incoming>) -> F,
) -> hyper::Result<F::Output> {
    let (mut sender, connection) = open(stream, max_header_bytes).await?;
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
