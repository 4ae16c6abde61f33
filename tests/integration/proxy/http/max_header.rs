//! A larger `max_header` raises every limit on headers, and a smaller one restricts only requests.

use tidegate_base::health::{CheckKind, CheckPlan};
use tidegate_proxy::upstream::{BackendProtocol, BackendState};

use super::*;

const KIB: usize = 1024;
const GET: &str = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";

fn with_max_header(mut plan: RuleSpec, kib: usize) -> RuleSpec {
    options_mut(&mut plan).max_header = kib * KIB;
    plan
}

/// Header lines with `kib` KiB of values.
fn padding(kib: usize) -> String {
    (0..kib / 2).map(|line| format!("x-pad-{line}: {}\r\n", "p".repeat(2 * KIB))).collect()
}

fn padded_response(kib: usize) -> String {
    format!("HTTP/1.1 200 OK\r\n{}Content-Length: 0\r\n\r\n", padding(kib))
}

/// Starts a proxy in front of `backend`. With `Http2`, requests pass through a second proxy, so
/// that one hop has an HTTP/2 backend and the other an HTTP/2 client.
async fn start_chain(backend: SocketAddr, protocol: BackendProtocol, kib: usize) -> Vec<Proxy> {
    let mut proxies = vec![Proxy::start(with_max_header(http_plan(&[backend]), kib)).await];
    if protocol == BackendProtocol::Http2 {
        let mut plan = with_max_header(http_plan(&[proxies[0].address]), kib);
        plan.pool.protocol = protocol;
        proxies.insert(0, Proxy::start(plan).await);
    }
    proxies
}

async fn response_status(proxy: &Proxy, request: &str) -> u16 {
    let mut client = Client::connect(proxy).await;
    client.send(request).await;
    client.read_until("\r\n").await[9..12].parse().unwrap()
}

const PROTOCOLS: [BackendProtocol; 2] = [BackendProtocol::Http1, BackendProtocol::Http2];

/// A `max_header` above 32 KiB raises the limit on response headers, but a smaller one does not
/// lower it. Each case is `max_header` in KiB, the header size in KiB and the expected status.
#[tokio::test]
async fn response_header_limit_is_raised_but_never_lowered() {
    for (max_header, size, expected) in [(44, 40, 200), (36, 40, 502), (32, 40, 502), (2, 30, 200)]
    {
        let backend = Backend::with_handler(move |_| padded_response(size)).await;
        for protocol in PROTOCOLS {
            let proxies = start_chain(backend.address, protocol, max_header).await;
            assert_eq!(
                response_status(&proxies[0], GET).await,
                expected,
                "{max_header} KiB, {protocol:?}"
            );
        }
    }
}

/// A `max_header` above 32 KiB also raises the 8 KiB limit on the request target. Each case is
/// `max_header` in KiB, the target size in KiB and the expected status.
#[tokio::test]
async fn request_target_limit_is_raised_but_never_lowered() {
    let backend = Backend::with_handler(|_| ok("")).await;
    for (max_header, size, expected) in
        [(44, 10, 200), (44, 40, 200), (36, 37, 414), (32, 10, 414), (8, 7, 200)]
    {
        let request =
            format!("GET /query?q={} HTTP/1.1\r\nHost: a\r\n\r\n", "q".repeat(size * KIB));
        for protocol in PROTOCOLS {
            let proxies = start_chain(backend.address, protocol, max_header).await;
            assert_eq!(
                response_status(&proxies[0], &request).await,
                expected,
                "{max_header} KiB, {protocol:?}"
            );
        }
    }
}

#[tokio::test]
async fn health_check_accepts_largest_response_headers() {
    let backend = Backend::with_handler(|_| padded_response(42)).await;
    let mut plan = with_max_header(http_plan(&[backend.address]), 44);
    let kind = CheckKind::Http {
        path: "/".into(),
        host: None,
        expect_status: vec![(200, 200)],
        expect_body: None,
    };
    plan.pool.check = CheckPlan { kind: Some(kind), ..CheckPlan::default() };
    let proxy = Proxy::start(plan).await;
    let status = proxy.snapshot.current().rules[0].pool.snapshot().backends.remove(0);
    assert_eq!(status.state, BackendState::Up, "{}", status.last_check);
}

/// A `max_header` above 32 KiB also raises the limit on trailers, but a smaller one does not lower
/// it. Each case is `max_header` and the trailer size, both in KiB.
#[tokio::test]
async fn trailer_limit_is_raised_but_never_lowered() {
    for (max_header, size) in [(44, 40), (2, 30)] {
        // HTTP/2 applies the limit on request headers to request trailers too.
        let protocols = if max_header > 32 { &PROTOCOLS[..] } else { &PROTOCOLS[..1] };
        for protocol in protocols {
            let backend = ManualBackend::new().await;
            let proxies = start_chain(backend.address, *protocol, max_header).await;
            let body =
                format!("Transfer-Encoding: chunked\r\n\r\n1\r\nx\r\n0\r\n{}\r\n", padding(size));
            let mut client = Client::connect(&proxies[0]).await;
            client.send(&format!("PUT / HTTP/1.1\r\nHost: a\r\nTE: trailers\r\n{body}")).await;
            let mut upstream = backend.accept().await;
            assert!(upstream.read_until("p\r\n\r\n").await.contains(&padding(size)));
            upstream.send(&format!("HTTP/1.1 200 OK\r\n{body}")).await;
            assert!(client.read_until("p\r\n\r\n").await.contains(&padding(size)));
        }
    }
}

/// A `max_header` above 32 KiB also raises the limit on an auth service's response headers. Each
/// case is `max_header` in KiB, the header size in KiB and the expected status.
#[tokio::test]
async fn auth_response_limit_is_raised_but_never_lowered() {
    let backend = Backend::with_handler(|_| ok("")).await;
    for (max_header, size, expected) in [(44, 40, 200), (32, 40, 503), (2, 30, 200)] {
        let service = Backend::with_handler(move |_| padded_response(size)).await;
        let plan = crate::proxy::http::access::auth::protected_plan(
            &[backend.address],
            crate::proxy::http::access::auth::forward_auth_plan(
                crate::proxy::http::access::auth::forward_plan(service.address),
            ),
        );
        let proxy = Proxy::start(with_max_header(plan, max_header)).await;
        assert_eq!(response_status(&proxy, GET).await, expected, "{max_header} KiB");
    }
}
