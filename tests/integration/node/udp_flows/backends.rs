use serde_json::json;
use tidegate_admin::api::commands::CommandKind;
use tokio::net::UdpSocket;

use super::{Fixture, receive};
use crate::node::overrides::run_command;

#[tokio::test]
async fn datagrams_of_one_flow_are_balanced_and_get_responses() {
    let keys = "backends: [$A, $B], balance: round_robin, udp: { balance_each: datagram }";
    let fixture = Fixture::start(keys).await;
    let client = fixture.client().await;
    let paths = [fixture.exchange(&client).await, fixture.exchange(&client).await];
    assert_ne!(paths[0].0, paths[1].0);
    assert_eq!([fixture.exchange(&client).await, fixture.exchange(&client).await], paths);
}

#[tokio::test]
async fn consistent_hash_keeps_all_flows_of_an_address_on_one_backend() {
    let fixture = Fixture::start("backends: [$A, $B], balance: consistent_hash").await;
    let (expected, _) = fixture.send(&fixture.client().await, b"ping").await;
    // A load bound would take effect at about 175 flows.
    for _ in 0..200 {
        assert_eq!(fixture.send(&fixture.client().await, b"ping").await.0, expected);
    }
}

#[tokio::test]
async fn refused_datagrams_are_retried_and_eject_the_backend() {
    for udp in ["responses: 1", "responses: 0", "responses: 0, balance_each: datagram"] {
        let pool = "backends: [$CLOSED, $A], balance: round_robin";
        let outlier = "outlier: { failures: 5, eject_for: 2m }";
        let fixture = Fixture::start(&format!("{pool}, {outlier}, udp: {{ {udp} }}")).await;
        for number in 0..20 {
            fixture.send(&fixture.client().await, &[number]).await;
        }
        fixture.wait_for("rule_backends_usable", "web", 1).await;
        fixture.wait_for("udp_datagrams_total", "upload", 20).await;
        assert_eq!(fixture.metric("udp_dropped_total", "web").await, 0, "{udp}");
    }
}

#[tokio::test]
async fn no_datagram_is_lost_to_a_closed_port_by_default() {
    for udp in ["responses: 1", "responses: 0", "responses: 0, balance_each: datagram"] {
        let pool = "backends: [$CLOSED, $A], balance: round_robin";
        let fixture = Fixture::start(&format!("{pool}, udp: {{ {udp} }}")).await;
        for number in 0..20 {
            fixture.send(&fixture.client().await, &[number]).await;
        }
        fixture.wait_for("udp_datagrams_total", "upload", 20).await;
        assert_eq!(fixture.metric("udp_dropped_total", "web").await, 0, "{udp}");
    }
}

#[tokio::test]
async fn only_backend_is_used_again_when_it_returns() {
    let fixture = Fixture::start("backends: [$CLOSED]").await;
    let client = fixture.client().await;
    for count in 1..=7 {
        client.send(b"lost").await.unwrap();
        fixture.wait_for("sessions_total", "connect_failed", count).await;
    }
    assert_eq!(fixture.metric("udp_dropped_total", "connect_failed").await, 7);
    fixture.wait_for("backend_connect_failures_total", "web", 7).await;
    assert_eq!(fixture.metric("backend_connections_total", "web").await, 0);
    let backend = UdpSocket::bind(fixture.node.address(8103)).await.unwrap();
    client.send(b"ping").await.unwrap();
    let (payload, source) = receive(&backend).await;
    assert_eq!(payload, b"ping");
    backend.send_to(b"pong", source).await.unwrap();
    fixture.wait_for("backend_connections_total", "web", 1).await;
}

#[tokio::test]
async fn silence_ejects_a_backend_only_if_responses_are_expected() {
    for (responses, reason, usable) in [(0, "idle_timeout", 2), (1, "connect_timeout", 1)] {
        let pool = "backends: [$A, $B], outlier: { failures: 1, eject_for: 2m }";
        let keys = format!("{pool}, idle_timeout: 100ms, udp: {{ responses: {responses} }}");
        let fixture = Fixture::start(&keys).await;
        fixture.send(&fixture.client().await, b"ping").await;
        fixture.wait_for("sessions_total", reason, 1).await;
        fixture.wait_for("rule_backends_usable", "web", usable).await;
    }
}

#[tokio::test]
async fn flow_leaves_a_removed_backend_and_still_gets_its_response() {
    let fixture = Fixture::start("backends: [$A], udp: { responses: 1 }").await;
    let client = fixture.client().await;
    let first = fixture.send(&client, b"slow").await;
    fixture.reload("backends: [$B, $A], udp: { responses: 1 }").await;
    assert_eq!(fixture.exchange(&client).await, first);
    fixture.reload("backends: [$B], udp: { responses: 1 }").await;
    assert_eq!(fixture.exchange(&client).await.0, 1);
    fixture.respond(&client, first, b"late").await;
    fixture.wait_for("sessions_total", "ok", 1).await;
}

#[tokio::test]
async fn flow_leaves_a_backend_that_fails_its_health_check() {
    let check = "health_check: { type: tcp, interval: 100ms, fall: 1, rise: 1 }";
    let fixture = Fixture::start("backends: [$A]").await;
    let client = fixture.client().await;
    fixture.exchange(&client).await;
    let _healthy = tokio::net::TcpListener::bind(fixture.node.address(8102)).await.unwrap();
    fixture.reload(&format!("backends: [$A, $B], {check}")).await;
    let has_moved = || async { fixture.exchange(&client).await.0 == 1 };
    crate::node::world::wait_until("the flow has moved", has_moved).await;
    assert_eq!(fixture.metric("connections_total", "web").await, 1);
}

#[tokio::test]
async fn flow_stays_on_a_drained_backend_until_it_is_cut() {
    let fixture = Fixture::start("backends: [$A, $B]").await;
    let client = fixture.client().await;
    let path = fixture.exchange(&client).await;
    let backend = fixture.backends[path.0].local_addr().unwrap();
    let drain = |cut: bool| {
        run_command(&fixture.node, CommandKind::Drain, json!({ "backend": backend, "cut": cut }))
    };
    drain(false).await.unwrap();
    fixture.wait_for("rule_backends_usable", "web", 1).await;
    assert_eq!(fixture.exchange(&client).await, path);
    drain(true).await.unwrap();
    fixture.wait_for("sessions_total", "drain_cut", 1).await;
    assert_ne!(fixture.exchange(&client).await.0, path.0);
}

#[tokio::test]
async fn ignored_queries_of_one_client_do_not_eject_a_backend() {
    let pool = "backends: [$A, $B], outlier: { failures: 2, eject_for: 2m }";
    let fixture =
        Fixture::start(&format!("{pool}, idle_timeout: 100ms, udp: {{ responses: 1 }}")).await;
    for count in 1..=4 {
        fixture.send(&fixture.client().await, b"invalid").await;
        fixture.wait_for("sessions_total", "connect_timeout", count).await;
    }
    assert_eq!(fixture.metric("rule_backends_usable", "web").await, 2);
}

#[tokio::test]
async fn missing_responses_are_errors_while_the_client_keeps_sending() {
    let fixture = Fixture::start("backends: [$A], idle_timeout: 1s, udp: { responses: 1 }").await;
    let client = fixture.client().await;
    crate::node::world::wait_until("the timeout is counted", || async {
        fixture.send(&client, b"ping").await;
        fixture.metric("sessions_total", "connect_timeout").await > 0
    })
    .await;
}

#[tokio::test]
async fn repeated_timeouts_are_not_successful_connects() {
    let fixture =
        Fixture::start("backends: [$A], idle_timeout: 100ms, udp: { responses: 1 }").await;
    for count in 1..=3 {
        fixture.send(&fixture.client().await, b"ping").await;
        fixture.wait_for("sessions_total", "connect_timeout", count).await;
    }
    assert_eq!(fixture.metric("backend_connections_total", "web").await, 0);
}

#[tokio::test]
async fn silence_after_a_refusal_is_not_a_successful_connect() {
    let fixture = Fixture::start("backends: [$CLOSED], idle_timeout: 100ms").await;
    let client = fixture.client().await;
    client.send(b"refused").await.unwrap();
    fixture.wait_for("sessions_total", "connect_failed", 1).await;
    // A silent socket looks like a host that has reached its ICMP rate limit.
    let _silent = UdpSocket::bind(fixture.node.address(8103)).await.unwrap();
    client.send(b"lost").await.unwrap();
    fixture.wait_for("sessions_total", "idle_timeout", 1).await;
    assert_eq!(fixture.metric("backend_connections_total", "web").await, 0);
}
