//! Reloads that add, change, move and remove a plaintext listener.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use tidegate_node::ReloadOutcome;
use tokio::net::TcpStream;

use super::site::{PLAIN_PORT, Site, exchange, http, open, plaintext, request};
use crate::node::http::raw_http::status;
use crate::node::world::{TestNode, unique_host, wait_until};

async fn reload(node: &TestNode, config: &str) {
    assert_eq!(node.reload(config).await, ReloadOutcome::Applied);
}

async fn next_status(stream: &mut TcpStream) -> u16 {
    status(&exchange(stream, &request("/", "")).await)
}

#[tokio::test(flavor = "multi_thread")]
async fn port_moves_between_a_separate_rule_and_the_section_without_a_failed_request() {
    let (site, host) = (Site::new().await, unique_host());
    let separate = format!(
        "{}  - {{ name: old, listen: '{host}:{PLAIN_PORT}', protocol: http, \
         routes: [{{ redirect: 'https://{{host}}/' }}] }}\n",
        site.config(host, "", "")
    );
    let merged = site.config(host, &plaintext(host, "redirect"), "");
    let (node, is_done) = (TestNode::start(host, &separate).await, AtomicBool::new(false));
    let reloads = async {
        for config in [&merged, &separate, &merged, &separate] {
            let mut idle = open(&node).await;
            assert_eq!(next_status(&mut idle).await, 308);
            reload(&node, config).await;
            // An idle connection is closed after a grace period, but never gets an error.
            assert!([308, 0].contains(&next_status(&mut idle).await));
        }
        is_done.store(true, Relaxed);
    };
    let requests = async {
        while !is_done.load(Relaxed) {
            assert_eq!(status(&http(&node, "/", "").await), 308);
        }
    };
    tokio::join!(reloads, requests);
}

#[tokio::test(flavor = "multi_thread")]
async fn open_connections_follow_the_action_and_end_with_the_listener() {
    let (site, host) = (Site::new().await, unique_host());
    let config = |tls: &str| site.config(host, tls, "");
    let node = TestNode::start(host, &config("")).await;
    reload(&node, &config(&plaintext(host, "serve"))).await;
    let mut client = open(&node).await;
    assert_eq!(next_status(&mut client).await, 200);
    reload(&node, &config(&plaintext(host, "redirect"))).await;
    assert_eq!(next_status(&mut client).await, 308);

    reload(&node, &config(&plaintext(host, "serve").replace(":8001", ":8002"))).await;
    let mut moved = TcpStream::connect(node.address(8002)).await.unwrap();
    assert_eq!(next_status(&mut moved).await, 200);
    let is_closed = async |port| TcpStream::connect(node.address(port)).await.is_err();
    wait_until("the old port closes", || is_closed(PLAIN_PORT)).await;

    reload(&node, &config("")).await;
    assert!([421, 0].contains(&next_status(&mut moved).await));
    wait_until("the moved port closes", || is_closed(8002)).await;
    assert_eq!(status(&site.https(&node, "/").await), 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn open_connections_are_not_served_after_their_listener_starts_to_use_tls() {
    let site = Site::new().await;
    let node = site.start("", "serve", "").await;
    let mut client = open(&node).await;
    assert_eq!(next_status(&mut client).await, 200);
    let (sender, connection) = h2::client::handshake(open(&node).await).await.unwrap();
    tokio::spawn(connection);
    let http2_status = async || {
        let request = http::Request::get("http://a.test/").body(()).unwrap();
        let mut sender = sender.clone().ready().await.ok()?;
        let response = sender.send_request(request, true).ok()?.0.await.ok()?;
        Some(response.status().as_u16())
    };
    assert_eq!(http2_status().await, Some(200));

    reload(&node, &site.config(node.host, "", "").replace(":8443'", ":8001'")).await;
    assert!([421, 0].contains(&next_status(&mut client).await));
    assert!([Some(421), None].contains(&http2_status().await));
}
