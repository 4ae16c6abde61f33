//! JWT authentication, and its combination with other HTTP features.

use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;

use aws_lc_rs::hmac;
use base64ct::{Base64UrlUnpadded, Encoding as _};
use serde_json::{Value, json};
use tidegate_node::{Node, ReloadOutcome};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::node::http::raw_http::{header, http_backend, send, status};
use crate::node::world::{TestNode, unique_host, wait_until_released};
use crate::support::backend::Backend;
use crate::support::{TEST_TIMEOUT, wait_until};

pub(super) const ISSUER_A: &str = "issuer: a, audience: api, secret_file: DIR/a";
const ISSUER_B: &str = "issuer: b, audience: { any: true }, secret_file: DIR/b";

/// A node whose backend returns each request's head as the body.
pub(super) struct Api {
    pub(super) node: TestNode,
    host: Ipv4Addr,
    backend: Backend,
    pub(super) dir: tempfile::TempDir,
}

impl Api {
    pub(super) async fn start(keys: &str) -> Api {
        let backend = http_backend(|head| {
            let vary = header(head, "X-Vary").unwrap_or("X-User");
            let public = match head.starts_with("GET /public") {
                true => format!(", public\r\nVary: {vary}"),
                false => String::new(),
            };
            let headers = format!("Content-Length: {}\r\nCache-Control: max-age=600", head.len());
            format!("HTTP/1.1 200 OK\r\n{headers}{public}\r\n\r\n{head}")
        })
        .await;
        let (host, dir) = (unique_host(), tempfile::tempdir().unwrap());
        for name in ["a", "b"] {
            fs::write(dir.path().join(name), name.repeat(32)).unwrap();
        }
        let node = TestNode::start(host, &config(host, &backend, dir.path(), keys)).await;
        Api { node, host, backend, dir }
    }

    pub(super) async fn get(&self, path: &str, headers: &[&str]) -> String {
        send(&self.node, 1, &format!("GET {path}"), headers).await
    }

    pub(super) async fn status(&self, path: &str, header: &str) -> u16 {
        status(&self.get(path, &[header]).await)
    }

    /// Pipelines 250 forged tokens, so that even a busy host checks many within a second. Returns
    /// the responses.
    async fn send_forged_tokens(&self) -> String {
        let head =
            format!("GET / HTTP/1.1\r\nHost: a\r\n{}\r\n", bearer("b", json!({ "iss": "a" })));
        let requests = format!("{head}\r\n").repeat(249) + &head + "Connection: close\r\n\r\n";
        let mut stream = tokio::net::TcpStream::connect(self.node.address(8001)).await.unwrap();
        let ((mut reader, mut writer), mut responses) = (stream.split(), String::new());
        let exchange = async {
            tokio::try_join!(
                writer.write_all(requests.as_bytes()),
                reader.read_to_string(&mut responses)
            )
        };
        tokio::time::timeout(TEST_TIMEOUT, exchange).await.unwrap().unwrap();
        responses
    }

    async fn assert_verifications(&self, count: u32) {
        let line = format!("tidegate_jwt_verifications_total{{rule=\"api\"}} {count}\n");
        assert!(self.node.metrics().await.contains(&line), "{line}");
    }
}

fn config(host: Ipv4Addr, backend: &Backend, dir: &Path, keys: &str) -> String {
    let log = "access_log: { output: DIR/log, add_fields: { sent: '{header:X-Who}' } }";
    format!(
        "{log}\nrules: [{{ name: api, listen: '{host}:8001', protocol: http, BACKEND, {keys} }}]\n"
    )
    .replace("BACKEND", &format!("backends: ['{}']", backend.address))
    .replace("DIR", dir.to_str().unwrap())
}

/// A token for alice from `issuer`, with `changes` to its claims.
fn token(issuer: &str, mut changes: Value) -> String {
    let mut claims = json!({ "iss": issuer, "aud": "api", "sub": "alice", "exp": 1e11 });
    claims.as_object_mut().unwrap().append(changes.as_object_mut().unwrap());
    let encode = Base64UrlUnpadded::encode_string;
    let message = [encode(br#"{"alg":"HS256"}"#), encode(claims.to_string().as_bytes())].join(".");
    let key = hmac::Key::new(hmac::HMAC_SHA256, issuer.repeat(32).as_bytes());
    format!("{message}.{}", encode(hmac::sign(&key, message.as_bytes()).as_ref()))
}

pub(in crate::node) fn bearer(issuer: &str, changes: Value) -> String {
    format!("Authorization: Bearer {}", token(issuer, changes))
}

#[tokio::test(flavor = "multi_thread")]
async fn rejections_state_their_cause() {
    let api = Api::start(&format!("auth: {{ jwt: [{{ {ISSUER_A} }}, {{ {ISSUER_B} }}] }}")).await;
    assert_eq!(header(&api.get("/", &[]).await, "WWW-Authenticate"), Some("Bearer realm=\"api\""));
    for (credentials, reason) in [
        ("Authorization: Bearer a.b".to_owned(), "token_malformed"),
        (bearer("a", json!({ "a": "a".repeat(13_000) })), "token_too_large"),
        (bearer("a", json!({ "exp": 1 })), "token_expired"),
        (bearer("a", json!({ "aud": "web" })), "token_wrong_audience"),
        (bearer("c", json!({})), "token_wrong_issuer"),
        (bearer("b", json!({ "iss": "a" })), "token_bad_signature"),
    ] {
        let response = api.get("/", &[&credentials]).await;
        assert_eq!(status(&response), 401, "{reason}");
        assert!(response.contains("error=\"invalid_token\""), "{response}");
        assert!(api.node.metrics().await.contains(&format!("\"{reason}\"}} 1\n")), "{reason}");
    }
    api.assert_verifications(1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cached_token_is_checked_for_each_route_and_after_key_removal() {
    let route =
        |path: &str, keys: &str| format!("{{ match: {{ path_prefix: {path} }}, BACKEND, {keys} }}");
    let auth = format!("auth: {{ jwt: {{ {ISSUER_A} }} }}");
    let routes = [
        route("/admin", "require_claims: { scope: admin }"),
        route("/web", &auth.replace("api", "web")),
        route("/other", &auth.replace("DIR/a", "DIR/b")),
    ];
    let keys = format!("{auth}, require_claims: {{ ok: true }}, routes: [{}]", routes.join(", "));
    let (api, user) = (Api::start(&keys).await, bearer("a", json!({ "ok": true })));
    for (path, expected) in
        [("/", 200), ("/", 200), ("/admin", 403), ("/web", 401), ("/admin;a", 400)]
    {
        assert_eq!(api.status(path, &user).await, expected, "{path}");
    }
    api.assert_verifications(1).await;
    assert_eq!(api.status("/other", &user).await, 401);
    for (ok, expected) in [(true, 200), (false, 403)] {
        let admin = bearer("a", json!({ "ok": ok, "scope": "read admin" }));
        assert_eq!(api.status("/admin", &admin).await, expected);
    }
    fs::write(api.dir.path().join("a"), "c".repeat(32)).unwrap();
    api.node.reload(&config(api.host, &api.backend, api.dir.path(), &keys)).await;
    assert_eq!(api.status("/", &user).await, 401);
    api.assert_verifications(5).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn email_that_is_marked_as_unverified_meets_no_requirement() {
    let auth = format!("auth: {{ jwt: {{ {ISSUER_A}, claim_headers: {{ X-Email: email }} }} }}");
    let route = "{ match: { path_prefix: /admin }, BACKEND, require_claims: { email: a@b.test } }";
    let api = Api::start(&format!("{auth}, routes: [{route}]")).await;
    for (claims, expected) in [
        (json!({ "email": "a@b.test" }), 200),
        (json!({ "email": "a@b.test", "email_verified": null }), 200),
        (json!({ "email": "a@b.test", "email_verified": true }), 200),
        (json!({ "email": "a@b.test", "email_verified": "true" }), 200),
        (json!({ "email": "a@b.test", "email_verified": false }), 403),
        (json!({ "email": "a@b.test", "email_verified": "false" }), 403),
        (json!({ "email": "a@b.test", "xms_edov": false }), 403),
        (json!({ "email": "a@b.test", "email_verified": true, "xms_edov": false }), 403),
    ] {
        let user = bearer("a", claims.clone());
        assert_eq!(api.status("/admin", &user).await, expected, "{claims}");
        // A route that does not depend on the address still admits the user.
        let response = api.get("/", &[&user]).await;
        assert_eq!(status(&response), 200, "{claims}");
        assert_eq!(response.contains("X-Email: a@b.test"), expected == 200, "{claims}");
    }
    assert!(api.node.metrics().await.contains("\"token_email_unverified\"} 4\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn unverified_email_is_neither_a_limit_key_nor_a_plan() {
    let route = |path: &str, limit: &str| {
        let limit = format!("rate_limit: {{ limit: 1, window: 1d, {limit} }}");
        format!("{{ match: {{ path: {path} }}, BACKEND, {limit} }}")
    };
    let routes = [
        route("/key", "key: 'claim:email'"),
        route("/shadow", "key: 'claim:email', shadow: true"),
        route("/exempt", "key: 'claim:email', exempt: [127.0.0.0/8]"),
        route("/plan", "key: user, plan: 'claim:email', plans: { a@b.test: 9 }"),
    ];
    let issuers = format!("[{{ {ISSUER_A} }}, {{ {ISSUER_B}, trust_email: true }}]");
    let keys = format!("auth: {{ jwt: {issuers} }}, routes: [{}]", routes.join(", "));
    let api = Api::start(&keys).await;
    let user =
        |issuer, flag| bearer(issuer, json!({ "email": "a@b.test", "email_verified": flag }));
    for (path, token, expected) in [
        ("/key", user("a", false), [403, 403]),
        // The rejected requests have used neither the owner's quota nor the client address's.
        ("/key", user("a", true), [200, 429]),
        ("/key", bearer("a", json!({ "email_verified": false })), [200, 429]),
        ("/key", user("b", false), [200, 429]),
        ("/shadow", user("a", false), [200, 200]),
        ("/exempt", user("a", false), [200, 200]),
        ("/plan", user("a", false), [200, 429]),
    ] {
        for status in expected {
            assert_eq!(api.status(path, &token).await, status, "{path} {expected:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn second_issuer_needs_the_prefix_of_existing_users_in_a_reload_and_a_restart() {
    let limit = "rate_limit: { key: user, limit: 9, window: 1m, overrides: { alice: 0 } }";
    let keys = |issuers: &str| format!("auth: {{ jwt: [{issuers}] }}, {limit}");
    let (one, two) = (format!("{{ {ISSUER_A} }}"), format!("{{ {ISSUER_A} }}, {{ {ISSUER_B} }}"));
    let Api { backend, dir, .. } = Api::start(&keys(&one)).await;
    let (host, state) = (unique_host(), dir.path().join("state"));
    let text = |issuers: &str| {
        format!("state_dir: {state:?}\n{}", config(host, &backend, dir.path(), &keys(issuers)))
    };
    let node = TestNode::start(host, &text(&one)).await;
    assert_eq!(node.reload(&text(&two)).await, ReloadOutcome::Rejected);
    wait_until("the prefixes are saved", || state.join("last-rules.json").exists()).await;
    drop(node);
    wait_until_released(host, &state).await;

    let edited = tidegate_config::parse(&text(&two), "lb.yaml", dir.path()).unwrap().plan;
    let error = Node::start(edited).await.err().unwrap().to_string();
    assert!(error.contains("`user_prefix: \"\"`"), "{error}");
    wait_until_released(host, &state).await;
    let stated = two.replacen("issuer: a", "user_prefix: '', issuer: a", 1);
    let node = TestNode::start(host, &text(&stated)).await;
    assert_eq!(status(&send(&node, 1, "GET /", &[&bearer("a", json!({}))]).await), 429);
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_can_neither_supply_nor_remove_claim_headers() {
    let api = Api::start(&format!(
        "auth: {{ jwt: {{ {ISSUER_A}, claim_headers: {{ X-User: sub, X-Org: org.id }} }} }}, \
         request_headers: {{ set: {{ X-Copy: '{{header:X-User}}{{header:X-Org}}' }} }}, \
         routes: [{{ match: {{ path: /open }}, auth: {{ enabled: false }}, BACKEND }}]"
    ))
    .await;
    let user = bearer("a", json!({}));
    let headers = [&user, "X_User: forged", "x-org: forged", "Connection: X-User"];
    for path in ["/", "/open"] {
        let response = api.get(path, &headers).await;
        assert!(status(&response) == 200 && !response.contains("forged"), "{response}");
        assert_eq!(response.contains("X-User: alice\r\n"), path == "/", "{response}");
        assert_eq!(response.contains("X-Copy: alice\r\n"), path == "/", "{response}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn hidden_tokens_reach_neither_backend_nor_log() {
    let issuers = format!("[{{ {ISSUER_A}, header: X-Who, cookie: jwt }}, {{ {ISSUER_B} }}]");
    let api = Api::start(&format!("auth: {{ hide_credentials: true, jwt: {issuers} }}")).await;
    let token = token("a", json!({}));
    for credentials in [format!("X-Who: {token}"), format!("Cookie: jwt={token}")] {
        let response = api.get("/", &[&credentials, "Cookie: kept=1"]).await;
        assert!(response.contains("kept=1") && !response.contains(&token), "{response}");
    }
    assert_eq!(api.status("/", &bearer("a", json!({}))).await, 401, "another issuer's location");
    assert_eq!(api.status(&format!("/?access_token={token}"), "X-Who: opaque").await, 401);
    let log = || fs::read_to_string(api.dir.path().join("log")).unwrap();
    let is_complete = || log().contains("token_malformed") && log().contains("a#alice");
    wait_until("the requests are logged", is_complete).await;
    assert!(!log().contains("eyJ") && !log().contains("opaque"), "{}", log());
}

#[tokio::test(flavor = "multi_thread")]
async fn issuers_have_separate_quotas() {
    let api = Api::start(&format!(
        "auth: {{ jwt: {{ {ISSUER_A} }} }}, rate_limit: {{ key: user, limit: 2, window: 1d }}, \
         routes: [{{ match: {{ path: /b }}, auth: {{ jwt: {{ {ISSUER_B} }} }}, BACKEND }}]"
    ))
    .await;
    let [a, b] = ["a", "b"].map(|issuer| bearer(issuer, json!({})));
    for expected in [200, 200, 429] {
        assert_eq!(api.status("/b", &b).await, expected);
    }
    assert_eq!(api.status("/", &a).await, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_tokens_do_not_lock_out_users_at_the_same_address() {
    let api = Api::start(&format!(
        "auth: {{ jwt: {{ {ISSUER_A} }} }}, rate_limit: [{{ key: user, limit: 1, window: 1d }}, \
         {{ key: user, limit: 10, window: 30d, charge: {{ json: cost, reserve: 10 }} }}]"
    ))
    .await;
    let (expired, forged) = (bearer("a", json!({ "exp": 1 })), bearer("b", json!({ "iss": "a" })));
    for credentials in ["X-Token: none", &expired, &forged] {
        assert_eq!(api.status("/", credentials).await, 401);
    }
    assert_eq!(api.status("/", &bearer("a", json!({}))).await, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn client_limit_stops_forged_tokens_before_verification() {
    let api = Api::start(&format!(
        "auth: {{ jwt: {{ {ISSUER_A} }} }}, \
         rate_limit: [{{ key: user, limit: 1, window: 1d }}, {{ limit: 2, window: 1d }}]"
    ))
    .await;
    for expected in [401, 401, 429] {
        assert_eq!(api.status("/", &bearer("b", json!({ "iss": "a" }))).await, expected);
    }
    api.assert_verifications(2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cache_keeps_users_apart() {
    let jwt = format!("{ISSUER_A}, header: X-Who, claim_headers: {{ X-User: sub }}");
    let api = Api::start(&format!("cache: true, auth: {{ jwt: {{ {jwt} }} }}")).await;
    for path in ["/", "/public"] {
        for user in ["alice", "alice", "bob"] {
            let credentials = format!("X-Who: {}", token("a", json!({ "sub": user })));
            let response = api.get(path, &[&credentials]).await;
            assert!(response.contains(&format!("X-User: {user}")), "{response}");
        }
        assert_eq!(api.status(path, "X-User: alice").await, 401);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn browsers_and_grpc_clients_can_read_a_rejection() {
    let api =
        Api::start(&format!("cors: {{ origins: '*' }}, auth: {{ jwt: {{ {ISSUER_A} }} }}")).await;
    let preflight = ["Origin: https://a.example", "Access-Control-Request-Method: GET"];
    assert_eq!(status(&send(&api.node, 1, "OPTIONS /", &preflight).await), 204);
    let response = api.get("/", &preflight[..1]).await;
    assert_eq!(header(&response, "Access-Control-Allow-Origin"), Some("*"));
    assert_eq!(api.status("/", "Connection: upgrade\r\nUpgrade: websocket").await, 401);
    let stream = tokio::net::TcpStream::connect(api.node.address(8001)).await.unwrap();
    let (mut client, connection) = h2::client::handshake(stream).await.unwrap();
    tokio::spawn(connection);
    let call = http::Request::post("http://a/a.B/C")
        .header("content-type", "application/grpc")
        .header("authorization", "Bearer a.b");
    let response = client.send_request(call.body(()).unwrap(), true).unwrap().0.await.unwrap();
    assert_eq!(response.headers()["grpc-status"], "16");
}

#[tokio::test(flavor = "multi_thread")]
async fn vary_keeps_users_apart_if_the_backend_receives_no_token() {
    let jwt = format!("{ISSUER_A}, header: X-Who, cookie: jwt, claim_headers: {{ X-User: sub }}");
    for (hides, keys) in [
        (true, "cache: true"),
        (false, "cache: { ignore_cookies: [jwt] }, request_headers: { remove: [X-Who] }"),
    ] {
        let auth = format!("auth: {{ hide_credentials: {hides}, jwt: {{ {jwt} }} }}");
        let api = Api::start(&format!("{keys}, {auth}")).await;
        for (name, prefix) in [("X-Who", ""), ("Cookie", "jwt=")] {
            let (path, vary) = (format!("/public/{name}"), format!("X-Vary: {name}"));
            for user in ["alice", "bob"] {
                let credentials = format!("{name}: {prefix}{}", token("a", json!({ "sub": user })));
                let response = api.get(&path, &[&credentials, &vary]).await;
                assert!(response.contains(&format!("X-User: {user}")), "{response}");
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn forged_signatures_are_throttled_unless_the_address_is_exempt() {
    let auth = format!("auth: {{ jwt: {{ {ISSUER_A} }} }}");
    let (api, user) = (Api::start(&auth).await, bearer("a", json!({})));
    assert_eq!(api.status("/", &user).await, 200);
    let is_throttled = || async { api.send_forged_tokens().await.contains("HTTP/1.1 429") };
    crate::node::world::wait_until("the address is throttled", is_throttled).await;
    assert_eq!(api.status("/", &user).await, 200, "a verified token is still accepted");

    let limit = "rate_limit: { limit: 1, window: 1d, exempt: [127.0.0.0/8] }";
    let api = Api::start(&format!("{auth}, {limit}")).await;
    assert_eq!(api.send_forged_tokens().await.matches("HTTP/1.1 401").count(), 250);
}

#[tokio::test(flavor = "multi_thread")]
async fn websocket_and_grpc_backends_receive_claims() {
    let auth = format!("auth: {{ jwt: {{ {ISSUER_A}, claim_headers: {{ X-User: sub }} }} }}");
    let api = Api::start(&auth).await;
    let upgrade = "Connection: upgrade\r\nUpgrade: websocket";
    let response = api.get("/", &[&bearer("a", json!({})), upgrade]).await;
    assert!(response.contains("X-User: alice"), "{response}");

    let backend = Backend::start(|socket| async {
        let Ok(mut connection) = h2::server::handshake(socket).await else { return };
        while let Some(Ok((request, mut respond))) = connection.accept().await {
            let head = http::Response::builder()
                .header("grpc-status", 0)
                .header("x-seen", &request.headers()["x-user"]);
            respond.send_response(head.body(()).unwrap(), true).unwrap();
        }
    })
    .await;
    let keys = format!("{auth}, http: {{ backend_protocol: h2 }}");
    api.node.reload(&config(api.host, &backend, api.dir.path(), &keys)).await;
    let stream = tokio::net::TcpStream::connect(api.node.address(8001)).await.unwrap();
    let (mut client, connection) = h2::client::handshake(stream).await.unwrap();
    tokio::spawn(connection);
    let call = http::Request::post("http://a/a.B/C")
        .header("content-type", "application/grpc")
        .header("authorization", format!("Bearer {}", token("a", json!({}))));
    let response = client.send_request(call.body(()).unwrap(), true).unwrap().0.await.unwrap();
    assert_eq!(response.headers()["x-seen"], "alice");
}

#[tokio::test(flavor = "multi_thread")]
async fn users_share_the_quota_of_a_claim_and_keep_its_usage_in_another_plan() {
    let limit = "key: 'claim:org.id', limit: 1, window: 30d, plan: 'claim:plan', \
                 plans: { pro: { limit: 2 } }";
    let api =
        Api::start(&format!("auth: {{ jwt: {{ {ISSUER_A} }} }}, rate_limit: {{ {limit} }}")).await;
    for (user, org, plan, expected) in [
        ("alice", "x", "free", 200),
        ("bob", "x", "free", 429),
        ("bob", "y", "free", 200),
        ("bob", "x", "pro", 200),
        ("alice", "x", "pro", 429),
    ] {
        let credentials = bearer("a", json!({ "sub": user, "org": { "id": org }, "plan": plan }));
        assert_eq!(api.status("/", &credentials).await, expected, "{user} {org} {plan}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn plans_and_required_claims_read_lists_alike() {
    for (claim, value, is_pro) in [
        ("scope", json!("read pro"), true),
        ("scp", json!(["openid", "pro write"]), true),
        ("scope", json!("read product"), false),
        ("groups", json!(["staff", "pro"]), true),
        ("groups", json!("not pro"), false),
    ] {
        let api = Api::start(&format!(
            "auth: {{ jwt: {{ {ISSUER_A} }} }}, rate_limit: {{ key: user, limit: 2, window: 1d, \
             headers: true, plan: 'claim:{claim}', plans: {{ pro: 9 }} }}, \
             routes: [{{ match: {{ path: /pro }}, require_claims: {{ {claim}: pro }}, BACKEND }}]"
        ))
        .await;
        let user = bearer("a", json!({ claim: value }));
        assert_eq!(api.get("/", &[&user]).await.contains(";q=9;"), is_pro, "{claim}: {value}");
        assert_eq!(api.status("/pro", &user).await == 200, is_pro, "{claim}: {value}");
    }
}
