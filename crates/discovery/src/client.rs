//! Authenticated requests to a discovery API. Errors are messages for operators, and never contain
//! text from a response. Redirects are not followed, so the token reaches only the configured server.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{ACCEPT, AUTHORIZATION, HOST, USER_AGENT};
use http::{Request, Response};
use http_body_util::Full;
use hyper::body::Incoming;
use tidegate_config::Url;
use tidegate_config::plan::DiscoveryApi;
use tidegate_config::referenced_files::discovery_token::read_token;
use tidegate_http::client::{self, Connector};
use tidegate_net::Resolver;
use tidegate_net::tls::{CaPurpose, Certificate, OriginatePlan, Originator, Roots, Trust};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::listing::MAX_RESPONSE_BYTES;

/// The time that a request may take in addition to the wait that it specifies.
const TIMEOUT: Duration = Duration::from_secs(15);

/// A server with the credentials that were current when they were loaded.
pub(crate) struct Client {
    resolver: Resolver,
    server: Url,
    tls: Option<Originator>,
    token: Option<String>,
}

impl Client {
    /// Reads the token and the TLS files. They rotate, so callers load a client for each query.
    pub(crate) async fn load(api: &DiscoveryApi, resolver: &Resolver) -> Result<Client, String> {
        let (api, resolver) = (api.clone(), resolver.clone());
        run_blocking(move || {
            let server = api.server.map_or_else(server_from_environment, Ok)?;
            let trust = match api.ca {
                Some(ca) => Trust::Roots(Arc::new(
                    Roots::read_for(ca, CaPurpose::Servers).map_err(|e| e.to_string())?,
                )),
                None => Trust::System,
            };
            let certificate = api.certificate.map(Certificate::read).transpose();
            let certificate = certificate.map_err(|error| error.to_string())?.map(Arc::new);
            let plan = OriginatePlan { trust, server_name: None, certificate };
            let tls = server.tls.then(|| Originator::new(&plan, &server.endpoint));
            let token = api.token_file.as_deref().map(read_token).transpose()?;
            Ok(Client { resolver, server, tls, token })
        })
        .await
    }

    /// Returns a complete response, which the server may delay by `wait`.
    pub(crate) async fn get(
        &self,
        target: &str,
        wait: Duration,
    ) -> Result<Response<Bytes>, String> {
        let read = |response: Response<Incoming>| async move {
            let (head, body) = response.into_parts();
            let body = client::read_document(body, MAX_RESPONSE_BYTES).await;
            body.map(|body| Response::from_parts(head, body))
        };
        self.stream(target, wait, read).await
    }

    /// Passes the response to `read`. The server must end it after `wait`, which reveals a
    /// connection that has stalled silently.
    pub(crate) async fn stream<T, F: Future<Output = Result<T, String>>>(
        &self,
        target: &str,
        wait: Duration,
        read: impl FnOnce(Response<Incoming>) -> F,
    ) -> Result<T, String> {
        let (request, host) = (self.request(target)?, &self.server.host);
        let exchange = async {
            let connector = Connector::new(&self.server.endpoint, self.tls.as_ref());
            let stream =
                connector.connect(&self.resolver).await.map_err(|error| error.to_string())?;
            let result = Box::pin(client::exchange(stream, None, request, read)).await;
            result.map_err(|error| format!("no response from {host}: {error}"))?
        };
        let result = timeout(wait + TIMEOUT, Box::pin(exchange)).await;
        result.map_err(|_| format!("the request to {host} timed out"))?
    }

    fn request(&self, target: &str) -> Result<Request<Full<Bytes>>, String> {
        let mut request = Request::get([self.server.target.trim_end_matches('/'), target].concat())
            .header(HOST, &self.server.host)
            .header(USER_AGENT, client::AGENT)
            .header(ACCEPT, "application/json");
        if let Some(token) = &self.token {
            request = request.header(AUTHORIZATION, format!("Bearer {token}"));
        }
        request.body(Full::default()).map_err(|error| error.to_string())
    }
}

/// Keeps file access and the parsing of large responses away from the health checks' thread.
pub(crate) async fn run_blocking<T: Send + 'static>(
    task: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    spawn_blocking(task).await.map_err(|error| error.to_string())?
}

/// The API server that Kubernetes announces to each pod.
fn server_from_environment() -> Result<Url, String> {
    match ["KUBERNETES_SERVICE_HOST", "KUBERNETES_SERVICE_PORT"].map(std::env::var) {
        [Ok(host), Ok(port)] if host.contains(':') => format!("https://[{host}]:{port}").parse(),
        [Ok(host), Ok(port)] => format!("https://{host}:{port}").parse(),
        _ => Err("this node does not run in a pod (set `discovery.kubernetes.server`)".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn stalled_request_times_out() {
        use tokio::io::AsyncReadExt as _;

        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let server = format!("http://{address}").parse().unwrap();
        let resolver = Resolver::with_nameserver(address);
        let client = Client { resolver, server, tls: None, token: None };
        let stall = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.read_u8().await.unwrap();
            tokio::time::pause();
            stream
        };
        let (result, _stream) = tokio::join!(client.get("/", TIMEOUT), stall);
        assert_eq!(result.unwrap_err(), format!("the request to {address} timed out"));
    }
}
