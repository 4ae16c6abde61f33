//! Replies from the kernel's netlink socket.

use tidegate::net::netlink::message::decode;

/// Decodes a datagram. Truncating it must only remove replies from the end.
pub fn fuzz(bytes: &[u8]) {
    let replies = decode(bytes, 1);
    assert!(replies.len() <= bytes.len() / 16);
    assert!(replies.starts_with(&decode(&bytes[..bytes.len() / 2], 1)));
}
