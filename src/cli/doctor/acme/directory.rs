//! Fetches a CA's directory (RFC 8555, section 7.1.1), and reports which step failed.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::select_ok;
use http_body_util::Full;
use hyper::header::{HOST, USER_AGENT};
use hyper::{Request, Uri};
use serde_json::Value;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::acme::IssuerPlan;
use crate::base::Endpoint;
use crate::http_client;
use crate::net::Resolver;
use crate::net::tls::{OriginatePlan, Originator, Trust};

/// Maximum size of a directory.
const MAX_BODY_BYTES: usize = 256 * 1024;

/// The step that failed, and its error.
pub(super) enum FetchError {
    Network(String),
    Tls(String),
    Response(String),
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
    let stream = connect(&server, resolver, limit).await.map_err(FetchError::Network)?;

    let trust = issuer.ca.clone().map_or(Trust::System, Trust::Roots);
    let tls =
        Originator::new(&OriginatePlan { trust, server_name: None, certificate: None }, &server);
    let stream =
        tls.connect_plainly(stream).await.map_err(|error| FetchError::Tls(error.to_string()))?;

    let request = Request::get(uri.path_and_query().map_or("/", |target| target.as_str()))
        .header(HOST, uri.authority().map_or("", |authority| authority.as_str()))
        .header(USER_AGENT, concat!("tidegate/", env!("CARGO_PKG_VERSION")))
        .body(Full::default())
        .map_err(response_error)?;
    let exchange = http_client::exchange(stream, None, request, |response| async move {
        if !response.status().is_success() {
            return Err(response_error(format!("the server returned {}", response.status())));
        }
        http_client::read_body(response.into_body(), MAX_BODY_BYTES).await.map_err(response_error)
    });
    let body = Box::pin(exchange).await.map_err(response_error)??;
    let directory = serde_json::from_slice::<Value>(&body).ok();
    let directory = directory.filter(|directory| directory["newOrder"].is_string());
    directory.ok_or_else(|| response_error("the response is not an ACME directory"))
}

/// Connects to any address of `server` within `limit`.
pub(super) async fn connect(
    server: &Endpoint,
    resolver: &Resolver,
    limit: Duration,
) -> Result<TcpStream, String> {
    let connect = async {
        let resolved =
            Box::pin(resolver.resolve(&server.host)).await.map_err(|error| error.to_string())?;
        // A successful lookup has at least one address, as `select_ok` requires.
        let addresses = resolved.addresses.into_iter().map(|ip| SocketAddr::new(ip, server.port));
        let attempts = addresses.map(|address| Box::pin(TcpStream::connect(address)));
        select_ok(attempts)
            .await
            .map(|(stream, _)| stream)
            .map_err(|error| error.kind().to_string())
    };
    timeout(limit, connect).await.unwrap_or_else(|_| Err("timed out".to_owned()))
}

fn response_error(error: impl std::fmt::Display) -> FetchError {
    FetchError::Response(error.to_string())
}
