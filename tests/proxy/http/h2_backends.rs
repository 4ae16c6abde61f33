//! Backends that speak HTTP/2.

use bytes::Bytes;
use h2::server::{Builder, Connection, SendResponse};
use h2::{Reason, RecvStream, SendStream};
use http::{HeaderMap, Request, Response};
use tidegate::upstream::BackendProtocol;
use tokio::sync::Notify;
use tokio::task::{JoinHandle, JoinSet};

use super::*;
use crate::support::until;

mod bodies;
mod connections;
mod ending;
mod tls;
mod websockets;

const GET: &str = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";

/// A backend that lives as long as this value. Each request is served on a task of its own.
struct H2Backend {
    address: SocketAddr,
    connections: Arc<AtomicUsize>,
    requests: Arc<AtomicUsize>,
    /// Number of open connections.
    live: Arc<AtomicUsize>,
    task: JoinHandle<()>,
}

impl H2Backend {
    async fn start<F, A>(builder: Builder, answer: A) -> H2Backend
    where
        F: Future<Output = ()> + Send + 'static,
        A: Fn(Request<RecvStream>, SendResponse<Bytes>) -> F + Clone + Send + 'static,
    {
        H2Backend::ending(builder, answer, |_, _| {}).await
    }

    /// Like [`H2Backend::start`], but `end` may close a connection based on its request count.
    async fn ending<F, A>(
        builder: Builder,
        answer: A,
        end: fn(&mut Connection<TcpStream, Bytes>, usize),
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
        let live = Arc::<AtomicUsize>::default();
        let count_live = Arc::clone(&live);
        let task = tokio::spawn(async move {
            let mut tasks = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                counts.0.fetch_add(1, Ordering::SeqCst);
                let (builder, answer, count) =
                    (builder.clone(), answer.clone(), Arc::clone(&counts.1));
                let live = Arc::clone(&count_live);
                tasks.spawn(async move {
                    live.fetch_add(1, Ordering::SeqCst);
                    let Ok(mut connection) = builder.handshake(stream).await else { return };
                    let mut taken = 0;
                    while let Some(Ok((request, reply))) = connection.accept().await {
                        count.fetch_add(1, Ordering::SeqCst);
                        tokio::spawn(answer(request, reply));
                        taken += 1;
                        end(&mut connection, taken);
                    }
                    live.fetch_sub(1, Ordering::SeqCst);
                });
            }
        });
        H2Backend { address, connections, requests, live, task }
    }

    /// Echoes the request's target, header names, body and trailers.
    async fn echo() -> H2Backend {
        H2Backend::start(Builder::new(), echo).await
    }

    fn connections(&self) -> usize {
        self.connections.load(Ordering::SeqCst)
    }

    fn live(&self) -> usize {
        self.live.load(Ordering::SeqCst)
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

async fn echo(request: Request<RecvStream>, mut reply: SendResponse<Bytes>) {
    let (head, mut body) = request.into_parts();
    let answer = Response::builder()
        .header("asked", format!("{} {}", head.method, head.uri))
        .header("fields", names(&head.headers));
    let Ok(mut answer) = reply.send_response(answer.body(()).unwrap(), false) else { return };
    while let Some(data) = body.data().await {
        let Ok(data) = data else { return };
        let _ = body.flow_control().release_capacity(data.len());
        if send(&mut answer, data).await.is_err() {
            return;
        }
    }
    let trailers = body.trailers().await.ok().flatten().unwrap_or_default();
    let _ = answer.send_trailers(trailers);
}

/// Responds with `body` and a `Content-Length`.
fn answer_with(reply: &mut SendResponse<Bytes>, body: &'static str) {
    let head = Response::builder().header("content-length", body.len()).body(()).unwrap();
    if let Ok(mut stream) = reply.send_response(head, false) {
        let _ = stream.send_data(Bytes::from_static(body.as_bytes()), false);
        // End with an empty DATA frame, as Go servers do.
        let _ = stream.send_data(Bytes::new(), true);
    }
}

/// Sends `data` as the window of its receiver allows.
async fn send(stream: &mut SendStream<Bytes>, mut data: Bytes) -> Result<(), h2::Error> {
    while !data.is_empty() {
        stream.reserve_capacity(data.len());
        while stream.capacity() == 0 {
            match std::future::poll_fn(|cx| stream.poll_capacity(cx)).await {
                Some(more) => _ = more?,
                None => return Err(Reason::CANCEL.into()),
            }
        }
        let room = stream.capacity().min(data.len());
        stream.send_data(data.split_to(room), false)?;
    }
    Ok(())
}

fn names(fields: &HeaderMap) -> String {
    let mut names: Vec<_> = fields.keys().map(|name| name.as_str()).collect();
    names.sort_unstable();
    names.join(" ")
}

/// A rule whose backends speak HTTP/2.
fn h2_plan(backends: &[SocketAddr]) -> RulePlan {
    let mut plan = http_plan(backends);
    plan.pool.protocol = BackendProtocol::Http2;
    plan
}

/// Sends `count` concurrent requests from separate clients and returns the responses.
async fn all_at_once(proxy: &Proxy, count: usize, request: &'static str) -> Vec<String> {
    let mut clients = JoinSet::new();
    for _ in 0..count {
        let mut client = Client::of(proxy).await;
        clients.spawn(async move { client.ask(request).await });
    }
    clients.join_all().await
}
