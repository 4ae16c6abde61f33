//! Backends that speak HTTP/2.

use bytes::Bytes;
use h2::server::{Builder, Connection, SendResponse};
use h2::{Reason, RecvStream, SendStream};
use http::{HeaderMap, Request, Response};
use tidegate_proxy::upstream::BackendProtocol;
use tokio::sync::Notify;
use tokio::task::{JoinHandle, JoinSet};

use crate::proxy::http::*;
use crate::support::wait_until;

mod bodies;
mod connections;
mod grpc_resets;
mod isolation;
mod shutdown;
mod tls;
mod websockets;

const GET: &str = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";

/// A backend that lives as long as this value. Each request is served on a task of its own.
struct H2Backend {
    address: SocketAddr,
    connections: Arc<AtomicUsize>,
    requests: Arc<AtomicUsize>,
    /// Number of open connections.
    open_connections: Arc<AtomicUsize>,
    task: JoinHandle<()>,
}

impl H2Backend {
    async fn start<F, A>(builder: Builder, handler: A) -> H2Backend
    where
        F: Future<Output = ()> + Send + 'static,
        A: Fn(Request<RecvStream>, SendResponse<Bytes>) -> F + Clone + Send + 'static,
    {
        H2Backend::with_close_hook(builder, handler, |_, _| {}).await
    }

    /// Like [`H2Backend::start`], but `close_hook` may close a connection based on its request
    /// count.
    async fn with_close_hook<F, A>(
        builder: Builder,
        handler: A,
        close_hook: fn(&mut Connection<TcpStream, Bytes>, usize),
    ) -> H2Backend
    where
        F: Future<Output = ()> + Send + 'static,
        A: Fn(Request<RecvStream>, SendResponse<Bytes>) -> F + Clone + Send + 'static,
    {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (connections, requests) =
            (Arc::<AtomicUsize>::default(), Arc::<AtomicUsize>::default());
        let counts = (Arc::clone(&connections), Arc::clone(&requests));
        let open_connections = Arc::<AtomicUsize>::default();
        let open_count = Arc::clone(&open_connections);
        let task = tokio::spawn(async move {
            let mut tasks = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                counts.0.fetch_add(1, Ordering::SeqCst);
                let (builder, handler, count) =
                    (builder.clone(), handler.clone(), Arc::clone(&counts.1));
                let open_connections = Arc::clone(&open_count);
                tasks.spawn(async move {
                    open_connections.fetch_add(1, Ordering::SeqCst);
                    let Ok(mut connection) = builder.handshake(stream).await else { return };
                    let mut accepted = 0;
                    while let Some(Ok((request, respond))) = connection.accept().await {
                        count.fetch_add(1, Ordering::SeqCst);
                        tokio::spawn(handler(request, respond));
                        accepted += 1;
                        close_hook(&mut connection, accepted);
                    }
                    open_connections.fetch_sub(1, Ordering::SeqCst);
                });
            }
        });
        H2Backend { address, connections, requests, open_connections, task }
    }

    /// Echoes the request's target, header names, body and trailers.
    async fn echo() -> H2Backend {
        H2Backend::start(Builder::new(), echo).await
    }

    fn connections(&self) -> usize {
        self.connections.load(Ordering::SeqCst)
    }

    fn open_connections(&self) -> usize {
        self.open_connections.load(Ordering::SeqCst)
    }

    fn requests(&self) -> usize {
        self.requests.load(Ordering::SeqCst)
    }
}

impl Drop for H2Backend {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Streams the request's body and trailers back. The response header `asked` holds the request's
/// method and URI, and `fields` lists its header names.
async fn echo(request: Request<RecvStream>, mut respond: SendResponse<Bytes>) {
    let (head, mut body) = request.into_parts();
    let response = Response::builder()
        .header("asked", format!("{} {}", head.method, head.uri))
        .header("fields", header_names(&head.headers));
    let Ok(mut response) = respond.send_response(response.body(()).unwrap(), false) else { return };
    while let Some(data) = body.data().await {
        let Ok(data) = data else { return };
        let _ = body.flow_control().release_capacity(data.len());
        if send_with_flow_control(&mut response, data).await.is_err() {
            return;
        }
    }
    let trailers = body.trailers().await.ok().flatten().unwrap_or_default();
    let _ = response.send_trailers(trailers);
}

/// Responds with `body` and a `Content-Length`.
fn respond_with(respond: &mut SendResponse<Bytes>, body: &'static str) {
    let head = Response::builder().header("content-length", body.len()).body(()).unwrap();
    if let Ok(mut stream) = respond.send_response(head, false) {
        let _ = stream.send_data(Bytes::from_static(body.as_bytes()), false);
        // End with an empty DATA frame, as Go servers do.
        let _ = stream.send_data(Bytes::new(), true);
    }
}

/// Sends `data` as the window of its receiver allows.
async fn send_with_flow_control(
    stream: &mut SendStream<Bytes>,
    mut data: Bytes,
) -> Result<(), h2::Error> {
    while !data.is_empty() {
        stream.reserve_capacity(data.len());
        while stream.capacity() == 0 {
            match std::future::poll_fn(|cx| stream.poll_capacity(cx)).await {
                Some(capacity) => _ = capacity?,
                None => return Err(Reason::CANCEL.into()),
            }
        }
        let available = stream.capacity().min(data.len());
        stream.send_data(data.split_to(available), false)?;
    }
    Ok(())
}

fn header_names(headers: &HeaderMap) -> String {
    let mut names: Vec<_> = headers.keys().map(|name| name.as_str()).collect();
    names.sort_unstable();
    names.join(" ")
}

/// A rule whose backends speak HTTP/2.
fn h2_plan(backends: &[SocketAddr]) -> RuleSpec {
    let mut plan = http_plan(backends);
    plan.pool.protocol = BackendProtocol::Http2;
    plan
}

/// Sends `count` concurrent requests from separate clients and returns the responses.
async fn send_concurrently(proxy: &Proxy, count: usize, request: &'static str) -> Vec<String> {
    let mut clients = JoinSet::new();
    for _ in 0..count {
        let mut client = Client::connect(proxy).await;
        clients.spawn(async move { client.request(request).await });
    }
    clients.join_all().await
}
