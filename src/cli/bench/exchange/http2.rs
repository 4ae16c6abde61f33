//! A request of HTTP/2, one of several at a time on a connection that they share.

use std::sync::Arc;

use bytes::Bytes;
use h2::client::{self, SendRequest};
use tokio::sync::Mutex;

use super::counted::{Carried, Counted};
use super::{Done, Exchange};
use crate::cli::bench::connector::Connector;
use crate::cli::bench::failure::{Failure, FailureKind};

/// What the server may send before it is told to go on: enough for a path of 10 Gbit/s and 3 ms.
const STREAM_WINDOW: u32 = 1 << 20;
const CONNECTION_WINDOW: u32 = 4 << 20;

/// A connection that takes requests, and what it has carried since somebody looked.
#[derive(Clone)]
pub(in crate::cli::bench) struct Http2Connection {
    sender: SendRequest<Bytes>,
    carried: Arc<Carried>,
}

impl Http2Connection {
    /// `None`: it takes no more.
    async fn ready(self) -> Option<Http2Connection> {
        let sender = self.sender.ready().await.ok()?;
        Some(Http2Connection { sender, ..self })
    }
}

/// Sends a request and reads its answer.
pub(in crate::cli::bench) struct Http2 {
    connector: Arc<Connector>,
    request: http::Request<()>,
    body: Bytes,
    /// Over TLS the server must have agreed.
    over_tls: bool,
    shared: Mutex<Option<Http2Connection>>,
}

impl Http2 {
    pub(in crate::cli::bench) fn new(
        connector: Arc<Connector>,
        request: http::Request<()>,
        body: Bytes,
        over_tls: bool,
    ) -> Http2 {
        Http2 { connector, request, body, over_tls, shared: Mutex::new(None) }
    }

    /// The connection that all share, when it takes a request; a new one if it does not live any more.
    async fn ready(&self) -> Result<Http2Connection, Failure> {
        let mut shared = self.shared.lock().await;
        if let Some(connection) = shared.take()
            && let Some(connection) = connection.ready().await
        {
            *shared = Some(connection.clone());
            return Ok(connection);
        }
        let (stream, protocol) = self.connector.open().await?;
        if self.over_tls && protocol.as_deref() != Some(b"h2") {
            return Err(Failure::new(FailureKind::Tls, "the server does not offer HTTP/2"));
        }
        let carried = Arc::new(Carried::default());
        let connecting = client::Builder::new()
            .initial_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .enable_push(false)
            .handshake::<_, Bytes>(Counted { stream, carried: Arc::clone(&carried) })
            .await;
        let (sender, connection) = connecting?;
        // Its streams learn of its end by themselves.
        tokio::spawn(async move { drop(connection.await) });
        let sender = sender.ready().await?;
        // Both sides' settings belong to no request.
        carried.take();
        let connection = Http2Connection { sender, carried };
        *shared = Some(connection.clone());
        Ok(connection)
    }
}

impl Exchange for Http2 {
    type Connection = Http2Connection;

    async fn open(&self) -> Result<Http2Connection, Failure> {
        self.ready().await
    }

    async fn exchange(&self, kept: &mut Option<Http2Connection>) -> Result<Done, Failure> {
        let ready = match kept.take() {
            Some(connection) => connection.ready().await,
            None => None,
        };
        // A server that has had enough of a connection says so before it ends: that is no failure.
        let mut connection = match ready {
            Some(connection) => connection,
            None => self.ready().await?,
        };
        let is_whole = self.body.is_empty();
        let (answer, mut body) = connection.sender.send_request(self.request.clone(), is_whole)?;
        if !is_whole {
            body.send_data(self.body.clone(), true)?;
        }
        let answer = answer.await?;
        let (status, mut body) = (answer.status().as_u16(), answer.into_body());
        while let Some(data) = body.data().await {
            body.flow_control().release_capacity(data?.len())?;
        }
        let (sent, received) = connection.carried.take();
        *kept = Some(connection);
        Ok(Done { sent, received, status: Some(status) })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn a_server_that_has_had_enough_of_a_connection_is_asked_on_another() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let to = listener.local_addr().unwrap().into();
        let connections = Arc::new(AtomicUsize::new(0));
        let seen = Arc::clone(&connections);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                seen.fetch_add(1, Ordering::Relaxed);
                let mut connection = h2::server::handshake(stream).await.unwrap();
                while let Some(Ok((_, mut answer))) = connection.accept().await {
                    answer.send_response(http::Response::new(()), true).unwrap();
                    connection.graceful_shutdown();
                }
            }
        });
        let connector = Connector::new(&to, None, &[], false).await.unwrap();
        let request = http::Request::get("http://a/").body(()).unwrap();
        let exchange = Http2::new(Arc::new(connector), request, Bytes::new(), false);
        let mut kept = None;
        while connections.load(Ordering::Relaxed) < 3 {
            let done = exchange.exchange(&mut kept).await.unwrap();
            assert_eq!(done.status, Some(200));
        }
    }
}
