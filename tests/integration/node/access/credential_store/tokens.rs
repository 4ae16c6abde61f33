//! Admin tokens from the store.

use std::fs;

use serde_json::{Value, json};
use tidegate_admin::operations::OperationId;
use tidegate_config as config;
use tidegate_node::Node;

use super::site::{ADD, ADMIN_TOKEN, KEY_RULE, Site, bearer};
use crate::node::world::wait_until;

#[tokio::test(flavor = "multi_thread")]
async fn each_role_grants_only_its_operations_on_other_nodes() {
    let site = Site::start(3, KEY_RULE).await;
    let [signup, reader, admin] =
        ["signup --role api-keys --store customers", "prometheus --role read", "ci --role admin"]
            .map(|arguments| site.cli(&format!("tokens create {arguments}")).unwrap());
    for (id, _) in OperationId::ALL {
        let (method, path) = (id.spec().method(), id.spec().path.trim_start_matches("/api/v1/"));
        let is_forbidden = async |token: &str, store: &str| {
            site.call(1, token, &format!("{method} {path}?store={store}"), Value::Null).await.0
                == 403
        };
        assert!(is_forbidden(&signup, "other").await, "{id:?}");
        assert_eq!(
            is_forbidden(&signup, "customers").await,
            !path.starts_with("api-keys"),
            "{id:?}"
        );
        if method == "POST" || ["api-keys", "tokens"].contains(&path) {
            assert!(is_forbidden(&reader, "customers").await, "{id:?}");
        }
    }
    assert_eq!(site.send(2, 9900, "GET /metrics", &bearer(&reader), Value::Null).await.status, 200);
    assert_eq!(site.call(2, &admin, "POST bans", json!({ "client": "192.0.2.7" })).await.0, 200);
    let (_, added) = site.call(1, &signup, ADD, json!({ "user": "acme" })).await;
    for text in ["with token ci)", "with token signup)"] {
        site.wait_for(0, "GET events?since=1h", text).await;
    }
    // Keys and tokens are not interchangeable.
    assert_eq!(
        site.call(0, added["key"].as_str().unwrap(), "GET status", Value::Null).await.0,
        401
    );
    assert_eq!(site.statuses(&admin).await, [401; 3]);
}

#[tokio::test(flavor = "multi_thread")]
async fn token_reaches_an_empty_node_and_its_revocation_ends_sessions() {
    let mut site = Site::start(3, "").await;
    site.stop_node(2).await;
    let create = "tokens create ci --role admin";
    let token = site.cli(create).unwrap();
    assert!(site.cli(create).unwrap_err().contains("exists"));
    site.start_node(2).await;
    let send = async |line: &str, header: &str| site.send(2, 9900, line, header, Value::Null).await;
    let status = async |header: &str| send("GET /api/v1/status", header).await.status;
    wait_until("the token has arrived", async || status(&bearer(&token)).await == 200).await;
    let session = send("POST /api/v1/session", &bearer(&token)).await;
    let cookie = format!("Cookie: {}", session.header("set-cookie").unwrap());
    assert_eq!(status(&cookie).await, 200);

    site.ok(2, "POST tokens/revoke", json!({ "name": "ci" })).await;
    assert_eq!(site.cli("tokens revoke ci").unwrap(), "already revoked");
    site.cli(create).unwrap();
    assert_eq!([status(&cookie).await, status(&bearer(&token)).await], [401; 2]);
    assert_eq!(site.cli("tokens list").unwrap().matches("ci ").count(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn node_without_a_token_file_issues_tokens_only_for_its_generated_token() {
    let mut site = Site::start(1, "").await;
    site.stop_node(0).await;
    let file = site.path("n0.yaml");
    fs::write(&file, fs::read_to_string(&file).unwrap().replace(", token_file: token", ""))
        .unwrap();
    site.start_node(0).await;
    let request = json!({ "name": "ci", "role": "admin" });
    assert_eq!(site.call(0, ADMIN_TOKEN, "POST tokens", request).await.0, 401);
    let token = site.cli("tokens create ci --role admin").unwrap();
    let ban = async || site.call(0, &token, "POST bans", json!({ "client": "192.0.2.7" })).await.0;
    assert_eq!(ban().await, 200);
    site.cli("tokens revoke ci").unwrap();
    assert_eq!(ban().await, 401);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: a node searches for its peers"]
async fn starting_node_never_reports_a_valid_token_as_wrong() {
    let mut site = Site::start(2, "").await;
    let token = site.cli("tokens create ci --role read").unwrap();
    site.stop_node(0).await;
    site.stop_node(1).await;
    let _node = Node::start(config::load(&site.path("n1.yaml")).unwrap().plan).await.unwrap();
    wait_until("the token is accepted", async || {
        let (status, response) = site.call(1, &token, "GET status", Value::Null).await;
        assert!(matches!(status, 200 | 503), "{response}");
        status == 200
    })
    .await;
}
