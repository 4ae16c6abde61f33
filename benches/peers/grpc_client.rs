//! Unary gRPC calls, at a steady rate or at full speed.

use std::time::Instant;

use bytes::Bytes;
use h2::client::SendRequest;
use http::Request;
use tokio::task::JoinSet;

use crate::BoxError;
use crate::http2::Client;
use crate::steady::{Latencies, SteadyLoad};

/// The request and response message: uncompressed, 5 bytes.
const MESSAGE: &str = "\0\0\0\0\u{5}hello";

/// Makes the calls, distributed round-robin over the connections.
pub(crate) fn run_calls(client: &Client, load: SteadyLoad) -> Result<Latencies, BoxError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let mut connections = Vec::new();
        for _ in 0..load.connections {
            let connection = client.open().await?;
            call_once(connection.clone()).await?;
            connections.push(connection);
        }
        let mut round_robin = (0..load.connections).cycle();
        load.run(async || connections[round_robin.next().unwrap_or_default()].clone(), call_once)
            .await
    })
}

/// Makes `count` calls at full speed, with 10 concurrent calls on each of 16 connections. Returns
/// the calls per second.
pub(crate) fn saturate(client: &Client, count: u64) -> Result<f64, BoxError> {
    const CONNECTIONS: u64 = 16;
    const CALLERS: u64 = CONNECTIONS * 10;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let mut connections = Vec::new();
        for _ in 0..CONNECTIONS {
            connections.push(client.open().await?);
        }
        let (start, mut callers) = (Instant::now(), JoinSet::new());
        for (caller, connection) in (0..CALLERS).zip(connections.iter().cycle()) {
            let connection = connection.clone();
            let calls = count / CALLERS + u64::from(caller < count % CALLERS);
            callers.spawn(async move {
                for _ in 0..calls {
                    call_once(connection.clone()).await?;
                }
                Ok::<_, String>(())
            });
        }
        while let Some(result) = callers.join_next().await {
            result??;
        }
        Ok(count as f64 / start.elapsed().as_secs_f64())
    })
}

/// Makes one call and checks the response.
async fn call_once(connection: SendRequest<Bytes>) -> Result<(), String> {
    let exchange = async {
        let request = Request::post("http://bench/bench.Greeter/Greet")
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(())?;
        let (response, mut body) = connection.ready().await?.send_request(request, false)?;
        body.send_data(Bytes::from_static(MESSAGE.as_bytes()), true)?;
        let (head, mut body) = response.await?.into_parts();
        let mut message = Vec::new();
        while let Some(chunk) = body.data().await {
            let chunk = chunk?;
            message.extend_from_slice(&chunk);
            body.flow_control().release_capacity(chunk.len())?;
        }
        let trailers = body.trailers().await?.unwrap_or_default();
        let status = trailers.get("grpc-status").map(|status| status.as_bytes().to_vec());
        Ok::<_, Box<dyn std::error::Error + Send + Sync>>((head, message, status))
    };
    match exchange.await {
        Ok((_, message, Some(status))) if message == MESSAGE.as_bytes() && status == b"0" => Ok(()),
        Ok(other) => Err(format!("unexpected gRPC response: {other:?}")),
        Err(error) => Err(format!("a call failed: {error}")),
    }
}
