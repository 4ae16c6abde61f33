//! Request authentication with an htpasswd file or an auth service.

use std::time::Duration;

use tidegate::auth::Users;
use tidegate::http::cookie::SameSite;
use tidegate::net::tls::Trust;
use tidegate::proxy::auth_plan::{AuthMethod, AuthPlan, ForwardPlan, UserFile};
use tidegate::proxy::http_plan::{
    CookiePlan, HeaderEdits, HttpOptions, PathMatch, RouteAction, RouteMatch, RoutePlan, StickyPlan,
};
use tidegate::proxy::{HttpRule, RouteParts, Rule, Snapshot};
use tidegate::traffic::Access;
use tidegate::upstream::{BackendPlan, PoolPlan};

use super::limits::fixed;
use super::*;
use crate::support::tls::{Authority, TLS13, originate};

/// `alice:secret`, hashed with `htpasswd -nbB`.
const ALICE: &str = "alice:$2y$05$ZFIUaeNmdKoVqKJ8OAckKOf78W0m47df7TmhCG.UyH5.h2SmNSiZq";
/// `Authorization` headers with the correct password and with a wrong one.
pub(super) const RIGHT: &str = "Authorization: Basic YWxpY2U6c2VjcmV0\r\n";
const WRONG: &str = "Authorization: Basic YWxpY2U6c2VjcmV0cw==\r\n";

pub(super) fn basic() -> AuthPlan {
    let file = UserFile { path: "users".into(), users: Users::parse(ALICE).unwrap() };
    let by = AuthMethod::Basic { realm: "the \"staff\"".into(), file: Arc::new(file) };
    AuthPlan { by, allow_preflight: false, hide_credentials: false }
}

/// Forward auth to the service at `address`.
pub(super) fn forward(address: SocketAddr) -> ForwardPlan {
    let check = plan(&[]).pool.check;
    let backends = vec![BackendPlan::new(address)];
    ForwardPlan {
        pool: PoolPlan { backends, check, ..PoolPlan::new("web/#auth") },
        host: "auth.example".into(),
        target: "/verify?a=b".into(),
        timeout: SOON,
        backend_headers: vec!["Remote-User".into()],
        client_headers: vec!["Set-Cookie".into()],
        user_header: None,
    }
}

pub(super) fn by(forward: ForwardPlan) -> AuthPlan {
    let by = AuthMethod::Forward(Box::new(forward));
    AuthPlan { by, allow_preflight: false, hide_credentials: false }
}

pub(super) fn guarded(backends: &[SocketAddr], auth: AuthPlan) -> RulePlan {
    let options = HttpOptions { auth: Some(Arc::new(auth)), ..Default::default() };
    let http = Some(HttpPlan { options, ..Default::default() });
    RulePlan { http, ..http_plan(backends) }
}

pub(super) fn get(path: &str, fields: &str) -> String {
    format!("GET {path} HTTP/1.1\r\nHost: a\r\n{fields}\r\n")
}

#[tokio::test]
async fn only_who_knows_the_password_reaches_a_backend() {
    let backend = Backend::echo().await;
    let proxy = Proxy::of(guarded(&[backend.address], basic())).await;
    let mut client = Client::of(&proxy).await;
    for fields in ["", WRONG, "Authorization: Bearer x\r\n", &format!("{RIGHT}{RIGHT}")] {
        let answer = client.ask(&get("/", fields)).await;
        assert!(answer.starts_with("HTTP/1.1 401 Unauthorized\r\n"), "{answer}");
        let asked =
            "\r\nWWW-Authenticate: Basic realm=\"the \\\"staff\\\"\", charset=\"UTF-8\"\r\n";
        assert!(answer.contains(asked), "{answer}");
    }
    assert_eq!(backend.connections(), 0);
    // Log in on the same connection. The second request skips the password check.
    for _ in 0..2 {
        let answer = client.ask(&get("/", RIGHT)).await;
        assert!(answer.contains(RIGHT), "the backend may want it as well: {answer}");
    }
    assert!(client.ask(&get("/", WRONG)).await.starts_with("HTTP/1.1 401 "));
}

#[tokio::test]
async fn who_is_refused_sends_no_body_first_and_may_ask_again() {
    let backend = Backend::echo().await;
    let proxy = Proxy::of(guarded(&[backend.address], basic())).await;
    let mut client = Client::of(&proxy).await;
    let post =
        |fields: &str| format!("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\n{fields}\r\n");
    let answer = client.ask(&(post(WRONG) + "hello")).await;
    assert!(answer.starts_with("HTTP/1.1 401 "), "{answer}");
    let answer = client.ask(&(post(RIGHT) + "hello")).await;
    assert!(answer.ends_with("\r\n\r\nhello"), "{answer}");
    client.send(&post(&format!("{WRONG}Expect: 100-continue\r\n"))).await;
    assert!(client.answer().await.starts_with("HTTP/1.1 401 "), "and no 100 before");
    let mut client = Client::of(&proxy).await;
    client.send(&format!("HEAD / HTTP/1.0\r\n{WRONG}\r\n")).await;
    let answer = client.rest().await;
    assert!(answer.starts_with("HTTP/1.1 401 ") && answer.ends_with("\r\n\r\n"), "{answer}");
}

#[tokio::test]
async fn a_fixed_answer_and_a_redirect_are_guarded_as_well() {
    let options = HttpOptions { auth: Some(Arc::new(basic())), ..Default::default() };
    let at = |path: &str| RouteMatch {
        paths: vec![PathMatch::Exact(path.into())],
        ..Default::default()
    };
    let to = RouteAction::Redirect { to: "/{identity}".into(), status: 302 };
    let routes = vec![
        RoutePlan { matches: at("/a"), options: options.clone(), ..fixed() },
        RoutePlan { name: "b".into(), matches: at("/b"), action: to, options, ..fixed() },
    ];
    let http = Some(HttpPlan { routes, ..Default::default() });
    let proxy = Proxy::of(RulePlan { http, ..http_plan(&[]) }).await;
    let mut client = Client::of(&proxy).await;
    for path in ["/a", "/b"] {
        assert!(client.ask(&get(path, WRONG)).await.starts_with("HTTP/1.1 401 "), "{path}");
    }
    assert!(client.ask(&get("/a", RIGHT)).await.starts_with("HTTP/1.1 200 "));
    assert!(client.ask(&get("/b", RIGHT)).await.contains("\r\nLocation: /alice\r\n"));
}

#[tokio::test]
async fn an_authority_sees_the_request_and_its_answer_reaches_both_sides() {
    let backend = Backend::echo().await;
    let authority = Backend::answering(|request| match request.contains("Cookie: good") {
        true => "HTTP/1.1 204 No Content\r\nRemote-User: alice\r\nX-Other: 1\r\nSet-Cookie: n=1\r\n\r\n"
            .to_owned(),
        false => format!(
            "HTTP/1.1 302 Found\r\nLocation: /login\r\nSet-Cookie: back=1\r\nContent-Length: {}\r\n\r\n{request}",
            request.len()
        ),
    })
    .await;
    let proxy = Proxy::of(guarded(&[backend.address], by(forward(authority.address)))).await;
    let mut client = Client::of(&proxy).await;
    let body = "x".repeat(1000);
    let length = body.len();
    for _ in 0..2 {
        let answer = client
            .ask(&format!(
                "PUT /x/../y?z HTTP/1.1\r\nHost: a\r\nContent-Length: {length}\r\n\r\n{body}"
            ))
            .await;
        assert!(answer.starts_with("HTTP/1.1 302 Found\r\nLocation: /login\r\n"), "{answer}");
        assert!(answer.contains("Set-Cookie: back=1\r\n"), "{answer}");
        assert!(answer.contains("\r\nCache-Control: no-store\r\n"), "{answer}");
        for told in [
            "GET /verify?a=b HTTP/1.1\r\nHost: auth.example\r\n",
            "\r\nX-Forwarded-Method: PUT\r\nX-Forwarded-Uri: /y?z\r\nX-Forwarded-For: 127.0.0.1\r\n",
            "\r\nX-Forwarded-Host: a\r\n",
        ] {
            assert!(answer.contains(told), "no {told:?} in {answer}");
        }
        assert!(!answer.contains(&body));
    }
    assert_eq!(backend.connections(), 0);
    let answer =
        client.ask(&get("/", "Cookie: good\r\nRemote-User: root\r\nremote_user: root\r\n")).await;
    let personal = "\r\nSet-Cookie: n=1\r\nCache-Control: private\r\n";
    assert!(answer.contains(personal), "for the client alone: {answer}");
    assert_eq!(answer.matches("Remote-User: alice\r\n").count(), 1, "for the backend: {answer}");
    assert!(!answer.contains("root") && !answer.contains("X-Other"), "{answer}");
    assert_eq!(authority.connections(), 1, "one serves all");
    client.send("HEAD / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n").await;
    let answer = client.rest().await;
    assert!(answer.starts_with("HTTP/1.1 302 ") && answer.ends_with("\r\n\r\n"), "{answer}");
}

#[tokio::test]
async fn without_a_judgement_nobody_passes() {
    let backend = Backend::echo().await;
    let nobody = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
    let silent = Played::new().await;
    let with = |answer: &'static str| Backend::answering(move |_| answer.to_owned());
    let [closing, garbage, switching] = [
        with("Connection: close").await,
        with("HTTP/1.1 200 OK\r\nContent-Length: x\r\n\r\n").await,
        with("HTTP/1.1 101 Switching Protocols\r\n\r\n").await,
    ];
    for address in [nobody, silent.address, closing.address, garbage.address, switching.address] {
        let timeout = if address == silent.address { Duration::from_millis(50) } else { SOON };
        let auth = by(ForwardPlan { timeout, ..forward(address) });
        let proxy = Proxy::of(guarded(&[backend.address], auth)).await;
        let answer = Client::of(&proxy).await.ask(&get("/", "")).await;
        assert!(answer.starts_with("HTTP/1.1 503 "), "{answer}");
    }
    assert_eq!(backend.connections(), 0);
}

#[tokio::test]
async fn a_long_or_chunked_refusal_arrives_whole_or_without_a_body() {
    let authority = Backend::answering(|request| {
        let body = "0123456789abcdef".repeat(if request.contains("/long") { 5000 } else { 64 });
        let chunk = format!("{:x}\r\n{body}\r\n0\r\n\r\n", body.len());
        format!("HTTP/1.1 403 Forbidden\r\nTransfer-Encoding: chunked\r\n\r\n{chunk}")
    })
    .await;
    let proxy = Proxy::of(guarded(&[authority.address], by(forward(authority.address)))).await;
    let mut client = Client::of(&proxy).await;
    for (path, length) in [("/short", 1024), ("/long", 0), ("/short", 1024)] {
        let answer = client.ask(&get(path, "")).await;
        assert!(answer.starts_with("HTTP/1.1 403 Forbidden\r\n"), "{answer}");
        let body = answer.split_once("\r\n\r\n").unwrap().1;
        assert_eq!(body.len(), length, "{path}");
        assert!(answer.contains(&format!("Content-Length: {length}\r\n")), "{answer}");
    }
}

#[tokio::test]
async fn an_authority_that_has_closed_its_connection_is_asked_by_another() {
    let backend = Backend::echo().await;
    let authority = Played::new().await;
    let proxy = Proxy::of(guarded(&[backend.address], by(forward(authority.address)))).await;
    let mut client = Client::of(&proxy).await;
    for _ in 0..2 {
        client.send(&get("/", "")).await;
        let mut asked = authority.accept().await;
        assert!(asked.head().await.starts_with("GET /verify"));
        asked.send("HTTP/1.1 200 OK\r\nX: a\r\n b\r\nContent-Length: 2\r\n\r\nok").await;
        assert!(client.answer().await.starts_with("HTTP/1.1 200 "));
        // The auth service's connection closes here.
    }
}

#[tokio::test]
async fn a_preflight_passes_where_that_is_allowed_and_takes_nothing_with_it() {
    let backend = Backend::echo().await;
    let preflight = "OPTIONS / HTTP/1.1\r\nHost: a\r\nOrigin: b\r\nRemote-User: root\r\n\
                     Access-Control-Request-Method: PUT\r\n\r\n";
    for auth in [basic(), by(forward(backend.address))] {
        for allow_preflight in [false, true] {
            let auth = AuthPlan { allow_preflight, ..auth.clone() };
            let judged = matches!(auth.by, AuthMethod::Basic { .. }) && !allow_preflight;
            let proxy = Proxy::of(guarded(&[backend.address], auth)).await;
            let answer = Client::of(&proxy).await.ask(preflight).await;
            assert_eq!(answer.starts_with("HTTP/1.1 401 "), judged, "{answer}");
        }
        let proxy = Proxy::of(guarded(&[backend.address], by(forward(backend.address)))).await;
        assert!(!Client::of(&proxy).await.ask(preflight).await.contains("root"));
    }
}

#[tokio::test]
async fn an_authority_is_believed_by_tls_only_with_the_right_certificate() {
    let backend = Backend::echo().await;
    let (issuer, stranger) = (Authority::new(), Authority::new());
    let server = Arc::new(issuer.server(TLS13, &issuer.pair(&["localhost"])));
    let authority = Backend::by_tls(Some(TlsAcceptor::from(server)), ok).await;
    for (roots, status) in [(issuer.roots(), "200"), (stranger.roots(), "503")] {
        let mut plan = forward(authority.address);
        let tls = originate(Trust::Roots(roots), "localhost");
        plan.pool.backends[0].tls = Some(Arc::new(tls));
        let proxy = Proxy::of(guarded(&[backend.address], by(plan))).await;
        let mut client = Client::of(&proxy).await;
        for _ in 0..2 {
            let answer = client.ask(&get("/", "")).await;
            assert_eq!(&answer[9..12], status, "{answer}");
        }
    }
    assert_eq!((backend.connections(), authority.connections() < 6), (1, true));
}

#[tokio::test]
async fn uploads_and_upgrades_go_on_once_they_were_judged() {
    let backend = Backend::answering(|request| match request.contains("Upgrade: websocket") {
        true => "HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\nhello"
            .to_owned(),
        false => ok(&request.len().to_string()),
    })
    .await;
    let authority = Backend::answering(|request| {
        let misled = ["Upgrade", "Content-Length", "Expect", "x".repeat(99).as_str()]
            .iter()
            .any(|part| request.contains(part));
        // The size of a large session cookie.
        let cookie = "c".repeat(20_000);
        format!(
            "HTTP/1.1 {} x\r\nSet-Cookie: {cookie}\r\nContent-Length: 0\r\n\r\n",
            if misled { 400 } else { 200 }
        )
    })
    .await;
    for auth in [basic(), by(forward(authority.address))] {
        let proxy = Proxy::of(guarded(&[backend.address], auth)).await;
        let mut client = Client::of(&proxy).await;
        let body = "x".repeat(3_000_000);
        let length = body.len();
        let head = format!("PUT / HTTP/1.1\r\nHost: a\r\n{RIGHT}Content-Length: {length}\r\n\r\n");
        let answer = client.ask(&(head + &body)).await;
        let got: usize = answer.split_once("\r\n\r\n").unwrap().1.parse().unwrap();
        assert!(got > length, "{answer}");
        client
            .send(&get("/", &format!("{RIGHT}Connection: Upgrade\r\nUpgrade: websocket\r\n")))
            .await;
        assert!(client.head().await.starts_with("HTTP/1.1 101 "));
        client.until("hello").await;
    }
}

#[tokio::test]
async fn a_route_whose_judge_is_missing_is_closed() {
    let backend = Backend::echo().await;
    let proxy = Proxy::of(guarded(&[backend.address], basic())).await;
    let before = proxy.snapshot.current();
    let old = &before.rules[0];
    let parts = RouteParts { pools: vec![Arc::clone(&old.pool)], ..Default::default() };
    let http = HttpRule::new(old.plan.http.as_ref().unwrap(), Some(parts), Vec::new()).unwrap();
    let rule = Rule {
        plan: old.plan.clone(),
        pool: Arc::clone(&old.pool),
        access: Access::new(&old.plan.access),
        caps: None,
        limiter: None,
        client_pacers: None,
        tls: None,
        authorization: None,
        http: Some(Arc::new(http)),
        stats: Arc::clone(&old.stats),
    };
    proxy.snapshot.publish(Snapshot::new(vec![Arc::new(rule)], before.tcp, None));
    let answer = Client::of(&proxy).await.ask(&get("/", RIGHT)).await;
    assert!(answer.starts_with("HTTP/1.1 503 "), "{answer}");
}

/// A route's edits to backend response headers must not stop a browser from prompting for a login.
#[tokio::test]
async fn who_is_to_log_in_learns_how_whatever_the_route_changes_in_answers() {
    let authority = Backend::answering(|_| {
        "HTTP/1.1 302 Found\r\nServer: x\r\nLocation: /login\r\nSet-Cookie: back=1\r\nContent-Length: 0\r\n\r\n"
            .to_owned()
    })
    .await;
    let remove = ["WWW-Authenticate", "Location", "Set-Cookie", "Server"].map(str::to_owned);
    let edits = HeaderEdits { remove: remove.into(), ..HeaderEdits::default() };
    let challenge = "WWW-Authenticate: Basic realm=";
    for (auth, told) in [
        (basic(), &[challenge][..]),
        (by(forward(authority.address)), &["Location: /login\r\n", "Set-Cookie: back=1\r\n"]),
    ] {
        let options = HttpOptions { auth: Some(Arc::new(auth)), ..Default::default() };
        let route = RoutePlan {
            matches: RouteMatch::default(),
            response_headers: edits.clone(),
            options,
            ..fixed()
        };
        let http = Some(HttpPlan { routes: vec![route], ..Default::default() });
        let proxy = Proxy::of(RulePlan { http, ..http_plan(&[]) }).await;
        let answer = Client::of(&proxy).await.ask(&get("/", "")).await;
        assert!(told.iter().all(|field| answer.contains(field)), "{answer}");
        assert!(!answer.contains("Server: "), "{answer}");
    }
}

/// The sticky session cookie is private to the client and the proxy.
#[tokio::test]
async fn an_authority_is_shown_no_cookie_of_ours() {
    let backend = Backend::echo().await;
    let cookie = CookiePlan {
        name: "tg".to_owned(),
        ttl: Duration::from_secs(3600),
        path: "/".to_owned(),
        domain: None,
        secure: None,
        same_site: SameSite::Lax,
    };
    let authority = Backend::answering(|request| {
        let status = if request.contains("Cookie: a=b; c=d\r\n") { 200 } else { 403 };
        format!("HTTP/1.1 {status} x\r\nContent-Length: {}\r\n\r\n{request}", request.len())
    })
    .await;
    let mut plan = guarded(&[backend.address], by(forward(authority.address)));
    let options = &mut plan.http.as_mut().unwrap().options;
    options.sticky = Some(StickyPlan::Cookie(cookie));
    let proxy = Proxy::of(plan).await;
    let mut client = Client::of(&proxy).await;
    let first = client.ask(&get("/", "Cookie: a=b; c=d\r\n")).await;
    let set = first.split("Set-Cookie: ").nth(1).and_then(|set| set.split(';').next());
    let ours = set.unwrap_or_else(|| panic!("no cookie in {first}"));
    let answer = client.ask(&get("/", &format!("Cookie: a=b; {ours}; c=d\r\n"))).await;
    assert!(answer.starts_with("HTTP/1.1 200 ") && !answer.contains(ours), "{answer}");
    assert!(!answer.contains("Set-Cookie"), "the client keeps it: {answer}");
}
