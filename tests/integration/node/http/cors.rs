//! The `cors` filter on the wire.

use std::net::SocketAddr;

use serde_json::json;
use tidegate_admin::api::commands::CommandKind;
use tidegate_node::ReloadOutcome;
use tidegate_test_support::pages::example_with;
use tidegate_test_support::response::Response;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::node::overrides::run_command;
use crate::node::world::{TestNode, backends_yaml, unique_host, wait_until, web_rule};
use crate::support::TEST_TIMEOUT;
use crate::support::backend::{Backend, closed_address};

const APP: &str = "https://app.test";
const FROM_APP: &str = "Origin: https://app.test";
const FROM_OTHER: &str = "Origin: https://other.test";
const CORS: &str = "cors: { origins: \"https://app.test\", methods: [PUT], credentials: true }";
const ALLOW_ORIGIN: &str = "Access-Control-Allow-Origin";
const ALLOW_METHODS: &str = "Access-Control-Allow-Methods";
const NONE: [&str; 0] = [];

async fn read_head(stream: &mut BufReader<TcpStream>) -> Vec<String> {
    let mut lines = Vec::new();
    loop {
        let mut line = String::new();
        timeout(TEST_TIMEOUT, stream.read_line(&mut line)).await.unwrap().unwrap_or(0);
        match line.trim_end() {
            "" => return lines,
            line => lines.push(line.to_owned()),
        }
    }
}

/// Responds with `status`, and with the header in each `X-Respond` header of the request.
async fn backend(status: u16) -> Backend {
    Backend::start(move |stream| async move {
        let mut stream = BufReader::new(stream);
        let request = read_head(&mut stream).await;
        let headers = request.iter().filter_map(|line| line.strip_prefix("X-Respond: "));
        let headers: String = headers.map(|header| format!("{header}\r\n")).collect();
        let response = format!(
            "HTTP/1.1 {status} X\r\n{headers}Content-Type: text/plain\r\nContent-Length: 2000\r\n\
             Connection: close\r\n\r\n{}",
            "a".repeat(2000)
        );
        let _ = stream.write_all(response.as_bytes()).await;
    })
    .await
}

async fn start(keys: &str) -> TestNode {
    let host = unique_host();
    TestNode::start(host, &web_rule(host, &format!("protocol: http, {keys}"))).await
}

async fn connect(address: SocketAddr) -> BufReader<TcpStream> {
    BufReader::new(TcpStream::connect(address).await.unwrap())
}

/// Sends a request such as `GET /`, and reads the response if it has a length.
async fn exchange(stream: &mut BufReader<TcpStream>, request: &str, headers: &[&str]) -> Response {
    let headers: String = headers.iter().map(|header| format!("{header}\r\n")).collect();
    let request = format!("{request} HTTP/1.1\r\nHost: api.test\r\n{headers}\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let response = Response::new(read_head(stream).await.join("\r\n"), Vec::new());
    stream.read_exact(&mut vec![0; response.content_length()]).await.unwrap();
    response
}

async fn send(world: &TestNode, request: &str, headers: &[&str]) -> Response {
    exchange(&mut connect(world.address(8001)).await, request, headers).await
}

/// Sends the preflight for a request such as `PUT /`.
async fn preflight(world: &TestNode, request: &str, headers: &[&str]) -> Response {
    let (method, path) = request.split_once(' ').unwrap();
    let method = format!("Access-Control-Request-Method: {method}");
    send(world, &format!("OPTIONS {path}"), &[headers, &[method.as_str()]].concat()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_documented_example_handles_preflights_without_the_backend() {
    let (backend, host) = (backend(200).await, unique_host());
    let example = example_with(&["cors:", "https://*.preview.example.com"])
        .replace("0.0.0.0:8080", &format!("{host}:8001"))
        .replace("127.0.0.1:8081", &backend.address.to_string());
    let world = TestNode::start(host, &example).await;
    let origin = "Origin: https://pr-7.preview.example.com";
    let granted = ["allow-origin: https://pr-7.preview.example.com", "allow-credentials: true"];

    let names = "Access-Control-Request-Headers: content-type";
    let response = preflight(&world, "PUT /", &[origin, names]).await;
    let lists = ["allow-methods: PUT", "allow-headers: content-type", "max-age: 600"];
    assert_eq!(response.status, 204);
    assert_eq!(response.cors(), [&granted[..], &lists].concat());
    let vary = "Origin, Access-Control-Request-Method, Access-Control-Request-Headers";
    assert_eq!(response.all("Vary"), [vary]);
    assert_eq!([response.all("Allow"), response.all("Content-Length")], [NONE, NONE]);

    let response = send(&world, "PUT /", &[origin]).await;
    assert_eq!(response.cors(), [&granted[..], &["expose-headers: ETag, Retry-After"]].concat());
    for origin in [FROM_OTHER, "Origin: null"] {
        let response = preflight(&world, "PUT /", &[origin]).await;
        assert_eq!((response.status, response.cors().len()), (204, 0));
    }
    assert_eq!(send(&world, "GET /fonts/a", &[]).await.cors(), ["allow-origin: *"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn other_options_requests_reach_the_backend() {
    let backend = backend(200).await;
    let world = start(&format!("{CORS}, {}", backends_yaml(&[&backend]))).await;
    for headers in [&[][..], &[FROM_APP], &["Access-Control-Request-Method: PUT"]] {
        let response = send(&world, "OPTIONS /", headers).await;
        assert_eq!((response.status, response.all(ALLOW_METHODS)), (200, vec![]), "{headers:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn preflights_skip_authentication_and_rate_limits_but_not_access_lists() {
    let users = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&users, "alice:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=\n").unwrap();
    let world = start(&format!(
        "{CORS}, auth: {{ basic: {:?} }}, rate_limit: {{ limit: 1, window: 1d }}, routes: [\
         {{ respond: 200 }}, \
         {{ match: {{ path: /internal, method: PUT }}, access: {{ allow: [192.0.2.0/24] }}, \
            respond: 200 }}]",
        users.path()
    ))
    .await;
    for status in [401, 429] {
        assert_eq!(preflight(&world, "PUT /", &[FROM_APP]).await.status, 204);
        let response = send(&world, "PUT /", &[FROM_APP]).await;
        assert_eq!((response.status, response.all(ALLOW_ORIGIN)), (status, vec![APP]));
    }
    let response = preflight(&world, "PUT /internal", &[FROM_APP]).await;
    assert_eq!((response.status, response.all(ALLOW_METHODS)), (403, vec![]));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_rule_access_list_applies_to_preflights_behind_a_trusted_proxy() {
    let host = unique_host();
    let keys = format!(
        "protocol: http, {CORS}, access: {{ deny: [192.0.2.1] }}, \
         routes: [{{ match: {{ path: /a }}, respond: 200 }}]"
    );
    let config = format!("trusted_proxies: [127.0.0.0/8]\n{}", web_rule(host, &keys));
    let world = TestNode::start(host, &config).await;
    for request in ["PUT /a", "PUT /unrouted"] {
        for (client, status) in [("192.0.2.1", 403), ("192.0.2.2", 204)] {
            let headers = [FROM_APP, &format!("X-Forwarded-For: {client}")];
            assert_eq!(preflight(&world, request, &headers).await.status, status, "{request}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_preflight_uses_the_route_of_the_announced_request() {
    let route = |name: &str, matches: &str| {
        format!(
            "{{ name: {name}, match: {{ {matches} }}, respond: 200, cors: {{ origins: \"*\" }}, \
             response_headers: {{ set: {{ X-Route: {name} }} }} }}"
        )
    };
    let routes = [
        route("put", "path: /a, method: PUT"),
        route("delete", "path: /a, method: DELETE"),
        route("version", "path: /a, method: PUT, headers: { X-Version: \"2\" }"),
        route("origin", "path: /b, headers: { Origin: \"https://app.test\" }"),
    ];
    let world = start(&format!("routes: [{}]", routes.join(", "))).await;
    for (request, names, route) in [
        ("PUT /a", "x-other", "put"),
        ("DELETE /a", "x-version", "delete"),
        ("PUT /a", "x-other,X-Version", "version"),
        ("PUT /b", "x-other", "origin"),
    ] {
        let names = format!("Access-Control-Request-Headers: {names}");
        let response = preflight(&world, request, &[FROM_APP, &names]).await;
        assert_eq!((response.status, response.all("X-Route")), (204, vec![route]));
    }
    assert_eq!(preflight(&world, "PATCH /a", &[FROM_APP]).await.status, 404);
    assert_eq!(send(&world, "OPTIONS /a", &[FROM_APP]).await.status, 404);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_route_without_a_policy_leaves_cors_to_its_backend() {
    let backend = backend(200).await;
    let backends = backends_yaml(&[&backend]);
    let world = start(&format!(
        "{CORS}, {backends}, routes: [\
         {{ match: {{ path: /own }}, cors: {{ enabled: false }}, {backends} }}, \
         {{ match: {{ path: /put, method: PUT }}, cors: false, {backends} }}]"
    ))
    .await;
    let headers = [FROM_APP, "X-Respond: Access-Control-Allow-Origin: *"];
    let response = preflight(&world, "PUT /own", &headers).await;
    assert_eq!((response.status, response.all("Vary")), (200, vec![]));
    assert_eq!(response.cors(), ["allow-origin: *"]);
    // As an OPTIONS request, this preflight would reach the rule's backends and their policy.
    let response = preflight(&world, "PUT /put", &[FROM_APP]).await;
    assert_eq!((response.status, response.all(ALLOW_METHODS)), (404, vec![]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_preflight_does_not_approve_the_methods_of_other_routes() {
    let world = start(
        "cors: { origins: \"*\", methods: [PUT, DELETE], headers: [X-A, X-B] }, routes: [\
         { respond: 200 }, { match: { method: DELETE }, cors: false, respond: 200 }]",
    )
    .await;
    let headers = [FROM_APP, "Access-Control-Request-Headers: x-a,x-c"];
    assert_eq!(
        preflight(&world, "PUT /", &headers).await.cors(),
        ["allow-origin: *", "allow-methods: PUT", "allow-headers: x-a"]
    );
    assert_eq!(preflight(&world, "DELETE /", &headers).await.status, 404);
    assert_eq!(preflight(&world, "PATCH /", &headers).await.cors(), NONE);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_announced_header_selects_a_route_without_a_policy() {
    let world = start(&format!(
        "{CORS}, routes: [{{ respond: 200 }}, \
         {{ match: {{ headers: {{ X-Admin: \"1\" }} }}, cors: false, respond: 200 }}, \
         {{ match: {{ headers: {{ X-Forwarded-Proto: https }} }}, cors: false, respond: 200 }}]"
    ))
    .await;
    // Routing ignores `X-Forwarded-Proto` from an untrusted peer.
    for (name, status) in [("x-admin", 404), ("x-other", 204), ("x-forwarded-proto", 204)] {
        let names = format!("Access-Control-Request-Headers: {name}");
        assert_eq!(preflight(&world, "PUT /", &[FROM_APP, &names]).await.status, status, "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_route_that_matches_by_header_name_and_denies_the_client_is_skipped() {
    let internal = "access: { allow: [192.0.2.0/24] }, respond: 200";
    let world = start(&format!(
        "{CORS}, routes: [\
         {{ name: beta, match: {{ path: /a, headers: {{ X-Version: beta }} }}, {internal} }}, \
         {{ match: {{ path: /a, headers: {{ X-Version: \"2\" }} }}, respond: 200, \
            response_headers: {{ set: {{ X-Route: stable }} }} }}, \
         {{ match: {{ path: /b, headers: {{ X-Version: beta }} }}, {internal} }}, \
         {{ match: {{ path: /b }}, {internal} }}, \
         {{ respond: 200 }}]"
    ))
    .await;
    let headers = [FROM_APP, "Access-Control-Request-Headers: x-version"];
    let response = preflight(&world, "PUT /a", &headers).await;
    assert_eq!((response.status, response.all("X-Route")), (204, vec!["stable"]));
    assert_eq!(preflight(&world, "PUT /b", &headers).await.status, 403);
}

#[tokio::test(flavor = "multi_thread")]
async fn safelisted_headers_are_assumed_only_if_nothing_else_serves_the_request() {
    let routes = format!(
        "routes: [\
         {{ match: {{ path: /a, headers: {{ Accept: text/csv }} }}, {CORS}, respond: 200 }}, \
         {{ match: {{ path: /b, headers: {{ Accept: text/csv }} }}, {CORS}, respond: 200 }}, \
         {{ match: {{ path: /b }}, respond: 200 }}]"
    );
    let headers = [FROM_APP, "Accept: */*"];
    let world = start(&routes).await;
    assert_eq!(preflight(&world, "PUT /a", &headers).await.all(ALLOW_METHODS), ["PUT"]);
    assert_eq!(preflight(&world, "PUT /b", &headers).await.cors(), NONE);

    let backend = backend(200).await;
    let world = start(&format!("{routes}, {}", backends_yaml(&[&backend]))).await;
    let response = preflight(&world, "PUT /a", &headers).await;
    assert_eq!((response.status, response.cors().len()), (200, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_preflight_with_an_invalid_method_gets_400_on_routes_with_a_policy() {
    let users = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&users, "alice:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=\n").unwrap();
    let backend = backend(200).await;
    let backends = backends_yaml(&[&backend]);
    let world = start(&format!(
        "{CORS}, auth: {{ basic: {:?}, allow_preflight: true }}, {backends}, \
         routes: [{{ match: {{ path: /own }}, cors: false, {backends} }}]",
        users.path()
    ))
    .await;
    for methods in [&[""][..], &["PUT", "PUT"], &["PUT, DELETE"]] {
        let lines = methods.iter().map(|method| format!("Access-Control-Request-Method: {method}"));
        let lines = Vec::from_iter(lines);
        let headers = Vec::from_iter(lines.iter().map(String::as_str).chain([FROM_APP]));
        let response = send(&world, "OPTIONS /", &headers).await;
        assert_eq!((response.status, response.all(ALLOW_METHODS)), (400, vec![]), "{methods:?}");
        assert_eq!(send(&world, "OPTIONS /own", &headers).await.status, 200, "{methods:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_wildcard_origin_varies_if_a_route_matches_on_origin() {
    for (header, vary) in [("origin", &["Origin"][..]), ("X-Origin", &[])] {
        let world = start(&format!(
            "cors: {{ origins: \"*\" }}, routes: [{{ match: {{ path: /a }}, respond: 200 }}, \
             {{ match: {{ headers: {{ {header}: \"{APP}\" }} }}, {CORS}, respond: 200 }}]"
        ))
        .await;
        for request in ["GET /a", "GET /unrouted"] {
            assert_eq!(send(&world, request, &[]).await.all("Vary"), vary, "{header} {request}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn vary_from_response_headers_is_a_separate_line() {
    let backend = backend(200).await;
    let edits = "response_headers: { add: { Vary: X-Tenant } }";
    let world = start(&format!("{CORS}, {edits}, {}", backends_yaml(&[&backend]))).await;
    let response = send(&world, "GET /", &["X-Respond: Vary: Cookie"]).await;
    let mut lines = response.all("Vary");
    lines.sort_unstable();
    assert_eq!(lines, ["Cookie, Origin", "X-Tenant"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_before_routing_use_the_policy_of_the_rule() {
    let world = start(&format!("{CORS}, routes: [{{ cors: false, respond: 200 }}]")).await;
    assert_eq!(send(&world, "GET /a", &[FROM_APP]).await.cors(), NONE);
    let response = send(&world, "GET /a%00", &[FROM_APP]).await;
    assert_eq!((response.status, response.all(ALLOW_ORIGIN)), (400, vec![APP]));
}

#[tokio::test(flavor = "multi_thread")]
async fn cors_headers_from_other_sources_are_replaced() {
    let backend = backend(200).await;
    let edits = "response_headers: { add: { Access-Control-Allow-Origin: \"https://b.test\" } }";
    let world = start(&format!("{CORS}, {edits}, {}", backends_yaml(&[&backend]))).await;
    let own = [
        "X-Respond: access-control-allow-origin: *",
        "X-Respond: Access-Control-Allow-Credentials: true",
        "X-Respond: Access-Control-Expose-Headers: X-Secret",
    ];
    let response = send(&world, "GET /", &[&own[..], &[FROM_APP]].concat()).await;
    assert_eq!(response.cors(), ["allow-origin: https://app.test", "allow-credentials: true"]);
    let response = send(&world, "GET /", &[&own[..], &[FROM_OTHER]].concat()).await;
    assert_eq!((response.status, response.cors().len()), (200, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_auth_service_denial_gets_the_policy_of_the_route() {
    let service = backend(401).await;
    let auth = format!("auth: {{ forward: \"http://{}/\" }}", service.address);
    let world = start(&format!("{CORS}, {auth}, routes: [{{ respond: 200 }}]")).await;
    let own = ["X-Respond: Access-Control-Allow-Origin: *", "X-Respond: Vary: Cookie", FROM_APP];
    let response = send(&world, "GET /", &own).await;
    assert_eq!((response.status, response.all(ALLOW_ORIGIN)), (401, vec![APP]));
    assert_eq!(response.all("Vary"), ["Cookie, Origin"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn vary_is_merged_with_that_of_the_backend_and_of_compression() {
    let backend = backend(200).await;
    let backends = backends_yaml(&[&backend]);
    let world = start(&format!(
        "{CORS}, {backends}, routes: [\
         {{ match: {{ path: /gzip }}, compression: true, {backends} }}, \
         {{ match: {{ path: /edit }}, compression: true, {backends}, \
            response_headers: {{ remove: Vary }} }}]"
    ))
    .await;
    let (cookie, gzip) = ("X-Respond: Vary: Cookie", "Accept-Encoding: gzip");
    for (request, headers, vary) in [
        ("GET /", &[][..], "Origin"),
        ("GET /", &[FROM_OTHER], "Origin"),
        ("GET /", &[FROM_APP, cookie, "X-Respond: vary: origin, Accept"], "Cookie, origin, Accept"),
        ("GET /", &[FROM_APP, "X-Respond: Vary: *"], "*"),
        ("GET /gzip", &[], "Accept-Encoding, Origin"),
        ("GET /gzip", &[FROM_APP, gzip, cookie], "Cookie, Accept-Encoding, Origin"),
        ("GET /edit", &[FROM_APP, gzip, cookie], "Accept-Encoding, Origin"),
    ] {
        assert_eq!(send(&world, request, headers).await.all("Vary"), [vary], "{headers:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn local_responses_carry_the_headers() {
    let page = tempfile::Builder::new().suffix(".html").tempfile().unwrap();
    std::fs::write(&page, "<p>Sorry</p>").unwrap();
    let silent =
        Backend::start(|stream| async { drop(read_head(&mut BufReader::new(stream)).await) }).await;
    let world = start(&format!(
        "{CORS}, error_pages: {{ 404: {:?} }}, routes: [\
         {{ match: {{ path: /fixed }}, respond: 200 }}, \
         {{ match: {{ path: /moved }}, redirect: /fixed }}, \
         {{ match: {{ path: /silent }}, backends: [\"{}\"] }}, \
         {{ match: {{ path: /down }}, backends: [\"{}\"] }}]",
        page.path(),
        silent.address,
        closed_address()
    ))
    .await;
    for (path, status) in
        [("/fixed", 200), ("/moved", 308), ("/silent", 502), ("/down", 503), ("/unrouted", 404)]
    {
        assert_eq!(preflight(&world, &format!("PUT {path}"), &[FROM_APP]).await.status, 204);
        let response = send(&world, &format!("PUT {path}"), &[FROM_APP, "Accept: text/html"]).await;
        assert_eq!((response.status, response.all(ALLOW_ORIGIN)), (status, vec![APP]));
        assert_eq!(response.all("Vary"), ["Origin"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn grpc_web_works_over_http2() {
    let backend = backend(200).await;
    let world = start(&format!(
        "routes: [{{ match: {{ method: POST, \
           headers: {{ Content-Type: application/grpc-web+proto }} }}, {}, \
         cors: {{ origins: \"{APP}\", headers: \"*\", expose_headers: [grpc-status] }} }}]",
        backends_yaml(&[&backend])
    ))
    .await;
    let stream = TcpStream::connect(world.address(8001)).await.unwrap();
    let (client, connection) = h2::client::handshake(stream).await.unwrap();
    tokio::spawn(connection);
    let send = async |request: http::request::Builder| {
        let request = request.uri("http://api.test/pkg.Service/Get").header("origin", APP);
        let mut client = client.clone().ready().await.unwrap();
        let (response, _) = client.send_request(request.body(()).unwrap(), true).unwrap();
        timeout(TEST_TIMEOUT, response).await.unwrap().unwrap()
    };
    let request = http::Request::builder()
        .method("OPTIONS")
        .header("access-control-request-method", "POST")
        .header("access-control-request-headers", "authorization,content-type,x-grpc-web");
    let response = send(request).await;
    assert_eq!(response.status(), 204);
    let allowed = &response.headers()["access-control-allow-headers"];
    assert_eq!(allowed, "authorization, content-type, x-grpc-web");
    let request = http::Request::builder().method("POST");
    let response = send(request.header("content-type", "application/grpc-web+proto")).await;
    assert_eq!(response.status(), 200);
    assert_eq!(response.headers()[ALLOW_ORIGIN], APP);
    assert_eq!(response.headers()["access-control-expose-headers"], "grpc-status");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reload_that_changes_only_the_policy_reaches_open_connections() {
    let world = start("routes: [{ respond: 200 }]").await;
    let mut stream = connect(world.address(8001)).await;
    assert_eq!(exchange(&mut stream, "GET /", &[FROM_APP]).await.all(ALLOW_ORIGIN), NONE);
    for (of_rule, of_route, expected) in [
        (CORS, "", &[APP][..]),
        (CORS, "cors: { origins: \"*\" }", &["*"]),
        ("cors: false", "", &[]),
    ] {
        let keys = format!("protocol: http, {of_rule}, routes: [{{ respond: 200, {of_route} }}]");
        assert_eq!(world.reload(&web_rule(world.host, &keys)).await, ReloadOutcome::Applied);
        let headers = [FROM_APP, "Access-Control-Request-Method: POST"];
        assert_eq!(exchange(&mut stream, "OPTIONS /", &headers).await.all(ALLOW_ORIGIN), expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_policy_survives_a_backend_override() {
    let (kept, removed) = (backend(200).await, backend(201).await);
    let world = start(&format!("{CORS}, {}", backends_yaml(&[&kept, &removed]))).await;
    run_command(&world, CommandKind::Remove, json!({ "backend": removed.address })).await.unwrap();
    let is_removed = || async {
        send(&world, "GET /", &[]).await.status == 200
            && send(&world, "GET /", &[]).await.status == 200
    };
    wait_until("the backend is removed", is_removed).await;
    assert_eq!(send(&world, "GET /", &[FROM_APP]).await.all(ALLOW_ORIGIN), [APP]);
}
