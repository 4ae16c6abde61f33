//! Request handling: keep-alive, pipelining, forwarding headers and local responses.
use tidegate_proxy::plan::http_plan::{Group, HttpOptions, RouteAction, RouteMatch, RoutePlan};

use super::limits::fixed_route;
use super::*;
use crate::support::backend::closed_address;
use crate::support::tls::{TLS12, TLS13, TestCa, connect_over, terminate_plan, terminating_tls};

#[tokio::test]
async fn sequential_requests_reuse_backend_connection() {
    let backend = Backend::echo().await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let mut client = Client::connect(&proxy).await;
    for path in ["/one", "/two?a=b", "/three"] {
        let response =
            client.request(&format!("GET {path} HTTP/1.1\r\nHost: a.example\r\n\r\n")).await;
        assert!(response.starts_with("HTTP/1.1 200 OK\r\n"), "{response}");
        assert!(
            response.contains(&format!("GET {path} HTTP/1.1\r\nHost: a.example\r\n")),
            "{response}"
        );
        assert!(response.contains("X-Forwarded-For: 127.0.0.1\r\n"), "{response}");
    }
    assert_eq!(backend.connections(), 1);
}

#[tokio::test]
async fn pipelined_responses_keep_request_order() {
    let backend = Backend::echo().await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let mut client = Client::connect(&proxy).await;
    let request = |n| format!("GET /{n} HTTP/1.1\r\nHost: a\r\n\r\n");
    client.send(&(0..20).map(request).collect::<String>()).await;
    for n in 0..20 {
        let response = client.read_response().await;
        assert!(response.contains(&format!("GET /{n} HTTP")), "{response}");
    }
}

#[tokio::test]
async fn pipelined_bodies_stay_with_their_requests() {
    let backend = Backend::echo().await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let mut client = Client::connect(&proxy).await;
    let request = |n: usize| {
        let body = format!("GET /no/{n} HTTP/1.1\r\n\r\n").repeat(n * 200);
        let framing = match n % 2 {
            0 => format!("Content-Length: {}\r\n\r\n{body}", body.len()),
            _ => {
                format!("Transfer-Encoding: chunked\r\n\r\n{:x}\r\n{body}\r\n0\r\n\r\n", body.len())
            }
        };
        format!("POST /{n} HTTP/1.1\r\nHost: a\r\n{framing}")
    };
    client.send(&(1..12).map(request).collect::<String>()).await;
    for n in 1..12 {
        let response = client.read_response().await;
        assert!(response.contains(&format!("POST /{n} HTTP/1.1\r\n")), "{n}");
        assert_eq!(response.matches(&format!("GET /no/{n} ")).count(), n * 200);
    }
    assert_eq!(backend.connections(), 1);
}

#[tokio::test]
async fn serves_pipelined_request_after_rejection_if_framing_is_clear() {
    let backend = Backend::echo().await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let next = "GET /next HTTP/1.1\r\nHost: a\r\n\r\n";
    for (rejected, is_served) in [
        ("GET /%00 HTTP/1.1\r\nHost: a\r\n\r\n", true),
        ("TRACE / HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\nab", true),
        ("GET / HTTP/1.1\r\nHost: a\r\nHost: a\r\n\r\n", false),
    ] {
        let mut client = Client::connect(&proxy).await;
        client.send(&[rejected, next].concat()).await;
        assert!(client.read_response().await.starts_with("HTTP/1.1 40"), "{rejected}");
        if is_served {
            assert!(client.read_response().await.contains("GET /next "), "{rejected}");
        } else {
            assert!(client.closes_cleanly().await, "{rejected}");
        }
    }
}

#[tokio::test]
async fn error_response_follows_accept_header() {
    let closed = closed_address();
    for backends in [&[][..], &[closed]] {
        let proxy = Proxy::start(http_plan(backends)).await;
        let mut client = Client::connect(&proxy).await;
        let head = "GET / HTTP/1.1\r\nHost: a\r\nAccept: application/json\r\n\r\n";
        let response = client.request(head).await;
        assert!(response.contains("Content-Type: application/json\r\n"), "{response}");
    }
}

#[tokio::test]
async fn accepts_fragmented_request_headers() {
    let backend = Backend::echo().await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let mut client = Client::connect(&proxy).await;
    client.0.set_nodelay(true).unwrap();
    for chunk in ["G", "ET / HT", "TP/1.1\r", "\nHost: a\r\n", "\r", "\n"] {
        client.send(chunk).await;
        tokio::task::yield_now().await;
    }
    assert!(client.read_response().await.contains("GET / HTTP/1.1"));
}

#[tokio::test]
async fn malformed_request_returns_400() {
    let backend = Backend::echo().await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    for request in [
        "GET / HTTP/1.1\r\n\r\n",
        "GET / HTTP/1.1\r\nHost: a\r\nHost: a\r\n\r\n",
        "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n",
        "GET /%00 HTTP/1.1\r\nHost: a\r\n\r\n",
        "GET / HTTP/1.1\r\nHost : a\r\n\r\n",
    ] {
        let mut client = Client::connect(&proxy).await;
        let response = client.request(request).await;
        assert!(response.starts_with("HTTP/1.1 400 "), "{request:?}: {response}");
        let is_closed = request.contains("%00") || client.closes_cleanly().await;
        assert!(is_closed, "{request:?}");
    }
    assert_eq!(backend.connections(), 0);
}

#[tokio::test]
async fn unresponsive_or_unreachable_backend_returns_502() {
    let silent = Backend::with_handler(|_| "Connection: close".to_owned()).await;
    let proxy = Proxy::start(http_plan(&[silent.address])).await;
    let mut client = Client::connect(&proxy).await;
    let response = client.request("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    assert!(response.starts_with("HTTP/1.1 502 "), "{response}");
    let closed = closed_address();
    let proxy = Proxy::start(http_plan(&[closed])).await;
    let mut client = Client::connect(&proxy).await;
    for _ in 0..2 {
        let response = client.request("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
        assert!(response.starts_with("HTTP/1.1 502 "), "{response}");
    }
}

#[tokio::test]
async fn serves_requests_over_tls_and_sends_close_notify() {
    let backend = Backend::echo().await;
    let ca = TestCa::new();
    let tls = terminating_tls(terminate_plan(&[&ca.issue(&["localhost"])]));
    let proxy = Proxy::start(RuleSpec { tls: Some(tls), ..http_plan(&[backend.address]) }).await;
    for version in [TLS12, TLS13] {
        let config = Arc::new(ca.client_config(version, None));
        let mut client = connect_over(&config, proxy.connect().await, "localhost").await.unwrap();
        let body = "x".repeat(100_000);
        let length = body.len();
        let first =
            format!("POST /1 HTTP/1.1\r\nHost: a\r\nContent-Length: {length}\r\n\r\n{body}");
        let last = "GET /2 HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n";
        client.write_all([&first, last].concat().as_bytes()).await.unwrap();
        let mut responses = String::new();
        // Closing without close_notify would cause an error here.
        timeout(TEST_TIMEOUT, client.read_to_string(&mut responses)).await.unwrap().unwrap();
        assert_eq!(responses.matches("HTTP/1.1 200 OK\r\n").count(), 2);
        assert_eq!(responses.matches("X-Forwarded-Proto: https\r\n").count(), 2);
        assert!(responses.contains(&body) && responses.contains("GET /2 HTTP/1.1\r\n"));
    }
}

#[tokio::test]
async fn http10_client_can_request_keep_alive() {
    let backend = Backend::echo().await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let mut client = Client::connect(&proxy).await;
    for _ in 0..2 {
        let request = "GET / HTTP/1.0\r\nHost: a\r\nConnection: Keep-Alive\r\n\r\n";
        let response = client.request(request).await;
        assert!(response.contains("\r\nConnection: keep-alive\r\n"), "{response}");
    }
    let response = client.request("GET / HTTP/1.0\r\nHost: a\r\n\r\n").await;
    assert!(response.contains("\r\nConnection: close\r\n"), "{response}");
    assert!(client.closes_cleanly().await);
}

#[tokio::test]
async fn ignores_requests_after_connection_close() {
    let backend = Backend::echo().await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let mut client = Client::connect(&proxy).await;
    let last = "GET /last HTTP/1.1\r\nHost: a\r\nConnection: x, CLOSE\r\n\r\n";
    client.send(&[last, "GET /more HTTP/1.1\r\nHost: a\r\n\r\n"].concat()).await;
    let responses = client.read_to_close().await;
    assert!(
        responses.contains("GET /last ") && responses.contains("Connection: close"),
        "{responses}"
    );
    assert!(!responses.contains("/more"), "{responses}");
}

#[tokio::test]
async fn sends_configured_forwarding_headers() {
    let backend = Backend::echo().await;
    let mut plan = http_plan(&[backend.address]);
    let http = plan.http.as_mut().unwrap();
    for name in ["X-Forwarded-Host", "X-Forwarded-Port", "X-Real-IP", "Forwarded", "Via"] {
        assert!(Arc::make_mut(&mut http.options).disclosure.enable(name));
    }
    let request = "GET / HTTP/1.1\r\nHost: a.example:80\r\nForwarded: for=203.0.113.9;proto=https\r\n\
                   Via: 1.0 front\r\ntraceparent: 00-1-2-01\r\n\r\n";
    let assert_has_lines = |response: String, expected: &[&str]| {
        for line in expected {
            assert!(response.contains(&format!("\r\n{line}\r\n")), "{line}: {response}");
        }
    };
    let proxy = Proxy::start(plan.clone()).await;
    let port = format!("X-Forwarded-Port: {}", proxy.address.port());
    let direct = [
        "X-Forwarded-For: 127.0.0.1",
        "X-Forwarded-Proto: http",
        "X-Forwarded-Host: a.example:80",
        &port,
        "X-Real-IP: 127.0.0.1",
        "Forwarded: for=127.0.0.1;host=\"a.example:80\";proto=http",
        "Via: 1.0 front, 1.1 tidegate",
        "traceparent: 00-1-2-01",
    ];
    assert_has_lines(Client::connect(&proxy).await.request(request).await, &direct);

    plan.http.as_mut().unwrap().trusted_proxies = vec!["127.0.0.0/8".parse().unwrap()].into();
    proxy.reload(plan).await;
    let via_trusted_proxy = [
        "X-Forwarded-For: 203.0.113.9, 127.0.0.1",
        "X-Forwarded-Proto: https",
        "X-Real-IP: 203.0.113.9",
        "Forwarded: for=203.0.113.9;proto=https, \
         for=127.0.0.1;host=\"a.example:80\";proto=http",
    ];
    assert_has_lines(Client::connect(&proxy).await.request(request).await, &via_trusted_proxy);
}

#[tokio::test]
async fn route_matches_forwarded_headers_only_from_trusted_proxy() {
    let backend = Backend::echo().await;
    let get = "GET /fixed HTTP/1.1\r\nHost: a\r\nX-Forwarded-Proto: http\r\n\r\n";
    for trusted in [false, true] {
        let mut plan = http_plan(&[backend.address]);
        let http = plan.http.as_mut().unwrap();
        http.trusted_proxies =
            Vec::from_iter(trusted.then(|| "127.0.0.0/8".parse().unwrap())).into();
        let mut route = super::limits::fixed_route();
        route.matches.headers.push(("x-forwarded-proto".to_owned(), vec!["http".to_owned()]));
        http.routes.push(route);
        let response = Client::connect(&Proxy::start(plan).await).await.request(get).await;
        assert_eq!(response.ends_with("\r\n\r\nfixed"), trusted, "{response}");
    }
}

#[tokio::test]
async fn request_loop_returns_508() {
    let proxy = Proxy::start(http_plan(&[])).await;
    let mut plan = http_plan(&[proxy.address]);
    assert!(options_mut(&mut plan).disclosure.enable("Via"));
    proxy.reload(plan).await;
    let response = Client::connect(&proxy).await.request("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    assert!(response.starts_with("HTTP/1.1 508 Loop Detected\r\n"), "{response}");
}

#[tokio::test]
async fn treats_later_http1_minor_version_as_http11() {
    let backend =
        Backend::with_handler(|request| ok(request).replace("HTTP/1.1 200", "HTTP/1.2 200")).await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let mut client = Client::connect(&proxy).await;
    for (request, body) in [
        ("GET / HTTP/1.2\r\nHost: a\r\n\r\n", ""),
        ("\r\nPOST / HTTP/1.9\r\nHost: a\r\nContent-Length: 2\r\n\r\nhi", "hi"),
        ("GET / HTTP/1.1\r\nHost: a\r\n\r\n", ""),
    ] {
        let response = client.request(request).await;
        assert!(response.starts_with("HTTP/1.1 200 OK\r\n"), "{response}");
        let (_, sent) = response.split_once("\r\n\r\n").unwrap();
        assert!(sent.contains(" / HTTP/1.1\r\n") && sent.ends_with(body), "{response}");
    }
    assert_eq!(backend.connections(), 1);
    // Byte by byte, so that the version comes before the rest.
    client.0.set_nodelay(true).unwrap();
    for byte in "GET / HTTP/1.2\r\nHost: a\r\n\r\n".chars() {
        client.send(&byte.to_string()).await;
        tokio::task::yield_now().await;
    }
    assert!(client.read_response().await.starts_with("HTTP/1.1 200 "));
    let response = client.request("GET / HTTP/2.0\r\nHost: a\r\n\r\n").await;
    assert!(response.starts_with("HTTP/1.1 505 "), "{response}");
}

#[tokio::test]
async fn max_forwards_zero_gets_local_response() {
    let backend = Backend::echo().await;
    let proxy = Proxy::start(http_plan(&[backend.address])).await;
    let mut client = Client::connect(&proxy).await;
    client.send("OPTIONS * HTTP/1.1\r\nHost: a\r\nMax-Forwards: 0\r\n\r\n").await;
    let local_response = client.read_head().await;
    assert!(
        local_response.starts_with("HTTP/1.1 204 ") && local_response.contains("\r\nAllow: GET, "),
        "{local_response}"
    );
    assert_eq!(backend.connections(), 0);
    let response = client.request("OPTIONS * HTTP/1.1\r\nHost: a\r\nMax-Forwards: 1\r\n\r\n").await;
    assert!(response.contains("\r\nMax-Forwards: 0\r\n"), "{response}");
}

#[tokio::test]
async fn rejected_method_gets_allow_header() {
    let proxy = Proxy::start(http_plan(&[])).await;
    let request = "CONNECT a:80 HTTP/1.1\r\nHost: a:80\r\n\r\n";
    let response = Client::connect(&proxy).await.request(request).await;
    assert!(
        response.contains("\r\nAllow: GET, HEAD, POST, PUT, PATCH, DELETE, OPTIONS\r\n"),
        "{response}"
    );
}

#[tokio::test]
async fn plaintext_request_to_tls_port_returns_400() {
    let ca = TestCa::new();
    let tls = terminating_tls(terminate_plan(&[&ca.issue(&["localhost"])]));
    let proxy = Proxy::start(RuleSpec { tls: Some(tls), ..http_plan(&[]) }).await;
    let mut client = Client::connect(&proxy).await;
    let response = client.request("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    assert!(response.starts_with("HTTP/1.1 400 Bad Request\r\n"), "{response}");
    assert!(
        response.ends_with("\r\n\r\nThis port speaks HTTPS: begin the address with https://\n")
    );
    assert!(client.closes_cleanly().await);
    proxy.wait_for_outcome("not_tls", 1).await;
    let mut other = Client::connect(&proxy).await;
    other.send("SSH-2.0-OpenSSH_9.2\r\n").await;
    assert!(other.closes_cleanly().await, "non-HTTP data gets no response");
}

#[tokio::test]
async fn path_normalization_applies_with_prefix_rewrite() {
    let backend = Backend::echo().await;
    for (rewrite_prefix, normalize_path, path) in [
        (None, true, "/x/b~%22"),
        (Some("/v2"), true, "/v2/x/b~%22"),
        (None, false, "/x/%61/../b%7E\""),
    ] {
        let mut plan = http_plan(&[backend.address]);
        let group = Group { weight: 1, pool: Arc::new(plan.pool.clone()) };
        plan.http.as_mut().unwrap().routes = vec![RoutePlan {
            matches: RouteMatch::default(),
            action: RouteAction::Forward(vec![group]),
            strip_prefix: Some("/st".to_owned()),
            rewrite_prefix: rewrite_prefix.map(str::to_owned),
            options: Arc::new(HttpOptions { normalize_path, ..Default::default() }),
            ..fixed_route()
        }];
        let proxy = Proxy::start(plan).await;
        let request = "GET /st/x/%61/../b%7E\"?%61 HTTP/1.1\r\nHost: a\r\n\r\n";
        let response = Client::connect(&proxy).await.request(request).await;
        assert!(response.contains(&format!("GET {path}?%61 HTTP/1.1\r\n")), "{path}: {response}");
    }
}
