//! Alternate forms of a path, method or host cannot bypass a protected route, and ordinary traffic
//! still passes.

use std::time::Instant;

use http::Request;
use tidegate_limits::request_limits::{RequestLimit, RequestLimitPlan};
use tidegate_limits::{Access, AccessPlan, Action};
use tidegate_proxy::RouteParts;
use tidegate_proxy::plan::auth_plan::{AuthMethod, AuthPlan};
use tidegate_proxy::plan::http_plan::{
    Group, HttpOptions, PathMatch, RouteAction, RouteMatch, RoutePlan,
};
use tidegate_proxy::upstream::PoolPlan;

use super::auth::{VALID_AUTH, basic_auth, get_request};
use crate::proxy::http::http2::H2Client;
use crate::proxy::http::limits::fixed_route;
use crate::proxy::http::*;
use crate::proxy::limits::set_rate_limit;

/// A route to `backend` without access restrictions. `path` is `=/exact`, `~regex` or a prefix.
pub(in crate::proxy::http) fn open_route(path: &str, backend: &Backend) -> RoutePlan {
    let pattern = match path.split_at(1) {
        ("=", exact) => PathMatch::Exact(exact.into()),
        ("~", regex) => PathMatch::Regex(regex.into()),
        _ => PathMatch::Prefix(path.into()),
    };
    let pool = PoolPlan { rule: "web/route".into(), ..plan(&[backend.address]).pool };
    RoutePlan {
        name: path.replace('/', "-"),
        matches: RouteMatch { paths: vec![pattern], ..Default::default() },
        action: RouteAction::Forward(vec![Group { weight: 1, pool: Arc::new(pool) }]),
        ..fixed_route()
    }
}

/// A route that admits only 10.0.0.0/8.
pub(in crate::proxy::http) fn restricted_route(path: &str, backend: &Backend) -> RoutePlan {
    let access =
        Access::new(&AccessPlan { allow: vec!["10.0.0.0/8".parse().unwrap()], deny: Vec::new() });
    RoutePlan { access, ..open_route(path, backend) }
}

/// Adds a limit of one request that counts by `header`, or by address, to the first route.
pub(super) fn limit_first_route(proxy: &Proxy, header: Option<&str>) {
    let mut with_limit = http_plan(&[]);
    set_rate_limit(&mut with_limit, 0.001, 1.0, Action::Reject);
    let (limit, header) = (with_limit.rate_limit.unwrap(), header.map(Into::into));
    let limit = RequestLimitPlan {
        name: "first".into(),
        limit,
        header,
        per_user: false,
        claim: None,
        clients: Default::default(),
        plans: None,
        charge: None,
        advertise_quota: false,
        status: 429,
    };
    let snapshot = proxy.snapshot.current();
    let rule = &snapshot.rules[0];
    let mut plan = rule.plan.http.clone().unwrap();
    plan.routes[0].rate_limits.push(limit.clone());
    let default_route = RouteParts { pools: vec![Arc::clone(&rule.pool)], ..Default::default() };
    let mut parts = vec![default_route.clone(); plan.routes.len()];
    parts[0].limits.push(Arc::new(RequestLimit::new(limit, (1, 2), Instant::now(), |_| {})));
    proxy.replace_routes(plan, default_route, parts);
}

async fn start_proxy(routes: Vec<RoutePlan>, default: &[SocketAddr]) -> Proxy {
    let http = Some(HttpPlan { routes, ..Default::default() });
    Proxy::start(RuleSpec { http, ..http_plan(default) }).await
}

/// Sends each `[METHOD ][//host]/path[ name:value]` over HTTP/1.1 and HTTP/2, and asserts its
/// status. A path that starts with two slashes must follow a host.
async fn assert_status(proxy: &Proxy, status: u16, requests: &[&str]) {
    let (mut http1, mut http2) = (Client::connect(proxy).await, H2Client::connect(proxy).await);
    for text in requests {
        let mut words = text.split(' ').peekable();
        let method = words.next_if(|word| !word.starts_with('/')).unwrap_or("GET");
        let target = words.next().unwrap();
        let (host, path) = match target.strip_prefix("//") {
            Some(rest) => rest.split_at(rest.find('/').unwrap()),
            None => ("a", target),
        };
        let mut request = Request::builder().method(method).uri(format!("http://{host}{path}"));
        let mut headers = format!("Host: {host}\r\n");
        for field in words {
            let (name, value) = field.split_once(':').unwrap();
            request = request.header(name, value);
            headers += &format!("{name}: {value}\r\n");
        }
        for target in [path.to_owned(), format!("http://{host}{path}")] {
            http1.send(&format!("{method} {target} HTTP/1.1\r\n{headers}\r\n")).await;
            let response = if method == "HEAD" {
                http1.read_head().await
            } else {
                http1.read_response().await
            };
            assert_eq!(response[9..12], status.to_string(), "{text}: {response}");
        }
        let response = http2.request(request.body(()).unwrap()).await.unwrap();
        assert_eq!(response.head.status(), status, "{text} over HTTP/2");
    }
}

#[tokio::test]
async fn rejects_alternate_forms_of_protected_path() {
    let backend = Backend::echo().await;
    let routes = ["/admin", "=/secret", r"~\.php$"].map(|path| restricted_route(path, &backend));
    let proxy = start_proxy(routes.into(), &[backend.address]).await;
    let routed = ["/admin/a;x", "//a//admin", "/%61dmin", "/x/../admin", "/admin/", "/a;b.php"];
    assert_status(&proxy, 403, &routed).await;
    let ambiguous = [
        "/admin;x/users",
        "/admin;/users",
        "/;/admin/users",
        "/;a%2Fb/admin",
        "/admin%3Bx/users",
        "/x/..;/admin",
        "/x/;/../;/admin",
        "/x/;y/../secret",
        "/admin%2fusers",
        "/%2Fadmin",
        "/admin%5Cusers",
        "/x%2Fy/../../secret;z",
        "/admin/../x",
        "/admin/%2e%2e/x",
        "/admin./users",
        "/ADMIN/users",
        "/Admin;x%2Fusers",
        "/secret/",
        "/secret/.",
        "/secret;x",
        "/secret%20",
        "/a.php;x",
        "/a.PHP",
        "/ x-original-url:/admin",
    ];
    assert_status(&proxy, 400, &ambiguous).await;
    assert_eq!(backend.connections(), 0);
}

#[tokio::test]
async fn ordinary_paths_reach_the_backend_unchanged() {
    let backend = Backend::echo().await;
    let routes = vec![
        restricted_route("/admin", &backend),
        open_route("/api", &backend),
        open_route("=/b", &backend),
    ];
    let proxy = start_proxy(routes, &[backend.address]).await;
    let mut client = Client::connect(&proxy).await;
    for path in [
        "/a;jsessionid=1",
        "/b;jsessionid=1",
        "/api;v=2/users",
        "/api%2Fusers",
        "/API/",
        "/api/v4/projects/group%2Fadmin/repository/files/src%2Fa.rs",
        "/owner/repo/src/branch/feature%2Fadmin",
        "/v2/library%2Fadmin/manifests/sha256:0a",
        "/bucket/Admin//a%20b;c%3Bd%5Ce./",
        "/administrator;x",
        "/x;/admin",
        "/api/../x",
    ] {
        let response = client.request(&get_request(path, "")).await;
        assert!(response.contains(&format!("\r\n\r\nGET {path} HTTP/1.1\r\n")), "{response}");
    }
}

/// The default backends require a password and some routes do not. A path that matches an open
/// route, but that a backend could read as a protected path, must get 400.
#[tokio::test]
async fn open_route_cannot_reach_protected_default_backends() {
    let backend = Backend::echo().await;
    let routes = ["/public", "=/health/", r"~\.css$"].map(|path| open_route(path, &backend)).into();
    let options =
        Arc::new(HttpOptions { auth: Some(Arc::new(basic_auth())), ..Default::default() });
    let http = Some(HttpPlan { routes, options, ..Default::default() });
    let proxy = Proxy::start(RuleSpec { http, ..http_plan(&[backend.address]) }).await;
    assert_status(&proxy, 200, &["/public/A;x/b%2Fc", "/health/", "/a;v=1/b.css"]).await;
    assert_status(&proxy, 400, &["/users;.css", "/public/;/../users", "/users/../public/a"]).await;
    // The stricter route matched, so nothing is evaded.
    assert_status(&proxy, 401, &["/public;x/a", "/PUBLIC/a"]).await;
}

/// Without default backends, a path that matches a route but that a backend could read as an
/// unrouted path must get 400.
#[tokio::test]
async fn routes_without_default_backends_are_an_allowlist() {
    let backend = Backend::echo().await;
    let routes = ["/api", r"~\.css$", "=/a;b"].map(|path| open_route(path, &backend));
    let proxy = start_proxy(routes.into(), &[]).await;
    assert_status(&proxy, 400, &["/users;.css", "/api/;/../users"]).await;
    assert_status(&proxy, 200, &["/api/a;b", "/x/../api", "/a;b"]).await;
    assert_status(&proxy, 404, &["/api;x"]).await;
}

/// A backend could read a path such as `/staff;x` as another route's path. The proxy returns 400
/// only if that route is more restricted, by auth, access list or fixed error. That route's rate limit
/// counts the request.
#[tokio::test]
async fn rejects_ambiguity_only_if_other_route_is_stricter() {
    let backend = Backend::echo().await;
    let with_auth = |path| {
        let options =
            Arc::new(HttpOptions { auth: Some(Arc::new(basic_auth())), ..Default::default() });
        RoutePlan { options, ..open_route(path, &backend) }
    };
    let (body, content_type) = (String::new(), String::new());
    let not_found = RouteAction::Respond { status: 404, body, content_type };
    let add_slash = RouteAction::Redirect { to: "/docs/".into(), status: 301 };
    let loopback =
        Access::new(&AccessPlan { allow: vec!["127.0.0.0/8".parse().unwrap()], deny: Vec::new() });
    let routes = vec![
        open_route("/login", &backend),
        with_auth("/staff"),
        with_auth("/staff/pay"),
        RoutePlan { action: not_found, ..open_route("/metrics", &backend) },
        RoutePlan { action: add_slash, ..open_route("=/docs", &backend) },
        RoutePlan { access: loopback, ..open_route("/local", &backend) },
    ];
    let proxy = start_proxy(routes, &[backend.address]).await;
    assert_status(&proxy, 400, &["/staff;x", "/metrics;x"]).await;
    assert_status(&proxy, 200, &["/docs/", "/local;x", "/login;x"]).await;
    let response =
        Client::connect(&proxy).await.request(&get_request("/staff/pay;x", VALID_AUTH)).await;
    assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
    limit_first_route(&proxy, None);
    let response = Client::connect(&proxy).await.request(&get_request("/login;x", "")).await;
    assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
    assert_status(&proxy, 429, &["/login", "/login;x", "/LOGIN"]).await;
}

/// The check for paths that a backend could read as a protected route also covers routes that strip
/// or replace a prefix.
#[tokio::test]
async fn checks_path_after_rewrite() {
    let backend = Backend::echo().await;
    let stripping = |path: &str, replacement: Option<&str>| RoutePlan {
        strip_prefix: Some(path.into()),
        rewrite_prefix: replacement.map(Into::into),
        ..open_route(path, &backend)
    };
    let options = Arc::new(HttpOptions { normalize_path: true, ..Default::default() });
    let routes = vec![
        stripping("/app", None),
        restricted_route("/app/admin", &backend),
        stripping("/files", Some("/static")),
        RoutePlan { options, ..open_route("/normal", &backend) },
    ];
    let proxy = start_proxy(routes, &[backend.address]).await;
    let ambiguous = ["/app/admin;x", "/app/;/../;/admin", "/app/%2Fadmin", "/files/;/../users"];
    assert_status(&proxy, 400, &ambiguous).await;
    assert_status(&proxy, 200, &["/app/a;x", "/files/a;x", "/app/admin/../../normal"]).await;
}

#[tokio::test]
async fn rejects_alternate_forms_of_protected_method() {
    let backend = Backend::echo().await;
    let with_methods = |methods: &[&str], mut route: RoutePlan| {
        route.matches.methods = methods.iter().map(|method| (*method).to_owned()).collect();
        route
    };
    let routes = vec![
        with_methods(&["DELETE"], restricted_route("/items", &backend)),
        with_methods(&["GET"], restricted_route("/report", &backend)),
        with_methods(&["GET"], restricted_route("/docs/draft", &backend)),
        with_methods(&["GET", "HEAD"], open_route("/docs", &backend)),
    ];
    let proxy = start_proxy(routes, &[backend.address]).await;
    assert_status(&proxy, 403, &["DELETE /items", "HEAD /report"]).await;
    assert_status(&proxy, 405, &["trace /"]).await;
    let ambiguous = [
        "delete /items",
        "get /report",
        "HEAD /docs/draft",
        "POST /items x-http-method-override:DELETE",
        "POST /items;x x_method_override:delete",
        "POST /items?_method=DELETE",
    ];
    assert_status(&proxy, 400, &ambiguous).await;
    let ordinary = ["POST /items x-http-method-override:PATCH", "delete /other", "HEAD /docs"];
    assert_status(&proxy, 200, &ordinary).await;
}

#[tokio::test]
async fn rejects_alternate_forms_of_protected_host() {
    let backend = Backend::echo().await;
    let for_host = |host: &str| {
        let mut route = restricted_route("/", &backend);
        route.matches.hosts = vec![host.to_owned()];
        route
    };
    let routes = vec![for_host("private.example"), for_host("admin.example:8443")];
    let trusted_proxies = vec!["127.0.0.1/32".parse().unwrap()].into();
    let http = Some(HttpPlan { routes, trusted_proxies, ..Default::default() });
    let proxy = Proxy::start(RuleSpec { http, ..http_plan(&[backend.address]) }).await;
    assert_status(&proxy, 403, &["//PRIVATE.example./", "//private.example:1/"]).await;
    let ambiguous =
        ["//admin.example:1/", "//admin.example/", "/ x-forwarded-host:private.example"];
    assert_status(&proxy, 400, &ambiguous).await;
    assert_status(&proxy, 200, &["/ x-forwarded-host:www.example"]).await;
    let mismatch = "GET http://a/ HTTP/1.1\r\nHost: private.example\r\n\r\n";
    assert!(Client::connect(&proxy).await.request(mismatch).await.starts_with("HTTP/1.1 400 "));
}

/// A path or method override header causes 400 only if it reaches the backend and could select a
/// protected route.
#[tokio::test]
async fn harmless_override_headers_are_not_ambiguous() {
    let backend = Backend::echo().await;
    let mut removing = open_route("/items", &backend);
    removing.request_headers.remove =
        vec!["X-HTTP-Method-Override".into(), "X-Original-URL".into()];
    let mut delete = restricted_route("/items/all", &backend);
    delete.matches.methods = vec!["DELETE".into()];
    let proxy = start_proxy(
        vec![removing, delete, restricted_route("/admin", &backend)],
        &[backend.address],
    )
    .await;
    let harmless = [
        "/items x-original-url:/admin",
        "POST /items/all x-http-method-override:DELETE",
        "/ x-original-url:/100%",
    ];
    assert_status(&proxy, 200, &harmless).await;
    assert_status(&proxy, 400, &["/items x-rewrite-url:/admin", "/ x-original-url:/admin/100%"])
        .await;
}

/// An ambiguous path that could belong to another Basic auth route is allowed if that route has the
/// same user file, and gets 400 if it has a different one.
#[tokio::test]
async fn other_realm_with_same_users_is_not_stricter() {
    let backend = Backend::echo().await;
    let with_auth = |path: &str, auth: AuthPlan| {
        let options = Arc::new(HttpOptions { auth: Some(Arc::new(auth)), ..Default::default() });
        RoutePlan { options, ..open_route(path, &backend) }
    };
    let (mut same_users, mut other_users) = (basic_auth(), basic_auth());
    same_users.hide_credentials = true;
    if let AuthMethod::Basic { realm, .. } = &mut same_users.by {
        *realm = "payroll".into();
    }
    if let AuthMethod::Basic { file, .. } = &mut other_users.by {
        Arc::make_mut(file).path = "board".into();
    }
    let routes = vec![
        with_auth("/a", basic_auth()),
        with_auth("/a/pay", same_users),
        with_auth("/a/board", other_users),
    ];
    let proxy = start_proxy(routes, &[backend.address]).await;
    for (path, status) in [("/a/pay;x", "200"), ("/a/board;x", "400")] {
        let response = Client::connect(&proxy).await.request(&get_request(path, VALID_AUTH)).await;
        assert_eq!(&response[9..12], status, "{response}");
    }
}

#[tokio::test]
async fn repeated_header_needs_one_matching_value_unless_default_backends_are_stricter() {
    let backend = Backend::echo().await;
    let mut route = open_route(r"~\.css$", &backend);
    route.matches.headers = vec![("accept".into(), vec!["a".into()])];
    let proxy = start_proxy(vec![route.clone()], &[]).await;
    assert_status(&proxy, 200, &["/a.css accept:a accept:b"]).await;
    assert_status(&proxy, 400, &["/users;.css accept:a accept:b"]).await;

    let options =
        Arc::new(HttpOptions { auth: Some(Arc::new(basic_auth())), ..Default::default() });
    let http = Some(HttpPlan { routes: vec![route], options, ..Default::default() });
    let proxy = Proxy::start(RuleSpec { http, ..http_plan(&[backend.address]) }).await;
    assert_status(&proxy, 400, &["/a.css accept:a accept:b"]).await;
}
