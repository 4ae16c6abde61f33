//! The unencrypted header of every datagram.

use super::{MAX_DATAGRAM, OVERHEAD, Reason, VERSION};
use crate::base::{Actor, BootId, NodeId};

/// Header size in bytes.
pub const HEAD: usize = 24;
/// Flag: the recipient's node id was not known to the sender.
pub const ANYONE: u8 = 1;
/// Flag: the content starts with the recipient's challenge nonce.
pub const ANSWER: u8 = 2;

/// A datagram header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Head {
    /// ID of the cluster key that encrypts the datagram, or 0 for plaintext.
    pub key: u8,
    /// The payload kind, as encoded on the wire.
    pub kind: u8,
    /// [`ANYONE`] and [`ANSWER`].
    pub flags: u8,
    /// The sender. It cannot be trusted until the tag is verified.
    pub sender: Actor,
    /// The sender's 48-bit sequence number.
    pub counter: u64,
}

impl Head {
    /// Appends the header to a datagram.
    pub fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&[VERSION, self.key, self.kind, self.flags]);
        out.extend_from_slice(&self.sender.node.0.to_be_bytes());
        out.extend_from_slice(&self.sender.boot.bits().to_be_bytes()[2..]);
        out.extend_from_slice(&self.counter.to_be_bytes()[2..]);
    }

    /// Decodes the header of a datagram.
    ///
    /// # Errors
    /// The datagram's length or version is not valid.
    pub fn read(bytes: &[u8]) -> Result<Head, Reason> {
        if bytes.len() < OVERHEAD {
            return Err(Reason::TooShort);
        }
        if bytes.len() > MAX_DATAGRAM {
            return Err(Reason::TooLong);
        }
        if bytes[0] != VERSION {
            return Err(Reason::BadVersion);
        }
        Ok(Head {
            key: bytes[1],
            kind: bytes[2],
            flags: bytes[3],
            sender: Actor {
                node: NodeId(be(&bytes[4..12])),
                boot: BootId::new(be(&bytes[12..18])),
            },
            counter: be(&bytes[18..24]),
        })
    }

    /// Whether the sender did not know the recipient's node id.
    pub fn anyone(&self) -> bool {
        self.flags & ANYONE != 0
    }

    /// Whether the content starts with an echoed challenge nonce.
    pub fn answers(&self) -> bool {
        self.flags & ANSWER != 0
    }
}

/// Decodes a big-endian integer of up to 8 bytes.
pub(super) fn be(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
}
