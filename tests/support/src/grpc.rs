//! A gRPC client and server built on `tonic`. Messages are raw bytes.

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
pub struct RawCodec;

impl Codec for RawCodec {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = RawCodec;
    type Decoder = RawCodec;

    fn encoder(&mut self) -> RawCodec {
        RawCodec
    }

    fn decoder(&mut self) -> RawCodec {
        RawCodec
    }
}

impl Encoder for RawCodec {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, item: Bytes, dst: &mut EncodeBuf<'_>) -> Result<(), Status> {
        dst.put(item);
        Ok(())
    }
}

impl Decoder for RawCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, src: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(src.copy_to_bytes(src.remaining())))
    }
}

/// A gRPC server with the methods `Echo`, `Join`, `Repeat`, `Fail`, `FailLate` and `Hang`, and a
/// health service.
pub struct Server {
    /// The listening address.
    pub address: SocketAddr,
    /// Number of calls in flight.
    pub in_flight: Arc<AtomicUsize>,
    /// The status reported to health checks.
    pub serving: Arc<AtomicBool>,
}

impl Server {
    /// Starts a server on a free loopback port.
    pub async fn start() -> Server {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let in_flight = Arc::new(AtomicUsize::new(0));
        let call_count = Arc::clone(&in_flight);
        let serving = Arc::new(AtomicBool::new(true));
        let healthy = Arc::clone(&serving);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (call_count, healthy) = (Arc::clone(&call_count), Arc::clone(&healthy));
                let respond = service_fn(move |request: http::Request<Incoming>| {
                    let method = MethodService {
                        name: request.uri().path().trim_start_matches("/test.Echo/").to_owned(),
                        in_flight: Arc::clone(&call_count),
                        healthy: healthy.load(Ordering::SeqCst),
                    };
                    async move {
                        let mut server = tonic::server::Grpc::new(RawCodec);
                        Ok::<_, Infallible>(server.streaming(method, request).await)
                    }
                });
                let server = http2::Builder::new(TokioExecutor::new());
                tokio::spawn(server.serve_connection(TokioIo::new(stream), respond));
            }
        });
        Server { address, in_flight, serving }
    }
}

struct MethodService {
    name: String,
    in_flight: Arc<AtomicUsize>,
    healthy: bool,
}

/// Counts a call as in flight until dropped.
struct InFlightGuard(Arc<AtomicUsize>);

impl Drop for InFlightGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

type ResponseStream = Pin<Box<dyn Stream<Item = Result<Bytes, Status>> + Send>>;
type ResponseFuture =
    Pin<Box<dyn Future<Output = Result<Response<ResponseStream>, Status>> + Send>>;

impl Service<Request<Streaming<Bytes>>> for MethodService {
    type Response = Response<ResponseStream>;
    type Error = Status;
    type Future = ResponseFuture;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    /// Responds to a health check directly. Any other call runs in `handle_call`, and is counted as
    /// in flight.
    fn call(&mut self, request: Request<Streaming<Bytes>>) -> ResponseFuture {
        if self.name == "/grpc.health.v1.Health/Check" {
            // `HealthCheckResponse.status` (tag byte 8): 1 is SERVING, 2 is NOT_SERVING.
            let status = if self.healthy { 1 } else { 2 };
            let responses: ResponseStream =
                Box::pin(tokio_stream::once(Ok(vec![8, status].into())));
            return Box::pin(std::future::ready(Ok(Response::new(responses))));
        }
        self.in_flight.fetch_add(1, Ordering::SeqCst);
        let guard = InFlightGuard(Arc::clone(&self.in_flight));
        Box::pin(handle_call(self.name.clone(), request, guard))
    }
}

/// Runs `method`, and copies request metadata named `x-own*` to the response.
async fn handle_call(
    method: String,
    request: Request<Streaming<Bytes>>,
    guard: InFlightGuard,
) -> Result<Response<ResponseStream>, Status> {
    let (request_metadata, _, mut messages) = request.into_parts();
    let responses: ResponseStream = match &*method {
        // Each message comes back before the next one is sent.
        "Echo" => Box::pin(messages.map(move |message| {
            let _ = &guard;
            message
        })),
        "Join" => {
            let mut joined = Vec::new();
            while let Some(message) = messages.next().await {
                joined.extend_from_slice(&message?);
            }
            Box::pin(tokio_stream::once(Ok(joined.into())))
        }
        "Repeat" => {
            let message = messages.next().await.unwrap()?;
            Box::pin(tokio_stream::iter(vec![Ok(message); 100]))
        }
        "Fail" => return Err(error_status()),
        "FailLate" => {
            let message = messages.next().await.unwrap();
            Box::pin(tokio_stream::iter([message, Err(error_status())]))
        }
        "Hang" => {
            std::future::pending::<()>().await;
            drop(guard);
            Box::pin(messages)
        }
        _ => return Err(Status::unimplemented("no such method")),
    };
    let mut response = Response::new(responses);
    for (name, value) in
        request_metadata.as_ref().iter().filter(|(name, _)| name.as_str().starts_with("x-own"))
    {
        response.metadata_mut().as_mut().append(name.clone(), value.clone());
    }
    Ok(response)
}

/// An error with text that is invalid in a header, details larger than many proxies accept, and
/// metadata names that have a meaning as HTTP headers.
pub fn error_status() -> Status {
    let mut metadata = MetadataMap::new();
    metadata.insert("retry-after", "7".parse().unwrap());
    metadata.insert("location", "there".parse().unwrap());
    metadata.insert_bin("x-trace-bin", MetadataValue::from_bytes(&[0, 1, 254, 255]));
    let details = Bytes::from(vec![7; 12 * 1024]);
    Status::with_details_and_metadata(Code::NotFound, "100 % ☃\n", details, metadata)
}

/// A stream of outgoing messages.
struct MessageStream(mpsc::UnboundedReceiver<Bytes>);

impl Stream for MessageStream {
    type Item = Bytes;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Bytes>> {
        self.0.poll_recv(cx)
    }
}

/// A client of [`Server`].
#[derive(Clone)]
pub struct GrpcClient(tonic::client::Grpc<Channel>);

fn method_path(name: &str) -> PathAndQuery {
    format!("/test.Echo/{name}").parse().unwrap()
}

impl GrpcClient {
    /// Connects without TLS.
    pub async fn connect(address: SocketAddr) -> GrpcClient {
        let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
        let endpoint = endpoint.http2_max_header_list_size(64 * 1024);
        GrpcClient(tonic::client::Grpc::new(endpoint.connect().await.unwrap()))
    }

    /// Calls the unary method `name`.
    pub async fn unary(
        &mut self,
        name: &str,
        request: impl tonic::IntoRequest<Bytes>,
    ) -> Result<Response<Bytes>, Status> {
        self.0.ready().await.unwrap();
        self.0.unary(request.into_request(), method_path(name), RawCodec).await
    }

    /// Streams `messages` to the server and returns their concatenation.
    pub async fn join(&mut self, messages: Vec<Bytes>) -> Result<Bytes, Status> {
        self.0.ready().await.unwrap();
        let messages = Request::new(tokio_stream::iter(messages));
        let response = self.0.client_streaming(messages, method_path("Join"), RawCodec).await;
        response.map(Response::into_inner)
    }

    /// Sends one message and returns all of the server's replies.
    pub async fn repeat(&mut self, message: Bytes) -> Result<Vec<Bytes>, Status> {
        self.0.ready().await.unwrap();
        let response =
            self.0.server_streaming(Request::new(message), method_path("Repeat"), RawCodec).await?;
        response.into_inner().collect().await
    }

    /// Starts a call whose messages are sent one at a time.
    pub async fn start_call(
        &mut self,
        name: &str,
    ) -> (mpsc::UnboundedSender<Bytes>, Result<Response<Streaming<Bytes>>, Status>) {
        self.0.ready().await.unwrap();
        let (sender, receiver) = mpsc::unbounded_channel();
        let response = self
            .0
            .streaming(Request::new(MessageStream(receiver)), method_path(name), RawCodec)
            .await;
        (sender, response)
    }
}
