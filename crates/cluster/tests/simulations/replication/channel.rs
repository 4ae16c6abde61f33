//! The TLS channel on loopback.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tidegate_base::common::NodeId;
use tidegate_cluster::replication::channel::{Channel, Error, accept};
use tidegate_cluster::transport::keyring::{Key, KeyId, Keyring};
use tokio::net::TcpListener;

fn channel(label: &str, secret: u8) -> Channel {
    channel_for(b"test/1", label, secret)
}

fn channel_for(protocol: &'static [u8], label: &str, secret: u8) -> Channel {
    let keyring = Keyring::new([1; _], Key::new(KeyId::MIN, [secret; _]));
    Channel::new(protocol, label, &keyring, Ipv4Addr::LOCALHOST.into()).unwrap()
}

#[tokio::test]
async fn only_a_peer_with_the_same_key_label_protocol_and_node_id_is_served() {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let address = listener.local_addr().unwrap();
    let (sender, incoming) = tokio::sync::mpsc::channel(1);
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            sender.send(socket.into_std().unwrap()).await.unwrap();
        }
    });
    let served = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&served);
    let echo = move |request: Option<u8>, payload| {
        counter.fetch_add(1, Relaxed);
        std::future::ready((request, payload))
    };
    let [other, server] = [channel_for(b"other/1", "a", 1), channel("a", 1)].map(Arc::new);
    tokio::spawn(accept(incoming, [other, Arc::clone(&server)].into(), NodeId(7), None));
    tokio::spawn(async move { server.serve(echo).await });

    let (payload, timeout) = (vec![7; 100_000], Duration::from_secs(60));
    for client in [channel("a", 2), channel("b", 1), channel_for(b"unknown/1", "a", 1)] {
        assert!(client.request::<u8>(address, &5, &payload, timeout).await.is_err());
    }
    let response = channel("a", 1).request::<u8>(address, &5, &payload, timeout).await.unwrap();
    assert_eq!(response, (5, payload.into()));
    assert_eq!(served.load(Relaxed), 1);

    let client = channel("a", 1);
    let wrong = client.request_node::<u8>(Some(NodeId(8)), address, &5, &[], timeout).await;
    assert!(matches!(wrong, Err(Error::WrongNode(_, NodeId(7)))), "{wrong:?}");
    assert_eq!(served.load(Relaxed), 1);
    let intended = client.request_node::<u8>(Some(NodeId(7)), address, &5, &[], timeout).await;
    assert_eq!(intended.unwrap().0, 5);
}

#[tokio::test]
async fn interrupted_handshake_is_repeated() {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let address = listener.local_addr().unwrap();
    let (sender, incoming) = tokio::sync::mpsc::channel(1);
    tokio::spawn(async move {
        drop(listener.accept().await.unwrap());
        let (socket, _) = listener.accept().await.unwrap();
        sender.send(socket.into_std().unwrap()).await.unwrap();
        // A closed queue would cancel the handshake.
        sender.closed().await;
    });
    let server = Arc::new(channel("a", 1));
    let echo = |request: Option<u8>, payload| std::future::ready((request, payload));
    tokio::spawn(accept(incoming, [Arc::clone(&server)].into(), NodeId(7), None));
    tokio::spawn(async move { server.serve(echo).await });

    let response = channel("a", 1).request::<u8>(address, &5, &[], Duration::from_secs(60)).await;
    assert_eq!(response.unwrap().0, 5);
}
