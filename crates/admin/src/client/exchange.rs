//! Sends one request on a new connection.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use http_body_util::Full;
use hyper::body::Bytes;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HOST, HeaderValue};
use hyper::{Method, Request, StatusCode};
use tidegate_base::common::Host;
use tidegate_http::client::{self, ConnectError, Connector, Stream};
use tidegate_net::tls::{HandshakeFault, OriginatePlan, Originator};
use tidegate_net::{ResolveError, Resolver};

use super::{Client, ClientError, ErrorBody};
use crate::node_api::HANDED_OVER;

/// Maximum size of a response body, in bytes.
const MAX_RESPONSE_BYTES: usize = 64 << 20;

impl Client {
    /// Sends a request and returns the status and body of the response. If the node was upgraded
    /// meanwhile, the request is sent again, to the new process.
    pub(super) async fn send(
        &self,
        method: Method,
        path: &str,
        body: Option<&serde_json::Value>,
    ) -> Result<(StatusCode, String), ClientError> {
        let was_upgraded = |text: &str| {
            serde_json::from_str(text).is_ok_and(|ErrorBody { error, .. }| error == HANDED_OVER)
        };
        let send = async {
            loop {
                let (status, text) = self.exchange(method.clone(), path, body).await?;
                if status != StatusCode::CONFLICT || !was_upgraded(&text) {
                    return Ok((status, text));
                }
            }
        };
        tokio::time::timeout(self.timeout, send)
            .await
            .unwrap_or_else(|_| Err(ClientError::TimedOut(self.target.clone(), self.timeout)))
    }

    /// Opens a connection, sends one HTTP/1.1 request, and reads the status and the complete body.
    /// The caller applies the timeout.
    async fn exchange(
        &self,
        method: Method,
        path: &str,
        body: Option<&serde_json::Value>,
    ) -> Result<(StatusCode, String), ClientError> {
        let not_tidegate = |reason: String| ClientError::NotTidegate(self.target.clone(), reason);
        let stream = self.connect().await.map_err(|error| self.explain_connect_error(error))?;
        let request = self.build_request(method, path, body)?;
        let exchange = client::exchange(stream, None, request, |response| async move {
            let status = response.status();
            let body = client::read_body(response.into_body(), MAX_RESPONSE_BYTES).await;
            (status, body.map_err(|error| error.to_string()))
        });
        let (status, body) = exchange.await.map_err(|error| not_tidegate(error.to_string()))?;
        let text = String::from_utf8(body.map_err(not_tidegate)?.into())
            .map_err(|_| not_tidegate("its response is not UTF-8".to_owned()))?;
        Ok((status, text))
    }

    /// Builds a request with the JSON `body` and the bearer token, where present. Fails if the
    /// token is not a valid header value.
    fn build_request(
        &self,
        method: Method,
        path: &str,
        body: Option<&serde_json::Value>,
    ) -> Result<Request<Full<Bytes>>, ClientError> {
        let text = body.map(ToString::to_string).unwrap_or_default();
        let mut request = Request::new(Full::new(Bytes::from(text)));
        if body.is_some() {
            request
                .headers_mut()
                .insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        }
        *request.method_mut() = method;
        // Paths are constants and authorities were parsed, so neither can fail.
        if let Ok(uri) = path.parse() {
            *request.uri_mut() = uri;
        }
        if let Ok(host) = HeaderValue::from_str(&self.target.endpoint.to_string()) {
            request.headers_mut().insert(HOST, host);
        }
        if let Some(token) = &self.token {
            let mut value = HeaderValue::from_str(&format!("Bearer {token}")).map_err(|_| {
                let reason =
                    "the token contains characters that are not valid in an HTTP header".to_owned();
                ClientError::Unauthorized(self.target.clone(), reason)
            })?;
            value.set_sensitive(true);
            request.headers_mut().insert(AUTHORIZATION, value);
        }
        Ok(request)
    }

    async fn connect(&self) -> Result<Box<dyn Stream>, ConnectError> {
        let server = &self.target.endpoint;
        let ips = resolve(&server.host).await?;
        let plan =
            OriginatePlan { trust: self.trust.clone(), server_name: None, certificate: None };
        let tls = self.target.tls.then(|| Originator::new(&plan, server));
        // Only the timeout of the complete request applies.
        let connector = Connector::new(server, tls.as_ref()).with_attempt_timeout(Duration::MAX);
        connector.connect_to(&ips).await
    }

    fn explain_connect_error(&self, error: ConnectError) -> ClientError {
        let target = self.target.clone();
        match error {
            ConnectError::Resolve(error) => ClientError::Resolve(target, error.to_string()),
            ConnectError::Tcp(_, error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                ClientError::NotListening(target)
            }
            ConnectError::Tcp(_, error) => ClientError::Unreachable(target, error),
            ConnectError::Tls(_, HandshakeFault::Protocol(_)) => ClientError::NoTls(target),
            ConnectError::Tls(_, error) => ClientError::Tls(target, error.to_string()),
        }
    }
}

/// Returns the IP addresses of `host`. IP literals and `localhost` need no resolver, so local
/// commands work even with broken DNS settings.
async fn resolve(host: &Host) -> Result<Vec<IpAddr>, ResolveError> {
    match host {
        Host::Ip(ip) => Ok(vec![*ip]),
        // Resolved without a DNS query (RFC 6761).
        Host::Name(name) if &**name == "localhost" => {
            Ok(vec![IpAddr::from(Ipv4Addr::LOCALHOST), IpAddr::from(Ipv6Addr::LOCALHOST)])
        }
        Host::Name(_) => {
            let resolver = Resolver::from_system()?;
            Ok(resolver.resolve(host).await?.addresses)
        }
    }
}
