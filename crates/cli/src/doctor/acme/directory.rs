//! Fetches a CA's directory (RFC 8555, section 7.1.1), and reports which step failed.

use std::time::Duration;

use http_body_util::Full;
use hyper::header::{HOST, USER_AGENT};
use hyper::{Request, Uri};
use serde_json::Value;
use tidegate_acme::IssuerPlan;
use tidegate_base::common::Endpoint;
use tidegate_http::client::{self, AGENT, ConnectError, Connector};
use tidegate_net::Resolver;
use tidegate_net::tls::{OriginatePlan, Originator, Trust};

/// Maximum size of a directory.
const MAX_BODY_BYTES: usize = 256 * 1024;

/// The step that failed, and its error.
#[derive(Debug, thiserror::Error)]
pub(super) enum FetchError {
    #[error("{0}")]
    Network(String),
    #[error("TLS handshake failed: {0}")]
    Tls(String),
    #[error("{0}")]
    Response(String),
}

/// Keeps only the cause, because a finding already names the server.
impl From<ConnectError> for FetchError {
    fn from(error: ConnectError) -> Self {
        match error {
            ConnectError::Resolve(error) => FetchError::Network(error.to_string()),
            ConnectError::Tcp(_, error) => FetchError::Network(error.kind().to_string()),
            ConnectError::Tls(_, error) => FetchError::Tls(error.to_string()),
        }
    }
}

/// Requests the directory of `issuer`. `limit` applies only to the connection attempt.
pub(super) async fn fetch(
    issuer: &IssuerPlan,
    resolver: &Resolver,
    limit: Duration,
) -> Result<Value, FetchError> {
    let uri: Uri = issuer.directory.parse().map_err(response_error)?;
    let server = format!("{}:{}", uri.host().unwrap_or_default(), uri.port_u16().unwrap_or(443));
    let server: Endpoint = server.parse().map_err(response_error)?;

    let trust = issuer.ca.clone().map_or(Trust::System, Trust::Roots);
    let tls =
        Originator::new(&OriginatePlan { trust, server_name: None, certificate: None }, &server);
    let connector = Connector::new(&server, Some(&tls)).concurrent().with_attempt_timeout(limit);
    let stream = connector.connect(resolver).await?;

    let request = Request::get(uri.path_and_query().map_or("/", |target| target.as_str()))
        .header(HOST, uri.authority().map_or("", |authority| authority.as_str()))
        .header(USER_AGENT, AGENT)
        .body(Full::default())
        .map_err(response_error)?;
    let exchange = client::exchange(stream, None, request, |response| async move {
        if !response.status().is_success() {
            return Err(response_error(format!("the server returned {}", response.status())));
        }
        client::read_body(response.into_body(), MAX_BODY_BYTES).await.map_err(response_error)
    });
    let body = Box::pin(exchange).await.map_err(response_error)??;
    let directory = serde_json::from_slice::<Value>(&body).ok();
    let directory = directory.filter(|directory| directory["newOrder"].is_string());
    directory.ok_or_else(|| response_error("the response is not an ACME directory"))
}

fn response_error(error: impl std::fmt::Display) -> FetchError {
    FetchError::Response(error.to_string())
}
