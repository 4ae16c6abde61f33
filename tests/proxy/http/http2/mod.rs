//! HTTP/2 clients. Tests use the `h2` library, or raw frames for behavior that it cannot produce.

use bytes::Bytes;
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use http::{HeaderMap, Request, Response};
use rustls::ClientConfig;
use tidegate::net::tls::TerminatePlan;

use super::*;
use crate::support::tls::{Authority, TLS13, over, terminate, terminated};

mod alpn;
mod ends;
mod floods;
mod flow;
mod frames;
mod messages;
mod websocket;

/// The default ALPN protocols of a rule.
const BOTH: [&[u8]; 3] = [b"h2", b"http/1.1", b"http/1.0"];

/// A client connection that uses the `h2` library.
pub(super) struct H2Client {
    requests: SendRequest<Bytes>,
}

/// A complete response.
pub(super) struct Answer {
    pub(super) head: Response<()>,
    pub(super) body: String,
    trailers: Option<HeaderMap>,
}

impl H2Client {
    async fn over(stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) -> H2Client {
        let (requests, connection) = h2::client::handshake(stream).await.unwrap();
        tokio::spawn(connection);
        H2Client { requests }
    }

    pub(super) async fn of(proxy: &Proxy) -> H2Client {
        H2Client::over(proxy.connect().await).await
    }

    /// Starts `request`. The caller sends the body on the returned stream.
    pub(super) async fn begin(
        &mut self,
        request: Request<()>,
    ) -> (ResponseFuture, SendStream<Bytes>) {
        let requests = timeout(SOON, self.requests.clone().ready()).await.expect("no room in time");
        requests.unwrap().send_request(request, false).unwrap()
    }

    pub(super) async fn ask(&mut self, request: Request<()>) -> Result<Answer, h2::Error> {
        let requests = timeout(SOON, self.requests.clone().ready()).await.expect("no room in time");
        let (answer, _) = requests?.send_request(request, true)?;
        whole(answer).await
    }

    pub(super) async fn get(&mut self, uri: &str) -> Answer {
        self.ask(Request::get(uri).body(()).unwrap()).await.unwrap()
    }
}

/// Reads a complete response.
async fn whole(answer: ResponseFuture) -> Result<Answer, h2::Error> {
    let answer = timeout(SOON, answer).await.expect("no answer in time")?;
    let (head, mut body) = answer.into_parts();
    let (text, trailers) = timeout(SOON, read_body(&mut body)).await.expect("no end in time")?;
    Ok(Answer { head: Response::from_parts(head, ()), body: text, trailers })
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
