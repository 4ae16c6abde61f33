//! API keys, from the command that creates them to the quota that they share.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Output};

use serde_json::json;
use tidegate_base::auth::api_keys::KeyHash;

use super::jwt::{Api, ISSUER_A, bearer};
use crate::node::http::raw_http::{header, status};
use crate::support::wait_until;

/// A keys file that `tidegate api-keys` edits.
struct KeysFile(tempfile::TempDir);

impl KeysFile {
    fn new() -> Self {
        KeysFile(tempfile::tempdir().unwrap())
    }

    fn path(&self) -> PathBuf {
        self.0.path().join("keys.csv")
    }

    fn output(&self, args: &str) -> Output {
        let mut command = Command::new(env!("CARGO_BIN_EXE_tidegate"));
        command.current_dir(self.0.path()).arg("api-keys").args(args.split(' ')).output().unwrap()
    }

    fn run(&self, args: &str) -> String {
        let output = self.output(args);
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    }

    /// Adds a key, and returns the header that carries it.
    fn add(&self, args: &str) -> String {
        format!("Authorization: Bearer {}", self.run(&format!("add {args}")))
    }

    /// Starts a node. `FILE` in `settings` stands for the keys file.
    async fn start(&self, settings: &str) -> Api {
        Api::start(&settings.replace("FILE", self.path().to_str().unwrap())).await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_of_one_user_share_the_quota_of_their_plan() {
    let keys = KeysFile::new();
    let [free, old, new] = ["small", "acme --set Plan=pro", "acme"].map(|args| keys.add(args));
    let expired = keys.add("acme --set expires=2001-01-01");
    let limit = "key: user, limit: 1, window: 1d, plan: 'claim:plan', plans: { pro: 3 }";
    let api = keys
        .start(&format!("auth: {{ api_keys: {{ file: FILE }} }}, rate_limit: {{ {limit} }}"))
        .await;
    for (credentials, reason) in [
        ("X-Other: a", "auth_required"),
        ("Authorization: Bearer invented", "api_key_unknown"),
        (expired.as_str(), "api_key_expired"),
    ] {
        for _ in 0..2 {
            assert_eq!(api.status("/", credentials).await, 401, "{reason}");
        }
        assert!(api.node.metrics().await.contains(&format!("\"{reason}\"}} 2\n")), "{reason}");
    }
    let metrics = api.node.metrics().await;
    let tracked = metrics.lines().find(|line| line.starts_with("tidegate_limit_keys{")).unwrap();
    assert!(tracked.ends_with(" 0"), "a rejected key has an entry: {tracked}");
    for (key, expected) in
        [(&free, 200), (&free, 429), (&old, 200), (&new, 200), (&old, 200), (&new, 429)]
    {
        assert_eq!(api.status("/", key).await, expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_route_accepts_keys_and_jwts_with_the_required_claims() {
    let keys = KeysFile::new();
    let [key, other] = ["alice --set org=7", "bob --set org=8"].map(|args| keys.add(args));
    let settings = format!(
        "auth: {{ jwt: {{ {ISSUER_A} }}, api_keys: {{ file: FILE, claim_headers: {{ X-Org: org }} }} }}, \
         require_claims: {{ org: 7 }}, request_headers: {{ set: {{ X-User: '{{identity}}' }} }}"
    );
    let api = keys.start(&settings).await;
    // The second round finds the JWT in the cache.
    for _ in 0..2 {
        let response = api.get("/", &[&key, "X-Org: forged"]).await;
        let (_, request) = response.split_once("\r\n\r\n").unwrap();
        assert_eq!(
            ["X-User", "X-Org"].map(|name| header(request, name)),
            [Some("alice"), Some("7")]
        );
        let response = api.get("/", &[&bearer("a", json!({ "org": 7 })), "X-Org: forged"]).await;
        assert!(response.contains("a#alice") && !response.contains("forged"), "{response}");
        assert_eq!(api.status("/", &other).await, 403);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn revocation_applies_even_if_the_file_is_invalid() {
    let keys = KeysFile::new();
    let [first, second, third] = ["a", "b", "c"].map(|user| keys.add(user));
    let api = keys.start("auth: { api_keys: { file: FILE } }").await;
    // The second suffix is not UTF-8.
    for (user, key, suffix) in [("a", &first, &b""[..]), ("b", &second, &b"M\xfcller\n"[..])] {
        assert_eq!(api.status("/", key).await, 200);
        keys.run(&format!("revoke {user}"));
        let staged = keys.path().with_extension("new");
        fs::write(&staged, [&fs::read(keys.path()).unwrap()[..], suffix].concat()).unwrap();
        fs::rename(staged, keys.path()).unwrap();
        api.node.node.refresh_files().await;
        assert_eq!([api.status("/", key).await, api.status("/", &third).await], [401, 200]);
    }
    let view = api.node.get_json::<serde_json::Value>("/api/v1/certificates").await;
    assert!(view["files_error"].as_str().unwrap().contains("removed lines are rejected"), "{view}");
}

#[tokio::test(flavor = "multi_thread")]
async fn key_appears_in_no_output() {
    let keys = KeysFile::new();
    let key = keys.run("add acme");
    let api = keys
        .start("auth: { api_keys: { file: FILE, header: X-Who }, hide_credentials: true }")
        .await;
    let response = api.get("/", &[&format!("X-Who: {key}")]).await;
    assert_eq!(status(&response), 200);
    assert_eq!(api.status("/", &format!("Authorization: Bearer {key}")).await, 401);
    let log = || fs::read_to_string(api.dir.path().join("log")).unwrap_or_default();
    wait_until("the request is logged", || log().contains("acme")).await;
    let misuse = String::from_utf8(keys.output(&format!("revoke {key}")).stderr).unwrap();
    for text in
        [response, log(), misuse, keys.run("list"), fs::read_to_string(keys.path()).unwrap()]
    {
        assert!(!text.is_empty() && !text.contains(&key), "{text}");
    }
}

#[test]
fn revoke_reports_an_invalid_row_that_may_hide_a_key() {
    let keys = KeysFile::new();
    let hidden = format!("user,sha256,org\nacme,{},\"Acme\" Inc\n", "1".repeat(64));
    fs::write(keys.path(), format!("{hidden}acme,{},Acme\n", "2".repeat(64))).unwrap();
    // In the second round, no valid row matches.
    for _ in 0..2 {
        let output = keys.output("revoke acme");
        assert!(!output.status.success(), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains("keys.csv:2:"), "{output:?}");
        assert!(
            fs::read_to_string(keys.path()).unwrap().starts_with(&format!("{hidden}# revoked 2"))
        );
    }
}

#[test]
fn add_rejects_a_misnamed_expiry_column() {
    let keys = KeysFile::new();
    for (column, expected) in [("expires", false), ("expires_at", true), ("Expiry", true)] {
        let output = keys.output(&format!("add acme --set {column}=2030-01-31"));
        assert_eq!(output.status.success(), !expected, "{output:?}");
        assert_eq!(String::from_utf8_lossy(&output.stderr).contains("only be a claim"), expected);
    }
}

#[test]
fn concurrent_commands_lose_no_key() {
    let keys = KeysFile::new();
    std::thread::scope(|scope| {
        for _ in 0..6 {
            scope.spawn(|| keys.run("add acme"));
        }
    });
    let list = keys.run("list acme");
    let (id, _) = list.lines().last().unwrap().split_once(' ').unwrap();
    assert_eq!(keys.run(&format!("revoke --id {id}")), "revoked 1 key");
    assert_eq!(keys.run("revoke acme"), "revoked 5 keys");
}

/// A long key is verified later than a short one, which must not change the outcome.
#[tokio::test(flavor = "multi_thread")]
async fn key_of_any_length_is_charged_even_if_it_lacks_a_claim() {
    let keys = KeysFile::new();
    let cases = [(32, "pro", 200), (33, "free", 403), (300, "pro", 200), (301, "free", 403)];
    let rows = cases
        .map(|(len, plan, _)| format!("{len},{},{plan}", KeyHash::of("k".repeat(len).as_bytes())));
    fs::write(keys.path(), format!("user,sha256,plan\n{}", rows.join("\n"))).unwrap();
    let settings = "auth: { api_keys: { file: FILE } }, require_claims: { plan: pro }, \
                    rate_limit: { key: user, limit: 1, window: 1d }";
    let api = keys.start(settings).await;
    for (len, _, expected) in cases {
        let key = format!("Authorization: Bearer {}", "k".repeat(len));
        assert_eq!([api.status("/", &key).await, api.status("/", &key).await], [expected, 429]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn inactive_key_is_rejected_unless_its_route_uses_the_mark() {
    let keys = KeysFile::new();
    let [active, suspended, disabled] =
        ["ann --set status=active", "bob --set status=suspended", "eve --set is_active=f"]
            .map(|args| keys.add(args));
    let note = String::from_utf8(keys.output("add bob").stderr).unwrap();
    assert!(note.contains("`status` marks the key as inactive"), "{note}");
    let routes = [
        ("/required", "require_claims: { status: [active, suspended] }"),
        (
            "/plan",
            "rate_limit: { key: user, limit: 9, window: 1d, plan: 'claim:Status', plans: { suspended: 1 } }",
        ),
        ("/header", "auth: { api_keys: { file: FILE, claim_headers: { X-Status: status } } }"),
    ];
    let written =
        routes.map(|(path, keys)| format!("{{ match: {{ path: {path} }}, BACKEND, {keys} }}"));
    let settings =
        format!("auth: {{ api_keys: {{ file: FILE }} }}, routes: [{}]", written.join(", "));
    let api = keys.start(&settings).await;
    assert_eq!(api.status("/", &active).await, 200);
    assert_eq!(api.status("/", &suspended).await, 401);
    for (path, _) in routes {
        assert_eq!(api.status(path, &suspended).await, 200, "{path}");
        assert_eq!(api.status(path, &disabled).await, 401, "{path}");
    }
    assert!(api.node.metrics().await.contains("\"api_key_inactive\"} 4\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn unverified_email_of_a_key_does_not_count() {
    let keys = KeysFile::new();
    let [verified, unverified] = ["t", "f"]
        .map(|flag| keys.add(&format!("{flag} --set email=a@b.test --set email_verified={flag}")));
    let auth = "auth: { api_keys: { file: FILE, claim_headers: { X-Email: Email } } }";
    let route = "{ match: { path: /admin }, BACKEND, require_claims: { email: a@b.test } }";
    let api = keys.start(&format!("{auth}, routes: [{route}]")).await;
    for (key, expected) in [(verified, 200), (unverified, 403)] {
        assert_eq!(api.status("/admin", &key).await, expected);
        assert_eq!(api.get("/", &[&key]).await.contains("X-Email: a@b.test"), expected == 200);
    }
}
