//! `hash_ignore_port`.

use std::net::{Ipv4Addr, SocketAddr};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket};

use crate::node::world::{TestNode, unique_host};

/// Starts a backend on each of three hosts, which sends its host's number. Returns a YAML list.
async fn start_backends() -> String {
    let mut addresses = Vec::new();
    for number in 1..=3 {
        let listener = TcpListener::bind((Ipv4Addr::new(127, 0, 0, number), 0)).await.unwrap();
        addresses.push(listener.local_addr().unwrap().to_string());
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                _ = stream.write_u8(number).await;
            }
        });
    }
    format!("{addresses:?}")
}

/// The host that each of 60 clients reaches through `listener`.
async fn reached_hosts(listener: SocketAddr) -> Vec<u8> {
    let mut hosts = Vec::new();
    for client in 1..=60 {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind((Ipv4Addr::new(127, 0, 9, client), 0).into()).unwrap();
        hosts.push(socket.connect(listener).await.unwrap().read_u8().await.unwrap());
    }
    hosts
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_reach_the_same_host_on_both_ports_only_with_the_setting() {
    let (first, second, host) = (start_backends().await, start_backends().await, unique_host());
    let config = |setting: &str| {
        let keys = format!("balance: consistent_hash, health_check: {{ type: none }}{setting}");
        format!(
            "upstreams: [{{ name: data, backends: {second}, {keys} }}]\n\
             rules: [{{ listen: '{host}:8001', backends: {first}, {keys} }}, \
             {{ listen: '{host}:8002', upstream: data }}]\n"
        )
    };
    let node = TestNode::start(host, &config("")).await;
    assert_ne!(reached_hosts(node.address(8001)).await, reached_hosts(node.address(8002)).await);

    node.reload(&config(", hash_ignore_port: true")).await;
    let hosts = reached_hosts(node.address(8001)).await;
    assert_eq!(hosts, reached_hosts(node.address(8002)).await);
    assert!((1..=3).all(|number| hosts.contains(&number)), "{hosts:?}");
}
