//! Many concurrent connections.

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::support::backend::Backend;
use crate::support::proxy::Proxy;
use crate::support::random_bytes;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn relays_1000_concurrent_connections() {
    // Each connection takes four descriptors of this process.
    assert!(tidegate_net::raise_descriptor_limit().unwrap() > 4200);
    let backend = Backend::echo().await;
    let proxy = Proxy::for_backends(&[backend.address]).await;
    let mut clients = Vec::new();
    for _ in 0..1000 {
        clients.push(proxy.connect().await);
    }
    let clients: Vec<_> = clients
        .into_iter()
        .enumerate()
        .map(|(n, mut client)| {
            tokio::spawn(async move {
                for round in 0..3 {
                    let sent = random_bytes(1 + n % 3000, (n * 7 + round) as u64);
                    client.write_all(&sent).await.unwrap();
                    let mut received = vec![0; sent.len()];
                    client.read_exact(&mut received).await.unwrap();
                    assert!(received == sent, "client {n} got other bytes than it sent");
                }
                client
            })
        })
        .collect();
    let mut open_clients = Vec::new();
    for client in clients {
        open_clients.push(client.await.unwrap());
    }
    assert_eq!(proxy.workers.live(), 1000);
    assert_eq!(proxy.counts().active, 1000);
    drop(open_clients);
    proxy.wait_for_outcome("ok", 1000).await;
}
