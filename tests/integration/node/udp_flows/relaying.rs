use serde_json::{Value, json};
use tidegate_admin::Client;
use tidegate_admin::api::connections::{ConnectionFilter, Connections};

use super::{Fixture, receive};
use crate::node::world::wait_until;

#[tokio::test]
async fn datagrams_of_every_size_and_bursts_pass_unchanged() {
    let fixture = Fixture::start("backends: [$A, $B]").await;
    let client = fixture.client().await;
    let path = fixture.exchange(&client).await;
    for size in [0, 1, 1472, 4000, 65_507] {
        let payload = Vec::from_iter((0..size).map(|index| (index % 251) as u8));
        assert_eq!(fixture.send(&client, &payload).await, path);
        fixture.respond(&client, path, &payload).await;
    }
    let burst = || (0..100).map(|number: u8| vec![number; usize::from(number / 7)]);
    for payload in burst() {
        client.send(&payload).await.unwrap();
        fixture.backends[path.0].send_to(&payload, path.1).await.unwrap();
    }
    for payload in burst() {
        assert_eq!(receive(&client).await.0, payload);
        assert_eq!(fixture.request().await, (payload, path));
    }
    fixture.wait_for("udp_datagrams_total", "web", 212).await;
}

#[tokio::test]
async fn busy_flow_relays_a_burst_of_several_batches() {
    let fixture = Fixture::start("backends: [$A]").await;
    let client = fixture.client().await;
    let path = fixture.exchange(&client).await;
    // These responses promote the flow's socket in the poller.
    for _ in 0..300 {
        fixture.respond(&client, path, b"busy").await;
    }
    for number in 0..100_u8 {
        fixture.backends[path.0].send_to(&[number], path.1).await.unwrap();
    }
    for number in 0..100_u8 {
        assert_eq!(receive(&client).await.0, [number]);
    }
}

#[tokio::test]
async fn flow_ends_and_is_logged_after_the_expected_responses() {
    let fixture = Fixture::start("backends: [$A], udp: { responses: 2 }").await;
    let client = fixture.client().await;
    let path = fixture.exchange(&client).await;
    assert_eq!(fixture.exchange(&client).await, path);
    fixture.respond(&client, path, b"3").await;
    fixture.respond(&client, path, b"4").await;
    let log = || std::fs::read_to_string(fixture.log.path()).unwrap();
    wait_until("the flow is logged", || async { log().ends_with('\n') }).await;
    let line: Value = serde_json::from_str(&log()).unwrap();
    let fields = ["protocol", "reason", "datagrams_up", "datagrams_down", "bytes_up", "bytes_down"];
    assert_eq!(json!(fields.map(|name| &line[name])), json!(["UDP", "ok", 2, 4, 8, 12]));
    fixture.exchange(&client).await;
}

#[tokio::test]
async fn reloaded_idle_timeout_applies_to_open_flows() {
    let fixture = Fixture::start("backends: [$A]").await;
    fixture.exchange(&fixture.client().await).await;
    fixture.reload("backends: [$A], idle_timeout: 100ms").await;
    fixture.wait_for("sessions_total", "idle_timeout", 1).await;
    fixture.wait_for("connections_active", "web", 0).await;
}

#[tokio::test]
async fn proxy_header_precedes_every_datagram() {
    let fixture = Fixture::start("backends: [$A], proxy_protocol: { send: v2 }").await;
    let client = fixture.client().await;
    let mut expected = b"\r\n\r\n\0\r\nQUIT\n\x21\x12\0\x0c\x7f\0\0\x01".to_vec();
    expected.extend(fixture.node.host.octets());
    expected.extend([client.local_addr().unwrap().port(), 8001].map(u16::to_be_bytes).concat());
    expected.push(b'x');
    for count in 1..=2 {
        client.send(b"x").await.unwrap();
        assert_eq!(fixture.request().await.0, expected);
        client.send(&vec![0; 65_507]).await.unwrap();
        fixture.wait_for("udp_dropped_total", "too_large", count).await;
    }
}

#[tokio::test]
async fn flows_are_listed_and_killed() {
    let fixture = Fixture::start("backends: [$A]").await;
    let clients = [fixture.client().await, fixture.client().await];
    for client in &clients {
        fixture.exchange(client).await;
    }
    let listing: Connections = fixture.node.get_json("/api/v1/connections").await;
    let flow = &listing.connections[0];
    assert_eq!((listing.total, &*flow.protocol, flow.bytes_up, flow.bytes_down), (2, "udp", 4, 5));
    let admin = Client::new(format!("http://{}:9900", fixture.node.host).parse().unwrap(), None);
    let filter = ConnectionFilter { id: Some(flow.id.clone()), ..Default::default() };
    admin.kill_connections(&filter, true).await.unwrap();
    fixture.wait_for("sessions_total", "kill_cut", 1).await;
    fixture.wait_for("connections_active", "web", 1).await;
}
