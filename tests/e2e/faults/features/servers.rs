//! The service's instances, the standby backends, the mirror, the OTLP collector and the webhook.

use std::sync::Arc;

use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Runtime};

use super::record::{Deliveries, Sink};
use super::{COLLECTOR_PORT, INSTANCE_PORTS, MIRROR_PORT, STANDBY_PORTS, WEBHOOK_PORT};

/// The servers stop when the result is dropped.
pub(super) fn start(deliveries: &Arc<Mutex<Deliveries>>) -> Runtime {
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_io().build().unwrap();
    let receivers = [MIRROR_PORT, COLLECTOR_PORT, WEBHOOK_PORT];
    for port in INSTANCE_PORTS.into_iter().chain(STANDBY_PORTS).chain(receivers) {
        let listener = runtime.block_on(TcpListener::bind(("0.0.0.0", port))).unwrap();
        runtime.spawn(serve(listener, port, Arc::clone(deliveries)));
    }
    runtime
}

async fn serve(listener: TcpListener, port: u16, deliveries: Arc<Mutex<Deliveries>>) {
    while let Ok((stream, _)) = listener.accept().await {
        let deliveries = Arc::clone(&deliveries);
        let service = service_fn(move |request| respond(request, port, Arc::clone(&deliveries)));
        tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
    }
}

/// The collector acknowledges an export, and the other servers return their port.
async fn respond(
    request: Request<Incoming>,
    port: u16,
    deliveries: Arc<Mutex<Deliveries>>,
) -> hyper::Result<Response<String>> {
    if port == COLLECTOR_PORT {
        // Protobuf stores strings verbatim, so the spans need no decoding.
        let spans = request.into_body().collect().await?.to_bytes();
        deliveries.lock().record(Sink::Collector, &String::from_utf8_lossy(&spans));
        let response = Response::builder().header("content-type", "application/x-protobuf");
        return Ok(response.body(String::new()).unwrap());
    }
    if port == MIRROR_PORT {
        deliveries.lock().record(Sink::Mirror, &format!("{request:?}"));
    } else if port == WEBHOOK_PORT {
        let id = request.headers()["webhook-id"].to_str().unwrap().to_owned();
        let body = request.into_body().collect().await?.to_bytes();
        deliveries.lock().record_message(id, serde_json::from_slice(&body).unwrap());
    }
    Ok(Response::new(port.to_string()))
}
