//! Many connections that send one request and then stay idle.

use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use bytes::Bytes;
use h2::client::SendRequest;
use rustls::{ClientConnection, StreamOwned};
use tokio::runtime::{Builder, Runtime};

use crate::servers::Kind;
use crate::tls::Client;
use crate::{Fault, http2};

/// An idle connection.
#[expect(dead_code, reason = "held, so that it stays open")]
enum Stream {
    Bare(TcpStream),
    Sealed(Box<StreamOwned<ClientConnection, TcpStream>>),
    Http2(SendRequest<Bytes>),
}

/// Connections held open; closed on drop.
pub(crate) struct Crowd {
    streams: Vec<Stream>,
    /// Drives the HTTP/2 connections, so that they reply to the proxy's control frames.
    _runtime: Runtime,
}

impl Crowd {
    /// Opens `count` connections to a server or proxy, with TLS if `client` is given. Each
    /// completes one request, so the proxy has allocated everything that a working connection
    /// needs.
    pub(crate) fn open(
        at: SocketAddr,
        kind: Kind,
        client: Option<&Client>,
        count: usize,
    ) -> Result<Crowd, Fault> {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let http2 = http2::Client::new(at, client);
        let mut streams = Vec::with_capacity(count);
        for nth in 0..count {
            let opened = match kind.is_http2() {
                true => runtime.block_on(open_http2(&http2)),
                false => open_one(at, kind, client),
            };
            let stream = opened.map_err(|error| format!("connection {nth} of {count}: {error}"))?;
            streams.push(stream);
        }
        Ok(Crowd { streams, _runtime: runtime })
    }

    /// The number of connections.
    pub(crate) fn len(&self) -> usize {
        self.streams.len()
    }
}

async fn open_http2(client: &http2::Client) -> Result<Stream, Fault> {
    let requests = client.open().await?;
    http2::get(&requests, "/", |_| {}).await?;
    Ok(Stream::Http2(requests))
}

fn open_one(at: SocketAddr, kind: Kind, client: Option<&Client>) -> Result<Stream, Fault> {
    if let Some(client) = client {
        return Ok(Stream::Sealed(Box::new(client.open(at)?.0)));
    }
    let mut stream = TcpStream::connect(at)?;
    stream.set_read_timeout(Some(Duration::from_secs(5)))?;
    kind.ask(&mut stream)?;
    Ok(Stream::Bare(stream))
}
