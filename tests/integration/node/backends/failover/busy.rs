//! Backends whose listen queues are full.

use std::time::Duration;

use futures_util::future::join_all;
use tidegate_admin::api_types::{Backend, Backends};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::timeout;

use super::start_nodes;
use crate::node::world::{TestNode, wait_until};

#[tokio::test(flavor = "multi_thread")]
async fn client_tries_a_pair_of_busy_backends_twice() {
    let cases = [("http", 1), ("tcp", 1), ("http", 3), ("tcp", 3)];
    join_all(cases.map(async |(protocol, nodes)| {
        // A stall of this process can make the other client miss the first attempt, which leaves two.
        for _ in 0..5 {
            match count_attempts(protocol, nodes).await {
                None | Some(2) => {}
                Some(attempts) => return assert_eq!(attempts, 4, "{protocol} on {nodes} nodes"),
            }
        }
        panic!("{protocol} on {nodes} nodes: the client never tried again");
    }))
    .await;
}

/// Counts the timeouts of a client while another client gets the only free slot in a listen queue.
/// Returns `None` if the host was too slow to arrange that during the first attempt.
async fn count_attempts(protocol: &str, node_count: usize) -> Option<u64> {
    let listeners = [full_listener().await, full_listener().await];
    let addresses =
        listeners.each_ref().map(|(listener, _)| listener.local_addr().unwrap().to_string());
    // The timeout ends each attempt before the kernel retransmits its SYN.
    let keys = format!(
        "protocol: {protocol}, backends: {addresses:?}, connect_timeout: 800ms, \
         balance: consistent_hash, health_check: {{ type: none }}"
    );
    let nodes = start_nodes(node_count, &keys).await;
    let node = &nodes[0];
    let mut client = send_request(node).await;
    let has_started =
        || async { total(node, |backend| backend.active + backend.connect_failures).await > 0 };
    wait_until("the first attempt has started", has_started).await;

    let backends = node.get_json::<Backends>("/api/v1/backends").await.backends;
    let tried = backends.iter().find(|backend| backend.active > 0)?;
    let index = addresses.iter().position(|address| *address == tried.address)?;
    // The hash sends the other client to the same backend.
    let _accepted = listeners[index].0.accept().await.unwrap();
    let _other_client = send_request(node).await;
    let has_ended = || async {
        total(node, |backend| backend.connections + backend.connect_failures).await > 0
    };
    wait_until("the other client has connected", has_ended).await;
    if total(node, |backend| backend.connect_failures).await > 0 {
        return None;
    }

    // An HTTP client gets 504, and a TCP client is disconnected. The read times out if the client has
    // taken the free slot.
    let _ = timeout(Duration::from_secs(15), client.read(&mut [0])).await.ok()?;
    Some(total(node, |backend| backend.connect_failures).await)
}

/// A listener, and the connection that fills its queue.
async fn full_listener() -> (TcpListener, TcpStream) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let listener = socket.listen(0).unwrap();
    let filler = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    (listener, filler)
}

async fn send_request(node: &TestNode) -> TcpStream {
    let mut client = TcpStream::connect(node.address(8001)).await.unwrap();
    client.write_all(b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\n\r\n").await.unwrap();
    client
}

async fn total(node: &TestNode, count: impl Fn(&Backend) -> u64) -> u64 {
    node.get_json::<Backends>("/api/v1/backends").await.backends.iter().map(count).sum()
}
