//! A value that a client wrote reaches no access decision and no header that backends trust.

use http::{HeaderMap, HeaderName, Request};
use tidegate::proxy::auth_plan::ForwardPlan;
use tidegate::proxy::http_plan::{HeaderEdits, HttpOptions, RoutePlan};

use super::auth::{RIGHT, basic, by, forward, get};
use super::http2::H2Client;
use super::spellings::{closed, limit_first_route, open};
use super::*;

async fn proxy(routes: Vec<RoutePlan>, default: SocketAddr, is_trusted: bool) -> Proxy {
    let trusted_proxies = Vec::from_iter(is_trusted.then(|| "127.0.0.1/32".parse().unwrap()));
    let http = Some(HttpPlan { routes, trusted_proxies, ..Default::default() });
    Proxy::of(RulePlan { http, ..http_plan(&[default]) }).await
}

/// `/staff` requires a password and names the user in `X-Login`.
fn staff(backend: &Backend) -> RoutePlan {
    RoutePlan {
        options: HttpOptions { auth: Some(Arc::new(basic())), ..Default::default() },
        request_headers: HeaderEdits {
            set: vec![("X-Login".into(), "{identity}".into())],
            ..Default::default()
        },
        ..open("/staff", backend)
    }
}

#[tokio::test]
async fn misspelled_forwarded_headers_are_ignored_and_dropped_behind_a_trusted_proxy() {
    let backend = Backend::echo().await;
    let proxy = proxy(vec![closed("/office", &backend)], backend.address, true).await;
    let mut client = Client::of(&proxy).await;
    for separator in ["_", ".", "~"] {
        let forged = "X-Forwarded-For: 10.1.1.1\r\nX-Forwarded-Proto: https\r\n\
                      X-Forwarded-Host: forged\r\nX-Forwarded-User: forged\r\n\
                      X-Real-IP: 10.1.1.1\r\nX-Request-Id: forged\r\nClient-Cert: forged\r\n";
        let fields = format!("X-Forwarded-For: 203.0.113.9\r\n{}", forged.replace('-', separator));
        let response = client.ask(&get("/office", &fields)).await;
        assert!(response.starts_with("HTTP/1.1 403 "), "{response}");
        let response = client.ask(&get("/", &format!("{fields}My{separator}Own: 1\r\n"))).await;
        assert!(response.contains("X-Forwarded-For: 203.0.113.9, 127.0.0.1\r\n"), "{response}");
        assert!(response.contains(&format!("My{separator}Own: 1\r\n")), "{response}");
        for forged in ["10.1.1.1", "https", "forged"] {
            assert!(!response.contains(forged), "{response}");
        }
    }
}

#[tokio::test]
async fn only_a_trusted_proxy_may_send_a_client_certificate_header() {
    let backend = Backend::echo().await;
    for is_trusted in [false, true] {
        let proxy = proxy(Vec::new(), backend.address, is_trusted).await;
        for name in ["Client-Cert", "Client-Cert-Chain", "X-Forwarded-Client-Cert"] {
            let request = get("/", &format!("{name}: :AA==:\r\n"));
            let response = Client::of(&proxy).await.ask(&request).await;
            assert_eq!(response.contains(name), is_trusted, "{response}");
        }
    }
}

#[tokio::test]
async fn an_identity_header_of_one_route_is_reserved_on_all_routes() {
    let backend = Backend::echo().await;
    let auth_service = Backend::echo().await;
    let plan = ForwardPlan { user_header: Some("X-Who".into()), ..forward(auth_service.address) };
    let options = HttpOptions { auth: Some(Arc::new(by(plan))), ..Default::default() };
    let sso = RoutePlan { options, ..open("/sso", &backend) };
    let routes = vec![staff(&backend), sso, open("/open", &backend)];
    let proxy = proxy(routes, backend.address, false).await;
    let mut client = Client::of(&proxy).await;
    let forged = "X-Login: root\r\nX_Login: root\r\nX.Login: root\r\nX-Who: root\r\n\
                  Remote.User: root\r\n";
    for path in ["/", "/open", "/sso", "/staff"] {
        let response = client.ask(&get(path, &format!("{RIGHT}{forged}"))).await;
        assert!(response.starts_with("HTTP/1.1 200 ") && !response.contains("root"), "{response}");
        assert_eq!(response.contains("X-Login: alice\r\n"), path == "/staff", "{response}");
    }
}

#[tokio::test]
async fn the_connection_header_removes_no_trusted_header() {
    let backend = Backend::echo().await;
    let proxy = proxy(vec![staff(&backend)], backend.address, true).await;
    let fields = format!(
        "{RIGHT}X-Forwarded-For: 203.0.113.9\r\nClient-Cert: :AA==:\r\n\
         Connection: X-Login, X-Forwarded-For, Client-Cert, Authorization\r\n"
    );
    let response = Client::of(&proxy).await.ask(&get("/staff", &fields)).await;
    for kept in ["X-Login: alice", "X-Forwarded-For: 203.0.113.9, ", "Client-Cert: :AA==:", RIGHT] {
        assert!(response.contains(kept), "no {kept} in {response}");
    }
}

#[tokio::test]
async fn trailers_carry_no_identity() {
    const FORGED: [&str; 5] =
        ["x-login", "x_login", "x.forwarded.for", "client-cert", "x-method-override"];
    let (unused, backend) = (Backend::echo().await, Played::new().await);
    let proxy = proxy(vec![staff(&unused)], backend.address, false).await;

    let mut http1 = Client::of(&proxy).await;
    let forged = FORGED.map(|name| format!("{name}: root\r\n")).concat();
    let head = "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n";
    http1.send(&format!("{head}1\r\na\r\n0\r\n{forged}x-sum: 1\r\n\r\n")).await;
    let mut first = backend.accept().await;
    first.head().await;
    assert_eq!(first.head().await, "1\r\na\r\n0\r\nx-sum: 1\r\n\r\n");

    let mut http2 = H2Client::of(&proxy).await;
    let (_response, mut body) = http2.begin(Request::post("http://a/").body(()).unwrap()).await;
    body.send_data("a".into(), false).unwrap();
    let mut second = backend.accept().await;
    second.head().await;
    let trailer = |name| (HeaderName::from_static(name), "root".parse().unwrap());
    body.send_trailers(HeaderMap::from_iter(FORGED.map(trailer))).unwrap();
    assert_eq!(second.head().await, "1\r\na\r\n0\r\n\r\n");
}

#[tokio::test]
async fn a_route_does_not_match_on_an_identity_header_from_a_client() {
    let (backend, special) = (Backend::echo().await, Backend::answering(|_| ok("special")).await);
    for is_trusted in [false, true] {
        let mut route = open("/", &special);
        route.matches.headers = vec![("x-login".into(), vec!["root".into()])];
        let proxy = proxy(vec![route, staff(&backend)], backend.address, is_trusted).await;
        let response = Client::of(&proxy).await.ask(&get("/", "X-Login: root\r\n")).await;
        assert_eq!(response.ends_with("special"), is_trusted, "{response}");
    }
}

#[tokio::test]
async fn a_client_cannot_choose_its_rate_limit_bucket() {
    let backend = Backend::echo().await;
    for (key, first, second, status) in [
        ("x-real-ip", "X-Real-IP: 10.0.0.1", "X-Real-IP: 10.0.0.2", "429"),
        ("x-login", "X-Login: a", "X-Login: b", "429"),
        ("x-api-key", "X-Api-Key: a", "X_Api_Key: a", "429"),
        ("x-api-key", "X-Api-Key: a", "X-Api-Key: b", "200"),
    ] {
        let proxy = proxy(vec![open("/", &backend), staff(&backend)], backend.address, false).await;
        limit_first_route(&proxy, Some(key));
        let mut client = Client::of(&proxy).await;
        assert_eq!(&client.ask(&get("/", &format!("{first}\r\n"))).await[9..12], "200");
        assert_eq!(&client.ask(&get("/", &format!("{second}\r\n"))).await[9..12], status, "{key}");
    }
}

#[tokio::test]
async fn a_client_behind_a_trusted_proxy_cannot_choose_its_rate_limit_bucket() {
    let backend = Backend::echo().await;
    // `#` stands for a digit that differs between the two requests.
    for (key, fields, status) in [
        ("x-forwarded-for", "X-Forwarded-For: 10.0.0.#, 203.0.113.9\r\n", "429"),
        ("x-forwarded-for", "X-Forwarded-For: 203.0.113.#\r\n", "200"),
        ("forwarded", "Forwarded: for=10.0.0.#, for=203.0.113.9\r\n", "429"),
        ("x-real-ip", "X-Real-IP: 10.0.0.#\r\nX-Forwarded-For: 203.0.113.9\r\n", "429"),
        ("x-real-ip", "X-Real-IP: 203.0.113.#\r\n", "200"),
    ] {
        let proxy = proxy(vec![open("/", &backend)], backend.address, true).await;
        limit_first_route(&proxy, Some(key));
        let mut client = Client::of(&proxy).await;
        for (digit, status) in [("1", "200"), ("2", status)] {
            let response = client.ask(&get("/", &fields.replace('#', digit))).await;
            assert_eq!(&response[9..12], status, "{fields}");
        }
    }
}

#[tokio::test]
async fn one_route_does_not_reserve_headers_that_other_routes_need() {
    let backend = Backend::echo().await;
    for is_trusted in [false, true] {
        let mut route = staff(&backend);
        route.request_headers.set.push(("User-Agent".into(), "gateway ({identity})".into()));
        route.request_headers.set.push(("CF-Connecting-IP".into(), "{client}".into()));
        let proxy = proxy(vec![route], backend.address, is_trusted).await;
        let fields = "User-Agent: curl\r\nCF-Connecting-IP: 203.0.113.9\r\nX-Login: root\r\n";
        let response = Client::of(&proxy).await.ask(&get("/", fields)).await;
        assert!(
            response.contains("User-Agent: curl\r\n") && !response.contains("root"),
            "{response}"
        );
        assert_eq!(response.contains("203.0.113.9"), is_trusted, "{response}");
    }
}

#[tokio::test]
async fn a_route_does_not_match_on_a_privilege_header_from_a_client() {
    let (backend, special) = (Backend::echo().await, Backend::answering(|_| ok("special")).await);
    let backend_headers = vec!["X-Is-Admin".to_owned()];
    let plan = ForwardPlan { backend_headers, ..forward(backend.address) };
    let options = HttpOptions { auth: Some(Arc::new(by(plan))), ..Default::default() };
    let mut route = open("/", &special);
    route.matches.headers = vec![("x-is-admin".into(), vec!["1".into()])];
    let routes = vec![route, RoutePlan { options, ..open("/sso", &backend) }];
    let proxy = proxy(routes, backend.address, false).await;
    let response = Client::of(&proxy).await.ask(&get("/", "X-Is-Admin: 1\r\n")).await;
    assert!(response.starts_with("HTTP/1.1 200 ") && !response.ends_with("special"), "{response}");
}
