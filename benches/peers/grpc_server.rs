//! A gRPC echo server.

use std::net::{Ipv4Addr, SocketAddr};

use bytes::Bytes;
use h2::server::SendResponse;
use h2::{RecvStream, server};
use http::{HeaderMap, HeaderValue, Request, Response};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Runtime};

use crate::BoxError;

/// Starts the server on the first `address_count` addresses of `127.0.0.0/8`. It runs until the
/// runtime is dropped. It reads the complete request before responding, because nginx treats an
/// early response as an error.
pub(crate) fn start(port: u16, address_count: usize) -> Result<Runtime, BoxError> {
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    for last_octet in 1..=u8::try_from(address_count)? {
        let address = SocketAddr::from((Ipv4Addr::new(127, 0, 0, last_octet), port));
        let listener = runtime.block_on(TcpListener::bind(address))?;
        runtime.spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                tokio::spawn(serve(socket));
            }
        });
    }
    Ok(runtime)
}

async fn serve(socket: TcpStream) -> Result<(), h2::Error> {
    let _ = socket.set_nodelay(true);
    let mut connection = server::handshake(socket).await?;
    while let Some(call) = connection.accept().await {
        let (request, respond) = call?;
        tokio::spawn(echo_call(request, respond));
    }
    Ok(())
}

/// Echoes one call. The client is responsible for reporting aborted calls.
async fn echo_call(
    request: Request<RecvStream>,
    mut respond: SendResponse<Bytes>,
) -> Result<(), h2::Error> {
    let mut body = request.into_body();
    let mut message = Vec::new();
    while let Some(chunk) = body.data().await {
        let chunk = chunk?;
        message.extend_from_slice(&chunk);
        body.flow_control().release_capacity(chunk.len())?;
    }
    let mut head = Response::new(());
    head.headers_mut().insert("content-type", HeaderValue::from_static("application/grpc"));
    let mut stream = respond.send_response(head, false)?;
    stream.send_data(message.into(), false)?;
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", HeaderValue::from_static("0"));
    stream.send_trailers(trailers)
}
