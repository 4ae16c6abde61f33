//! Client-supplied values never affect access decisions or the headers that backends trust.

use http::{HeaderMap, HeaderName, Request};
use tidegate_proxy::plan::auth_plan::ForwardPlan;
use tidegate_proxy::plan::http_plan::{HeaderEdits, HttpOptions, RoutePlan};

use super::auth::{VALID_AUTH, basic_auth, forward_auth_plan, forward_plan, get_request};
use super::route_bypass::{limit_first_route, open_route, restricted_route};
use crate::proxy::http::http2::H2Client;
use crate::proxy::http::*;

/// Starts a proxy with `routes` and a `default` backend. `is_trusted` makes the test's client a
/// trusted proxy.
async fn start_proxy(routes: Vec<RoutePlan>, default: SocketAddr, is_trusted: bool) -> Proxy {
    let trusted_proxies =
        Vec::from_iter(is_trusted.then(|| "127.0.0.1/32".parse().unwrap())).into();
    let http = Some(HttpPlan { routes, trusted_proxies, ..Default::default() });
    Proxy::start(RuleSpec { http, ..http_plan(&[default]) }).await
}

/// `/staff` requires a password and names the user in `X-Login`.
fn staff_route(backend: &Backend) -> RoutePlan {
    RoutePlan {
        options: Arc::new(HttpOptions { auth: Some(Arc::new(basic_auth())), ..Default::default() }),
        request_headers: HeaderEdits {
            set: vec![("X-Login".into(), "{identity}".into())],
            ..Default::default()
        },
        ..open_route("/staff", backend)
    }
}

/// Spellings such as `X_Forwarded_For` must neither affect access control nor reach the backend.
/// Other headers with such separators still pass.
#[tokio::test]
async fn forwarded_header_variants_are_ignored_and_dropped() {
    let backend = Backend::echo().await;
    let proxy =
        start_proxy(vec![restricted_route("/office", &backend)], backend.address, true).await;
    let mut client = Client::connect(&proxy).await;
    for separator in ["_", ".", "~"] {
        let forged = "X-Forwarded-For: 10.1.1.1\r\nX-Forwarded-Proto: https\r\n\
                      X-Forwarded-Host: forged\r\nX-Forwarded-User: forged\r\n\
                      X-Real-IP: 10.1.1.1\r\nX-Request-Id: forged\r\nClient-Cert: forged\r\n";
        let headers = format!("X-Forwarded-For: 203.0.113.9\r\n{}", forged.replace('-', separator));
        let response = client.request(&get_request("/office", &headers)).await;
        assert!(response.starts_with("HTTP/1.1 403 "), "{response}");
        let response =
            client.request(&get_request("/", &format!("{headers}My{separator}Own: 1\r\n"))).await;
        assert!(response.contains("X-Forwarded-For: 203.0.113.9, 127.0.0.1\r\n"), "{response}");
        assert!(response.contains(&format!("My{separator}Own: 1\r\n")), "{response}");
        for forged in ["10.1.1.1", "https", "forged"] {
            assert!(!response.contains(forged), "{response}");
        }
    }
}

#[tokio::test]
async fn only_trusted_proxy_may_send_client_cert_header() {
    let backend = Backend::echo().await;
    for is_trusted in [false, true] {
        let proxy = start_proxy(Vec::new(), backend.address, is_trusted).await;
        for name in ["Client-Cert", "Client-Cert-Chain", "X-Forwarded-Client-Cert"] {
            let request = get_request("/", &format!("{name}: :AA==:\r\n"));
            let response = Client::connect(&proxy).await.request(&request).await;
            assert_eq!(response.contains(name), is_trusted, "{response}");
        }
    }
}

/// If one route sets a header to the authenticated user's name, no route may forward a client's
/// value for that header.
#[tokio::test]
async fn identity_header_is_reserved_on_all_routes() {
    let backend = Backend::echo().await;
    let auth_service = Backend::echo().await;
    let plan =
        ForwardPlan { user_header: Some("X-Who".into()), ..forward_plan(auth_service.address) };
    let options = Arc::new(HttpOptions {
        auth: Some(Arc::new(forward_auth_plan(plan))),
        ..Default::default()
    });
    let sso = RoutePlan { options, ..open_route("/sso", &backend) };
    let routes = vec![staff_route(&backend), sso, open_route("/open", &backend)];
    let proxy = start_proxy(routes, backend.address, false).await;
    let mut client = Client::connect(&proxy).await;
    let forged = "X-Login: root\r\nX_Login: root\r\nX.Login: root\r\nX-Who: root\r\n\
                  Remote.User: root\r\n";
    for path in ["/", "/open", "/sso", "/staff"] {
        let response = client.request(&get_request(path, &format!("{VALID_AUTH}{forged}"))).await;
        assert!(response.starts_with("HTTP/1.1 200 ") && !response.contains("root"), "{response}");
        assert_eq!(response.contains("X-Login: alice\r\n"), path == "/staff", "{response}");
    }
}

/// Listing a header in `Connection` must not make the proxy drop one that the backend relies on.
#[tokio::test]
async fn connection_header_removes_no_trusted_header() {
    let backend = Backend::echo().await;
    let proxy = start_proxy(vec![staff_route(&backend)], backend.address, true).await;
    let headers = format!(
        "{VALID_AUTH}X-Forwarded-For: 203.0.113.9\r\nClient-Cert: :AA==:\r\n\
         Connection: X-Login, X-Forwarded-For, Client-Cert, Authorization\r\n"
    );
    let response = Client::connect(&proxy).await.request(&get_request("/staff", &headers)).await;
    for expected in
        ["X-Login: alice", "X-Forwarded-For: 203.0.113.9, ", "Client-Cert: :AA==:", VALID_AUTH]
    {
        assert!(response.contains(expected), "no {expected} in {response}");
    }
}

/// Identity and forwarding headers that a client sends as trailers must not reach the backend.
#[tokio::test]
async fn trailers_carry_no_identity() {
    const FORGED: [&str; 5] =
        ["x-login", "x_login", "x.forwarded.for", "client-cert", "x-method-override"];
    let (unused, backend) = (Backend::echo().await, ManualBackend::new().await);
    let proxy = start_proxy(vec![staff_route(&unused)], backend.address, false).await;

    let mut http1 = Client::connect(&proxy).await;
    let forged = FORGED.map(|name| format!("{name}: root\r\n")).concat();
    let head = "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n";
    http1.send(&format!("{head}1\r\na\r\n0\r\n{forged}x-sum: 1\r\n\r\n")).await;
    let mut first = backend.accept().await;
    first.read_head().await;
    assert_eq!(first.read_head().await, "1\r\na\r\n0\r\nx-sum: 1\r\n\r\n");

    let mut http2 = H2Client::connect(&proxy).await;
    let (_response, mut body) =
        http2.start_request(Request::post("http://a/").body(()).unwrap()).await;
    body.send_data("a".into(), false).unwrap();
    let mut second = backend.accept().await;
    second.read_head().await;
    let trailer = |name| (HeaderName::from_static(name), "root".parse().unwrap());
    body.send_trailers(HeaderMap::from_iter(FORGED.map(trailer))).unwrap();
    assert_eq!(second.read_head().await, "1\r\na\r\n0\r\n\r\n");
}

#[tokio::test]
async fn route_does_not_match_client_supplied_identity_header() {
    let (backend, special) =
        (Backend::echo().await, Backend::with_handler(|_| ok("special")).await);
    for is_trusted in [false, true] {
        let mut route = open_route("/", &special);
        route.matches.headers = vec![("x-login".into(), vec!["root".into()])];
        let proxy =
            start_proxy(vec![route, staff_route(&backend)], backend.address, is_trusted).await;
        let response =
            Client::connect(&proxy).await.request(&get_request("/", "X-Login: root\r\n")).await;
        assert_eq!(response.ends_with("special"), is_trusted, "{response}");
    }
}

/// A client cannot escape a header-keyed rate limit by forging a header that the proxy sets, or by
/// respelling the header's name. A different API key does get a separate bucket.
#[tokio::test]
async fn client_cannot_choose_rate_limit_bucket() {
    let backend = Backend::echo().await;
    for (key, first, second, status) in [
        ("x-real-ip", "X-Real-IP: 10.0.0.1", "X-Real-IP: 10.0.0.2", "429"),
        ("x-login", "X-Login: a", "X-Login: b", "429"),
        ("x-api-key", "X-Api-Key: a", "X_Api_Key: a", "429"),
        ("x-api-key", "X-Api-Key: a", "X-Api-Key: b", "200"),
    ] {
        let proxy = start_proxy(
            vec![open_route("/", &backend), staff_route(&backend)],
            backend.address,
            false,
        )
        .await;
        limit_first_route(&proxy, Some(key));
        let mut client = Client::connect(&proxy).await;
        assert_eq!(&client.request(&get_request("/", &format!("{first}\r\n"))).await[9..12], "200");
        assert_eq!(
            &client.request(&get_request("/", &format!("{second}\r\n"))).await[9..12],
            status,
            "{key}"
        );
    }
}

/// Behind a trusted proxy, a rate limit keyed by a forwarding header must use the verified client
/// address rather than values that the client prepended.
#[tokio::test]
async fn proxied_client_cannot_choose_rate_limit_bucket() {
    let backend = Backend::echo().await;
    // `#` stands for a digit that differs between the two requests.
    for (key, headers, status) in [
        ("x-forwarded-for", "X-Forwarded-For: 10.0.0.#, 203.0.113.9\r\n", "429"),
        ("x-forwarded-for", "X-Forwarded-For: 203.0.113.#\r\n", "200"),
        ("forwarded", "Forwarded: for=10.0.0.#, for=203.0.113.9\r\n", "429"),
        ("x-real-ip", "X-Real-IP: 10.0.0.#\r\nX-Forwarded-For: 203.0.113.9\r\n", "429"),
        ("x-real-ip", "X-Real-IP: 203.0.113.#\r\n", "200"),
    ] {
        let proxy = start_proxy(vec![open_route("/", &backend)], backend.address, true).await;
        limit_first_route(&proxy, Some(key));
        let mut client = Client::connect(&proxy).await;
        for (digit, status) in [("1", "200"), ("2", status)] {
            let response = client.request(&get_request("/", &headers.replace('#', digit))).await;
            assert_eq!(&response[9..12], status, "{headers}");
        }
    }
}

/// One route overwrites `User-Agent` and `CF-Connecting-IP`. Other routes must still forward
/// `User-Agent`, and also `CF-Connecting-IP` if it comes from a trusted proxy.
#[tokio::test]
async fn route_does_not_reserve_headers_that_other_routes_need() {
    let backend = Backend::echo().await;
    for is_trusted in [false, true] {
        let mut route = staff_route(&backend);
        route.request_headers.set.push(("User-Agent".into(), "gateway ({identity})".into()));
        route.request_headers.set.push(("CF-Connecting-IP".into(), "{client}".into()));
        let proxy = start_proxy(vec![route], backend.address, is_trusted).await;
        let headers = "User-Agent: curl\r\nCF-Connecting-IP: 203.0.113.9\r\nX-Login: root\r\n";
        let response = Client::connect(&proxy).await.request(&get_request("/", headers)).await;
        assert!(
            response.contains("User-Agent: curl\r\n") && !response.contains("root"),
            "{response}"
        );
        assert_eq!(response.contains("203.0.113.9"), is_trusted, "{response}");
    }
}

#[tokio::test]
async fn route_does_not_match_client_supplied_privilege_header() {
    let (backend, special) =
        (Backend::echo().await, Backend::with_handler(|_| ok("special")).await);
    let backend_headers = vec!["X-Is-Admin".to_owned()];
    let plan = ForwardPlan { backend_headers, ..forward_plan(backend.address) };
    let options = Arc::new(HttpOptions {
        auth: Some(Arc::new(forward_auth_plan(plan))),
        ..Default::default()
    });
    let mut route = open_route("/", &special);
    route.matches.headers = vec![("x-is-admin".into(), vec!["1".into()])];
    let routes = vec![route, RoutePlan { options, ..open_route("/sso", &backend) }];
    let proxy = start_proxy(routes, backend.address, false).await;
    let response =
        Client::connect(&proxy).await.request(&get_request("/", "X-Is-Admin: 1\r\n")).await;
    assert!(response.starts_with("HTTP/1.1 200 ") && !response.ends_with("special"), "{response}");
}
