//! The headers that an auth service receives, and its cookies on local responses.

use std::time::Duration;

use tidegate_proxy::plan::auth_plan::ForwardPlan;
use tidegate_proxy::plan::http_plan::{HttpOptions, RouteAction, RoutePlan};

use super::auth::{forward_auth_plan, forward_plan, get_request, protected_plan};
use super::route_bypass::open_route;
use crate::proxy::http::http2::H2Client;
use crate::proxy::http::*;

/// Sends `request` and returns the subrequest that the auth service receives. `is_trusted` makes
/// the client a trusted proxy.
async fn capture_subrequest(request: &str, is_trusted: bool) -> String {
    let auth_service = ManualBackend::new().await;
    let backend_headers = vec!["Remote-User".to_owned(), "X-Tenant".to_owned()];
    let auth =
        forward_auth_plan(ForwardPlan { backend_headers, ..forward_plan(auth_service.address) });
    let mut plan = protected_plan(&[auth_service.address], auth);
    let http = plan.http.as_mut().unwrap();
    Arc::make_mut(&mut http.options).reserved_headers =
        Arc::new(vec!["Remote-User".into(), "X-Tenant".into()]);
    http.trusted_proxies =
        Vec::from_iter(is_trusted.then(|| "127.0.0.0/8".parse().unwrap())).into();
    let proxy = Proxy::start(plan).await;
    let mut client = Client::connect(&proxy).await;
    client.send(request).await;
    auth_service.accept().await.read_head().await
}

#[tokio::test]
async fn auth_service_receives_credentials_and_signed_headers() {
    let forwarded = "Proxy-Authorization: Basic YTpi\r\nDate: Tue, 01 Jan 2030 00:00:00 GMT\r\n\
                  Via: 1.1 front\r\nRange: bytes=0-1\r\nIf-Match: \"a\"\r\nX-Tenant: b\r\n";
    let received =
        capture_subrequest(&get_request("/", &format!("{forwarded}Remote-User: root\r\n")), false)
            .await;
    assert!(received.contains(forwarded) && !received.contains("root"), "{received}");
}

#[tokio::test]
async fn auth_service_receives_routed_host_and_verified_address() {
    for forged in [
        "X-Forwarded-For: 10.9.9.9, 203.0.113.9, 127.0.0.2\r\nX-Forwarded-Proto: https\r\n\
         X-Forwarded-Host: public:444\r\nX-Forwarded-Prefix: /public\r\n\
         X-Forwarded-Uri: /public\r\nX-Forwarded-Server: public\r\nForwarded: host=public\r\n",
        "Forwarded: for=203.0.113.9;proto=https;host=\"public:444\"\r\n",
    ] {
        let received = capture_subrequest(&get_request("/", forged), true).await;
        for line in ["-Host: a\r\n", "-Port: 443\r\n", "-Proto: https\r\n", "-For: 203.0.113.9, "] {
            assert!(received.contains(line), "no {line:?} in {received}");
        }
        assert_eq!(received.contains("127.0.0.2"), forged.contains("127.0.0.2"), "{received}");
        assert!(!received.contains("public") && !received.contains("10.9.9.9"), "{received}");
    }
}

/// The auth service returns 304 or 416 because of the client's conditional headers. The proxy must
/// not treat those statuses as the auth decision.
#[tokio::test]
async fn conditional_headers_do_not_cause_auth_denial() {
    let backend = Backend::echo().await;
    let auth_service = Backend::with_handler(|request| {
        let status = match () {
            () if request.contains("If-None-Match") => 304,
            () if request.contains("Range") => 416,
            () if request.contains("Cookie: good") => 200,
            () => 412,
        };
        format!("HTTP/1.1 {status} x\r\nContent-Length: 0\r\n\r\n")
    })
    .await;
    let proxy = Proxy::start(protected_plan(
        &[backend.address],
        forward_auth_plan(forward_plan(auth_service.address)),
    ))
    .await;
    let mut client = Client::connect(&proxy).await;
    for condition in ["If-None-Match: *\r\n", "Range: bytes=9-\r\n"] {
        let response =
            client.request(&get_request("/", &format!("Cookie: good\r\n{condition}"))).await;
        assert!(
            response.starts_with("HTTP/1.1 200 ") && response.contains(condition),
            "{response}"
        );
        assert!(client.request(&get_request("/", condition)).await.starts_with("HTTP/1.1 412 "));
    }
}

#[tokio::test]
async fn backend_receives_path_that_auth_service_allowed() {
    let (backend, auth_service) = (Backend::echo().await, Backend::echo().await);
    let proxy = Proxy::start(protected_plan(
        &[backend.address],
        forward_auth_plan(forward_plan(auth_service.address)),
    ))
    .await;
    let mut client = Client::connect(&proxy).await;
    for (path, received) in [("/admin/%2e./public", "/public"), ("/a//%62;c", "/a//%62;c")] {
        let response = client.request(&get_request(path, "")).await;
        assert!(response.contains(&format!("GET {received} HTTP/1.1")), "{response}");
    }
}

/// Cookies that the auth service sets must reach the client even if the proxy generates the
/// response itself: a redirect, a fixed response or an error.
#[tokio::test]
async fn renewed_cookie_is_sent_with_every_local_response() {
    const COOKIES: &str = "Set-Cookie: a=1\r\nSet-Cookie: b=2\r\n";
    let auth_service = Backend::with_handler(|request| {
        let status = if request.contains("Uri: /denied") { 401 } else { 200 };
        format!("HTTP/1.1 {status} x\r\n{COOKIES}Content-Length: 0\r\n\r\n")
    })
    .await;
    let broken = Backend::with_handler(|_| "nonsense\r\n\r\n".to_owned()).await;
    let silent = Backend::with_handler(|_| String::new()).await;
    let auth = Some(Arc::new(forward_auth_plan(forward_plan(auth_service.address))));
    let options = Arc::new(HttpOptions { auth, ..Default::default() });
    let route = |path: &str| RoutePlan { options: options.clone(), ..open_route(path, &broken) };
    let (body, content_type) = ("fixed".to_owned(), "text/plain".to_owned());
    let short_timeout = Arc::new(HttpOptions {
        first_byte_timeout: Duration::from_millis(20),
        ..HttpOptions::clone(&options)
    });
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
        RoutePlan { options: short_timeout, ..open_route("/504", &silent) },
        route("/"),
    ];
    let http = Some(HttpPlan { routes, ..Default::default() });
    let proxy = Proxy::start(RuleSpec { http, ..http_plan(&[]) }).await;
    let (mut http1, mut http2) = (Client::connect(&proxy).await, H2Client::connect(&proxy).await);
    for status in ["200", "302", "502", "503", "504"] {
        let response = http1.request(&get_request(&format!("/{status}"), "")).await;
        assert!(&response[9..12] == status && response.contains(COOKIES), "{response}");
        let caching = if status < "400" { "private" } else { "no-store" };
        assert!(response.contains(&format!("Cache-Control: {caching}\r\n")), "{response}");
        let response = http2.get(&format!("http://a/{status}")).await;
        assert_eq!(response.head.headers().get_all("set-cookie").iter().count(), 2, "{status}");
    }
    for path in ["/503", "/denied"] {
        let call = get_request(path, "Content-Type: application/grpc\r\nContent-Length: 0\r\n");
        let response = http1.request(&call.replacen("GET", "POST", 1)).await;
        assert!(response.contains("grpc-status: ") && response.contains(COOKIES), "{response}");
    }
}

/// On a route with forward auth, headers such as `X-Forwarded-Host` and `X-Original-URL` must not
/// give the backend a host or path that the auth service did not check.
#[tokio::test]
async fn backend_receives_no_unevaluated_host_or_path() {
    let (backend, auth_service) = (Backend::echo().await, Backend::echo().await);
    let mut plan =
        protected_plan(&[backend.address], forward_auth_plan(forward_plan(auth_service.address)));
    let http = plan.http.as_mut().unwrap();
    http.trusted_proxies = vec!["127.0.0.1/32".parse().unwrap()].into();
    http.routes = vec![open_route("/open", &backend)];
    let proxy = Proxy::start(plan).await;
    let mut client = Client::connect(&proxy).await;
    for (sent, received) in [
        ("X-Forwarded-Host: other\r\n", "X-Forwarded-Host: a\r\n"),
        ("Forwarded: for=203.0.113.9;host=other\r\n", "Forwarded: for=203.0.113.9;host=a;"),
        ("X-Original-URL: /other\r\nX-Rewrite-URL: /other\r\n", "GET / HTTP/1.1\r\n"),
    ] {
        let response = client.request(&get_request("/", sent)).await;
        assert!(response.contains(received) && !response.contains("other"), "{response}");
    }
    let response = client.request(&get_request("/open", "X-Forwarded-Host: other\r\n")).await;
    assert!(response.contains("X-Forwarded-Host: other\r\n"), "{response}");
}

crate::support::http3_gateway::also_over_http3!(backend_receives_path_that_auth_service_allowed);
