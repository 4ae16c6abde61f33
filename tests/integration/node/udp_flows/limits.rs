use serde_json::json;
use tidegate_admin::api::commands::CommandKind;

use super::Fixture;
use crate::node::overrides::run_command;

#[tokio::test]
async fn limits_drop_new_flows_silently_and_spare_open_flows() {
    for (limit, reason) in [
        ("connection_limit: { per_client: 1 }", "client_cap"),
        ("connection_limit: { total: 1 }", "rule_cap"),
        ("backend_connection_limit: 1", "backend_full"),
        ("rate_limit: { connections_per_second: 0.001, burst: 1 }", "rate_limited"),
        ("udp: { max_flows: 1 }", "max_flows"),
    ] {
        let fixture = Fixture::start(&format!("backends: [$A], {limit}")).await;
        let (admitted, rejected) = (fixture.client().await, fixture.client().await);
        fixture.exchange(&admitted).await;
        let path = fixture.exchange(&admitted).await;
        rejected.send(b"rejected").await.unwrap();
        fixture.wait_for("udp_dropped_total", reason, 1).await;
        assert_eq!(fixture.exchange(&admitted).await, path);
        assert!(rejected.try_recv(&mut [0]).is_err(), "{reason}");
    }
}

#[tokio::test]
async fn access_lists_and_bans_end_flows_and_block_new_ones() {
    let fixture = Fixture::start("backends: [$A]").await;
    let client = fixture.client().await;
    fixture.exchange(&client).await;
    fixture.reload("backends: [$A], access: { deny: [127.0.0.1] }").await;
    client.send(b"denied").await.unwrap();
    fixture.wait_for("udp_dropped_total", "access_denied", 1).await;

    fixture.reload("backends: [$A]").await;
    fixture.exchange(&client).await;
    let ban = json!({ "client": "127.0.0.1", "cut": true });
    run_command(&fixture.node, CommandKind::Ban, ban).await.unwrap();
    fixture.wait_for("sessions_total", "ban_cut", 1).await;
    client.send(b"banned").await.unwrap();
    fixture.wait_for("udp_dropped_total", "banned", 1).await;
}

#[tokio::test]
async fn bandwidth_limits_drop_in_both_directions() {
    for scope in ["client", "backend"] {
        let rates = "{ upload_per_sec: 1KiB, download_per_sec: 1KiB }";
        let keys = format!("backends: [$A], bandwidth_limit: {{ {scope}: {rates} }}");
        let fixture = Fixture::start(&keys).await;
        let (client, large) = (fixture.client().await, vec![0; 60_000]);
        let path = fixture.send(&client, &large).await;
        fixture.respond(&client, path, &large).await;
        client.send(b"up").await.unwrap();
        fixture.backends[0].send_to(b"down", path.1).await.unwrap();
        fixture.wait_for("udp_dropped_total", "bandwidth_limit", 2).await;
    }
}

#[tokio::test]
async fn new_sources_evict_each_other_and_spare_established_flows() {
    let fixture = Fixture::start("backends: [$A], udp: { max_flows: 48 }").await;
    let (two_way, one_way) = (fixture.client().await, fixture.client().await);
    let paths = async || [fixture.exchange(&two_way).await, fixture.send(&one_way, b"log").await];
    paths().await;
    let established = paths().await;
    let mut sources = Vec::new();
    for _ in 0..100 {
        let source = fixture.client().await;
        fixture.exchange(&source).await;
        sources.push(source);
    }
    assert_eq!(paths().await, established);
    assert_eq!(fixture.metric("connections_active", "web").await, 48);
    assert_eq!(fixture.metric("sessions_total", "crowded_out").await, 54);
}

#[tokio::test]
async fn connection_limits_evict_one_datagram_flows() {
    for limit in ["connection_limit: { total: 40 }", "backend_connection_limit: 40"] {
        let fixture = Fixture::start(&format!("backends: [$A], {limit}")).await;
        let mut sources = Vec::new();
        for _ in 0..50 {
            let source = fixture.client().await;
            fixture.exchange(&source).await;
            sources.push(source);
        }
        fixture.wait_for("sessions_total", "crowded_out", 10).await;
    }
}

#[tokio::test]
async fn ban_takes_precedence_over_the_allow_list() {
    let fixture = Fixture::start("backends: [$A], access: { allow: [192.0.2.1] }").await;
    let client = fixture.client().await;
    client.send(b"unlisted").await.unwrap();
    fixture.wait_for("udp_dropped_total", "access_denied", 1).await;
    run_command(&fixture.node, CommandKind::Ban, json!({ "client": "127.0.0.1" })).await.unwrap();
    client.send(b"banned").await.unwrap();
    fixture.wait_for("udp_dropped_total", "banned", 1).await;
    assert!(client.try_recv(&mut [0]).is_err(), "a rejected sender gets no reply");
}

#[tokio::test]
async fn overview_shows_dropped_datagrams() {
    let fixture =
        Fixture::start("backends: [$A], bandwidth_limit: { client: { upload_per_sec: 1KiB } }")
            .await;
    let client = fixture.client().await;
    crate::node::world::wait_until("the overview has a drop rate", || async {
        client.send(&vec![0; 60_000]).await.unwrap();
        let overview: serde_json::Value = fixture.node.get_json("/api/v1/overview").await;
        overview["rules"][0]["dropped"].as_f64() > Some(0.0)
    })
    .await;
}
