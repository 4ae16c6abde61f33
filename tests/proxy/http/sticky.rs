//! Sticky sessions.

use std::collections::BTreeMap;
use std::time::Duration;

use tidegate::balance::Policy;
use tidegate::http::cookie::SameSite;
use tidegate::http::retry::RetryPlan;
use tidegate::proxy::http_plan::{
    CookiePlan, Group, HeaderEdits, HttpOptions, PathMatch, RouteAction, RouteMatch, RoutePlan,
    StickyPlan,
};
use tidegate::upstream::PoolPlan;

use super::limits::fixed;
use super::*;

/// A client that keeps its cookies.
#[derive(Clone, Default)]
struct Browser(BTreeMap<String, String>);

impl Browser {
    /// Requests `path` on a new connection.
    async fn get(&mut self, proxy: &Proxy, path: &str) -> String {
        self.ask(proxy, &format!("GET {path} HTTP/1.1\r\nHost: a\r\n")).await
    }

    /// Sends `head` with the stored cookies.
    async fn ask(&mut self, proxy: &Proxy, head: &str) -> String {
        let cookies: Vec<_> =
            self.0.iter().map(|(name, value)| format!("{name}={value}")).collect();
        let cookies = match cookies.is_empty() {
            true => String::new(),
            false => format!("Cookie: {}\r\n", cookies.join("; ")),
        };
        let mut client = Client::of(proxy).await;
        client.send(&format!("{head}{cookies}\r\n")).await;
        // A response to HEAD has no body, regardless of its headers.
        let answer =
            if head.starts_with("HEAD") { client.head().await } else { client.answer().await };
        for set in answer.lines().filter_map(|line| line.strip_prefix("Set-Cookie: ")) {
            let (name, value) = set.split(';').next().unwrap().split_once('=').unwrap();
            self.0.insert(name.to_owned(), value.to_owned());
        }
        answer
    }
}

/// The name of the backend that responded.
fn name(answer: &str) -> &str {
    answer.split("\r\n\r\n").nth(1).and_then(|body| body.lines().next()).unwrap_or_default()
}

/// A backend that responds with its name and the request.
async fn server(name: &'static str) -> Backend {
    Backend::answering(move |request| ok(&format!("{name}\n{request}"))).await
}

fn cookie() -> CookiePlan {
    CookiePlan {
        name: "tg".to_owned(),
        ttl: Duration::from_secs(3600),
        path: "/".to_owned(),
        domain: None,
        secure: None,
        same_site: SameSite::Lax,
    }
}

fn options(sticky: StickyPlan) -> HttpOptions {
    HttpOptions { sticky: Some(sticky), ..HttpOptions::default() }
}

/// A rule with cookie-based sticky sessions.
fn sticky_plan(backends: &[SocketAddr]) -> RulePlan {
    let mut plan = http_plan(backends);
    plan.http.as_mut().unwrap().options = options(StickyPlan::Cookie(cookie()));
    plan
}

/// The route `/name`, with a group for each list.
fn route(name: &str, groups: &[(u32, &[SocketAddr])]) -> RoutePlan {
    let group = |(place, (weight, backends)): (usize, &(u32, &[SocketAddr]))| {
        let place = if place == 0 { String::new() } else { format!("#{}", place + 1) };
        let rule = format!("web/{name}{place}").as_str().into();
        Group { weight: *weight, pool: PoolPlan { rule, ..plan(backends).pool } }
    };
    RoutePlan {
        name: name.to_owned(),
        matches: RouteMatch {
            paths: vec![PathMatch::Prefix(format!("/{name}"))],
            ..Default::default()
        },
        action: RouteAction::Forward(groups.iter().enumerate().map(group).collect()),
        options: options(StickyPlan::Cookie(cookie())),
        ..fixed()
    }
}

#[tokio::test]
async fn a_client_keeps_its_backend_and_is_told_once() {
    let (a, b, c) = (server("a").await, server("b").await, server("c").await);
    let proxy = Proxy::of(sticky_plan(&[a.address, b.address, c.address])).await;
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
            assert_eq!(name(&next), name(&first));
            assert!(!next.contains("Set-Cookie") && !next.contains("Cache-Control"), "{next}");
            // The proxy's own cookie is not forwarded to the backend.
            assert!(next.contains("\r\nCookie: session=\"1\"\r\n"), "{next}");
        }
        names.push(name(&first).to_owned());
    }
    names.sort_unstable();
    assert_eq!(names, ["a", "b", "c"], "new clients are balanced as ever");
}

#[tokio::test]
async fn every_kind_of_answer_of_a_backend_tells_its_client_and_none_of_ours_does() {
    let backend = Backend::answering(|request| {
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
    plan.http.as_mut().unwrap().routes.push(fixed());
    let proxy = Proxy::of(plan).await;
    for (head, told, private) in [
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
        let answer = Browser::default().ask(&proxy, head).await;
        assert_eq!(answer.matches("\r\nSet-Cookie: tg-").count(), usize::from(told), "{answer}");
        assert_eq!(answer.contains("\r\nCache-Control: private\r\n"), private, "{answer}");
    }
}

#[tokio::test]
async fn a_cookie_is_secure_for_who_comes_by_tls() {
    let backend = server("a").await;
    let mut plan = sticky_plan(&[backend.address]);
    plan.http.as_mut().unwrap().trusted_proxies = vec!["127.0.0.0/8".parse().unwrap()];
    let proxy = Proxy::of(plan).await;
    for (scheme, secure) in [("https", true), ("http", false)] {
        let head = format!("GET / HTTP/1.1\r\nHost: a\r\nX-Forwarded-Proto: {scheme}\r\n");
        let answer = Browser::default().ask(&proxy, &head).await;
        assert_eq!(answer.contains("; HttpOnly; Secure; SameSite=Lax\r\n"), secure, "{answer}");
    }
}

#[tokio::test]
async fn applications_on_one_host_leave_each_others_cookie_alone_and_routes_to_one_share_it() {
    let (a, b, c, d) = (server("a").await, server("b").await, server("c").await, server("d").await);
    let (one, other) = ([a.address, b.address], [c.address, d.address]);
    let mut plan = sticky_plan(&one);
    let http = plan.http.as_mut().unwrap();
    http.routes = vec![route("one", &[(1, &one)]), route("other", &[(1, &other)])];
    let proxy = Proxy::of(plan).await;
    for _ in 0..4 {
        let mut browser = Browser::default();
        let first = name(&browser.get(&proxy, "/one").await).to_owned();
        let second = name(&browser.get(&proxy, "/other").await).to_owned();
        assert_eq!(browser.0.len(), 2);
        for _ in 0..3 {
            assert_eq!(name(&browser.get(&proxy, "/other").await), second);
            assert_eq!(name(&browser.get(&proxy, "/one").await), first);
            assert_eq!(name(&browser.get(&proxy, "/").await), first, "these are its backends too");
        }
        assert_eq!(browser.0.len(), 2, "{:?}", browser.0);
    }
}

#[tokio::test]
async fn the_cookie_goes_with_a_client_whose_backend_died_and_it_stays_there() {
    let (a, b) = (server("a").await, server("b").await);
    let gone = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = gone.local_addr().unwrap();
    let all = [a.address, b.address, address];
    let proxy = Proxy::of(sticky_plan(&all)).await;
    let mut browser = Browser::default();
    // Pin a client to the third backend, which then stops serving HTTP.
    let third = tokio::spawn(async move {
        let (mut stream, _) = gone.accept().await.unwrap();
        read_message(&mut stream).await;
        stream.write_all(ok("third").as_bytes()).await.unwrap();
    });
    while name(&browser.get(&proxy, "/").await) != "third" {
        browser = Browser::default();
    }
    third.await.unwrap();
    let before = browser.0.clone();
    let moved = browser.get(&proxy, "/").await;
    assert!(moved.contains("\r\nSet-Cookie: tg-") && browser.0.keys().eq(before.keys()), "{moved}");
    for _ in 0..4 {
        assert_eq!(name(&browser.get(&proxy, "/").await), name(&moved));
    }
}

#[tokio::test]
async fn who_stays_with_a_backend_that_drains_needs_no_connection_for_each_request() {
    let (a, b) = (server("a").await, server("b").await);
    let proxy = Proxy::of(sticky_plan(&[a.address, b.address])).await;
    let mut browser = Browser::default();
    while name(&browser.get(&proxy, "/").await) != "a" {
        browser = Browser::default();
    }
    let pool = Arc::clone(&proxy.snapshot.current().rules[0].pool);
    pool.drain([a.address.into()].into());
    let (cookie, value) = browser.0.first_key_value().unwrap();
    let before = a.connections();
    let mut client = Client::of(&proxy).await;
    for _ in 0..20 {
        let head = format!("GET / HTTP/1.1\r\nHost: a\r\nCookie: {cookie}={value}\r\n\r\n");
        assert_eq!(name(&client.ask(&head).await), "a");
    }
    assert!(a.connections() <= before + 1, "{} more", a.connections() - before);
}

#[tokio::test]
async fn a_reload_that_moves_backends_in_the_list_moves_no_client() {
    let (a, b, c) = (server("a").await, server("b").await, server("c").await);
    let proxy = Proxy::of(sticky_plan(&[a.address, b.address])).await;
    let mut browser = Browser::default();
    let first = name(&browser.get(&proxy, "/").await).to_owned();
    for list in [[c.address, b.address, a.address], [b.address, a.address, c.address]] {
        proxy.reload(sticky_plan(&list)).await;
        for _ in 0..4 {
            assert_eq!(name(&browser.get(&proxy, "/").await), first);
        }
    }
}

#[tokio::test]
async fn a_canarys_client_stays_with_the_canary_until_its_weight_is_0() {
    let (a, b, new, newer) =
        (server("a").await, server("b").await, server("new").await, server("newer").await);
    let old = [a.address, b.address];
    let with = |groups: &[(u32, &[SocketAddr])]| {
        let mut plan = http_plan(&[]);
        plan.http.as_mut().unwrap().routes = vec![route("app", groups)];
        plan
    };
    let proxy = Proxy::of(with(&[(1, &old), (1, &[new.address])])).await;
    let mut browser = Browser::default();
    while name(&browser.get(&proxy, "/app").await) != "new" {
        browser = Browser::default();
    }
    for (groups, expected) in [
        (&[(1000, &old[..]), (1, &[new.address])][..], "new"),
        // It is the first group now.
        (&[(1, &[new.address]), (1000, &old)], "new"),
        // Another server of the same group.
        (&[(1, &[newer.address]), (1000, &old)], "newer"),
    ] {
        proxy.reload(with(groups)).await;
        for _ in 0..5 {
            assert_eq!(name(&browser.get(&proxy, "/app").await), expected);
        }
    }
    proxy.reload(with(&[(0, &[newer.address]), (1, &old)])).await;
    let moved = browser.get(&proxy, "/app").await;
    assert!(["a", "b"].contains(&name(&moved)), "{moved}");
    assert_eq!(name(&browser.get(&proxy, "/app").await), name(&moved));
}

#[tokio::test]
async fn a_cookie_that_routes_with_and_without_groups_share_is_set_once_for_each() {
    let (a, b) = (server("a").await, server("b").await);
    let mut plan = sticky_plan(&[a.address, b.address]);
    plan.http.as_mut().unwrap().routes =
        vec![route("app", &[(1, &[a.address]), (1, &[b.address])])];
    let proxy = Proxy::of(plan).await;
    for _ in 0..4 {
        let mut browser = Browser::default();
        let first = browser.get(&proxy, "/").await;
        // This request adds the group to the cookie.
        browser.get(&proxy, "/app").await;
        for path in ["/", "/app", "/", "/app"] {
            let answer = browser.get(&proxy, path).await;
            assert_eq!(name(&answer), name(&first));
            assert!(!answer.contains("Set-Cookie"), "{path}: {answer}");
        }
    }
}

#[tokio::test]
async fn no_cache_gives_one_clients_cookie_to_all_whatever_the_route_says_of_its_pages() {
    let backend = Backend::answering(|_| {
        "HTTP/1.1 200 OK\r\nCache-Control: private\r\nContent-Length: 0\r\n\r\n".to_owned()
    })
    .await;
    for (set, remove) in [(Some("public, max-age=60"), None), (None, Some("Cache-Control"))] {
        let mut route = route("app", &[(1, &[backend.address])]);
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
        let proxy = Proxy::of(plan).await;
        let answer = Browser::default().get(&proxy, "/app").await;
        assert!(answer.contains("\r\nSet-Cookie: tg-"), "{answer}");
        assert_eq!(answer.matches("\r\nCache-Control: private\r\n").count(), 1, "{answer}");
    }
}

#[tokio::test]
async fn clients_without_cookies_keep_their_backend_by_address_or_by_a_header() {
    let servers = [server("a").await, server("b").await, server("c").await, server("d").await];
    let [a, b, c, d] = servers.each_ref().map(|server| server.address);
    let mut route = route("app", &[(1, &[a, b]), (1, &[c, d])]);
    let RouteAction::Forward(groups) = &mut route.action else { unreachable!() };
    groups.iter_mut().for_each(|group| group.pool.policy = Policy::ConsistentHash);
    let with = |sticky: StickyPlan| {
        let mut plan = http_plan(&[]);
        plan.http.as_mut().unwrap().routes =
            vec![RoutePlan { options: options(sticky), ..route.clone() }];
        plan
    };
    let proxy = Proxy::of(with(StickyPlan::Client)).await;
    let first = Browser::default().get(&proxy, "/app").await;
    assert!(!first.contains("Set-Cookie"), "{first}");
    for _ in 0..10 {
        assert_eq!(name(&Browser::default().get(&proxy, "/app").await), name(&first));
    }

    let proxy = Proxy::of(with(StickyPlan::Header("x-user".to_owned()))).await;
    let mut used = BTreeMap::new();
    for user in (0..40).chain(0..40) {
        let head = format!("GET /app HTTP/1.1\r\nHost: a\r\nX-User: {user}\r\n");
        let answer = Browser::default().ask(&proxy, &head).await;
        let before = used.insert(user, name(&answer).to_owned());
        assert!(before.is_none_or(|before| before == name(&answer)), "user {user}");
    }
    let mut used: Vec<_> = used.into_values().collect();
    used.sort_unstable();
    used.dedup();
    assert_eq!(used, ["a", "b", "c", "d"], "of both groups");
}

#[tokio::test]
async fn a_client_stays_with_who_answered_when_the_one_asked_after_it_did_not() {
    let failing = Backend::answering(|request| match request.starts_with("GET /fail ") {
        true => ok("answers").replacen("200 OK", "500 Failed", 1),
        false => ok("answers"),
    })
    .await;
    let silent = Backend::answering(|request| match request.starts_with("GET /fail ") {
        true => "Connection: close".to_owned(),
        false => ok("says nothing"),
    })
    .await;
    let mut plan = sticky_plan(&[failing.address, silent.address]);
    let retries = RetryPlan { statuses: vec![(500, 599)], ..RetryPlan::default() };
    plan.http.as_mut().unwrap().options.retries = Some(Arc::new(retries));
    let proxy = Proxy::of(plan).await;
    for _ in 0..4 {
        let mut browser = Browser::default();
        let answer = browser.get(&proxy, "/fail").await;
        assert!(answer.starts_with("HTTP/1.1 500 ") && answer.contains("Set-Cookie"), "{answer}");
        assert_eq!(name(&browser.get(&proxy, "/").await), "answers");
    }
}
