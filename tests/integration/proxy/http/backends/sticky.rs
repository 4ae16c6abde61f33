//! Sticky sessions.

use std::collections::BTreeMap;
use std::time::Duration;

use tidegate_base::balance::Policy;
use tidegate_http::headers::cookie::SameSite;
use tidegate_http::retry::RetryPlan;
use tidegate_proxy::plan::http_plan::{
    CookiePlan, Group, HeaderEdits, HttpOptions, PathMatch, RouteAction, RouteMatch, RoutePlan,
    StickyPlan,
};
use tidegate_proxy::upstream::PoolPlan;

use crate::proxy::http::limits::fixed_route;
use crate::proxy::http::*;

/// A client that keeps its cookies.
#[derive(Clone, Default)]
struct Browser(BTreeMap<String, String>);

impl Browser {
    /// Requests `path` on a new connection.
    async fn get(&mut self, proxy: &Proxy, path: &str) -> String {
        self.request(proxy, &format!("GET {path} HTTP/1.1\r\nHost: a\r\n")).await
    }

    /// Sends `head` with the stored cookies.
    async fn request(&mut self, proxy: &Proxy, head: &str) -> String {
        let cookies: Vec<_> =
            self.0.iter().map(|(name, value)| format!("{name}={value}")).collect();
        let cookies = match cookies.is_empty() {
            true => String::new(),
            false => format!("Cookie: {}\r\n", cookies.join("; ")),
        };
        let mut client = Client::connect(proxy).await;
        client.send(&format!("{head}{cookies}\r\n")).await;
        // A response to HEAD has no body, regardless of its headers.
        let response = if head.starts_with("HEAD") {
            client.read_head().await
        } else {
            client.read_response().await
        };
        for set in response.lines().filter_map(|line| line.strip_prefix("Set-Cookie: ")) {
            let (name, value) = set.split(';').next().unwrap().split_once('=').unwrap();
            self.0.insert(name.to_owned(), value.to_owned());
        }
        response
    }
}

/// The name of the backend that responded.
fn backend_name(response: &str) -> &str {
    response.split("\r\n\r\n").nth(1).and_then(|body| body.lines().next()).unwrap_or_default()
}

/// A backend that responds with its name and the request.
async fn named_backend(name: &'static str) -> Backend {
    Backend::with_handler(move |request| ok(&format!("{name}\n{request}"))).await
}

fn cookie_plan() -> CookiePlan {
    CookiePlan {
        name: "tg".to_owned(),
        ttl: Duration::from_secs(3600),
        path: "/".to_owned(),
        domain: None,
        secure: None,
        same_site: SameSite::Lax,
    }
}

fn sticky_options(sticky: StickyPlan) -> Arc<HttpOptions> {
    Arc::new(HttpOptions { sticky: Some(sticky), ..HttpOptions::default() })
}

/// A rule with cookie-based sticky sessions.
fn sticky_plan(backends: &[SocketAddr]) -> RuleSpec {
    let mut plan = http_plan(backends);
    plan.http.as_mut().unwrap().options = sticky_options(StickyPlan::Cookie(cookie_plan()));
    plan
}

/// Returns a sticky route for `/<name>`, with a group for each pair of weight and backends.
fn sticky_route(name: &str, groups: &[(u32, &[SocketAddr])]) -> RoutePlan {
    let group = |(index, (weight, backends)): (usize, &(u32, &[SocketAddr]))| {
        let suffix = if index == 0 { String::new() } else { format!("#{}", index + 1) };
        let rule = format!("web/{name}{suffix}").as_str().into();
        Group { weight: *weight, pool: Arc::new(PoolPlan { rule, ..plan(backends).pool }) }
    };
    RoutePlan {
        name: name.to_owned(),
        matches: RouteMatch {
            paths: vec![PathMatch::Prefix(format!("/{name}"))],
            ..Default::default()
        },
        action: RouteAction::Forward(groups.iter().enumerate().map(group).collect()),
        options: sticky_options(StickyPlan::Cookie(cookie_plan())),
        ..fixed_route()
    }
}

#[tokio::test]
async fn cookie_pins_client_and_is_set_once() {
    let (a, b, c) = (named_backend("a").await, named_backend("b").await, named_backend("c").await);
    let proxy = Proxy::start(sticky_plan(&[a.address, b.address, c.address])).await;
    let mut browsers = vec![Browser::default(); 3];
    let mut names = Vec::new();
    for browser in &mut browsers {
        browser.0.insert("session".to_owned(), "\"1\"".to_owned());
        let first = browser.get(&proxy, "/").await;
        let set = first.lines().find(|line| line.starts_with("Set-Cookie: tg-")).unwrap();
        assert!(set.ends_with("; Path=/; Max-Age=3600; HttpOnly; SameSite=Lax"), "{set}");
        assert!(first.contains("\r\nCache-Control: private\r\n"), "{first}");
        for _ in 0..4 {
            let next = browser.get(&proxy, "/").await;
            assert_eq!(backend_name(&next), backend_name(&first));
            assert!(!next.contains("Set-Cookie") && !next.contains("Cache-Control"), "{next}");
            // The proxy's own cookie is not forwarded to the backend.
            assert!(next.contains("\r\nCookie: session=\"1\"\r\n"), "{next}");
        }
        names.push(backend_name(&first).to_owned());
    }
    names.sort_unstable();
    assert_eq!(names, ["a", "b", "c"], "new clients are load balanced");
}

#[tokio::test]
async fn cookie_is_set_on_backend_responses_except_503() {
    let backend = Backend::with_handler(|request| {
        let path = request.split(' ').nth(1).unwrap();
        let status = path.trim_start_matches('/');
        match status {
            "101" => {
                "HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: x\r\n\r\n"
            }
            "302" => "HTTP/1.1 302 Found\r\nLocation: /\r\nContent-Length: 0\r\n\r\n",
            "304" => "HTTP/1.1 304 Not Modified\r\nCache-Control: no-store\r\n\r\n",
            "503" => "HTTP/1.1 503 Busy\r\nContent-Length: 0\r\n\r\n",
            _ => "HTTP/1.1 200 OK\r\nCache-Control: max-age=60\r\nContent-Length: 0\r\n\r\n",
        }
        .to_owned()
    })
    .await;
    let mut plan = sticky_plan(&[backend.address]);
    plan.http.as_mut().unwrap().routes.push(fixed_route());
    let proxy = Proxy::start(plan).await;
    for (head, sets_cookie, private) in [
        ("GET /200 HTTP/1.1\r\nHost: a\r\n", true, true),
        ("GET /200 HTTP/1.0\r\n", true, true),
        ("HEAD /200 HTTP/1.1\r\nHost: a\r\n", true, true),
        ("GET /302 HTTP/1.1\r\nHost: a\r\n", true, true),
        ("GET /304 HTTP/1.1\r\nHost: a\r\n", true, false),
        ("GET /101 HTTP/1.1\r\nHost: a\r\nConnection: upgrade\r\nUpgrade: x\r\n", true, false),
        // No cookie is set on an error, because another backend may succeed.
        ("GET /503 HTTP/1.1\r\nHost: a\r\n", false, false),
        ("GET /fixed HTTP/1.1\r\nHost: a\r\n", false, false),
        ("GET /%00 HTTP/1.1\r\nHost: a\r\n", false, false),
    ] {
        let response = Browser::default().request(&proxy, head).await;
        assert_eq!(
            response.matches("\r\nSet-Cookie: tg-").count(),
            usize::from(sets_cookie),
            "{response}"
        );
        assert_eq!(response.contains("\r\nCache-Control: private\r\n"), private, "{response}");
    }
}

#[tokio::test]
async fn cookie_is_secure_for_https_clients() {
    let backend = named_backend("a").await;
    let mut plan = sticky_plan(&[backend.address]);
    plan.http.as_mut().unwrap().trusted_proxies = vec!["127.0.0.0/8".parse().unwrap()].into();
    let proxy = Proxy::start(plan).await;
    for (scheme, secure) in [("https", true), ("http", false)] {
        let head = format!("GET / HTTP/1.1\r\nHost: a\r\nX-Forwarded-Proto: {scheme}\r\n");
        let response = Browser::default().request(&proxy, &head).await;
        assert_eq!(response.contains("; HttpOnly; Secure; SameSite=Lax\r\n"), secure, "{response}");
    }
}

#[tokio::test]
async fn routes_share_cookie_only_if_they_share_backends() {
    let (a, b, c, d) = (
        named_backend("a").await,
        named_backend("b").await,
        named_backend("c").await,
        named_backend("d").await,
    );
    let (one, other) = ([a.address, b.address], [c.address, d.address]);
    let mut plan = sticky_plan(&one);
    let http = plan.http.as_mut().unwrap();
    http.routes = vec![sticky_route("one", &[(1, &one)]), sticky_route("other", &[(1, &other)])];
    let proxy = Proxy::start(plan).await;
    for _ in 0..4 {
        let mut browser = Browser::default();
        let first = backend_name(&browser.get(&proxy, "/one").await).to_owned();
        let second = backend_name(&browser.get(&proxy, "/other").await).to_owned();
        assert_eq!(browser.0.len(), 2);
        for _ in 0..3 {
            assert_eq!(backend_name(&browser.get(&proxy, "/other").await), second);
            assert_eq!(backend_name(&browser.get(&proxy, "/one").await), first);
            assert_eq!(
                backend_name(&browser.get(&proxy, "/").await),
                first,
                "the default route has the same backends"
            );
        }
        assert_eq!(browser.0.len(), 2, "{:?}", browser.0);
    }
}

#[tokio::test]
async fn cookie_moves_to_new_backend_after_failure() {
    let (a, b) = (named_backend("a").await, named_backend("b").await);
    let dying_listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = dying_listener.local_addr().unwrap();
    let addresses = [a.address, b.address, address];
    let proxy = Proxy::start(sticky_plan(&addresses)).await;
    let mut browser = Browser::default();
    // Pin a client to the third backend, which then stops serving HTTP.
    let third = tokio::spawn(async move {
        let (mut stream, _) = dying_listener.accept().await.unwrap();
        read_message(&mut stream).await;
        stream.write_all(ok("third").as_bytes()).await.unwrap();
    });
    while backend_name(&browser.get(&proxy, "/").await) != "third" {
        browser = Browser::default();
    }
    third.await.unwrap();
    let before = browser.0.clone();
    let moved = browser.get(&proxy, "/").await;
    assert!(moved.contains("\r\nSet-Cookie: tg-") && browser.0.keys().eq(before.keys()), "{moved}");
    for _ in 0..4 {
        assert_eq!(backend_name(&browser.get(&proxy, "/").await), backend_name(&moved));
    }
}

#[tokio::test]
async fn draining_backend_reuses_connections_for_pinned_client() {
    let (a, b) = (named_backend("a").await, named_backend("b").await);
    let proxy = Proxy::start(sticky_plan(&[a.address, b.address])).await;
    let mut browser = Browser::default();
    while backend_name(&browser.get(&proxy, "/").await) != "a" {
        browser = Browser::default();
    }
    let pool = Arc::clone(&proxy.snapshot.current().rules[0].pool);
    pool.drain([a.address.into()].into());
    let (cookie, value) = browser.0.first_key_value().unwrap();
    let before = a.connections();
    let mut client = Client::connect(&proxy).await;
    for _ in 0..20 {
        let head = format!("GET / HTTP/1.1\r\nHost: a\r\nCookie: {cookie}={value}\r\n\r\n");
        assert_eq!(backend_name(&client.request(&head).await), "a");
    }
    assert!(a.connections() <= before + 1, "{} more", a.connections() - before);
}

#[tokio::test]
async fn reordering_backends_keeps_clients_pinned() {
    let (a, b, c) = (named_backend("a").await, named_backend("b").await, named_backend("c").await);
    let proxy = Proxy::start(sticky_plan(&[a.address, b.address])).await;
    let mut browser = Browser::default();
    let first = backend_name(&browser.get(&proxy, "/").await).to_owned();
    for list in [[c.address, b.address, a.address], [b.address, a.address, c.address]] {
        proxy.reload(sticky_plan(&list)).await;
        for _ in 0..4 {
            assert_eq!(backend_name(&browser.get(&proxy, "/").await), first);
        }
    }
}

#[tokio::test]
async fn client_stays_on_canary_until_weight_is_zero() {
    let (a, b, new, newer) = (
        named_backend("a").await,
        named_backend("b").await,
        named_backend("new").await,
        named_backend("newer").await,
    );
    let old = [a.address, b.address];
    let plan_with = |groups: &[(u32, &[SocketAddr])]| {
        let mut plan = http_plan(&[]);
        plan.http.as_mut().unwrap().routes = vec![sticky_route("app", groups)];
        plan
    };
    let proxy = Proxy::start(plan_with(&[(1, &old), (1, &[new.address])])).await;
    let mut browser = Browser::default();
    while backend_name(&browser.get(&proxy, "/app").await) != "new" {
        browser = Browser::default();
    }
    for (groups, expected) in [
        (&[(1000, &old[..]), (1, &[new.address])][..], "new"),
        // It is the first group now.
        (&[(1, &[new.address]), (1000, &old)], "new"),
        // Another server of the same group.
        (&[(1, &[newer.address]), (1000, &old)], "newer"),
    ] {
        proxy.reload(plan_with(groups)).await;
        for _ in 0..5 {
            assert_eq!(backend_name(&browser.get(&proxy, "/app").await), expected);
        }
    }
    proxy.reload(plan_with(&[(0, &[newer.address]), (1, &old)])).await;
    let moved = browser.get(&proxy, "/app").await;
    assert!(["a", "b"].contains(&backend_name(&moved)), "{moved}");
    assert_eq!(backend_name(&browser.get(&proxy, "/app").await), backend_name(&moved));
}

/// Two routes use the same backends, one of them through weighted groups. A client that alternates
/// between them must keep its backends without getting a new sticky cookie.
#[tokio::test]
async fn cookie_shared_by_grouped_and_plain_routes_is_stable() {
    let (a, b) = (named_backend("a").await, named_backend("b").await);
    let mut plan = sticky_plan(&[a.address, b.address]);
    plan.http.as_mut().unwrap().routes =
        vec![sticky_route("app", &[(1, &[a.address]), (1, &[b.address])])];
    let proxy = Proxy::start(plan).await;
    for _ in 0..4 {
        let mut browser = Browser::default();
        browser.get(&proxy, "/").await;
        // This request selects the group.
        let grouped = browser.get(&proxy, "/app").await;
        let plain = browser.get(&proxy, "/").await;
        for (path, first) in [("/", &plain), ("/app", &grouped)].repeat(2) {
            let response = browser.get(&proxy, path).await;
            assert_eq!(backend_name(&response), backend_name(first));
            assert!(!response.contains("Set-Cookie"), "{path}: {response}");
        }
    }
}

#[tokio::test]
async fn restarted_canary_does_not_regain_its_earlier_clients() {
    let (stable, canary) = (named_backend("stable").await, named_backend("canary").await);
    let plan_with = |stable_weight, canary_weight| {
        let mut plan = sticky_plan(&[stable.address]);
        plan.http.as_mut().unwrap().routes = vec![sticky_route(
            "api",
            &[(stable_weight, &[stable.address]), (canary_weight, &[canary.address])],
        )];
        plan
    };
    let (proxy, mut browser) = (Proxy::start(plan_with(0, 1)).await, Browser::default());
    assert_eq!(backend_name(&browser.get(&proxy, "/api").await), "canary");
    browser.get(&proxy, "/").await;
    for canary_weight in [0, 1] {
        proxy.reload(plan_with(99, canary_weight)).await;
        assert_eq!(backend_name(&browser.get(&proxy, "/api").await), "stable");
    }
}

#[tokio::test]
async fn only_a_route_with_the_same_split_selects_the_group() {
    let (a, b) = (named_backend("a").await, named_backend("b").await);
    let canary = named_backend("canary").await;
    let stable = [a.address, b.address];
    let split = |name, weight| sticky_route(name, &[(weight, &stable), (1, &[canary.address])]);
    let mut plan = sticky_plan(&stable);
    plan.http.as_mut().unwrap().routes =
        vec![split("api", 1), split("assets", 1), split("checkout", 1000)];
    let proxy = Proxy::start(plan).await;
    let mut on_canary = 0;
    for _ in 0..60 {
        let mut browser = Browser::default();
        let page = browser.get(&proxy, "/").await;
        browser.get(&proxy, "/checkout").await;
        let api = browser.get(&proxy, "/api").await;
        match backend_name(&api) {
            "canary" => on_canary += 1,
            name => assert_eq!(name, backend_name(&page)),
        }
        for (path, first) in [("/assets", &api), ("/", &page), ("/api", &api)] {
            assert_eq!(
                backend_name(&browser.get(&proxy, path).await),
                backend_name(first),
                "{path}"
            );
        }
    }
    // An even split leaves this range less than once in a billion runs.
    assert!((6..=54).contains(&on_canary), "{on_canary} of 60");
}

#[tokio::test]
async fn response_with_cookie_is_private_despite_header_edits() {
    let backend = Backend::with_handler(|_| {
        "HTTP/1.1 200 OK\r\nCache-Control: private\r\nContent-Length: 0\r\n\r\n".to_owned()
    })
    .await;
    for (set, remove) in [(Some("public, max-age=60"), None), (None, Some("Cache-Control"))] {
        let mut route = sticky_route("app", &[(1, &[backend.address])]);
        route.response_headers = HeaderEdits {
            set: set
                .map(|value| ("Cache-Control".to_owned(), value.to_owned()))
                .into_iter()
                .collect(),
            remove: remove.map(str::to_owned).into_iter().collect(),
            ..HeaderEdits::default()
        };
        let mut plan = http_plan(&[]);
        plan.http.as_mut().unwrap().routes = vec![route];
        let proxy = Proxy::start(plan).await;
        let response = Browser::default().get(&proxy, "/app").await;
        assert!(response.contains("\r\nSet-Cookie: tg-"), "{response}");
        assert_eq!(response.matches("\r\nCache-Control: private\r\n").count(), 1, "{response}");
    }
}

#[tokio::test]
async fn pins_clients_by_address_or_header() {
    let servers = [
        named_backend("a").await,
        named_backend("b").await,
        named_backend("c").await,
        named_backend("d").await,
    ];
    let [a, b, c, d] = servers.each_ref().map(|server| server.address);
    let mut route = sticky_route("app", &[(1, &[a, b]), (1, &[c, d])]);
    let RouteAction::Forward(groups) = &mut route.action else { unreachable!() };
    groups
        .iter_mut()
        .for_each(|group| Arc::make_mut(&mut group.pool).policy = Policy::ConsistentHash);
    let plan_with = |sticky: StickyPlan| {
        let mut plan = http_plan(&[]);
        plan.http.as_mut().unwrap().routes =
            vec![RoutePlan { options: sticky_options(sticky), ..route.clone() }];
        plan
    };
    let proxy = Proxy::start(plan_with(StickyPlan::Client)).await;
    let first = Browser::default().get(&proxy, "/app").await;
    assert!(!first.contains("Set-Cookie"), "{first}");
    for _ in 0..10 {
        assert_eq!(
            backend_name(&Browser::default().get(&proxy, "/app").await),
            backend_name(&first)
        );
    }

    let proxy = Proxy::start(plan_with(StickyPlan::Header("x-user".to_owned()))).await;
    let mut used = BTreeMap::new();
    for user in (0..40).chain(0..40) {
        let head = format!("GET /app HTTP/1.1\r\nHost: a\r\nX-User: {user}\r\n");
        let response = Browser::default().request(&proxy, &head).await;
        let before = used.insert(user, backend_name(&response).to_owned());
        assert!(before.is_none_or(|before| before == backend_name(&response)), "user {user}");
    }
    let mut used: Vec<_> = used.into_values().collect();
    used.sort_unstable();
    used.dedup();
    assert_eq!(used, ["a", "b", "c", "d"], "both groups are used");
}

/// One backend returns 500 and the other sends no valid response. The sticky cookie must name the
/// backend whose response the client received, whichever was tried last.
#[tokio::test]
async fn cookie_names_responding_backend_after_failed_retry() {
    let failing = Backend::with_handler(|request| match request.starts_with("GET /fail ") {
        true => ok("answers").replacen("200 OK", "500 Failed", 1),
        false => ok("answers"),
    })
    .await;
    let silent = Backend::with_handler(|request| match request.starts_with("GET /fail ") {
        true => "Connection: close".to_owned(),
        false => ok("says nothing"),
    })
    .await;
    let mut plan = sticky_plan(&[failing.address, silent.address]);
    let retries = RetryPlan { statuses: vec![(500, 599)], ..RetryPlan::default() };
    options_mut(&mut plan).retries = Some(Arc::new(retries));
    let proxy = Proxy::start(plan).await;
    for _ in 0..4 {
        let mut browser = Browser::default();
        let response = browser.get(&proxy, "/fail").await;
        assert!(
            response.starts_with("HTTP/1.1 500 ") && response.contains("Set-Cookie"),
            "{response}"
        );
        assert_eq!(backend_name(&browser.get(&proxy, "/").await), "answers");
    }
}

crate::support::http3_gateway::also_over_http3!(
    cookie_moves_to_new_backend_after_failure,
    reordering_backends_keeps_clients_pinned
);
