//! Named lists of networks, `auth.exempt` and `match.client`.

use std::fs;

use tempfile::NamedTempFile;
use tidegate_node::ReloadOutcome;

use super::credential_files::has_problem_with;
use super::{ALWAYS_200, SECRET_HASH, http_rule};
use crate::node::http::raw_http::{header, http_backend, send, status};
use crate::node::world::{TestNode, backends_yaml, unique_host};

/// The last bytes of the client addresses inside and outside the list `office`.
const INSIDE: u8 = 2;
const OUTSIDE: u8 = 3;

struct Site {
    node: TestNode,
    list: NamedTempFile,
    _users: NamedTempFile,
}

impl Site {
    /// `USERS` in the rule's `keys` stands for an htpasswd file.
    async fn start(top_level: &str, keys: &str) -> Site {
        let (list, users) = (NamedTempFile::new().unwrap(), NamedTempFile::new().unwrap());
        fs::write(&list, "127.0.0.2\n").unwrap();
        fs::write(&users, format!("alice:{SECRET_HASH}\n")).unwrap();
        let host = unique_host();
        let rule = http_rule(host, &keys.replace("USERS", users.path().to_str().unwrap()));
        let config =
            format!("networks: {{ office: {{ file: {:?} }} }}\n{top_level}\n{rule}", list.path());
        Site { node: TestNode::start(host, &config).await, list, _users: users }
    }

    async fn edit(&self, text: &str) -> ReloadOutcome {
        fs::write(&self.list, text).unwrap();
        self.node.node.refresh_files().await
    }

    /// The statuses for the clients [`INSIDE`] and [`OUTSIDE`].
    async fn statuses(&self, request: &str, headers: &[&str]) -> [u16; 2] {
        let inside = send(&self.node, INSIDE, request, headers).await;
        [status(&inside), status(&send(&self.node, OUTSIDE, request, headers).await)]
    }
}

/// A cacheable response that repeats the request's `X-User`.
fn echo_user(request: &str) -> String {
    let user = header(request, "x-user").unwrap_or("nobody");
    format!(
        "HTTP/1.1 200 OK\r\nCache-Control: max-age=600\r\nX-User: {user}\r\nContent-Length: 0\r\n\r\n"
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn settings_follow_valid_edits_of_the_file() {
    let routes = "routes: [\
        { match: { path: /allow }, access: { allow: office }, respond: 200 }, \
        { match: { path: /deny }, access: { deny: [office] }, respond: 200 }, \
        { match: { path: /auth }, auth: { basic: USERS, exempt: [office] }, respond: 200 }, \
        { match: { path: /limit }, rate_limit: { key: rule, limit: 1, window: 1d, exempt: [office] }, respond: 200 }, \
        { match: { path: /match, client: office }, respond: 200 }]";
    let site = Site::start("", routes).await;
    assert_eq!(site.statuses("GET /limit", &[]).await, [200, 200]);
    let cases = [
        ("allow", 200, 403),
        ("deny", 403, 200),
        ("auth", 200, 401),
        ("limit", 200, 429),
        ("match", 200, 404),
    ];
    for (text, outcome, is_listed) in [
        ("# the same\n127.0.0.2/32", ReloadOutcome::Unchanged, [true, false]),
        ("127.0.0.3", ReloadOutcome::Applied, [false, true]),
        ("127.0.0.2\n<html>", ReloadOutcome::Rejected, [false, true]),
        ("", ReloadOutcome::Applied, [false, false]),
    ] {
        assert_eq!(site.edit(text).await, outcome, "{text}");
        for (path, listed, unlisted) in cases {
            let expected = is_listed.map(|is_listed| if is_listed { listed } else { unlisted });
            assert_eq!(
                site.statuses(&format!("GET /{path}"), &[]).await,
                expected,
                "{path}: {text}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn client_condition_uses_the_address_from_a_listed_proxy() {
    for (top_level, keys, reported) in [
        ("trusted_proxies: [office]", "", "X-Forwarded-For: 192.0.2.7"),
        ("", "client_ip_header: { name: C-IP, from: office },", "C-IP: 192.0.2.7"),
    ] {
        let routes =
            "routes: [{ respond: 200 }, { match: { client: 192.0.2.0/24 }, respond: 202 }]";
        let site = Site::start(top_level, &format!("{keys} {routes}")).await;
        assert_eq!(site.statuses("GET /", &[reported]).await, [202, 200]);
        site.edit("127.0.0.3").await;
        assert_eq!(site.statuses("GET /", &[reported]).await, [200, 202]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn exempt_client_cannot_claim_an_identity() {
    let backend = http_backend(echo_user).await;
    let keys = "auth: { basic: USERS, exempt: office }, request_headers: { set: { X-User: '{identity}' } }";
    let site = Site::start("", &format!("{}, {keys}", backends_yaml(&[&backend]))).await;
    let wrong_password = ["Authorization: Basic YWxpY2U6eA==", "X-User: alice"];
    let response = send(&site.node, INSIDE, "GET /", &wrong_password).await;
    assert_eq!(header(&response, "x-user"), Some("nobody"));
    let response =
        send(&site.node, OUTSIDE, "GET /", &["Authorization: Basic YWxpY2U6c2VjcmV0"]).await;
    assert_eq!(header(&response, "x-user"), Some("alice"));
}

#[tokio::test(flavor = "multi_thread")]
async fn ambiguous_request_is_evaluated_for_its_client() {
    let backend = http_backend(echo_user).await;
    let login = "Authorization: Basic YWxpY2U6c2VjcmV0";
    for (keys, expected) in [
        ("routes: [{ match: { path: /a, client: office }, respond: 403 }]", [400, 200]),
        (
            "routes: [{ match: { path: /a }, respond: 403 }, { match: { path: /a, client: office }, POOL }]",
            [200, 400],
        ),
        (
            "routes: [{ match: { path: /a }, auth: { basic: USERS, exempt: office }, POOL }]",
            [200, 400],
        ),
        (
            "auth: { basic: USERS, exempt: office }, routes: [{ match: { path: /a }, auth: { basic: USERS }, POOL }]",
            [400, 200],
        ),
    ] {
        let keys = format!("POOL, {keys}").replace("POOL", &backends_yaml(&[&backend]));
        let site = Site::start("", &keys).await;
        assert_eq!(site.statuses("GET /a;x", &[login]).await, expected, "{keys}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cached_responses_stay_with_their_route_across_edits() {
    let preview = http_backend(|_| echo_user("X-User: staff")).await;
    let public = http_backend(echo_user).await;
    let keys = format!(
        "cache: true, routes: [{{ match: {{ client: office }}, {} }}, {{ match: {{ client: 127.0.0.0/8 }}, {} }}]",
        backends_yaml(&[&preview]),
        backends_yaml(&[&public])
    );
    let site = Site::start("", &keys).await;
    for (users, is_hit) in [(["staff", "nobody"], false), (["nobody", "staff"], true)] {
        for (client, user) in [INSIDE, OUTSIDE].into_iter().zip(users) {
            let response = send(&site.node, client, "GET /", &[]).await;
            assert_eq!(header(&response, "x-user"), Some(user));
            assert_eq!(header(&response, "cache-status").unwrap().contains("hit"), is_hit);
        }
        site.edit("127.0.0.3").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn status_names_a_list_that_locks_everyone_out() {
    for (access, content, is_lockout) in [
        ("allow: office", "", true),
        ("deny: office", "0.0.0.0/0", true),
        ("deny: office", "", false),
        ("allow: [office, 127.0.0.2]", "", false),
        ("allow: 127.0.0.2, deny: office", "0.0.0.0/0", false),
    ] {
        let site = Site::start("", &format!("access: {{ {access} }}, {ALWAYS_200}")).await;
        assert_eq!(site.edit(content).await, ReloadOutcome::Applied);
        assert_eq!(has_problem_with(&site.node, site.list.path()).await, is_lockout, "{access}");
        site.edit("127.0.0.2").await;
        assert!(!has_problem_with(&site.node, site.list.path()).await, "{access}");
    }
}
