//! Many connections that send one request and then stay idle.

use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use bytes::Bytes;
use h2::client::SendRequest;
use rustls::{ClientConnection, StreamOwned};
use tokio::runtime::{Builder, Runtime};

use crate::servers::ServerKind;
use crate::tls::Client;
use crate::{BoxError, http2};

/// An idle connection.
#[expect(dead_code, reason = "held to keep the connection open")]
enum Stream {
    Plain(TcpStream),
    Tls(Box<StreamOwned<ClientConnection, TcpStream>>),
    Http2(SendRequest<Bytes>),
}

/// Connections held open; closed on drop.
pub(crate) struct IdleConnections {
    streams: Vec<Stream>,
    /// Drives the HTTP/2 connections, so that they reply to the proxy's control frames.
    _runtime: Runtime,
}

impl IdleConnections {
    /// Opens `count` connections to a server or proxy, with TLS if `client` is given. Each
    /// completes one request, so the proxy has allocated everything that a working connection
    /// needs.
    pub(crate) fn open(
        address: SocketAddr,
        kind: ServerKind,
        client: Option<&Client>,
        count: usize,
    ) -> Result<IdleConnections, BoxError> {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let http2 = http2::Client::new(address, client);
        let mut streams = Vec::with_capacity(count);
        for index in 0..count {
            let opened = match kind.is_http2() {
                true => runtime.block_on(open_http2(&http2)),
                false => open_tcp(address, kind, client),
            };
            let stream =
                opened.map_err(|error| format!("connection {index} of {count}: {error}"))?;
            streams.push(stream);
        }
        Ok(IdleConnections { streams, _runtime: runtime })
    }

    /// The number of connections.
    pub(crate) fn len(&self) -> usize {
        self.streams.len()
    }
}

async fn open_http2(client: &http2::Client) -> Result<Stream, BoxError> {
    let sender = client.open().await?;
    http2::get(&sender, "/", |_| {}).await?;
    Ok(Stream::Http2(sender))
}

fn open_tcp(
    address: SocketAddr,
    kind: ServerKind,
    client: Option<&Client>,
) -> Result<Stream, BoxError> {
    if let Some(client) = client {
        return Ok(Stream::Tls(Box::new(client.open(address)?.0)));
    }
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(Duration::from_secs(5)))?;
    kind.send_request(&mut stream)?;
    Ok(Stream::Plain(stream))
}
