//! HTTP/1.1 requests at a steady rate on keep-alive connections.

use std::net::SocketAddr;

use httparse::{EMPTY_HEADER, Response, Status};
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::mpsc::unbounded_channel;
use tokio_rustls::TlsConnector;

use crate::steady::{Steady, Times};
use crate::{Fault, tls};

/// Requests `path`, over TLS if a TLS client is given.
pub(crate) fn ask(
    at: SocketAddr,
    tls: Option<&tls::Client>,
    path: &'static str,
    load: Steady,
) -> Result<Times, Fault> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let plain = async || {
        let socket = TcpStream::connect(at).await?;
        socket.set_nodelay(true)?;
        Ok(socket)
    };
    let Some(client) = tls else { return runtime.block_on(ask_over(plain, path, load)) };
    let connector = TlsConnector::from(client.config(b"http/1.1"));
    let name = ServerName::try_from("localhost")?;
    let sealed = async || Ok(connector.connect(name.clone(), plain().await?).await?);
    runtime.block_on(ask_over(sealed, path, load))
}

/// Sends each request on an idle connection.
async fn ask_over<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
    open: impl AsyncFn() -> Result<S, Fault>,
    path: &'static str,
    load: Steady,
) -> Result<Times, Fault> {
    let (rests, mut at_rest) = unbounded_channel();
    for _ in 0..load.connections {
        let mut connection = open().await?;
        one(&mut connection, path).await?;
        rests.send(connection).map_err(|_| "nobody takes connections")?;
    }
    let ask = |connection: Option<S>| {
        let rests = rests.clone();
        async move {
            let mut connection = connection.ok_or("no connection is left")?;
            one(&mut connection, path).await.map_err(|error| error.to_string())?;
            rests.send(connection).map_err(|error| error.to_string())
        }
    };
    load.run(async || at_rest.recv().await, ask).await
}

/// Sends one request and reads the complete response.
async fn one(
    connection: &mut (impl AsyncRead + AsyncWrite + Unpin),
    path: &str,
) -> Result<(), Fault> {
    let request = format!("GET {path} HTTP/1.1\r\nHost: bench\r\n\r\n");
    connection.write_all(request.as_bytes()).await?;
    let mut answer = Vec::with_capacity(32 << 10);
    loop {
        if connection.read_buf(&mut answer).await? == 0 {
            return Err("an answer was cut off".into());
        }
        let mut fields = [EMPTY_HEADER; 32];
        let mut head = Response::new(&mut fields);
        let Status::Complete(length) = head.parse(&answer)? else { continue };
        let mut fields = head.headers.iter();
        let body = fields.find(|field| field.name.eq_ignore_ascii_case("content-length"));
        let body: usize = std::str::from_utf8(body.ok_or("no Content-Length")?.value)?.parse()?;
        if head.code != Some(200) {
            return Err(format!("answered with {:?}", head.code).into());
        }
        if answer.len() >= length + body {
            return Ok(());
        }
    }
}
