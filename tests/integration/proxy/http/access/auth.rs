//! Request authentication with an htpasswd file or an auth service.

use std::time::Duration;

use tidegate_base::auth::Users;
use tidegate_base::common::file::FileExpiry;
use tidegate_http::headers::cookie::SameSite;
use tidegate_net::tls::Trust;
use tidegate_proxy::RouteParts;
use tidegate_proxy::plan::auth_plan::{AuthMethod, AuthPlan, ForwardPlan, UserFile};
use tidegate_proxy::plan::http_plan::{
    CookiePlan, HeaderEdits, HttpOptions, PathMatch, RouteAction, RouteMatch, RoutePlan, StickyPlan,
};
use tidegate_proxy::upstream::{BackendPlan, PoolPlan};

use crate::proxy::http::limits::fixed_route;
use crate::proxy::http::*;
use crate::support::backend::closed_address;
use crate::support::tls::{TLS13, TestCa, originate_plan};

/// `alice:secret`, hashed with `htpasswd -nbB`.
const ALICE: &str = "alice:$2y$05$ZFIUaeNmdKoVqKJ8OAckKOf78W0m47df7TmhCG.UyH5.h2SmNSiZq";
/// `Authorization` headers with the correct password and with a wrong one.
pub(super) const VALID_AUTH: &str = "Authorization: Basic YWxpY2U6c2VjcmV0\r\n";
const INVALID_AUTH: &str = "Authorization: Basic YWxpY2U6c2VjcmV0cw==\r\n";

/// Basic authentication that admits only `alice` with the password `secret`.
pub(super) fn basic_auth() -> AuthPlan {
    let users = Users::parse(ALICE).unwrap();
    let file = UserFile { path: "users".into(), users, expiry: FileExpiry::NEVER };
    let method = AuthMethod::Basic { realm: "the \"staff\"".into(), file: Arc::new(file) };
    AuthPlan {
        by: method,
        allow_preflight: false,
        exempt: Default::default(),
        hide_credentials: false,
    }
}

/// Forward auth to the service at `address`.
pub(in crate::proxy::http) fn forward_plan(address: SocketAddr) -> ForwardPlan {
    let check = plan(&[]).pool.check;
    let backends = vec![BackendPlan::new(address)];
    ForwardPlan {
        pool: PoolPlan { backends, check, ..PoolPlan::new("web/#auth") },
        host: "auth.example".into(),
        target: "/verify?a=b".into(),
        timeout: TEST_TIMEOUT,
        backend_headers: vec!["Remote-User".into()],
        client_headers: vec!["Set-Cookie".into()],
        user_header: None,
    }
}

pub(in crate::proxy::http) fn forward_auth_plan(forward: ForwardPlan) -> AuthPlan {
    let method = AuthMethod::Forward(Box::new(forward));
    AuthPlan {
        by: method,
        allow_preflight: false,
        exempt: Default::default(),
        hide_credentials: false,
    }
}

/// An HTTP rule for `backends` that requires `auth` on its default route.
pub(in crate::proxy::http) fn protected_plan(backends: &[SocketAddr], auth: AuthPlan) -> RuleSpec {
    let options = Arc::new(HttpOptions { auth: Some(Arc::new(auth)), ..Default::default() });
    let http = Some(HttpPlan { options, ..Default::default() });
    RuleSpec { http, ..http_plan(backends) }
}

pub(in crate::proxy::http) fn get_request(path: &str, headers: &str) -> String {
    format!("GET {path} HTTP/1.1\r\nHost: a\r\n{headers}\r\n")
}

#[tokio::test]
async fn basic_auth_requires_correct_password() {
    let backend = Backend::echo().await;
    let proxy = Proxy::start(protected_plan(&[backend.address], basic_auth())).await;
    let mut client = Client::connect(&proxy).await;
    for headers in
        ["", INVALID_AUTH, "Authorization: Bearer x\r\n", &format!("{VALID_AUTH}{VALID_AUTH}")]
    {
        let response = client.request(&get_request("/", headers)).await;
        assert!(response.starts_with("HTTP/1.1 401 Unauthorized\r\n"), "{response}");
        let challenge =
            "\r\nWWW-Authenticate: Basic realm=\"the \\\"staff\\\"\", charset=\"UTF-8\"\r\n";
        assert!(response.contains(challenge), "{response}");
    }
    assert_eq!(backend.connections(), 0);
    // Log in on the same connection. The second request skips the password check.
    for _ in 0..2 {
        let response = client.request(&get_request("/", VALID_AUTH)).await;
        assert!(response.contains(VALID_AUTH), "credentials must be forwarded: {response}");
    }
    assert!(client.request(&get_request("/", INVALID_AUTH)).await.starts_with("HTTP/1.1 401 "));
}

#[tokio::test]
async fn rejected_client_gets_no_100_and_can_retry() {
    let backend = Backend::echo().await;
    let proxy = Proxy::start(protected_plan(&[backend.address], basic_auth())).await;
    let mut client = Client::connect(&proxy).await;
    let post =
        |headers: &str| format!("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\n{headers}\r\n");
    let response = client.request(&(post(INVALID_AUTH) + "hello")).await;
    assert!(response.starts_with("HTTP/1.1 401 "), "{response}");
    let response = client.request(&(post(VALID_AUTH) + "hello")).await;
    assert!(response.ends_with("\r\n\r\nhello"), "{response}");
    client.send(&post(&format!("{INVALID_AUTH}Expect: 100-continue\r\n"))).await;
    assert!(
        client.read_response().await.starts_with("HTTP/1.1 401 "),
        "no 100 may precede the 401"
    );
    let mut client = Client::connect(&proxy).await;
    client.send(&format!("HEAD / HTTP/1.0\r\n{INVALID_AUTH}\r\n")).await;
    let response = client.read_to_close().await;
    assert!(response.starts_with("HTTP/1.1 401 ") && response.ends_with("\r\n\r\n"), "{response}");
}

#[tokio::test]
async fn auth_protects_fixed_responses_and_redirects() {
    let options =
        Arc::new(HttpOptions { auth: Some(Arc::new(basic_auth())), ..Default::default() });
    let exact_path = |path: &str| RouteMatch {
        paths: vec![PathMatch::Exact(path.into())],
        ..Default::default()
    };
    let redirect = RouteAction::Redirect { to: "/{identity}".into(), status: 302 };
    let routes = vec![
        RoutePlan { matches: exact_path("/a"), options: options.clone(), ..fixed_route() },
        RoutePlan {
            name: "b".into(),
            matches: exact_path("/b"),
            action: redirect,
            options,
            ..fixed_route()
        },
    ];
    let http = Some(HttpPlan { routes, ..Default::default() });
    let proxy = Proxy::start(RuleSpec { http, ..http_plan(&[]) }).await;
    let mut client = Client::connect(&proxy).await;
    for path in ["/a", "/b"] {
        assert!(
            client.request(&get_request(path, INVALID_AUTH)).await.starts_with("HTTP/1.1 401 "),
            "{path}"
        );
    }
    assert!(client.request(&get_request("/a", VALID_AUTH)).await.starts_with("HTTP/1.1 200 "));
    assert!(
        client.request(&get_request("/b", VALID_AUTH)).await.contains("\r\nLocation: /alice\r\n")
    );
}

#[tokio::test]
async fn forward_auth_passes_headers_to_client_and_backend() {
    let backend = Backend::echo().await;
    let auth_service = Backend::with_handler(|request| match request.contains("Cookie: good") {
        true => "HTTP/1.1 204 No Content\r\nRemote-User: alice\r\nX-Other: 1\r\nSet-Cookie: n=1\r\n\r\n"
            .to_owned(),
        false => format!(
            "HTTP/1.1 302 Found\r\nLocation: /login\r\nSet-Cookie: back=1\r\nContent-Length: {}\r\n\r\n{request}",
            request.len()
        ),
    })
    .await;
    let proxy = Proxy::start(protected_plan(
        &[backend.address],
        forward_auth_plan(forward_plan(auth_service.address)),
    ))
    .await;
    let mut client = Client::connect(&proxy).await;
    let body = "x".repeat(1000);
    let length = body.len();
    for _ in 0..2 {
        let response = client
            .request(&format!(
                "PUT /x/../y?z HTTP/1.1\r\nHost: a\r\nContent-Length: {length}\r\n\r\n{body}"
            ))
            .await;
        assert!(response.starts_with("HTTP/1.1 302 Found\r\nLocation: /login\r\n"), "{response}");
        assert!(response.contains("Set-Cookie: back=1\r\n"), "{response}");
        assert!(response.contains("\r\nCache-Control: no-store\r\n"), "{response}");
        for expected in [
            "GET /verify?a=b HTTP/1.1\r\nHost: auth.example\r\n",
            "\r\nX-Forwarded-Method: PUT\r\nX-Forwarded-Uri: /y?z\r\nX-Forwarded-For: 127.0.0.1\r\n",
            "\r\nX-Forwarded-Host: a\r\n",
        ] {
            assert!(response.contains(expected), "no {expected:?} in {response}");
        }
        assert!(!response.contains(&body));
    }
    assert_eq!(backend.connections(), 0);
    let response = client
        .request(&get_request("/", "Cookie: good\r\nRemote-User: root\r\nremote_user: root\r\n"))
        .await;
    let private_headers = "\r\nSet-Cookie: n=1\r\nCache-Control: private\r\n";
    assert!(response.contains(private_headers), "for the client alone: {response}");
    assert_eq!(
        response.matches("Remote-User: alice\r\n").count(),
        1,
        "for the backend: {response}"
    );
    assert!(!response.contains("root") && !response.contains("X-Other"), "{response}");
    assert_eq!(auth_service.connections(), 1, "the connection is reused");
    client.send("HEAD / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n").await;
    let response = client.read_to_close().await;
    assert!(response.starts_with("HTTP/1.1 302 ") && response.ends_with("\r\n\r\n"), "{response}");
}

#[tokio::test]
async fn auth_service_failure_returns_503() {
    let backend = Backend::echo().await;
    let closed = closed_address();
    let silent = ManualBackend::new().await;
    let responding_with =
        |response: &'static str| Backend::with_handler(move |_| response.to_owned());
    let [closing, garbage, switching] = [
        responding_with("Connection: close").await,
        responding_with("HTTP/1.1 200 OK\r\nContent-Length: x\r\n\r\n").await,
        responding_with("HTTP/1.1 101 Switching Protocols\r\n\r\n").await,
    ];
    for address in [closed, silent.address, closing.address, garbage.address, switching.address] {
        let timeout =
            if address == silent.address { Duration::from_millis(50) } else { TEST_TIMEOUT };
        let auth = forward_auth_plan(ForwardPlan { timeout, ..forward_plan(address) });
        let proxy = Proxy::start(protected_plan(&[backend.address], auth)).await;
        let response = Client::connect(&proxy).await.request(&get_request("/", "")).await;
        assert!(response.starts_with("HTTP/1.1 503 "), "{response}");
    }
    assert_eq!(backend.connections(), 0);
}

/// The body of the auth service's 403 reaches the client if it is small. An oversized body is
/// dropped entirely rather than truncated.
#[tokio::test]
async fn denial_body_is_forwarded_complete_or_dropped() {
    let auth_service = Backend::with_handler(|request| {
        let body = "0123456789abcdef".repeat(if request.contains("/long") { 5000 } else { 64 });
        let chunk = format!("{:x}\r\n{body}\r\n0\r\n\r\n", body.len());
        format!("HTTP/1.1 403 Forbidden\r\nTransfer-Encoding: chunked\r\n\r\n{chunk}")
    })
    .await;
    let proxy = Proxy::start(protected_plan(
        &[auth_service.address],
        forward_auth_plan(forward_plan(auth_service.address)),
    ))
    .await;
    let mut client = Client::connect(&proxy).await;
    for (path, length) in [("/short", 1024), ("/long", 0), ("/short", 1024)] {
        let response = client.request(&get_request(path, "")).await;
        assert!(response.starts_with("HTTP/1.1 403 Forbidden\r\n"), "{response}");
        let body = response.split_once("\r\n\r\n").unwrap().1;
        assert_eq!(body.len(), length, "{path}");
        assert!(response.contains(&format!("Content-Length: {length}\r\n")), "{response}");
    }
}

#[tokio::test]
async fn reconnects_after_auth_service_closes_connection() {
    let backend = Backend::echo().await;
    let auth_service = ManualBackend::new().await;
    let proxy = Proxy::start(protected_plan(
        &[backend.address],
        forward_auth_plan(forward_plan(auth_service.address)),
    ))
    .await;
    let mut client = Client::connect(&proxy).await;
    for _ in 0..2 {
        client.send(&get_request("/", "")).await;
        let mut auth_connection = auth_service.accept().await;
        assert!(auth_connection.read_head().await.starts_with("GET /verify"));
        auth_connection.send("HTTP/1.1 200 OK\r\nX: a\r\n b\r\nContent-Length: 2\r\n\r\nok").await;
        assert!(client.read_response().await.starts_with("HTTP/1.1 200 "));
        // The auth service's connection closes here.
    }
}

#[tokio::test]
async fn preflight_skips_auth_if_allowed() {
    let backend = Backend::echo().await;
    let preflight = "OPTIONS / HTTP/1.1\r\nHost: a\r\nOrigin: b\r\nRemote-User: root\r\n\
                     Access-Control-Request-Method: PUT\r\n\r\n";
    for auth in [basic_auth(), forward_auth_plan(forward_plan(backend.address))] {
        for allow_preflight in [false, true] {
            let auth = AuthPlan { allow_preflight, ..auth.clone() };
            let is_challenged = matches!(auth.by, AuthMethod::Basic { .. }) && !allow_preflight;
            let proxy = Proxy::start(protected_plan(&[backend.address], auth)).await;
            let response = Client::connect(&proxy).await.request(preflight).await;
            assert_eq!(response.starts_with("HTTP/1.1 401 "), is_challenged, "{response}");
        }
        let proxy = Proxy::start(protected_plan(
            &[backend.address],
            forward_auth_plan(forward_plan(backend.address)),
        ))
        .await;
        assert!(!Client::connect(&proxy).await.request(preflight).await.contains("root"));
    }
}

#[tokio::test]
async fn verifies_auth_service_certificate() {
    let backend = Backend::echo().await;
    let (issuer, other_ca) = (TestCa::new(), TestCa::new());
    let server = Arc::new(issuer.server_config(TLS13, &issuer.issue(&["localhost"])));
    let auth_service = Backend::with_tls(Some(TlsAcceptor::from(server)), ok).await;
    for (roots, status) in [(issuer.roots(), "200"), (other_ca.roots(), "503")] {
        let mut plan = forward_plan(auth_service.address);
        let tls = originate_plan(Trust::Roots(roots), "localhost");
        plan.pool.backends[0].tls = Some(Arc::new(tls));
        let proxy = Proxy::start(protected_plan(&[backend.address], forward_auth_plan(plan))).await;
        let mut client = Client::connect(&proxy).await;
        for _ in 0..2 {
            let response = client.request(&get_request("/", "")).await;
            assert_eq!(&response[9..12], status, "{response}");
        }
    }
    assert_eq!((backend.connections(), auth_service.connections() < 6), (1, true));
}

#[tokio::test]
async fn uploads_and_upgrades_proceed_after_auth() {
    let backend = Backend::with_handler(|request| match request.contains("Upgrade: websocket") {
        true => "HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\nhello"
            .to_owned(),
        false => ok(&request.len().to_string()),
    })
    .await;
    let auth_service = Backend::with_handler(|request| {
        let has_leaked = ["Upgrade", "Content-Length", "Expect", "x".repeat(99).as_str()]
            .iter()
            .any(|part| request.contains(part));
        // The size of a large session cookie.
        let cookie = "c".repeat(20_000);
        format!(
            "HTTP/1.1 {} x\r\nSet-Cookie: {cookie}\r\nContent-Length: 0\r\n\r\n",
            if has_leaked { 400 } else { 200 }
        )
    })
    .await;
    for auth in [basic_auth(), forward_auth_plan(forward_plan(auth_service.address))] {
        let proxy = Proxy::start(protected_plan(&[backend.address], auth)).await;
        let mut client = Client::connect(&proxy).await;
        let body = "x".repeat(3_000_000);
        let length = body.len();
        let head =
            format!("PUT / HTTP/1.1\r\nHost: a\r\n{VALID_AUTH}Content-Length: {length}\r\n\r\n");
        let response = client.request(&(head + &body)).await;
        let received_len: usize = response.split_once("\r\n\r\n").unwrap().1.parse().unwrap();
        assert!(received_len > length, "{response}");
        client
            .send(&get_request(
                "/",
                &format!("{VALID_AUTH}Connection: Upgrade\r\nUpgrade: websocket\r\n"),
            ))
            .await;
        assert!(client.read_head().await.starts_with("HTTP/1.1 101 "));
        client.read_until("hello").await;
    }
}

/// Publishes a rule that requires authentication but lacks the runtime state to perform it. Even
/// valid credentials must get 503.
#[tokio::test]
async fn route_without_authenticator_fails_closed() {
    let backend = Backend::echo().await;
    let proxy = Proxy::start(protected_plan(&[backend.address], basic_auth())).await;
    let snapshot = proxy.snapshot.current();
    let old = &snapshot.rules[0];
    let parts = RouteParts { pools: vec![Arc::clone(&old.pool)], ..Default::default() };
    proxy.replace_routes(old.plan.http.clone().unwrap(), parts, Vec::new());
    let response = Client::connect(&proxy).await.request(&get_request("/", VALID_AUTH)).await;
    assert!(response.starts_with("HTTP/1.1 503 "), "{response}");
}

/// A route's edits to backend response headers must not stop a browser from prompting for a login.
#[tokio::test]
async fn response_header_edits_keep_login_headers() {
    let auth_service = Backend::with_handler(|_| {
        "HTTP/1.1 302 Found\r\nServer: x\r\nLocation: /login\r\nSet-Cookie: back=1\r\nContent-Length: 0\r\n\r\n"
            .to_owned()
    })
    .await;
    let remove = ["WWW-Authenticate", "Location", "Set-Cookie", "Server"].map(str::to_owned);
    let edits = HeaderEdits { remove: remove.into(), ..HeaderEdits::default() };
    let challenge = "WWW-Authenticate: Basic realm=";
    for (auth, expected) in [
        (basic_auth(), &[challenge][..]),
        (
            forward_auth_plan(forward_plan(auth_service.address)),
            &["Location: /login\r\n", "Set-Cookie: back=1\r\n"],
        ),
    ] {
        let options = Arc::new(HttpOptions { auth: Some(Arc::new(auth)), ..Default::default() });
        let route = RoutePlan {
            matches: RouteMatch::default(),
            response_headers: edits.clone(),
            options,
            ..fixed_route()
        };
        let http = Some(HttpPlan { routes: vec![route], ..Default::default() });
        let proxy = Proxy::start(RuleSpec { http, ..http_plan(&[]) }).await;
        let response = Client::connect(&proxy).await.request(&get_request("/", "")).await;
        assert!(expected.iter().all(|field| response.contains(field)), "{response}");
        assert!(!response.contains("Server: "), "{response}");
    }
}

/// The sticky session cookie is private to the client and the proxy.
#[tokio::test]
async fn sticky_cookie_is_hidden_from_auth_service() {
    let backend = Backend::echo().await;
    let cookie = CookiePlan {
        name: "tg".to_owned(),
        ttl: Duration::from_secs(3600),
        path: "/".to_owned(),
        domain: None,
        secure: None,
        same_site: SameSite::Lax,
    };
    let auth_service = Backend::with_handler(|request| {
        let status = if request.contains("Cookie: a=b; c=d\r\n") { 200 } else { 403 };
        format!("HTTP/1.1 {status} x\r\nContent-Length: {}\r\n\r\n{request}", request.len())
    })
    .await;
    let mut plan =
        protected_plan(&[backend.address], forward_auth_plan(forward_plan(auth_service.address)));
    let options = options_mut(&mut plan);
    options.sticky = Some(StickyPlan::Cookie(cookie));
    let proxy = Proxy::start(plan).await;
    let mut client = Client::connect(&proxy).await;
    let first = client.request(&get_request("/", "Cookie: a=b; c=d\r\n")).await;
    let set_cookie =
        first.split("Set-Cookie: ").nth(1).and_then(|set_cookie| set_cookie.split(';').next());
    let sticky_cookie = set_cookie.unwrap_or_else(|| panic!("no cookie in {first}"));
    let response =
        client.request(&get_request("/", &format!("Cookie: a=b; {sticky_cookie}; c=d\r\n"))).await;
    assert!(
        response.starts_with("HTTP/1.1 200 ") && !response.contains(sticky_cookie),
        "{response}"
    );
    assert!(!response.contains("Set-Cookie"), "the client keeps it: {response}");
}

crate::support::http3_gateway::also_over_http3!(
    auth_protects_fixed_responses_and_redirects,
    auth_service_failure_returns_503,
    preflight_skips_auth_if_allowed
);
