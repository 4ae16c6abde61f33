//! Sends one message with the headers of the Standard Webhooks specification.

use std::time::Duration;

use aws_lc_rs::hmac;
use base64ct::{Base64, Encoding as _};
use bytes::Bytes;
use http::header::{CONTENT_TYPE, HOST, RETRY_AFTER, USER_AGENT};
use http::{Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::Incoming;
use tidegate_base::common::time;
use tidegate_config::plan::webhook::WebhookPlan;
use tidegate_http::client::{self, AGENT, ConnectError, Connector};
use tidegate_net::Resolver;
use tidegate_net::tls::{HandshakeFault, Originator};
use tokio::time::timeout;

use super::message::Message;

const TIMEOUT: Duration = Duration::from_secs(15);

/// A failed attempt. It quotes neither the URL nor the response, which may repeat the URL.
#[derive(Debug, thiserror::Error)]
pub(super) enum DeliveryError {
    #[error("{0}")]
    NoResponse(String),
    #[error("the receiver responded with {status}")]
    Status { status: StatusCode, retry_after: Duration },
}

impl DeliveryError {
    /// Whether the receiver will never accept this message, which would then block the queue.
    pub(super) fn is_permanent(&self) -> bool {
        match self {
            DeliveryError::Status { status, .. } => {
                matches!(status.as_u16(), 400 | 410 | 413 | 422)
            }
            DeliveryError::NoResponse(_) => false,
        }
    }
}

impl From<ConnectError> for DeliveryError {
    fn from(error: ConnectError) -> Self {
        DeliveryError::NoResponse(match error {
            ConnectError::Resolve(_) => "the DNS lookup of the receiver failed".to_owned(),
            ConnectError::Tcp(_, error) => format!("cannot connect: {error}"),
            ConnectError::Tls(_, error @ HandshakeFault::Untrusted(_)) => {
                format!("TLS handshake failed: {error}; for a private CA, set `tls.ca`")
            }
            ConnectError::Tls(_, error) => format!("TLS handshake failed: {error}"),
        })
    }
}

/// Makes one attempt. A redirect counts as a failure.
pub(super) async fn send(
    webhook: &WebhookPlan,
    resolver: &Resolver,
    id: &str,
    message: &Message,
) -> Result<(), DeliveryError> {
    let request = build_request(webhook, id, message, time::unix_ms() / 1000)
        .map_err(|error| DeliveryError::NoResponse(format!("invalid request: {error}")))?;
    let result = timeout(TIMEOUT, Box::pin(exchange(webhook, resolver, request))).await;
    result.map_err(|_| DeliveryError::NoResponse(format!("no response within {TIMEOUT:?}")))?
}

/// Tests whether the receiver accepts connections, without sending a request.
pub(super) async fn probe(webhook: &WebhookPlan, resolver: &Resolver) -> Result<(), DeliveryError> {
    let server = &webhook.url.endpoint;
    let tls = webhook.tls.as_ref().map(|plan| Originator::new(plan, server));
    let connector = Connector::new(server, tls.as_ref());
    let result = timeout(TIMEOUT, Box::pin(connector.connect(resolver))).await;
    result
        .map_err(|_| DeliveryError::NoResponse(format!("no connection within {TIMEOUT:?}")))??;
    Ok(())
}

/// The value of `webhook-signature`.
pub(super) fn signature(key: &[u8], id: &str, timestamp: u64, body: &str) -> String {
    let key = hmac::Key::new(hmac::HMAC_SHA256, key);
    let tag = hmac::sign(&key, format!("{id}.{timestamp}.{body}").as_bytes());
    format!("v1,{}", Base64::encode_string(tag.as_ref()))
}

fn build_request(
    webhook: &WebhookPlan,
    id: &str,
    message: &Message,
    timestamp: u64,
) -> http::Result<Request<Full<Bytes>>> {
    let body = message.body(webhook.format, webhook.cluster_name.as_deref()).to_string();
    let mut request = Request::post(&webhook.url.target)
        .header(HOST, &webhook.url.host)
        .header(USER_AGENT, AGENT)
        .header(CONTENT_TYPE, "application/json")
        .header("webhook-id", id)
        .header("webhook-timestamp", timestamp);
    if let Some(secret) = &webhook.secret {
        request = request.header("webhook-signature", signature(&secret.key, id, timestamp, &body));
    }
    request.body(Full::new(Bytes::from(body)))
}

async fn exchange(
    webhook: &WebhookPlan,
    resolver: &Resolver,
    request: Request<Full<Bytes>>,
) -> Result<(), DeliveryError> {
    let server = &webhook.url.endpoint;
    let tls = webhook.tls.as_ref().map(|plan| Originator::new(plan, server));
    let stream = Connector::new(server, tls.as_ref()).connect(resolver).await?;
    let result = client::exchange(stream, None, request, check_status).await;
    result.map_err(|error| DeliveryError::NoResponse(format!("no valid response: {error}")))?
}

async fn check_status(response: Response<Incoming>) -> Result<(), DeliveryError> {
    let status = response.status();
    if status.is_success() {
        return Ok(());
    }
    let seconds =
        response.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse().ok());
    Err(DeliveryError::Status { status, retry_after: Duration::from_secs(seconds.unwrap_or(0)) })
}
