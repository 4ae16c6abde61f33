//! The handshake by which a connection of HTTP/1.1 becomes a WebSocket (RFC 6455, section 4). Streams
//! of HTTP/2 have none (RFC 8441), so this proxy makes it for them.

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use base64ct::{Base64, Encoding as _};

/// The protocol that a request offers to go over to.
pub const PROTOCOL: &str = "websocket";
const GUID: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";

/// A handshake of our own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Handshake {
    /// `Sec-WebSocket-Key` of the request.
    pub key: String,
    /// `Sec-WebSocket-Accept` of an answer that was made for it.
    pub accept: String,
}

impl Handshake {
    /// With a key of these bytes, which are to be random.
    pub fn new(random: [u8; 16]) -> Self {
        let key = Base64::encode_string(&random);
        Handshake { accept: accept(key.as_bytes()), key }
    }
}

/// `Sec-WebSocket-Accept` for a key.
pub fn accept(key: &[u8]) -> String {
    let hash = digest(&SHA1_FOR_LEGACY_USE_ONLY, &[key, GUID.as_bytes()].concat());
    Base64::encode_string(hash.as_ref())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_answer_is_that_of_the_example_in_the_standard() {
        let handshake = Handshake::new(*b"the sample nonce");
        assert_eq!(handshake.key, "dGhlIHNhbXBsZSBub25jZQ==");
        assert_eq!(handshake.accept, "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
    }
}
