//! The first connections of a node that joins a cluster.

use std::net::SocketAddr;

use serde_json::json;
use tidegate::admin::commands::CommandKind;
use tokio::time::timeout;

use crate::overrides::{run_command, served_from};
use crate::support::SOON;
use crate::support::backend::Backend;
use crate::world::{Caller, World, backends_of, host, web_rule};

#[tokio::test(flavor = "multi_thread")]
async fn the_first_connection_is_subject_to_the_bans_of_peers() {
    let backend = Backend::echo().await;
    let (seed, joiner) = (host(), host());
    let config = |host, name| {
        let rules = web_rule(host, &backends_of(&[&backend]));
        format!(
            "{rules}cluster: {{ node_name: {name}, bind_addr: \"{host}:9090\", peers: [\"{seed}:9090\"] }}\n"
        )
    };
    let first = World::start(seed, &config(seed, "n1")).await;
    run_command(&first, CommandKind::Ban, json!({ "client": "127.0.0.1" })).await.unwrap();

    let address = SocketAddr::from((joiner, 8001));
    let first_connection = tokio::spawn(async move {
        loop {
            if let Ok(mut client) = Caller::connect(address).await {
                return client.echoes().await;
            }
            tokio::task::yield_now().await;
        }
    });
    let _second = World::start(joiner, &config(joiner, "n2")).await;
    assert!(!timeout(SOON, first_connection).await.unwrap().unwrap());
    assert!(served_from("127.0.0.2", address).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_made_during_the_wait_is_served_when_no_seed_responds() {
    let backend = Backend::echo().await;
    let (own, stopped_seed) = (host(), host());
    let config = format!(
        "{}cluster: {{ bind_addr: \"{own}:9090\", peers: [\"{stopped_seed}:9090\"] }}\n",
        web_rule(own, &backends_of(&[&backend]))
    );
    let first_connection = tokio::spawn(async move {
        loop {
            if let Ok(mut client) = Caller::connect(SocketAddr::from((own, 8001))).await {
                return client.echoes().await;
            }
            tokio::task::yield_now().await;
        }
    });
    let _node = World::start(own, &config).await;
    assert!(timeout(SOON, first_connection).await.unwrap().unwrap());
}
