//! An HTTPS proxy in front of Pebble. It records the requests, injects failures, and adds the
//! renewal information and profiles that Pebble 2.4 lacks.

use std::error::Error;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use base64ct::{Base64UrlUnpadded, Encoding as _};
use bytes::Bytes;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1::SendRequest;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use rustls::{ClientConfig, ServerConfig};
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio_rustls::{TlsAcceptor, TlsConnector};

pub(crate) const NEW_ACCOUNT: &str = "/sign-me-up";
pub(crate) const NEW_ORDER: &str = "/order-plz";
pub(crate) const ORDER: &str = "/my-order/";
pub(crate) const CHALLENGE: &str = "/chalZ/";
pub(crate) const FINALIZE: &str = "/finalize-order/";
pub(crate) const CERTIFICATE: &str = "/certZ/";
pub(crate) const RENEWAL_INFO: &str = "/renewal-info/";

type Failure = Box<dyn Error + Send + Sync>;
type Rule = Arc<dyn Fn(&Call) -> Action + Send + Sync>;

/// A request from a node.
#[derive(Clone, Debug)]
pub(crate) struct Call {
    pub(crate) client: IpAddr,
    pub(crate) path: String,
    /// The payload of the JWS, or null.
    pub(crate) payload: Value,
    pub(crate) at: Instant,
    /// The status and time of the response, once it has been sent.
    pub(crate) response: Option<(u16, Instant)>,
}

impl Call {
    pub(crate) fn is(&self, endpoint: &str) -> bool {
        self.path.starts_with(endpoint)
    }

    /// The name in a request for a new order.
    pub(crate) fn name(&self) -> &str {
        self.payload["identifiers"][0]["value"].as_str().unwrap_or_default()
    }
}

/// What the proxy does with a request.
pub(crate) enum Action {
    Forward,
    /// Delays the request until the rule returns another action or the node disconnects.
    Hold,
    Respond {
        status: u16,
        retry_after: Option<u64>,
        body: String,
    },
}

impl Action {
    /// An ACME problem document.
    pub(crate) fn problem(status: u16, kind: &str, detail: &str, retry_after: Option<u64>) -> Self {
        let body = json!({"type": format!("urn:ietf:params:acme:error:{kind}"), "detail": detail});
        Action::Respond { status, retry_after, body: body.to_string() }
    }
}

/// The source of renewal information and profiles.
#[derive(Clone, Copy, Default, PartialEq)]
pub(crate) enum Extensions {
    /// The directory lists neither, whichever version Pebble has.
    #[default]
    Hidden,
    /// The directory lists both. The test's rule responds to [`RENEWAL_INFO`].
    Mocked,
    /// Pebble's directory is not changed.
    Native,
}

/// The running proxy. It stops on drop.
pub(crate) struct Front {
    state: Arc<State>,
    _runtime: Runtime,
}

struct State {
    address: SocketAddr,
    pebble: SocketAddr,
    connector: TlsConnector,
    extensions: Extensions,
    rule: Mutex<Rule>,
    calls: Mutex<Vec<Call>>,
}

impl Front {
    pub(crate) fn start(
        (address, server): (SocketAddr, ServerConfig),
        (pebble, client): (SocketAddr, Arc<ClientConfig>),
        extensions: Extensions,
    ) -> Front {
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(1).enable_all().build().unwrap();
        let listener = runtime.block_on(TcpListener::bind(address)).unwrap();
        let state = Arc::new(State {
            address,
            pebble,
            connector: client.into(),
            extensions,
            rule: Mutex::new(Arc::new(|_: &Call| Action::Forward)),
            calls: Mutex::default(),
        });
        let (shared, acceptor) = (Arc::clone(&state), TlsAcceptor::from(Arc::new(server)));
        runtime.spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(Arc::clone(&shared).serve(acceptor.clone(), stream));
            }
        });
        Front { state, _runtime: runtime }
    }

    pub(crate) fn set_rule(&self, rule: impl Fn(&Call) -> Action + Send + Sync + 'static) {
        *self.state.rule.lock() = Arc::new(rule);
    }

    /// Holds all requests to `endpoint`.
    pub(crate) fn hold(&self, endpoint: &'static str) {
        self.set_rule(move |call| if call.is(endpoint) { Action::Hold } else { Action::Forward });
    }

    pub(crate) fn forward_all(&self) {
        self.set_rule(|_| Action::Forward);
    }

    /// The requests to `endpoint` so far.
    pub(crate) fn calls(&self, endpoint: &str) -> Vec<Call> {
        self.state.calls.lock().iter().filter(|call| call.is(endpoint)).cloned().collect()
    }

    /// The requests to `endpoint` that have succeeded.
    pub(crate) fn accepted(&self, endpoint: &str) -> Vec<Call> {
        let mut calls = self.calls(endpoint);
        calls.retain(|call| call.response.is_some_and(|(status, _)| status < 300));
        calls
    }
}

impl State {
    async fn serve(
        self: Arc<Self>,
        acceptor: TlsAcceptor,
        stream: TcpStream,
    ) -> Result<(), Failure> {
        stream.set_nodelay(true)?;
        let client = stream.peer_addr()?.ip();
        let stream = TokioIo::new(acceptor.accept(stream).await?);
        let upstream = TcpStream::connect(self.pebble).await?;
        upstream.set_nodelay(true)?;
        let upstream = self.connector.connect(self.pebble.ip().into(), upstream).await?;
        let (sender, driver) =
            hyper::client::conn::http1::handshake(TokioIo::new(upstream)).await?;
        tokio::spawn(driver);
        let sender = Arc::new(tokio::sync::Mutex::new(sender));
        let service = service_fn(move |request| {
            let response = Arc::clone(&self).handle(client, Arc::clone(&sender), request);
            async move { response.await.map_err(std::io::Error::other) }
        });
        Ok(hyper::server::conn::http1::Builder::new().serve_connection(stream, service).await?)
    }

    async fn handle(
        self: Arc<Self>,
        client: IpAddr,
        sender: Arc<tokio::sync::Mutex<SendRequest<Full<Bytes>>>>,
        request: Request<Incoming>,
    ) -> Result<Response<Full<Bytes>>, Failure> {
        let (head, body) = request.into_parts();
        let body = body.collect().await?.to_bytes();
        let (path, payload) = (head.uri.path().to_owned(), jws_payload(&body).unwrap_or_default());
        let call = Call { client, path, payload, at: Instant::now(), response: None };
        let index = {
            let mut calls = self.calls.lock();
            calls.push(call.clone());
            calls.len() - 1
        };
        let response = loop {
            let rule = Arc::clone(&self.rule.lock());
            match rule(&call) {
                Action::Hold => tokio::time::sleep(Duration::from_millis(20)).await,
                Action::Respond { status, retry_after, body } => {
                    let mut response = Response::new(Full::from(body));
                    *response.status_mut() = StatusCode::from_u16(status)?;
                    if let Some(seconds) = retry_after {
                        response.headers_mut().insert("retry-after", seconds.into());
                    }
                    break response;
                }
                Action::Forward => {
                    let mut sender = sender.lock().await;
                    sender.ready().await?;
                    let request = Request::from_parts(head, Full::new(body));
                    let (mut head, body) = sender.send_request(request).await?.into_parts();
                    let body = self.rewrite(&call, body.collect().await?.to_bytes());
                    head.headers.remove("content-length");
                    head.headers.remove("transfer-encoding");
                    break Response::from_parts(head, Full::new(body));
                }
            }
        };
        self.calls.lock()[index].response = Some((response.status().as_u16(), Instant::now()));
        Ok(response)
    }

    /// Adds or removes the extensions in a response from Pebble.
    fn rewrite(&self, call: &Call, body: Bytes) -> Bytes {
        let Ok(Value::Object(mut object)) = serde_json::from_slice(&body) else { return body };
        match self.extensions {
            Extensions::Hidden if call.is("/dir") => {
                object.remove("renewalInfo");
                object.remove("meta");
            }
            Extensions::Mocked if call.is("/dir") => {
                let url = format!("https://{}{}", self.address, RENEWAL_INFO.trim_end_matches('/'));
                object.insert("renewalInfo".into(), url.into());
                object.insert("meta".into(), json!({"profiles": {"test": "The only profile"}}));
            }
            Extensions::Mocked if call.is(NEW_ORDER) => {
                object.insert("replaces".into(), call.payload["replaces"].clone());
            }
            _ => return body,
        }
        Value::Object(object).to_string().into()
    }
}

fn jws_payload(body: &[u8]) -> Option<Value> {
    let jws: Value = serde_json::from_slice(body).ok()?;
    serde_json::from_slice(&Base64UrlUnpadded::decode_vec(jws["payload"].as_str()?).ok()?).ok()
}
