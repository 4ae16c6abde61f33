//! No command changes the access of a key silently.

use std::fs;

use serde_json::{Value, json};
use tidegate_base::auth::api_keys::KeyHash;

use super::keys::run;
use super::site::{ADD, ADMIN_TOKEN, KEY_RULE, LIST, SET, Site};

fn id(key: &str) -> String {
    KeyHash::of(key.as_bytes()).id()
}

#[tokio::test(flavor = "multi_thread")]
async fn claims_are_inherited_until_the_user_is_removed() {
    let site = Site::start(3, KEY_RULE).await;
    run(&site, "add acme --set plan=pro --set role=admin");
    run(&site, "revoke acme");
    let sign_up = json!({ "user": "acme", "claims": { "plan": "free" } });
    let added = site.ok(1, ADD, sign_up.clone()).await;
    assert_eq!(added["warnings"], json!([r#"the key inherits claims of its user: role="admin""#]));

    assert_eq!(run(&site, "remove acme"), "revoked 1 key, and cleared the claims");
    assert_eq!(site.statuses(added["key"].as_str().unwrap()).await, [401; 3]);
    assert_eq!(site.ok(2, ADD, sign_up).await["warnings"], json!([]));
    assert_eq!(site.ok(1, LIST, Value::Null).await["keys"][0]["claims"], json!({ "plan": "free" }));
}

#[tokio::test(flavor = "multi_thread")]
async fn renewal_selects_one_key_or_reports_revived_keys() {
    let site = Site::start(1, KEY_RULE).await;
    let [main, guest] = ["add acme --set expires=2001-01-01"; 2].map(|line| run(&site, line));
    run(&site, &format!("set --id {} --set expires=never", id(&main)));
    assert_eq!([site.statuses(&main).await, site.statuses(&guest).await], [[200], [401]]);
    for (body, expected) in [
        (json!({ "id": id(&guest), "user": "other", "expires": "never" }), 404),
        (json!({ "id": id(&guest), "claims": { "plan": "pro" } }), 400),
    ] {
        assert_eq!(site.call(0, ADMIN_TOKEN, SET, body).await.0, expected);
    }
    let renewed = site.ok(0, SET, json!({ "user": "acme", "expires": "never" })).await;
    let warning = format!("expired keys are valid again: {} (acme)", id(&guest));
    assert_eq!(renewed["warnings"], json!([warning]));
}

#[tokio::test(flavor = "multi_thread")]
async fn import_carries_over_revocations_unless_they_were_undone() {
    let site = Site::start(1, "auth: { api_keys: { store: customers } }").await;
    let known = site.cli("api-keys add acme").unwrap();
    let reinstated = site.cli("api-keys add globex").unwrap();
    run(&site, "import");
    let unknown = site.cli("api-keys add acme").unwrap();
    fs::copy(site.path("keys.csv"), site.path("old.csv")).unwrap();
    site.cli("api-keys revoke acme").unwrap();
    assert!(run(&site, "import").contains("revoked 2 keys"));
    site.cli("api-keys import --file old.csv --store customers").unwrap();
    assert_eq!([site.statuses(&known).await, site.statuses(&unknown).await], [[401], [401]]);

    site.cli("api-keys revoke globex").unwrap();
    fs::copy(site.path("keys.csv"), site.path("old.csv")).unwrap();
    site.cli("api-keys reinstate globex").unwrap();
    site.edit("store: customers", "file: keys.csv").await;
    run(&site, "import --file old.csv");
    assert_eq!(site.statuses(&reinstated).await, [200]);
}
