//! The connections between caches.

use std::io;

use aws_lc_rs::hkdf::{HKDF_SHA256, Salt};
use tidegate_base::auth::PeerKeys;
use tidegate_base::common::NodeId;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::*;
use crate::cache::peer::message::Message;
use crate::cache::peer::{CacheNode, Owners, PROTOCOL};
use crate::message::header_list::HeaderList;
use crate::message::sink::FieldSink as _;

/// Keys from these one-byte secrets, primary key first.
fn keys(secrets: &[u8], label: &str) -> PeerKeys {
    let roots = secrets.iter().map(|secret| Salt::new(HKDF_SHA256, b"").extract(&[*secret]));
    PeerKeys::new(PROTOCOL, roots, label).unwrap()
}

/// Sends `message` from a node with the keys `client`, and returns what the owner receives.
async fn transfer(client: &PeerKeys, owner: &PeerKeys, message: &Message) -> io::Result<Message> {
    let (near, far) = tokio::io::duplex(1 << 20);
    let send = async {
        let name = "owner".try_into().unwrap();
        let mut stream = TlsConnector::from(Arc::clone(&client.client)).connect(name, near).await?;
        message.write(&mut stream).await.map(|()| stream)
    };
    let receive = async {
        let mut stream = TlsAcceptor::from(Arc::clone(&owner.server)).accept(far).await?;
        assert!(owner.trusts(stream.get_ref().1) && !keys(&[9], "a").trusts(stream.get_ref().1));
        Message::read(&mut stream).await
    };
    tokio::join!(send, receive).1
}

#[tokio::test]
async fn each_end_must_hold_a_key_that_the_other_has_installed() {
    for (client, owner, expected) in [
        (keys(&[1], "a"), keys(&[1], "a"), true),
        (keys(&[1, 2], "a"), keys(&[2, 1], "a"), true),
        (keys(&[2, 1], "a"), keys(&[1], "a"), false),
        (keys(&[1], "a"), keys(&[2, 1], "a"), false),
        (keys(&[1], "a"), keys(&[1], "b"), false),
    ] {
        assert_eq!(transfer(&client, &owner, &Message::Heartbeat).await.is_ok(), expected);
    }
}

#[tokio::test]
async fn header_bytes_are_preserved_and_line_breaks_are_rejected() {
    let keys = keys(&[1], "a");
    let trailers = |value: &[u8]| {
        let mut list = HeaderList::default();
        list.add("X-Name", value);
        Message::End(list)
    };
    for message in [trailers(b"caf\xe9 \"\\\xff"), Message::Data(vec![0; 70_000].into())] {
        assert_eq!(transfer(&keys, &keys, &message).await.unwrap(), message);
    }
    assert!(transfer(&keys, &keys, &trailers(b"a\r\nb: c")).await.is_err());
}

#[test]
fn losing_a_node_moves_only_its_own_urls() {
    let address = ([127, 0, 0, 1], 1).into();
    let node = |id| CacheNode { id: NodeId(id), address, is_local: false, is_suspect: false };
    let (all, rest) = (Owners([1, 2, 3].map(node).into()), Owners([2, 1].map(node).into()));
    let mut moved = 0;
    for url in (0..3000).map(|index| format!("/{index} a")) {
        let (before, after) = (all.owner_of(&url).unwrap().id, rest.owner_of(&url).unwrap().id);
        assert!(before == after || before == NodeId(3));
        moved += u32::from(before != after);
    }
    assert!((900..1100).contains(&moved), "{moved}");
}
