//! Sends one request on a new connection.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use http_body_util::Full;
use hyper::body::Bytes;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HOST, HeaderValue};
use hyper::{Method, Request, StatusCode};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use super::{Client, ClientError, ErrorBody};
use crate::admin::node_api::HANDED_OVER;
use crate::base::{Endpoint, Host};
use crate::http_client;
use crate::net::Resolver;
use crate::net::tls::{HandshakeFault, OriginatePlan, Originator};

/// Maximum size of a response body, in bytes.
const MAX_RESPONSE_BYTES: usize = 64 << 20;

/// A connection to the node, with or without TLS.
trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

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
        let stream = self.connect().await?;
        let request = self.build_request(method, path, body)?;
        let exchange = http_client::exchange(stream, None, request, |response| async move {
            let status = response.status();
            let body = http_client::read_body(response.into_body(), MAX_RESPONSE_BYTES).await;
            (status, body.map_err(|error| error.to_string()))
        });
        let (status, body) = exchange.await.map_err(|error| not_tidegate(error.to_string()))?;
        let text = String::from_utf8(body.map_err(not_tidegate)?.into())
            .map_err(|_| not_tidegate("its response is not UTF-8".to_owned()))?;
        Ok((status, text))
    }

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

    async fn connect(&self) -> Result<Box<dyn Stream>, ClientError> {
        let stream = self.connect_tcp().await?;
        if !self.target.tls {
            return Ok(Box::new(stream));
        }
        let plan =
            OriginatePlan { trust: self.trust.clone(), server_name: None, certificate: None };
        let handshake = Originator::new(&plan, &self.target.endpoint).connect_plainly(stream).await;
        match handshake {
            Ok(stream) => Ok(Box::new(stream)),
            Err(HandshakeFault::Protocol(_)) => Err(ClientError::NoTls(self.target.clone())),
            Err(error) => Err(ClientError::Tls(self.target.clone(), error.to_string())),
        }
    }

    async fn connect_tcp(&self) -> Result<TcpStream, ClientError> {
        let mut last_error = None;
        for address in self.addresses().await? {
            match TcpStream::connect(address).await {
                Ok(stream) => return Ok(stream),
                Err(error) => last_error = Some(error),
            }
        }
        Err(match last_error {
            Some(error) if error.kind() != io::ErrorKind::ConnectionRefused => {
                ClientError::Unreachable(self.target.clone(), error)
            }
            _ => ClientError::NotListening(self.target.clone()),
        })
    }

    async fn addresses(&self) -> Result<Vec<SocketAddr>, ClientError> {
        let Endpoint { host, port } = &self.target.endpoint;
        let ips = match host {
            Host::Ip(ip) => vec![*ip],
            // Resolved without a DNS query (RFC 6761).
            Host::Name(name) if &**name == "localhost" => {
                vec![IpAddr::from(Ipv4Addr::LOCALHOST), IpAddr::from(Ipv6Addr::LOCALHOST)]
            }
            Host::Name(_) => {
                let to_error = |reason: String| ClientError::Resolve(self.target.clone(), reason);
                let resolver =
                    Resolver::from_system().map_err(|error| to_error(error.to_string()))?;
                let resolved = resolver.resolve(host).await;
                resolved.map_err(|error| to_error(error.to_string()))?.addresses
            }
        };
        Ok(ips.into_iter().map(|ip| SocketAddr::new(ip, *port)).collect())
    }
}
