use std::collections::HashSet;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::net::{IpAddr, UdpSocket};
use std::os::fd::{AsRawFd as _, RawFd};
use std::task::{Context, Waker};

use tidegate_test_support::wait::{TEST_TIMEOUT, wait_until};

use super::*;

fn connect(peer: SocketAddr) -> UdpSocket {
    let socket = open(peer).unwrap();
    socket.connect(peer).unwrap();
    socket.set_nonblocking(false).unwrap();
    socket.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
    socket
}

/// The client is connected, so it receives only replies from the address that it sent to.
#[tokio::test]
async fn batches_keep_boundaries_order_and_addresses() {
    let sizes = [0, 0, 7, 7, 7, 3, 1472, 1472, 4000, 65_507];
    let payloads: Vec<_> = (0_u8..).zip(sizes).map(|(byte, size)| vec![byte; size]).collect();
    let has_ipv6 = UdpSocket::bind("[::1]:0").is_ok();
    for (bound, target) in [
        ("127.0.0.1:0", "127.0.0.1"),
        ("0.0.0.0:0", "127.0.0.9"),
        ("[::]:0", "127.0.0.9"),
        ("[::]:0", "::1"),
    ] {
        if bound.starts_with('[') && !has_ipv6 {
            continue;
        }
        let listener = Listener::new(UdpSocket::bind(bound).unwrap()).unwrap();
        let port = listener.socket().local_addr().unwrap().port();
        let target = SocketAddr::new(target.parse::<IpAddr>().unwrap(), port);
        let client = connect(target);
        let requests = Vec::from_iter(
            payloads.iter().map(|payload| Transmit { payload, ..Transmit::default() }),
        );
        assert_eq!(send(&client, &requests).unwrap(), sizes.len());

        let (mut batch, mut echoed) = (ReceiveBatch::default(), 0);
        wait_until("all datagrams are echoed", || {
            listener.receive(&mut batch);
            let replies = Vec::from_iter(batch.addressed().map(|(addresses, content)| {
                assert_eq!(addresses.local, target);
                let (prefix, payload) = content.split_at(content.len() / 2);
                Transmit { prefix, payload, addresses: Some(addresses) }
            }));
            echoed += send(listener.socket(), &replies).unwrap();
            echoed == sizes.len()
        })
        .await;
        let mut buffer = vec![0; 65_536];
        for payload in &payloads {
            let len = client.recv(&mut buffer).unwrap();
            assert!(buffer[..len] == **payload, "{bound} {target}: {len} bytes");
        }
    }
}

#[tokio::test]
async fn one_batch_serves_different_kinds_of_sockets() {
    let mut batch = Box::<ReceiveBatch>::default();
    // Only the second listener receives control messages.
    for bound in ["127.0.0.1:0", "0.0.0.0:0"] {
        let listener = Listener::new(UdpSocket::bind(bound).unwrap()).unwrap();
        let port = listener.socket().local_addr().unwrap().port();
        let local = SocketAddr::from(([127, 0, 0, 1], port));
        let client = connect(local);
        let peer = client.local_addr().unwrap();
        client.send(b"query").unwrap();
        wait_until("the query arrives", || !listener.receive(&mut batch) && batch.count() == 1)
            .await;
        assert_eq!(*batch.addressed().next().unwrap().0, AddressPair { peer, local });

        batch.clear();
        for _ in 0..2 {
            listener.socket().send_to(b"response", peer).unwrap();
        }
        wait_until("the first response arrives", || batch.receive_one(&client).is_ok()).await;
        wait_until("the second response arrives", || batch.receive(&client).is_ok()).await;
        assert_eq!(batch.payload(0), b"response");
        assert_eq!(batch.payload(1), b"response");
        assert_eq!(batch.addressed().count(), 0);
    }
}

#[test]
fn datagrams_are_sent_separately_if_segmentation_fails() {
    let server = UdpSocket::bind("127.0.0.1:0").unwrap();
    let client = connect(server.local_addr().unwrap());
    // The kernel rejects segmentation on a socket without checksums.
    socket::set_option(&client, (libc::SOL_SOCKET, libc::SO_NO_CHECK), 1).unwrap();
    let datagram = Transmit { payload: b"abc", ..Transmit::default() };
    assert_eq!(send(&client, &[datagram; 3]).unwrap(), 3);
    assert_eq!(server.recv(&mut [0; 16]).unwrap(), 3);
}

#[test]
fn disconnect_releases_the_port() {
    let server = UdpSocket::bind("127.0.0.1:0").unwrap();
    let client = connect(server.local_addr().unwrap());
    disconnect(&client).unwrap();
    assert_eq!(client.local_addr().unwrap().port(), 0);
}

#[tokio::test]
async fn broadcasts_are_skipped() {
    let listener = Listener::new(UdpSocket::bind("0.0.0.0:0").unwrap()).unwrap();
    let port = listener.socket().local_addr().unwrap().port();
    let (client, mut batch) = (UdpSocket::bind("127.0.0.1:0").unwrap(), ReceiveBatch::default());
    client.set_broadcast(true).unwrap();
    client.send_to(b"all", ("127.255.255.255", port)).unwrap();
    wait_until("the broadcast arrives", || {
        listener.receive(&mut batch);
        batch.count() == 1
    })
    .await;
    assert_eq!(batch.addressed().count(), 0);
}

/// Returns a socket that receives one ICMP error, and its peer.
fn send_refused_datagram() -> (UdpSocket, UdpSocket) {
    // A socket that is connected to itself refuses other senders.
    let server = UdpSocket::bind("127.0.0.1:0").unwrap();
    server.connect(server.local_addr().unwrap()).unwrap();
    let client = connect(server.local_addr().unwrap());
    client.send(b"refused").unwrap();
    (client, server)
}

fn ready_sockets(poller: &mut Poller) -> Vec<RawFd> {
    poller.collect_ready(&Context::from_waker(Waker::noop()));
    std::iter::from_fn(|| poller.next_ready()).collect()
}

async fn wait_until_ready(poller: &mut Poller, socket: &UdpSocket) {
    wait_until("the socket is reported", || ready_sockets(poller) == [socket.as_raw_fd()]).await;
}

#[tokio::test]
async fn poller_reports_a_socket_until_its_errors_are_cleared() {
    for is_promoted in [false, true] {
        let ((client, _server), mut poller) = (send_refused_datagram(), Poller::new().unwrap());
        poller.add(&client).unwrap();
        if is_promoted {
            poller.promote(&client);
        }
        wait_until_ready(&mut poller, &client).await;
        let cx = Context::from_waker(Waker::noop());
        assert!(poller.collect_ready(&cx));
        clear_errors(&client);
        wait_until("the poller waits", || !poller.collect_ready(&cx)).await;
    }
}

#[tokio::test]
async fn poller_loses_no_event_when_sockets_are_promoted_and_demoted() {
    let [idle, busy] = [(); 2].map(|()| UdpSocket::bind("127.0.0.1:0").unwrap());
    let (sender, mut poller) = (connect(busy.local_addr().unwrap()), Poller::new().unwrap());
    sender.send(b"before the promotion").unwrap();
    for socket in [&idle, &busy] {
        poller.add(socket).unwrap();
        poller.promote(socket);
    }
    poller.demote_idle();
    wait_until_ready(&mut poller, &busy).await;
    assert!(ready_sockets(&mut poller).is_empty());

    // The busy socket moves to the slot of the idle socket.
    poller.mark_unread(busy.as_raw_fd());
    poller.demote_idle();
    assert_eq!(poller.promoted_count(), 1);
    assert_eq!(ready_sockets(&mut poller), [busy.as_raw_fd()]);
    sender.send(b"after the move").unwrap();
    wait_until_ready(&mut poller, &busy).await;

    poller.demote_all();
    wait_until_ready(&mut poller, &busy).await;
    poller.promote(&busy);
    poller.remove(&busy);
    assert_eq!(poller.promoted_count(), 0);
}

#[tokio::test]
async fn icmp_errors_are_queued_until_cleared() {
    let (client, _server) = send_refused_datagram();
    wait_until("the error is queued", || clear_errors(&client).unreachable == 1).await;
    assert_eq!(clear_errors(&client).total, 0);
    client.send(&vec![0; 65_530]).unwrap_err();
    assert_eq!(clear_errors(&client).too_large, 0, "the send has reported this error");
}

#[test]
fn hash_covers_both_addresses_and_ports() {
    let addresses = ["192.0.2.1:1", "192.0.2.1:2", "192.0.2.2:1", "[::ffff:192.0.2.1]:1"]
        .map(|address| address.parse::<SocketAddr>().unwrap());
    let (hasher, mut keys) = (BuildHasherDefault::<DefaultHasher>::default(), HashSet::new());
    for peer in addresses {
        for local in addresses {
            assert!(keys.insert(hasher.hash_one(AddressPair { peer, local })), "{peer} {local}");
        }
    }
}
