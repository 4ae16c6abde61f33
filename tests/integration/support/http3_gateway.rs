//! Runs tests that were written for HTTP/1.1 a second time, over HTTP/3.
//!
//! ```text
//!   test ── HTTP/1.1 ──▶ gateway ── HTTP/3 ──▶ tidegate
//! ```
//!
//! The gateway does not preserve the case of header names, reason phrases or interim responses.

use std::cell::RefCell;
use std::net::SocketAddr;

use bytes::{Buf as _, Bytes};
use futures_util::stream::{BoxStream, StreamExt as _, poll_fn};
use h3::error::StreamError;
use http::{Request, Response};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper_util::rt::TokioIo;
use tidegate_net::tls::{TerminatePlan, TlsMode};
use tidegate_proxy::RuleSpec;
use tokio::net::{TcpListener, TcpStream};

use super::http3::H3Client;
use super::tls::{TLS13, TestCa, terminate_plan, terminating_tls};

type ResponseBody = StreamBody<BoxStream<'static, Result<Frame<Bytes>, StreamError>>>;

thread_local! {
    /// The issuer of the server's certificate, while this thread's test uses the gateway.
    static CA: RefCell<Option<TestCa>> = const { RefCell::new(None) };
}

/// Repeats the listed tests in a module `over_http3`.
macro_rules! also_over_http3 {
    ($($test:ident),+ $(,)?) => {
        mod over_http3 {
            $(#[test]
            fn $test() {
                $crate::support::http3_gateway::run(super::$test);
            })+
        }
    };
}
pub(crate) use also_over_http3;

/// Runs `test` with the gateway.
pub(crate) fn run(test: fn()) {
    CA.set(Some(TestCa::new()));
    let result = std::panic::catch_unwind(test);
    CA.set(None);
    result.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
}

/// Adds TLS and HTTP/3 to `plan`. ALPN marks the plan, so that responses get no `Alt-Svc` header.
pub(crate) fn enable_http3(plan: &mut RuleSpec, ca: &TestCa) {
    let tls = terminate_plan(&[&ca.issue(&["localhost"])]);
    plan.tls = Some(terminating_tls(TerminatePlan { alpn: vec![b"h3".to_vec()], ..tls }));
}

/// Whether [`enable_http3`] was applied to `plan`.
pub(crate) fn has_http3(plan: &RuleSpec) -> bool {
    let mode = plan.tls.as_ref().map(|tls| &tls.mode);
    matches!(mode, Some(TlsMode::Terminate(tls)) if tls.alpn.contains(&b"h3".to_vec()))
}

/// Enables HTTP/3 if the test uses the gateway.
pub(crate) fn adapt_plan(plan: &mut RuleSpec) {
    CA.with_borrow(|ca| ca.iter().for_each(|ca| enable_http3(plan, ca)));
}

/// Like [`adapt_plan`], for the keys of a rule in YAML flow style.
pub(crate) fn adapt_rule_keys(keys: &str) -> String {
    let cert = CA.with_borrow(|ca| Some(ca.as_ref()?.issue(&["localhost"])));
    let Some(cert) = cert else { return keys.to_owned() };
    let (cert, key) = (cert.files.cert.display(), cert.files.key.display());
    format!("http3: true, tls: {{ cert: \"{cert}\", key: \"{key}\" }}, {keys}")
}

/// Connects to `address`, through the gateway if the test uses it. Call this on the test's thread.
pub(crate) fn connect(address: SocketAddr) -> impl Future<Output = TcpStream> {
    let tls = CA.with_borrow(|ca| Some(ca.as_ref()?.client_config(TLS13, None)));
    let gateway = tls.map(|tls| Box::pin(start_gateway(address, tls)));
    async move {
        match gateway {
            Some(gateway) => gateway.await,
            None => TcpStream::connect(address).await.unwrap(),
        }
    }
}

/// Returns a connection whose requests go to `address` on one QUIC connection.
async fn start_gateway(address: SocketAddr, tls: rustls::ClientConfig) -> TcpStream {
    let client = H3Client::connect(address, tls).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let (accepted, _) = listener.accept().await.unwrap();
    accepted.set_nodelay(true).unwrap();
    let connection = client.connection.clone();
    let service = hyper::service::service_fn(move |request| forward(client.clone(), request));
    let serving = hyper::server::conn::http1::Builder::new()
        .title_case_headers(true)
        .auto_date_header(false)
        .serve_connection(TokioIo::new(accepted), service);
    tokio::spawn(async move {
        let _ = serving.await;
        connection.close(0x100_u32.into(), b"");
    });
    stream
}

async fn forward(
    mut client: H3Client,
    request: Request<Incoming>,
) -> Result<Response<ResponseBody>, StreamError> {
    let (mut head, mut body) = request.into_parts();
    let host = head.headers["host"].to_str().unwrap();
    head.uri = format!("https://{host}{}", head.uri).parse().unwrap();
    for name in ["connection", "transfer-encoding"] {
        head.headers.remove(name);
    }
    let (mut upload, mut download) =
        client.start_request(Request::from_parts(head, ())).await?.split();
    tokio::spawn(async move {
        while let Some(Ok(frame)) = body.frame().await {
            upload.send_data(frame.into_data().unwrap()).await?;
        }
        upload.finish().await
    });
    let mut response = download.recv_response().await?;
    while response.status().is_informational() {
        response = download.recv_response().await?;
    }
    *response.version_mut() = http::Version::HTTP_11;
    let frames = poll_fn(move |cx| {
        let polled = download.poll_recv_data(cx).map(Result::transpose);
        polled.map_ok(|mut data| Frame::data(data.copy_to_bytes(data.remaining())))
    });
    Ok(response.map(|()| StreamBody::new(frames.boxed())))
}
