//! The service's instances, the mirror and the OTLP collector.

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
use super::{COLLECTOR_PORT, INSTANCE_PORTS, MIRROR_PORT};

/// The servers stop when the result is dropped.
pub(super) fn start(deliveries: &Arc<Mutex<Deliveries>>) -> Runtime {
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_io().build().unwrap();
    for port in INSTANCE_PORTS.into_iter().chain([MIRROR_PORT, COLLECTOR_PORT]) {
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
    }
    Ok(Response::new(port.to_string()))
}
