//! Replies from the kernel's netlink socket.

use tidegate_net::netlink::message::{decode, decode_sockets};

/// Decodes a datagram. Truncating it must only remove replies from the end.
pub fn fuzz(bytes: &[u8]) {
    for decode in [decode, decode_sockets] {
        let replies = decode(bytes, 1);
        assert!(replies.len() <= bytes.len() / 16);
        assert!(replies.starts_with(&decode(&bytes[..bytes.len() / 2], 1)));
    }
}
