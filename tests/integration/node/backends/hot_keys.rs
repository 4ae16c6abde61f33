//! `hash_balance_factor` with requests that stay in flight.

use tidegate_test_support::wait::wait_until;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use crate::node::world::{TestNode, backends_yaml, web_rule};
use crate::support::backend::Backend;

const REQUESTS: usize = 48;

/// Sends identical requests for `path` to `size` nodes, and returns the highest load of four backends.
async fn peak_load(size: usize, path: &str) -> usize {
    let (dir, mut backends) = (tempfile::tempdir().unwrap(), Vec::new());
    for _ in 0..4 {
        backends.push(Backend::sink().await);
    }
    let upstreams = format!(
        "upstreams: [{{ name: app, {}, health_check: {{ type: none }}, \
         balance: consistent_hash, hash_balance_factor: 1.5 }}]\n",
        backends_yaml(&Vec::from_iter(&backends))
    );
    let keys = "protocol: http, routes: [\
        { match: { path: /hot }, upstream: app, hash_by: path }, \
        { match: { path: /session }, upstream: app, sticky: 'header:X-User' }]";
    let nodes =
        TestNode::start_group(size, dir.path(), |host| upstreams.clone() + &web_rule(host, keys))
            .await;
    let request = format!("GET {path} HTTP/1.1\r\nHost: a\r\nX-User: a\r\n\r\n");
    let (loads, mut clients) = (|| backends.iter().map(Backend::connections), Vec::new());
    for node in nodes.iter().cycle().take(REQUESTS) {
        let mut client = TcpStream::connect(node.address(8001)).await.unwrap();
        client.write_all(request.as_bytes()).await.unwrap();
        clients.push(client);
        wait_until("the request arrives", || loads().sum::<usize>() == clients.len()).await;
    }
    loads().max().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn hot_key_overflows_to_other_backends() {
    assert_eq!(peak_load(1, "/hot").await, REQUESTS / 4 * 3 / 2);
    // The loads of the peers are slightly outdated.
    let peak = peak_load(3, "/hot").await;
    assert!(peak <= REQUESTS * 3 / 4, "{peak}");
}

#[tokio::test(flavor = "multi_thread")]
async fn sticky_route_of_the_same_upstream_keeps_its_backend() {
    for size in [1, 3] {
        assert_eq!(peak_load(size, "/session").await, REQUESTS);
    }
}
