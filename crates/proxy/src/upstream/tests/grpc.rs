//! gRPC health checks.

use bytes::Bytes;
use h2::server::{Connection, SendResponse, handshake};
use http::{HeaderMap, Request, Response};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};

use super::*;

/// A server's response: status, headers, message and trailers.
#[derive(Clone, Copy)]
struct GrpcResponse {
    status: u16,
    headers: &'static [(&'static str, &'static str)],
    message: &'static [u8],
    trailers: &'static [(&'static str, &'static str)],
}

const GRPC_CONTENT_TYPE: (&str, &str) = ("content-type", "application/grpc");

const SERVING: GrpcResponse = GrpcResponse {
    status: 200,
    headers: &[GRPC_CONTENT_TYPE],
    message: b"\0\0\0\0\x02\x08\x01",
    trailers: &[("grpc-status", "0")],
};

fn header_map(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
    pairs.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect()
}

/// Responds to one call, and returns the request's `:authority` and message.
async fn serve_call(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    response: GrpcResponse,
) -> Option<(String, Vec<u8>)> {
    let mut connection: Connection<_, Bytes> = handshake(stream).await.ok()?;
    let (mut request, mut respond): (Request<_>, SendResponse<_>) =
        connection.accept().await?.ok()?;
    assert_eq!(request.uri().path(), "/grpc.health.v1.Health/Check");
    assert_eq!(request.headers()["te"], "trailers", "gRPC servers require it");
    let mut request_body = Vec::new();
    let body = request.body_mut();
    let read = async {
        while let Some(Ok(chunk)) = body.data().await {
            request_body.extend_from_slice(&chunk);
        }
    };
    tokio::select! { () = read => {}, _ = connection.accept() => return None }
    let mut response_head = Response::builder().status(response.status).body(()).unwrap();
    *response_head.headers_mut() = header_map(response.headers);
    let headers_only = response.message.is_empty() && response.trailers.is_empty();
    let mut body = respond.send_response(response_head, headers_only).unwrap();
    if !headers_only {
        body.send_data(response.message.into(), false).unwrap();
        body.send_trailers(header_map(response.trailers)).unwrap();
    }
    let authority = request.uri().authority().map(ToString::to_string);
    // The client ends the connection.
    assert!(connection.accept().await.is_none_or(|next| next.is_err()));
    Some((authority.unwrap_or_default(), request_body))
}

/// A server that responds to every call with `response`, and records the requests.
async fn grpc_server(response: GrpcResponse) -> (SocketAddr, Arc<Mutex<Vec<(String, Vec<u8>)>>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let requests = Arc::new(Mutex::new(Vec::new()));
    let recorded = Arc::clone(&requests);
    tokio::spawn(async move {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            let request = serve_call(stream, response).await;
            recorded.lock().extend(request);
        }
    });
    (address, requests)
}

fn grpc_check(service: &str) -> CheckKind {
    CheckKind::Grpc { service: service.into(), host: None }
}

async fn first_check_result(address: SocketAddr, kind: CheckKind) -> (BackendState, String) {
    let pool = start_pool(PoolPlan { check: fast_check(kind), ..plan(&[address]) });
    pool.first_checks().await;
    let status = backend_status(&pool, address);
    (status.state, status.last_check)
}

#[tokio::test]
async fn grpc_check_passes_on_serving_status() {
    let (address, requests) = grpc_server(SERVING).await;
    assert_eq!(
        first_check_result(address, grpc_check("my.Service")).await,
        (BackendState::Up, "SERVING".into())
    );
    wait_until("the server records the request", || !requests.lock().is_empty()).await;
    let (authority, message) = requests.lock()[0].clone();
    assert_eq!(authority, address.to_string());
    assert_eq!(message, b"\0\0\0\0\x0c\x0a\x0amy.Service");
}

#[tokio::test]
async fn failed_grpc_check_describes_the_response() {
    let not_serving = GrpcResponse { message: b"\0\0\0\0\x02\x08\x02", ..SERVING };
    let unknown =
        &[GRPC_CONTENT_TYPE, ("grpc-status", "5"), ("grpc-message", "unknown service%20a%0A")];
    let headers_only = |headers| GrpcResponse { headers, message: b"", trailers: &[], ..SERVING };
    for (response, message) in [
        (not_serving, "NOT_SERVING"),
        (headers_only(unknown), "NOT_FOUND: unknown service a"),
        (
            headers_only(&[GRPC_CONTENT_TYPE, ("grpc-status", "12")]),
            "UNIMPLEMENTED: the server does not implement grpc.health.v1.Health",
        ),
        (GrpcResponse { trailers: &[("grpc-status", "14")], ..SERVING }, "UNAVAILABLE"),
        (
            GrpcResponse { status: 404, ..headers_only(&[("content-type", "text/html")]) },
            "status 404, not a gRPC response",
        ),
    ] {
        let (address, _) = grpc_server(response).await;
        assert_eq!(
            first_check_result(address, grpc_check("a")).await,
            (BackendState::Down, message.into())
        );
    }
}

#[tokio::test]
async fn grpc_check_fails_on_http1_server() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            let _ = stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await;
            let _ = stream.shutdown().await;
        }
    });
    let (state, message) = first_check_result(address, grpc_check("")).await;
    assert_eq!(state, BackendState::Down);
    assert!(message.starts_with("http/2: "), "{message}");
}

#[tokio::test]
async fn grpc_check_over_tls_offers_h2_in_alpn() {
    let certified = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let key =
        rustls::pki_types::PrivateKeyDer::try_from(certified.signing_key.serialize_der()).unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let mut config = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certified.cert.der().clone()], key)
        .unwrap();
    config.alpn_protocols = vec![b"h2".to_vec()];
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            let Ok(stream) = acceptor.accept(stream).await else { continue };
            // As grpc-go does.
            if stream.get_ref().1.alpn_protocol() == Some(b"h2") {
                serve_call(stream, SERVING).await;
            }
        }
    });
    let mut plan = PoolPlan { check: fast_check(grpc_check("")), ..plan(&[address]) };
    let tls = OriginatePlan { trust: Trust::Anybody, server_name: None, certificate: None };
    plan.backends[0].tls = Some(Arc::new(tls));
    let pool = start_pool(plan);
    pool.first_checks().await;
    let status = backend_status(&pool, address);
    assert_eq!((status.state, &*status.last_check), (BackendState::Up, "SERVING"));
}
