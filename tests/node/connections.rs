//! Any node can list and close the connections of the whole cluster.

use std::collections::BTreeSet;

use tidegate::admin::api_types::FromNodes;
use tidegate::admin::connections::{ConnectionFilter, Connections};
use tidegate::admin::{Client, Target};

use crate::overrides::cluster;
use crate::support::backend::Backend;
use crate::world::{Caller, World, backends_of, host, until, web_rule};

fn client(world: &World) -> Client {
    let target: Target = format!("http://{}:9900", world.host).parse().unwrap();
    Client::new(target, None)
}

async fn callers(node: &World, number: usize) -> Vec<Caller> {
    let mut callers = Vec::new();
    for _ in 0..number {
        let mut caller = Caller::connect(node.at(8001)).await.unwrap();
        assert!(caller.echoes().await);
        callers.push(caller);
    }
    callers
}

#[tokio::test(flavor = "multi_thread")]
async fn any_node_lists_and_ends_the_connections_of_all() {
    let backend = Backend::echo().await;
    let nodes = cluster(&backends_of(&[&backend])).await;
    let mut live = Vec::new();
    for (number, node) in nodes.iter().enumerate() {
        live.push(callers(node, number + 1).await);
    }
    let list = async || -> FromNodes<Connections> {
        nodes[1].view("/api/v1/connections?nodes=all&limit=2&client=127.0.0.1").await
    };
    let of = |all: &FromNodes<Connections>| -> Vec<(String, u64, usize, bool)> {
        let mut of: Vec<_> =
            all.nodes.iter().map(|node| (node.node.clone(), &node.answer)).collect();
        of.sort_by(|one, other| one.0.cmp(&other.0));
        of.into_iter()
            .map(|(name, own)| (name, own.total, own.connections.len(), own.more))
            .collect()
    };
    // A peer can be queried only after its push/pull address has been received.
    until("all can be asked", || async { list().await.missing.is_empty() }).await;
    let all = list().await;
    let want = [("n1", 1, 1, false), ("n2", 2, 2, false), ("n3", 3, 2, true)];
    assert_eq!(
        of(&all),
        want.map(|(name, total, told, more)| (name.to_owned(), total, told, more))
    );
    let connections = || all.nodes.iter().flat_map(|node| &node.answer.connections);
    let ids: BTreeSet<_> = connections().map(|one| &one.id).collect();
    assert_eq!(ids.len(), 5, "an id names one connection in the whole cluster");
    for one in connections() {
        assert_eq!(
            (&*one.rule, &*one.state, one.bytes_up, one.bytes_down),
            ("web", "relaying", 4, 4)
        );
        assert_eq!(one.backends, [backend.address.to_string()]);
    }
    let own: Connections = nodes[1].view("/api/v1/connections").await;
    assert_eq!((own.live, own.total), (2, 2));

    // Close a connection by ID, through a node that does not own it.
    let of_third = all.nodes.iter().find(|node| node.node == "n3").unwrap();
    let id = Some(of_third.answer.connections[0].id.clone());
    let one = ConnectionFilter { id, ..Default::default() };
    let killed = client(&nodes[0]).kill_connections(&one, true).await.unwrap();
    assert_eq!(killed.nodes.iter().map(|node| node.answer.killed).sum::<u64>(), 1);
    until("it is gone", || async { list().await.nodes.iter().all(|node| node.answer.total < 3) })
        .await;

    // Close the connections of one node, then the connections of all nodes.
    let backend = Some(backend.address.to_string());
    let all_of_it = ConnectionFilter { backend, ..Default::default() };
    let killed = client(&nodes[1]).kill_connections(&all_of_it, false).await.unwrap();
    assert_eq!((killed.nodes.len(), killed.nodes[0].answer.killed), (1, 2));
    let killed = client(&nodes[1]).kill_connections(&all_of_it, true).await.unwrap();
    assert_eq!(killed.nodes.iter().map(|node| node.answer.killed).sum::<u64>(), 3);
    for caller in live.iter_mut().flatten() {
        caller.ended().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backend_is_found_by_its_name_and_nobody_ends_everything_by_mistake() {
    let backend = Backend::echo().await;
    let name = format!("localhost:{}", backend.address.port());
    let host = host();
    let world = World::start(host, &web_rule(host, &format!("backends: [\"{name}\"]"))).await;
    let mut live = callers(&world, 1).await;
    let found: Connections = world.view(&format!("/api/v1/connections?backend={name}")).await;
    assert_eq!(found.total, 1);
    let other: Connections = world.view("/api/v1/connections?backend=localhost:1").await;
    assert_eq!((other.total, other.live), (0, 1));

    let refused = client(&world).kill_connections(&ConnectionFilter::default(), true).await;
    let refused = refused.unwrap_err().to_string();
    assert!(refused.contains("select the connections to close"), "{refused}");
    let typo = client(&world).view::<Connections>("/api/v1/connections?clinet=10.0.0.1").await;
    assert!(typo.unwrap_err().to_string().contains("`clinet`"));
    assert!(live[0].echoes().await);
}
