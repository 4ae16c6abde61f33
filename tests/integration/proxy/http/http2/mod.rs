//! HTTP/2 clients. Tests use the `h2` library, or raw frames for behavior that it cannot produce.

use bytes::Bytes;
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use http::{HeaderMap, Request, Response};
use rustls::ClientConfig;
use tidegate_net::tls::TerminatePlan;
use tidegate_test_support::response::StreamResponse;

use super::*;
use crate::support::tls::{TLS13, TestCa, connect_over, terminate_plan, terminating_tls};

mod alpn;
mod authority;
mod floods;
mod flow_control;
mod frames;
mod messages;
mod paused_clients;
mod shutdown;
mod websocket;

/// The default ALPN protocols of a rule.
const DEFAULT_ALPN: [&[u8]; 3] = [b"h2", b"http/1.1", b"http/1.0"];

/// A client connection that uses the `h2` library.
pub(super) struct H2Client {
    sender: SendRequest<Bytes>,
}

impl H2Client {
    async fn handshake(stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) -> H2Client {
        let (sender, connection) = h2::client::handshake(stream).await.unwrap();
        tokio::spawn(connection);
        H2Client { sender }
    }

    pub(super) async fn connect(proxy: &Proxy) -> H2Client {
        H2Client::handshake(proxy.connect().await).await
    }

    /// Starts `request`. The caller sends the body on the returned stream.
    pub(super) async fn start_request(
        &mut self,
        request: Request<()>,
    ) -> (ResponseFuture, SendStream<Bytes>) {
        let sender = timeout(TEST_TIMEOUT, self.sender.clone().ready())
            .await
            .expect("no stream available in time");
        sender.unwrap().send_request(request, false).unwrap()
    }

    pub(super) async fn request(
        &mut self,
        request: Request<()>,
    ) -> Result<StreamResponse, h2::Error> {
        let sender = timeout(TEST_TIMEOUT, self.sender.clone().ready())
            .await
            .expect("no stream available in time");
        let (response, _) = sender?.send_request(request, true)?;
        read_response(response).await
    }

    pub(super) async fn get(&mut self, uri: &str) -> StreamResponse {
        self.request(Request::get(uri).body(()).unwrap()).await.unwrap()
    }
}

/// Reads a complete response.
pub(super) async fn read_response(response: ResponseFuture) -> Result<StreamResponse, h2::Error> {
    let response = timeout(TEST_TIMEOUT, response).await.expect("no response in time")?;
    let (head, mut body) = response.into_parts();
    let (text, trailers) =
        timeout(TEST_TIMEOUT, read_body(&mut body)).await.expect("the body did not end")?;
    Ok(StreamResponse { head: Response::from_parts(head, ()), body: text, trailers })
}

async fn read_body(body: &mut RecvStream) -> Result<(String, Option<HeaderMap>), h2::Error> {
    let mut bytes = Vec::new();
    while let Some(data) = body.data().await {
        let data = data?;
        body.flow_control().release_capacity(data.len())?;
        bytes.extend_from_slice(&data);
    }
    Ok((String::from_utf8_lossy(&bytes).into_owned(), body.trailers().await?))
}
