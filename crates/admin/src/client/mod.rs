//! The admin API client that the CLI uses.

mod error;
mod exchange;
mod shared_config;
mod target;

use std::net::IpAddr;
use std::time::Duration;

use hyper::{Method, StatusCode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tidegate_net::tls::Trust;

pub use self::error::ClientError;
pub use self::target::{DEFAULT_URL, Target, TargetError};
use crate::api::commands::CommandKind;
use crate::api::connections::{ConnectionFilter, KillResult};
use crate::api::key_usage::{KeyAction, KeyRequest, KeyUsage};
use crate::api::purge::{PurgeRequest, PurgeResult};
use crate::api_types::{ConfigStatus, NodeResponse, NodeResponses, Upgraded};
use crate::operations::{
    Done, GetStatus, KillConnections, Leave, Operation, PurgeCache, Reload, ResetLimitKey,
    ShowLimitKey, Upgrade,
};

/// Default timeout for a complete response.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout of the check for a node at an address.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Default timeout of a reload.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(60);
/// Time for the handover and the response, after the new process of an upgrade is ready.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(45);
/// The polling interval while waiting for a reload to finish.
const RELOAD_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A client of one node.
#[derive(Clone, Debug)]
pub struct Client {
    target: Target,
    token: Option<String>,
    /// The only address of `target` that may receive the token, if the token is a generated one.
    pinned_ip: Option<IpAddr>,
    /// The trust anchors for the node's certificate, if it uses TLS.
    trust: Trust,
    timeout: Duration,
}

#[derive(Deserialize)]
struct ErrorBody {
    error: String,
    #[serde(default)]
    last_of: Vec<String>,
}

#[derive(Deserialize)]
struct ReadinessResponse {
    reasons: Vec<String>,
}

#[derive(Deserialize)]
struct SessionResponse {
    sign_in_code: Option<String>,
}

impl Client {
    /// A client of the node at `target`, with the token if there is one. Without a valid token, the
    /// client uses the [token that a local node has generated](Client::local_token).
    pub fn new(target: Target, token: Option<String>) -> Self {
        Client { target, token, pinned_ip: None, trust: Trust::System, timeout: DEFAULT_TIMEOUT }
    }

    /// Verifies the node's certificate with `trust` instead of the system CAs.
    pub fn with_trust(self, trust: Trust) -> Self {
        Client { trust, ..self }
    }

    /// Sets the timeout for a complete response. The default is 5 s.
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Client { timeout, ..self }
    }

    /// Removes the token that the client was given.
    pub fn without_token(self) -> Self {
        Client { token: None, ..self }
    }

    /// The node's URL.
    pub fn target(&self) -> &Target {
        &self.target
    }

    /// Whether the client was given a token.
    pub fn has_token(&self) -> bool {
        self.token.is_some()
    }

    /// Runs an operation that needs no parameters.
    ///
    /// # Errors
    /// The request failed or was rejected.
    pub async fn call<O: Operation>(&self) -> Result<O::Response, ClientError> {
        Ok(self.call_with::<O>("", &()).await?.1)
    }

    /// Runs an operation, and returns the raw JSON and its parsed form. `query` is empty or starts
    /// with `?`. `body` is sent only if the operation has one.
    ///
    /// # Errors
    /// The request failed or was rejected.
    pub async fn call_with<O: Operation>(
        &self,
        query: &str,
        body: &impl Serialize,
    ) -> Result<(String, O::Response), ClientError> {
        let spec = O::ID.spec();
        let (path, body) = (format!("{}{query}", spec.path), spec.body.map(|_| json!(body)));
        let (status, text) = self.send(spec.method(), &path, body.as_ref()).await?;
        self.expect_status(spec.status, status, &text)?;
        self.parse(text)
    }

    /// Sends `GET path` and returns the raw JSON and its parsed form.
    ///
    /// # Errors
    /// The request failed or was rejected.
    pub async fn get_json<T: DeserializeOwned>(
        &self,
        path: &str,
    ) -> Result<(String, T), ClientError> {
        self.parse(self.get_text(path).await?)
    }

    /// Sends `GET path` and returns the response body.
    ///
    /// # Errors
    /// The request failed or was rejected.
    pub async fn get_text(&self, path: &str) -> Result<String, ClientError> {
        let (status, body) = self.send(Method::GET, path, None).await?;
        self.expect_status(StatusCode::OK, status, &body)?;
        Ok(body)
    }

    /// Checks that the node is ready.
    ///
    /// # Errors
    /// The node is unreachable or not ready.
    pub async fn check_ready(&self) -> Result<(), ClientError> {
        let (status, body) = self.get_readiness().await?;
        if status == StatusCode::SERVICE_UNAVAILABLE
            && let Ok(readiness) = serde_json::from_str::<ReadinessResponse>(&body)
        {
            return Err(ClientError::NotReady(self.target.clone(), readiness.reasons.join("; ")));
        }
        self.expect_status(StatusCode::OK, status, &body)
    }

    /// Checks, without sending the token, whether a node may run at the URL. A listener that stays
    /// silent or closes the connection passes, because it may be an overloaded node.
    ///
    /// # Errors
    /// The connection fails, or the response does not report a node's readiness.
    pub async fn probe(&self) -> Result<(), ClientError> {
        let client = self.clone().with_timeout(PROBE_TIMEOUT);
        match client.get_readiness().await {
            Ok((_, body)) => self.parse::<ReadinessResponse>(body).map(|_| ()),
            Err(error @ (ClientError::NotListening(_) | ClientError::Unreachable(..))) => {
                Err(error)
            }
            Err(_) => Ok(()),
        }
    }

    /// Returns a link that signs a browser in to the dashboard, once. For a node that issues no such
    /// links, it returns the dashboard's plain URL.
    ///
    /// # Errors
    /// The request failed or was rejected.
    pub async fn sign_in_link(&self) -> Result<String, ClientError> {
        let (status, body) = self.send(Method::POST, "/api/v1/session?link=true", None).await?;
        self.expect_status(StatusCode::OK, status, &body)?;
        Ok(match self.parse::<SessionResponse>(body)?.1.sign_in_code {
            Some(code) => format!("{}/#sign-in={code}", self.target),
            None => format!("{}/", self.target),
        })
    }

    /// Requests a reload and waits for it. The returned status contains the errors if the file was
    /// rejected. Unless the reload `is_explicit`, the node waits for files that are being written, and
    /// keeps the entries of emptied lists.
    ///
    /// # Errors
    /// The request failed, or the reload did not finish within 60 s.
    pub async fn reload(&self, is_explicit: bool) -> Result<ConfigStatus, ClientError> {
        let query = if is_explicit { "" } else { "?explicit=false" };
        let reload = self.call_with::<Reload>(query, &()).await?.1.reload;
        let wait_for_result = async {
            loop {
                let status = self.call::<GetStatus>().await?;
                if status.config.reloads >= reload {
                    return Ok(status.config.as_of_reload(reload));
                }
                tokio::time::sleep(RELOAD_POLL_INTERVAL).await;
            }
        };
        // A reload can be slow, because it waits for the first health checks of new backends.
        tokio::time::timeout(RELOAD_TIMEOUT, wait_for_result)
            .await
            .unwrap_or_else(|_| Err(ClientError::TimedOut(self.target.clone(), RELOAD_TIMEOUT)))
    }

    /// Replaces the node's binary, and waits for the result. The new process must be ready within
    /// `timeout`.
    ///
    /// # Errors
    /// The request or the upgrade failed.
    pub async fn upgrade(&self, timeout: Duration) -> Result<Upgraded, ClientError> {
        let query = format!("?timeout={}ms", timeout.as_millis());
        let client = self.clone().with_timeout(timeout + HANDOVER_TIMEOUT);
        Ok(client.call_with::<Upgrade>(&query, &()).await?.1)
    }

    /// Makes the node leave its cluster and stop.
    ///
    /// # Errors
    /// The request failed or was rejected.
    pub async fn leave(&self) -> Result<(), ClientError> {
        self.call::<Leave>().await.map(|_| ())
    }

    /// Sends a command and returns the node's description of its effect.
    ///
    /// # Errors
    /// The request failed or the command was rejected.
    pub async fn run_command(
        &self,
        kind: CommandKind,
        body: &serde_json::Value,
    ) -> Result<String, ClientError> {
        let (status, text) = self.send(Method::POST, kind.path(), Some(body)).await?;
        self.expect_status(StatusCode::OK, status, &text)?;
        Ok(self.parse::<Done>(text)?.1.done)
    }

    /// Closes the connections that match `filter`, on this node or on all nodes.
    ///
    /// # Errors
    /// The request failed or was rejected.
    pub async fn kill_connections(
        &self,
        filter: &ConnectionFilter,
        all_nodes: bool,
    ) -> Result<NodeResponses<KillResult>, ClientError> {
        let query = if all_nodes { "?nodes=all" } else { "" };
        let (text, _) = self.call_with::<KillConnections>(query, filter).await?;
        if all_nodes {
            return Ok(self.parse(text)?.1);
        }
        // Wrap the single node's result, so that callers handle only one response type.
        let local = NodeResponse { node: String::new(), answer: self.parse(text)?.1 };
        Ok(NodeResponses { nodes: vec![local], missing: Vec::new() })
    }

    /// Purges the caches of all nodes. Returns the raw JSON of the confirmations and its parsed form.
    ///
    /// # Errors
    /// The request failed or was rejected.
    pub async fn purge(
        &self,
        request: &PurgeRequest,
    ) -> Result<(String, NodeResponses<PurgeResult>), ClientError> {
        self.call_with::<PurgeCache>("", request).await
    }

    /// Shows or resets the usage of a rate limit key. Returns the response as JSON and parsed.
    ///
    /// # Errors
    /// The node is unreachable or rejects the request.
    pub async fn key_usage(
        &self,
        request: &KeyRequest,
        action: KeyAction,
    ) -> Result<(String, KeyUsage), ClientError> {
        match action {
            KeyAction::Show => self.call_with::<ShowLimitKey>("", request).await,
            KeyAction::Reset => self.call_with::<ResetLimitKey>("", request).await,
        }
    }

    fn parse<T: DeserializeOwned>(&self, text: String) -> Result<(String, T), ClientError> {
        let parsed = serde_json::from_str(&text)
            .map_err(|error| ClientError::NotTidegate(self.target.clone(), error.to_string()))?;
        Ok((text, parsed))
    }

    /// Converts a response with an unexpected status to an error, using the node's JSON error body.
    fn expect_status(
        &self,
        expected: StatusCode,
        actual: StatusCode,
        body: &str,
    ) -> Result<(), ClientError> {
        if actual == expected {
            return Ok(());
        }
        let target = self.target.clone();
        Err(match serde_json::from_str::<ErrorBody>(body) {
            Ok(body) if actual == StatusCode::UNAUTHORIZED => {
                ClientError::Unauthorized(target, body.error)
            }
            Ok(body) if !body.last_of.is_empty() => {
                ClientError::LastUsableBackend(target, body.last_of)
            }
            Ok(body) => ClientError::Rejected(target, body.error),
            Err(_) => ClientError::NotTidegate(target, format!("it returned {actual}")),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::Ordering;

    use tidegate_base::common::drain::{DrainSignal, drain_signal};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::super::api::commands::Command;
    use super::super::api_types::Members;
    use super::super::fake::FakeNode;
    use super::super::server::{InitialToken, ServerPlan, serve};
    use super::*;

    fn plaintext_target(listener: &TcpListener) -> Target {
        Target { endpoint: listener.local_addr().unwrap().into(), tls: false }
    }

    async fn start_fake_node(
        fake: FakeNode,
        token: Option<&str>,
    ) -> (Arc<FakeNode>, Target, DrainSignal) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let target = plaintext_target(&listener);
        let fake = Arc::new(fake);
        let (signal, drain) = drain_signal();
        let plan = ServerPlan::new(match token {
            Some(token) => InitialToken::File(Some(token.to_owned())),
            None => InitialToken::Generated(crate::generate_token()),
        });
        tokio::spawn(serve(plan, listener, Arc::clone(&fake) as _, drain));
        (fake, target, signal)
    }

    /// A server that sends `bytes` on every connection and closes it.
    async fn serve_bytes(bytes: &'static [u8]) -> Target {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let target = plaintext_target(&listener);
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut head = [0; 1024];
                let _ = stream.read(&mut head).await;
                let _ = stream.write_all(bytes).await;
            }
        });
        target
    }

    #[tokio::test]
    async fn https_to_plaintext_listener_suggests_http_url() {
        let (_fake, http_target, _signal) = start_fake_node(FakeNode::sample(), None).await;
        let target = Target { tls: true, ..http_target.clone() };
        let error = Client::new(target.clone(), None).check_ready().await.unwrap_err();
        assert_eq!(error.to_string(), format!("{target} does not use TLS: use {http_target}"));
    }

    #[tokio::test]
    async fn get_json_returns_raw_and_parsed_body() {
        let (fake, target, _signal) = start_fake_node(FakeNode::sample(), Some("t")).await;
        let client = Client::new(target, Some("t".into()));
        let (text, members) = client.get_json::<Members>("/api/v1/members").await.unwrap();
        assert_eq!(members, fake.members);
        assert_eq!(text, serde_json::to_string(&fake.members).unwrap() + "\n");
    }

    #[tokio::test]
    async fn sends_readiness_and_leave_requests() {
        let (fake, target, _signal) = start_fake_node(FakeNode::sample(), None).await;
        let client = Client::new(target, None);
        client.check_ready().await.unwrap();
        client.leave().await.unwrap();
        assert_eq!(fake.leave_calls.load(Ordering::Relaxed), 1);
    }

    #[tokio::test]
    async fn generated_token_replaces_a_missing_or_outdated_one() {
        let (fake, target, _signal) = start_fake_node(FakeNode::sample(), None).await;
        let by_name = format!("localhost:{}", target.endpoint.port).parse().unwrap();
        Client::new(by_name, None).leave().await.unwrap();
        Client::new(target, Some("outdated".into())).leave().await.unwrap();
        assert_eq!(fake.leave_calls.load(Ordering::Relaxed), 2);
    }

    #[tokio::test]
    async fn token_from_a_file_is_not_offered() {
        let (_fake, target, _signal) = start_fake_node(FakeNode::sample(), Some("t")).await;
        assert_eq!(Client::new(target, None).local_token().await, None);
    }

    #[tokio::test]
    async fn server_that_repeats_the_socket_id_of_a_node_gets_no_token() {
        let (_fake, target, _signal) = start_fake_node(FakeNode::sample(), None).await;
        let node = Client::new(target, None);
        assert!(node.local_token().await.is_some());
        let body = node.get_text("/livez").await.unwrap();
        let copy = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        let other = Client::new(serve_bytes(copy.leak().as_bytes()).await, None);
        assert_eq!(other.get_text("/livez").await.unwrap(), body);
        assert_eq!(other.local_token().await, None);
    }

    #[tokio::test]
    async fn commands_send_token_and_report_rejections() {
        let (fake, target, _signal) = start_fake_node(FakeNode::sample(), Some("t")).await;
        let body = serde_json::json!({ "client": "203.0.113.7", "for": "10m", "cut": true });
        let error = Client::new(target.clone(), None)
            .run_command(CommandKind::Ban, &body)
            .await
            .unwrap_err();
        assert!(matches!(error, ClientError::Unauthorized(..)), "{error}");
        let client = Client::new(target, Some("t".into()));
        assert_eq!(client.run_command(CommandKind::Ban, &body).await.unwrap(), "done");
        let (client_net, duration) = ("203.0.113.7/32".parse().unwrap(), Duration::from_secs(600));
        let expected =
            Command::Ban { client: client_net, duration: Some(duration), close_connections: true };
        assert_eq!(fake.commands.lock()[..], [expected]);
        let error = client.run_command(CommandKind::Drain, &body).await.unwrap_err().to_string();
        assert!(error.contains("unknown field `client`"), "{error}");
    }

    #[tokio::test]
    async fn errors_describe_the_failure() {
        let message = |error: ClientError| error.to_string();
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let closed_port = Target { endpoint: listener.local_addr().unwrap().into(), tls: false };
        drop(listener);
        let error = Client::new(closed_port, None).check_ready().await.unwrap_err();
        assert!(message(error).contains("start one with `tidegate run`"));

        let unready = FakeNode { not_ready: vec!["draining".into()], ..FakeNode::sample() };
        let (_fake, target, _signal) = start_fake_node(unready, Some("t")).await;
        let client = Client::new(target, None);
        assert!(
            message(client.check_ready().await.unwrap_err()).ends_with("is not ready: draining")
        );
        let error = client.get_json::<Members>("/api/v1/members").await.unwrap_err();
        assert!(message(error).contains("--token-file"));
        let error = client.leave().await.unwrap_err();
        assert!(matches!(error, ClientError::Unauthorized(..)));

        for bytes in [
            &b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nhi"[..],
            b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n",
            b"HTTP/1.1 200 OK\r\nContent-Length: 900\r\n\r\n{",
            b"SSH-2.0-OpenSSH\r\n",
            b"",
        ] {
            let client = Client::new(serve_bytes(bytes).await, None);
            let error = client.get_json::<Members>("/api/v1/members").await.unwrap_err();
            assert!(matches!(error, ClientError::NotTidegate(..)), "{bytes:?}: {error}");
        }

        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let target = plaintext_target(&silent);
        let client = Client::new(target, None).with_timeout(Duration::from_millis(100));
        assert!(
            message(client.check_ready().await.unwrap_err())
                .contains("did not respond within 100ms")
        );
    }
}
