//! gRPC health checks.

use bytes::Bytes;
use h2::server::{Connection, SendResponse, handshake};
use http::{HeaderMap, Request, Response};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};

use super::*;

/// A server's response: status, headers, message and trailers.
#[derive(Clone, Copy)]
struct Reply {
    status: u16,
    head: &'static [(&'static str, &'static str)],
    message: &'static [u8],
    trailers: &'static [(&'static str, &'static str)],
}

const GRPC: (&str, &str) = ("content-type", "application/grpc");

const SERVING: Reply = Reply {
    status: 200,
    head: &[GRPC],
    message: b"\0\0\0\0\x02\x08\x01",
    trailers: &[("grpc-status", "0")],
};

fn fields(all: &[(&'static str, &'static str)]) -> HeaderMap {
    all.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect()
}

/// Responds to one call, and returns the request's `:authority` and message.
async fn answer(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    reply: Reply,
) -> Option<(String, Vec<u8>)> {
    let mut connection: Connection<_, Bytes> = handshake(stream).await.ok()?;
    let (mut request, mut respond): (Request<_>, SendResponse<_>) =
        connection.accept().await?.ok()?;
    assert_eq!(request.uri().path(), "/grpc.health.v1.Health/Check");
    assert_eq!(request.headers()["te"], "trailers", "gRPC servers ask for it");
    let mut asked = Vec::new();
    let body = request.body_mut();
    let read = async {
        while let Some(Ok(piece)) = body.data().await {
            asked.extend_from_slice(&piece);
        }
    };
    tokio::select! { () = read => {}, _ = connection.accept() => return None }
    let mut head = Response::builder().status(reply.status).body(()).unwrap();
    *head.headers_mut() = fields(reply.head);
    let bare = reply.message.is_empty() && reply.trailers.is_empty();
    let mut body = respond.send_response(head, bare).unwrap();
    if !bare {
        body.send_data(reply.message.into(), false).unwrap();
        body.send_trailers(fields(reply.trailers)).unwrap();
    }
    let authority = request.uri().authority().map(ToString::to_string);
    // The client ends the connection.
    assert!(connection.accept().await.is_none_or(|next| next.is_err()));
    Some((authority.unwrap_or_default(), asked))
}

/// A server that responds to every call with `reply`, and records the requests.
async fn server(reply: Reply) -> (SocketAddr, Arc<Mutex<Vec<(String, Vec<u8>)>>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let asked = Arc::new(Mutex::new(Vec::new()));
    let told = Arc::clone(&asked);
    tokio::spawn(async move {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            let asked = answer(stream, reply).await;
            told.lock().extend(asked);
        }
    });
    (address, asked)
}

fn grpc(service: &str) -> CheckKind {
    CheckKind::Grpc { service: service.into(), host: None }
}

async fn found(address: SocketAddr, kind: CheckKind) -> (BackendState, String) {
    let pool = start(PoolPlan { check: quick(kind), ..plan(&[address]) });
    pool.first_checks().await;
    let status = of(&pool, address);
    (status.state, status.last_check)
}

#[tokio::test]
async fn a_grpc_server_is_healthy_when_it_says_that_it_serves() {
    let (address, asked) = server(SERVING).await;
    assert_eq!(found(address, grpc("my.Service")).await, (BackendState::Up, "SERVING".into()));
    until("it was asked", || !asked.lock().is_empty()).await;
    let (authority, message) = asked.lock()[0].clone();
    assert_eq!(authority, address.to_string());
    assert_eq!(message, b"\0\0\0\0\x0c\x0a\x0amy.Service");
}

#[tokio::test]
async fn the_words_of_a_grpc_check_say_what_else_came() {
    let not_serving = Reply { message: b"\0\0\0\0\x02\x08\x02", ..SERVING };
    let unknown = &[GRPC, ("grpc-status", "5"), ("grpc-message", "unknown service%20a%0A")];
    let bare = |head| Reply { head, message: b"", trailers: &[], ..SERVING };
    for (reply, words) in [
        (not_serving, "NOT_SERVING"),
        (bare(unknown), "NOT_FOUND: unknown service a"),
        (
            bare(&[GRPC, ("grpc-status", "12")]),
            "UNIMPLEMENTED: the server does not implement grpc.health.v1.Health",
        ),
        (Reply { trailers: &[("grpc-status", "14")], ..SERVING }, "UNAVAILABLE"),
        (
            Reply { status: 404, ..bare(&[("content-type", "text/html")]) },
            "status 404, not a gRPC response",
        ),
    ] {
        let (address, _) = server(reply).await;
        assert_eq!(found(address, grpc("a")).await, (BackendState::Down, words.into()));
    }
}

#[tokio::test]
async fn a_server_that_speaks_no_http_2_fails_a_grpc_check() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            let _ = stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await;
            let _ = stream.shutdown().await;
        }
    });
    let (state, words) = found(address, grpc("")).await;
    assert_eq!(state, BackendState::Down);
    assert!(words.starts_with("http/2: "), "{words}");
}

#[tokio::test]
async fn a_grpc_check_by_tls_asks_for_http_2() {
    let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let key = rustls::pki_types::PrivateKeyDer::try_from(made.signing_key.serialize_der()).unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let mut config = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![made.cert.der().clone()], key)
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
                answer(stream, SERVING).await;
            }
        }
    });
    let mut plan = PoolPlan { check: quick(grpc("")), ..plan(&[address]) };
    let tls = OriginatePlan { trust: Trust::Anybody, server_name: None, certificate: None };
    plan.backends[0].tls = Some(Arc::new(tls));
    let pool = start(plan);
    pool.first_checks().await;
    let status = of(&pool, address);
    assert_eq!((status.state, &*status.last_check), (BackendState::Up, "SERVING"));
}
