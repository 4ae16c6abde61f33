//! HTTP/1.1 requests at a steady rate on keep-alive connections.

use std::net::SocketAddr;

use httparse::{EMPTY_HEADER, Response, Status};
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::mpsc::unbounded_channel;
use tokio_rustls::TlsConnector;

use crate::steady::{Latencies, SteadyLoad};
use crate::{BoxError, tls};

/// Requests `path`, over TLS if a TLS client is given.
pub(crate) fn run_requests(
    address: SocketAddr,
    tls: Option<&tls::Client>,
    path: &'static str,
    load: SteadyLoad,
) -> Result<Latencies, BoxError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let connect_plain = async || {
        let socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        Ok(socket)
    };
    let Some(client) = tls else { return runtime.block_on(run_on_pool(connect_plain, path, load)) };
    let connector = TlsConnector::from(client.config(b"http/1.1"));
    let name = ServerName::try_from("localhost")?;
    let connect_tls = async || Ok(connector.connect(name.clone(), connect_plain().await?).await?);
    runtime.block_on(run_on_pool(connect_tls, path, load))
}

/// Runs `load` on a pool of `load.connections` keep-alive connections, each warmed up with one
/// unmeasured request. Each request for `path` takes an idle connection and then returns it to the
/// pool. Latencies include the wait for an idle connection.
async fn run_on_pool<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
    connect: impl AsyncFn() -> Result<S, BoxError>,
    path: &'static str,
    load: SteadyLoad,
) -> Result<Latencies, BoxError> {
    let (idle_tx, mut idle_rx) = unbounded_channel();
    for _ in 0..load.connections {
        let mut connection = connect().await?;
        request_once(&mut connection, path).await?;
        idle_tx.send(connection).map_err(|_| "the connection pool is closed")?;
    }
    let send = |connection: Option<S>| {
        let idle_tx = idle_tx.clone();
        async move {
            let mut connection = connection.ok_or("no connection is left")?;
            request_once(&mut connection, path).await.map_err(|error| error.to_string())?;
            idle_tx.send(connection).map_err(|error| error.to_string())
        }
    };
    load.run(async || idle_rx.recv().await, send).await
}

/// Sends one request and reads the complete response.
async fn request_once(
    connection: &mut (impl AsyncRead + AsyncWrite + Unpin),
    path: &str,
) -> Result<(), BoxError> {
    let request = format!("GET {path} HTTP/1.1\r\nHost: bench\r\n\r\n");
    connection.write_all(request.as_bytes()).await?;
    let mut response = Vec::with_capacity(32 << 10);
    loop {
        if connection.read_buf(&mut response).await? == 0 {
            return Err("truncated response".into());
        }
        let mut fields = [EMPTY_HEADER; 32];
        let mut head = Response::new(&mut fields);
        let Status::Complete(head_length) = head.parse(&response)? else { continue };
        let mut fields = head.headers.iter();
        let content_length = fields.find(|field| field.name.eq_ignore_ascii_case("content-length"));
        let body_length: usize =
            std::str::from_utf8(content_length.ok_or("no Content-Length")?.value)?.parse()?;
        if head.code != Some(200) {
            return Err(format!("unexpected status {:?}", head.code).into());
        }
        if response.len() >= head_length + body_length {
            return Ok(());
        }
    }
}
