//! Sends export requests over HTTP/1.1 or gRPC, on a connection that is kept open.

use std::sync::Arc;

use bytes::Bytes;
use http::header::{CONTENT_TYPE, HOST, TE, USER_AGENT};
use http::{Request, Response, request};
use http_body_util::{Full, LengthLimitError};
use tidegate_base::common::time;
use tidegate_http::client::{self, AGENT, Connector, Stream};
use tidegate_net::Resolver;
use tidegate_net::tls::Originator;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::encoding::request_prefix;
use super::plan::{ExportPlan, ExportProtocol};
use super::response::{ExportError, evaluate_grpc, evaluate_http};

/// Applies to the headers and to the body of a response.
const MAX_RESPONSE_BYTES: usize = 256 * 1024;

type TransportError = Box<dyn std::error::Error + Send + Sync>;

/// OTLP does not allow a retry after this error.
#[derive(Debug, thiserror::Error)]
#[error("the collector's response exceeds {} KiB", MAX_RESPONSE_BYTES / 1024)]
struct ResponseTooLarge;

/// The client for the collector.
pub(super) struct Transport {
    resolver: Resolver,
    idle: Option<Connection>,
}

struct Connection {
    plan: Arc<ExportPlan>,
    sender: Sender,
    /// Polls the connection. Dropping it closes the socket, even if the collector has stalled.
    driver: JoinSet<()>,
}

enum Sender {
    Http(client::Sender),
    Grpc(h2::client::SendRequest<Bytes>),
}

impl Transport {
    pub(super) fn new(resolver: Resolver) -> Self {
        Transport { resolver, idle: None }
    }

    /// Sends one export request with the encoded `spans`.
    pub(super) async fn send(
        &mut self,
        plan: &Arc<ExportPlan>,
        spans: &[u8],
    ) -> Result<(), ExportError> {
        let response = timeout(plan.timeout, Box::pin(self.exchange(plan, spans)))
            .await
            .unwrap_or_else(|_| Err(format!("the request to {} timed out", plan.server).into()))
            .map_err(|error| match error.is::<ResponseTooLarge>() {
                true => ExportError::Rejected(error.to_string()),
                false => ExportError::Unavailable(error.to_string(), None),
            })?;
        let result = match plan.protocol {
            ExportProtocol::Http => evaluate_http(&response, time::unix_ms() / 1000),
            ExportProtocol::Grpc => evaluate_grpc(&response),
        };
        // A new connection may reach a healthy instance.
        result.inspect_err(|_| self.idle = None)
    }

    /// Sends `spans` to the collector, and returns its response. The connection is kept for reuse.
    async fn exchange(
        &mut self,
        plan: &Arc<ExportPlan>,
        spans: &[u8],
    ) -> Result<Response<Bytes>, TransportError> {
        // The idle connection is dropped if the settings have changed or it has closed.
        self.idle.take_if(|idle| idle.plan != *plan || idle.driver.try_join_next().is_some());
        let mut connection = match self.idle.take() {
            Some(idle) => idle,
            None => Box::pin(self.connect(plan)).await?,
        };
        let message = [&request_prefix(&plan.resource, spans.len())[..], spans];
        let response = match &mut connection.sender {
            Sender::Http(sender) => post(sender, plan, message).await,
            Sender::Grpc(sender) => call(sender.clone(), plan, message).await,
        };
        let response = response.map_err(|error| -> TransportError {
            match error.is::<ResponseTooLarge>() || error.is::<LengthLimitError>() {
                true => ResponseTooLarge.into(),
                false => format!("no valid response from {}: {error}", plan.server).into(),
            }
        })?;
        self.idle = Some(connection);
        Ok(response)
    }

    async fn connect(&self, plan: &Arc<ExportPlan>) -> Result<Connection, TransportError> {
        let alpn: &[u8] = if plan.protocol == ExportProtocol::Grpc { b"h2" } else { b"http/1.1" };
        let tls = plan.tls.as_ref().map(|tls| Originator::new(tls, &plan.server).offering(&[alpn]));
        let stream = Connector::new(&plan.server, tls.as_ref()).connect(&self.resolver).await?;
        Connection::open(stream, plan).await
    }
}

impl Connection {
    async fn open(stream: Box<dyn Stream>, plan: &Arc<ExportPlan>) -> Result<Self, TransportError> {
        let mut driver = JoinSet::new();
        // An error of the connection also fails its request.
        let sender = match plan.protocol {
            ExportProtocol::Http => {
                let (sender, io) = client::open(stream, Some(MAX_RESPONSE_BYTES)).await?;
                driver.spawn(async { _ = io.await });
                Sender::Http(sender)
            }
            ExportProtocol::Grpc => {
                let mut builder = h2::client::Builder::new();
                builder.enable_push(false).max_header_list_size(MAX_RESPONSE_BYTES as u32);
                let (sender, io) = builder.handshake::<_, Bytes>(stream).await?;
                driver.spawn(async { _ = io.await });
                Sender::Grpc(sender)
            }
        };
        Ok(Connection { plan: Arc::clone(plan), sender, driver })
    }
}

async fn post(
    sender: &mut client::Sender,
    plan: &ExportPlan,
    message: [&[u8]; 2],
) -> Result<Response<Bytes>, TransportError> {
    let head = Request::post(plan.url.path_and_query().map_or("/", |target| target.as_str()))
        .header(HOST, plan.url.authority().map_or("", |authority| authority.as_str()))
        .header(CONTENT_TYPE, "application/x-protobuf");
    let request = build_request(head, plan, Full::from(message.concat()))?;
    sender.ready().await?;
    let (head, body) = sender.send_request(request).await?.into_parts();
    Ok(Response::from_parts(head, client::read_body(body, MAX_RESPONSE_BYTES).await?))
}

/// Makes the gRPC call. The headers of the result include its trailers.
async fn call(
    sender: h2::client::SendRequest<Bytes>,
    plan: &ExportPlan,
    [prefix, spans]: [&[u8]; 2],
) -> Result<Response<Bytes>, TransportError> {
    let head =
        Request::post(&plan.url).header(CONTENT_TYPE, "application/grpc").header(TE, "trailers");
    let mut sender = sender.ready().await?;
    let (response, mut upload) = sender.send_request(build_request(head, plan, ())?, false)?;
    let length = u32::try_from(prefix.len() + spans.len())?.to_be_bytes();
    // A gRPC message starts with a compression flag and its length. `true` ends the stream.
    upload.send_data([&[0][..], &length, prefix, spans].concat().into(), true)?;
    let ((mut head, mut download), mut body) = (response.await?.into_parts(), Vec::new());
    while !download.is_end_stream()
        && let Some(chunk) = download.data().await.transpose()?
    {
        download.flow_control().release_capacity(chunk.len())?;
        body.extend_from_slice(&chunk);
        if body.len() > MAX_RESPONSE_BYTES {
            return Err(ResponseTooLarge.into());
        }
    }
    // A trailers-only response already has its status in the headers.
    if !head.headers.contains_key("grpc-status") {
        head.headers.extend(download.trailers().await?.unwrap_or_default());
    }
    Ok(Response::from_parts(head, body.into()))
}

fn build_request<B>(
    head: request::Builder,
    plan: &ExportPlan,
    body: B,
) -> http::Result<Request<B>> {
    let mut request = head.header(USER_AGENT, AGENT).body(body)?;
    request.headers_mut().extend(plan.headers.clone());
    Ok(request)
}
