//! The headers that an auth service receives, and its cookies on local responses.

use std::time::Duration;

use tidegate::proxy::auth_plan::ForwardPlan;
use tidegate::proxy::http_plan::{HttpOptions, RouteAction, RoutePlan};

use super::auth::{by, forward, get, guarded};
use super::http2::H2Client;
use super::spellings::open;
use super::*;

/// The subrequest that `request` causes.
async fn subrequest(request: &str, is_trusted: bool) -> String {
    let auth_service = Played::new().await;
    let backend_headers = vec!["Remote-User".to_owned(), "X-Tenant".to_owned()];
    let auth = by(ForwardPlan { backend_headers, ..forward(auth_service.address) });
    let mut plan = guarded(&[auth_service.address], auth);
    let http = plan.http.as_mut().unwrap();
    http.options.reserved_headers = Arc::new(vec!["Remote-User".into(), "X-Tenant".into()]);
    http.trusted_proxies.extend(is_trusted.then(|| "127.0.0.0/8".parse::<ipnet::IpNet>().unwrap()));
    let proxy = Proxy::of(plan).await;
    let mut client = Client::of(&proxy).await;
    client.send(request).await;
    auth_service.accept().await.head().await
}

#[tokio::test]
async fn the_auth_service_receives_credentials_and_signed_headers() {
    let passed = "Proxy-Authorization: Basic YTpi\r\nDate: Tue, 01 Jan 2030 00:00:00 GMT\r\n\
                  Via: 1.1 front\r\nRange: bytes=0-1\r\nIf-Match: \"a\"\r\nX-Tenant: b\r\n";
    let received = subrequest(&get("/", &format!("{passed}Remote-User: root\r\n")), false).await;
    assert!(received.contains(passed) && !received.contains("root"), "{received}");
}

#[tokio::test]
async fn the_auth_service_evaluates_the_routed_host_and_the_verified_address() {
    for forged in [
        "X-Forwarded-For: 10.9.9.9, 203.0.113.9, 127.0.0.2\r\nX-Forwarded-Proto: https\r\n\
         X-Forwarded-Host: public:444\r\nX-Forwarded-Prefix: /public\r\n\
         X-Forwarded-Uri: /public\r\nX-Forwarded-Server: public\r\nForwarded: host=public\r\n",
        "Forwarded: for=203.0.113.9;proto=https;host=\"public:444\"\r\n",
    ] {
        let received = subrequest(&get("/", forged), true).await;
        for line in ["-Host: a\r\n", "-Port: 443\r\n", "-Proto: https\r\n", "-For: 203.0.113.9, "] {
            assert!(received.contains(line), "no {line:?} in {received}");
        }
        assert_eq!(received.contains("127.0.0.2"), forged.contains("127.0.0.2"), "{received}");
        assert!(!received.contains("public") && !received.contains("10.9.9.9"), "{received}");
    }
}

#[tokio::test]
async fn a_condition_that_the_auth_service_applies_to_itself_blocks_nobody() {
    let backend = Backend::echo().await;
    let auth_service = Backend::answering(|request| {
        let status = match () {
            () if request.contains("If-None-Match") => 304,
            () if request.contains("Range") => 416,
            () if request.contains("Cookie: good") => 200,
            () => 412,
        };
        format!("HTTP/1.1 {status} x\r\nContent-Length: 0\r\n\r\n")
    })
    .await;
    let proxy = Proxy::of(guarded(&[backend.address], by(forward(auth_service.address)))).await;
    let mut client = Client::of(&proxy).await;
    for condition in ["If-None-Match: *\r\n", "Range: bytes=9-\r\n"] {
        let response = client.ask(&get("/", &format!("Cookie: good\r\n{condition}"))).await;
        assert!(
            response.starts_with("HTTP/1.1 200 ") && response.contains(condition),
            "{response}"
        );
        assert!(client.ask(&get("/", condition)).await.starts_with("HTTP/1.1 412 "));
    }
}

#[tokio::test]
async fn the_backend_receives_the_path_that_the_auth_service_allowed() {
    let (backend, auth_service) = (Backend::echo().await, Backend::echo().await);
    let proxy = Proxy::of(guarded(&[backend.address], by(forward(auth_service.address)))).await;
    let mut client = Client::of(&proxy).await;
    for (path, received) in [("/admin/%2e./public", "/public"), ("/a//%62;c", "/a//%62;c")] {
        let response = client.ask(&get(path, "")).await;
        assert!(response.contains(&format!("GET {received} HTTP/1.1")), "{response}");
    }
}

#[tokio::test]
async fn a_renewed_cookie_is_sent_with_every_local_response() {
    const COOKIES: &str = "Set-Cookie: a=1\r\nSet-Cookie: b=2\r\n";
    let auth_service = Backend::answering(|request| {
        let status = if request.contains("Uri: /denied") { 401 } else { 200 };
        format!("HTTP/1.1 {status} x\r\n{COOKIES}Content-Length: 0\r\n\r\n")
    })
    .await;
    let broken = Backend::answering(|_| "nonsense\r\n\r\n".to_owned()).await;
    let silent = Backend::answering(|_| String::new()).await;
    let auth = Some(Arc::new(by(forward(auth_service.address))));
    let options = HttpOptions { auth, ..Default::default() };
    let route = |path: &str| RoutePlan { options: options.clone(), ..open(path, &broken) };
    let (body, content_type) = ("fixed".to_owned(), "text/plain".to_owned());
    let hasty = HttpOptions { first_byte_timeout: Duration::from_millis(20), ..options.clone() };
    let routes = vec![
        RoutePlan {
            action: RouteAction::Redirect { to: "/".into(), status: 302 },
            ..route("/302")
        },
        RoutePlan {
            action: RouteAction::Respond { status: 200, body, content_type },
            ..route("/200")
        },
        RoutePlan { action: RouteAction::Forward(Vec::new()), ..route("/503") },
        RoutePlan { options: hasty, ..open("/504", &silent) },
        route("/"),
    ];
    let http = Some(HttpPlan { routes, ..Default::default() });
    let proxy = Proxy::of(RulePlan { http, ..http_plan(&[]) }).await;
    let (mut http1, mut http2) = (Client::of(&proxy).await, H2Client::of(&proxy).await);
    for status in ["200", "302", "502", "503", "504"] {
        let response = http1.ask(&get(&format!("/{status}"), "")).await;
        assert!(&response[9..12] == status && response.contains(COOKIES), "{response}");
        let caching = if status < "400" { "private" } else { "no-store" };
        assert!(response.contains(&format!("Cache-Control: {caching}\r\n")), "{response}");
        let response = http2.get(&format!("http://a/{status}")).await;
        assert_eq!(response.head.headers().get_all("set-cookie").iter().count(), 2, "{status}");
    }
    for path in ["/503", "/denied"] {
        let response = http1.ask(&get(path, "Content-Type: application/grpc\r\n")).await;
        assert!(response.contains("grpc-status: ") && response.contains(COOKIES), "{response}");
    }
}

#[tokio::test]
async fn the_backend_receives_no_host_or_path_that_the_auth_service_did_not_evaluate() {
    let (backend, auth_service) = (Backend::echo().await, Backend::echo().await);
    let mut plan = guarded(&[backend.address], by(forward(auth_service.address)));
    let http = plan.http.as_mut().unwrap();
    http.trusted_proxies = vec!["127.0.0.1/32".parse().unwrap()];
    http.routes = vec![open("/open", &backend)];
    let proxy = Proxy::of(plan).await;
    let mut client = Client::of(&proxy).await;
    for (sent, received) in [
        ("X-Forwarded-Host: other\r\n", "X-Forwarded-Host: a\r\n"),
        ("Forwarded: for=203.0.113.9;host=other\r\n", "Forwarded: for=203.0.113.9;host=a;"),
        ("X-Original-URL: /other\r\nX-Rewrite-URL: /other\r\n", "GET / HTTP/1.1\r\n"),
    ] {
        let response = client.ask(&get("/", sent)).await;
        assert!(response.contains(received) && !response.contains("other"), "{response}");
    }
    let response = client.ask(&get("/open", "X-Forwarded-Host: other\r\n")).await;
    assert!(response.contains("X-Forwarded-Host: other\r\n"), "{response}");
}
