//! A gRPC client and server built on `tonic`. Messages are raw bytes.

#![allow(dead_code, reason = "every test binary uses its own part")]

use std::convert::Infallible;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll};

use bytes::{Buf as _, BufMut as _, Bytes};
use http::uri::PathAndQuery;
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder, Streaming};
use tonic::codegen::tokio_stream::{Stream, StreamExt as _};
use tonic::codegen::{Service, tokio_stream};
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Response, Status};

/// A codec that passes messages through unchanged.
#[derive(Clone, Copy)]
pub(crate) struct Raw;

impl Codec for Raw {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Raw;
    type Decoder = Raw;

    fn encoder(&mut self) -> Raw {
        Raw
    }

    fn decoder(&mut self) -> Raw {
        Raw
    }
}

impl Encoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, item: Bytes, to: &mut EncodeBuf<'_>) -> Result<(), Status> {
        to.put(item);
        Ok(())
    }
}

impl Decoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(from.copy_to_bytes(from.remaining())))
    }
}

/// A server whose methods are named by what they do.
pub(crate) struct Server {
    pub(crate) address: SocketAddr,
    /// Number of calls in flight.
    pub(crate) live: Arc<AtomicUsize>,
    /// The status reported to health checks.
    pub(crate) serving: Arc<AtomicBool>,
}

impl Server {
    pub(crate) async fn start() -> Server {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let live = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&live);
        let serving = Arc::new(AtomicBool::new(true));
        let healthy = Arc::clone(&serving);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (count, healthy) = (Arc::clone(&count), Arc::clone(&healthy));
                let respond = service_fn(move |request: http::Request<Incoming>| {
                    let method = Method {
                        name: request.uri().path().trim_start_matches("/test.Echo/").to_owned(),
                        live: Arc::clone(&count),
                        healthy: healthy.load(Ordering::SeqCst),
                    };
                    async move {
                        let mut server = tonic::server::Grpc::new(Raw);
                        Ok::<_, Infallible>(server.streaming(method, request).await)
                    }
                });
                let server = http2::Builder::new(TokioExecutor::new());
                tokio::spawn(server.serve_connection(TokioIo::new(stream), respond));
            }
        });
        Server { address, live, serving }
    }
}

struct Method {
    name: String,
    live: Arc<AtomicUsize>,
    healthy: bool,
}

/// Counts a call as in flight until dropped.
struct Live(Arc<AtomicUsize>);

impl Drop for Live {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

type Answers = Pin<Box<dyn Stream<Item = Result<Bytes, Status>> + Send>>;
type Answering = Pin<Box<dyn Future<Output = Result<Response<Answers>, Status>> + Send>>;

impl Service<Request<Streaming<Bytes>>> for Method {
    type Response = Response<Answers>;
    type Error = Status;
    type Future = Answering;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Streaming<Bytes>>) -> Answering {
        if self.name == "/grpc.health.v1.Health/Check" {
            let status = if self.healthy { 1 } else { 2 };
            let answers: Answers = Box::pin(tokio_stream::once(Ok(vec![8, status].into())));
            return Box::pin(std::future::ready(Ok(Response::new(answers))));
        }
        self.live.fetch_add(1, Ordering::SeqCst);
        let live = Live(Arc::clone(&self.live));
        Box::pin(answer(self.name.clone(), request, live))
    }
}

async fn answer(
    method: String,
    request: Request<Streaming<Bytes>>,
    live: Live,
) -> Result<Response<Answers>, Status> {
    let (asked, _, mut messages) = request.into_parts();
    let answers: Answers = match &*method {
        // Each message comes back before the next one is sent.
        "Echo" => Box::pin(messages.map(move |message| {
            let _ = &live;
            message
        })),
        "Join" => {
            let mut all = Vec::new();
            while let Some(message) = messages.next().await {
                all.extend_from_slice(&message?);
            }
            Box::pin(tokio_stream::once(Ok(all.into())))
        }
        "Repeat" => {
            let message = messages.next().await.unwrap()?;
            Box::pin(tokio_stream::iter(vec![Ok(message); 100]))
        }
        "Fail" => return Err(failure()),
        "FailLate" => {
            let message = messages.next().await.unwrap();
            Box::pin(tokio_stream::iter([message, Err(failure())]))
        }
        "Hang" => {
            std::future::pending::<()>().await;
            drop(live);
            Box::pin(messages)
        }
        _ => return Err(Status::unimplemented("no such method")),
    };
    let mut answer = Response::new(answers);
    for (name, value) in
        asked.as_ref().iter().filter(|(name, _)| name.as_str().starts_with("x-own"))
    {
        answer.metadata_mut().as_mut().append(name.clone(), value.clone());
    }
    Ok(answer)
}

/// An error with text that is invalid in a header, details larger than many proxies accept, and
/// metadata names that have a meaning as HTTP headers.
pub(crate) fn failure() -> Status {
    let mut metadata = MetadataMap::new();
    metadata.insert("retry-after", "7".parse().unwrap());
    metadata.insert("location", "there".parse().unwrap());
    metadata.insert_bin("x-trace-bin", MetadataValue::from_bytes(&[0, 1, 254, 255]));
    let details = Bytes::from(vec![7; 12 * 1024]);
    Status::with_details_and_metadata(Code::NotFound, "100 % ☃\n", details, metadata)
}

/// A stream of outgoing messages.
struct Messages(mpsc::UnboundedReceiver<Bytes>);

impl Stream for Messages {
    type Item = Bytes;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Bytes>> {
        self.0.poll_recv(cx)
    }
}

#[derive(Clone)]
pub(crate) struct GrpcClient(tonic::client::Grpc<Channel>);

fn method(name: &str) -> PathAndQuery {
    format!("/test.Echo/{name}").parse().unwrap()
}

impl GrpcClient {
    pub(crate) async fn of(address: SocketAddr) -> GrpcClient {
        let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
        let endpoint = endpoint.http2_max_header_list_size(64 * 1024);
        GrpcClient(tonic::client::Grpc::new(endpoint.connect().await.unwrap()))
    }

    pub(crate) async fn unary(
        &mut self,
        name: &str,
        request: impl tonic::IntoRequest<Bytes>,
    ) -> Result<Response<Bytes>, Status> {
        self.0.ready().await.unwrap();
        self.0.unary(request.into_request(), method(name), Raw).await
    }

    pub(crate) async fn join(&mut self, messages: Vec<Bytes>) -> Result<Bytes, Status> {
        self.0.ready().await.unwrap();
        let messages = Request::new(tokio_stream::iter(messages));
        let answer = self.0.client_streaming(messages, method("Join"), Raw).await;
        answer.map(Response::into_inner)
    }

    /// Sends one message and returns all of the server's replies.
    pub(crate) async fn repeat(&mut self, message: Bytes) -> Result<Vec<Bytes>, Status> {
        self.0.ready().await.unwrap();
        let answer = self.0.server_streaming(Request::new(message), method("Repeat"), Raw).await?;
        answer.into_inner().collect().await
    }

    /// Starts a call whose messages are sent one at a time.
    pub(crate) async fn begin(
        &mut self,
        name: &str,
    ) -> (mpsc::UnboundedSender<Bytes>, Result<Response<Streaming<Bytes>>, Status>) {
        self.0.ready().await.unwrap();
        let (sender, receiver) = mpsc::unbounded_channel();
        let answer = self.0.streaming(Request::new(Messages(receiver)), method(name), Raw).await;
        (sender, answer)
    }
}
