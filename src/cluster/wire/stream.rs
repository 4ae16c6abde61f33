//! The TCP record stream that two nodes use for push/pull.
//!
//! ```text
//!   caller ── hello ──▶ called     | head 24 | nonce 16 |
//!   caller ◀── hello ── called     the same, of the called
//!   frames, both ways              | length 2 | more 1, records … | tag 16 |
//! ```
//!
//! The header is the same as in a datagram. Each direction has its own AES-256-GCM key,
//! HKDF-SHA256(cluster key, purpose ‖ direction ‖ both hellos ‖ label), and numbers its frames from
//! zero. A frame therefore cannot be replayed in the same stream, in another stream or to another
//! node. The first frame proves that the peer has the key and is running now. `more` is 0 in the
//! last frame of a turn, so that truncation can be detected.
//!
//! In plaintext the tag is the label's hash and a checksum, as in datagrams.

use aws_lc_rs::aead::{Aad, LessSafeKey};
use aws_lc_rs::hkdf::Prk;

use super::head::{HEAD, Head};
use super::plain::{checksum, hash_of_label};
use super::seal::{derive, nonce};
use super::{Kind, Reason, TAG};
use crate::base::Actor;

/// HKDF purpose string for stream keys.
const STREAMS: &[u8] = b"tidegate stream 1";
const NONCE: usize = 16;
const LENGTH: usize = 2;
/// Size of a hello in bytes.
pub const HELLO: usize = HEAD + NONCE;
/// Per-frame overhead in bytes.
pub const FRAME: usize = LENGTH + 1 + TAG;
/// Maximum size of the records in one frame, in bytes.
pub const MOST_RECORDS: usize = 16 << 10;
const MOST_FRAME: usize = 1 + MOST_RECORDS + TAG;

/// The first message of each end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamHello {
    /// ID of the cluster key that encrypts the stream, or 0 for plaintext.
    pub key: u8,
    /// The claimed sender. Its first frame authenticates it.
    pub actor: Actor,
    /// A random value, new for every stream.
    pub nonce: [u8; NONCE],
}

impl StreamHello {
    /// Encodes the hello.
    pub fn bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(HELLO);
        let kind = Kind::PushPull as u8;
        Head { key: self.key, kind, flags: 0, sender: self.actor, counter: 0 }.put(&mut bytes);
        bytes.extend_from_slice(&self.nonce);
        bytes
    }

    /// Decodes the hello at the start of `bytes`. Returns `None` if it is incomplete.
    ///
    /// # Errors
    /// The hello is invalid.
    pub fn read(bytes: &[u8]) -> Result<Option<StreamHello>, Reason> {
        // Reject a wrong version without waiting for the rest of the hello.
        if bytes.first().is_some_and(|version| *version != super::VERSION) {
            return Err(Reason::BadVersion);
        }
        let Some(hello) = bytes.first_chunk::<HELLO>() else { return Ok(None) };
        let head = Head::read(hello)?;
        if head.kind != Kind::PushPull as u8 {
            return Err(Reason::UnknownType);
        }
        let mut nonce = [0; NONCE];
        nonce.copy_from_slice(&hello[HEAD..]);
        Ok(Some(StreamHello { key: head.key, actor: head.sender, nonce }))
    }
}

/// One direction of a stream.
#[derive(Debug)]
pub struct StreamHalf {
    tag: TagKey,
    frames: u64,
}

/// The key or salt used to compute frame tags.
#[derive(Debug)]
enum TagKey {
    Sealed(LessSafeKey),
    Plain { label: u64, salt: u64 },
}

/// Returns the initiator's half and the responder's half. `root` is the HKDF root of the key named
/// in the hellos, or `None` for plaintext.
pub fn stream_halves(
    root: Option<&Prk>,
    label: &str,
    caller: &StreamHello,
    called: &StreamHello,
) -> [StreamHalf; 2] {
    let (one, other) = (caller.bytes(), called.bytes());
    let half = |direction: u8| {
        let tag = match root {
            Some(root) => {
                let info = [STREAMS, &[direction], &one, &other, label.as_bytes()];
                TagKey::Sealed(derive(root, &info))
            }
            None => {
                let label = hash_of_label(label);
                let both = [&[direction], &one[..], &other].concat();
                TagKey::Plain { label, salt: checksum(label, 0, &both) }
            }
        };
        StreamHalf { tag, frames: 0 }
    };
    [half(0), half(1)]
}

/// The content of a frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    /// Whether more frames follow in this turn.
    pub more: bool,
    /// The encoded records.
    pub records: Vec<u8>,
}

impl StreamHalf {
    /// Appends a frame of `records`, at most [`MOST_RECORDS`] bytes, to `out`.
    pub fn put(&mut self, more: bool, records: &[u8], out: &mut Vec<u8>) {
        debug_assert!(records.len() <= MOST_RECORDS);
        let number = self.frames;
        self.frames += 1;
        let length = 1 + records.len() + TAG;
        out.extend_from_slice(&(length as u16).to_be_bytes());
        let begin = out.len();
        out.push(u8::from(more));
        out.extend_from_slice(records);
        match &self.tag {
            TagKey::Sealed(key) => {
                let content = &mut out[begin..];
                let sealed = key.seal_in_place_separate_tag(nonce(number), Aad::empty(), content);
                // Encrypting a few KiB cannot fail. If it did, the peer would drop the stream.
                out.extend_from_slice(sealed.as_ref().map_or(&[0; TAG], |tag| tag.as_ref()));
            }
            TagKey::Plain { label, salt } => {
                let sum = checksum(*salt, number, &out[begin..]);
                out.extend_from_slice(&label.to_be_bytes());
                out.extend_from_slice(&sum.to_be_bytes());
            }
        }
    }

    /// Decodes the frame at the start of `bytes` and returns it with its encoded size. Returns
    /// `None` if the frame is incomplete.
    ///
    /// # Errors
    /// The frame's length or tag is invalid.
    pub fn take(&mut self, bytes: &[u8]) -> Result<Option<(Frame, usize)>, Reason> {
        let Some((length, rest)) = bytes.split_first_chunk::<LENGTH>() else { return Ok(None) };
        let length = usize::from(u16::from_be_bytes(*length));
        if length <= TAG {
            return Err(Reason::TooShort);
        }
        if length > MOST_FRAME {
            return Err(Reason::TooLong);
        }
        let Some(frame) = rest.get(..length) else { return Ok(None) };
        let mut content = self.open(frame)?;
        self.frames += 1;
        let more = match content.first() {
            Some(0) => false,
            Some(1) => true,
            _ => return Err(Reason::Undecodable),
        };
        content.remove(0);
        Ok(Some((Frame { more, records: content }, LENGTH + length)))
    }

    fn open(&self, frame: &[u8]) -> Result<Vec<u8>, Reason> {
        let (content, tag) = frame.split_at(frame.len() - TAG);
        match &self.tag {
            TagKey::Sealed(key) => {
                let mut content = frame.to_vec();
                let opened = key.open_in_place(nonce(self.frames), Aad::empty(), &mut content);
                let length = opened.map_err(|_| Reason::BadSeal)?.len();
                content.truncate(length);
                Ok(content)
            }
            TagKey::Plain { label, salt } => {
                if tag[..8] != label.to_be_bytes() {
                    return Err(Reason::BadLabel);
                }
                if tag[8..] != checksum(*salt, self.frames, content).to_be_bytes() {
                    return Err(Reason::BadChecksum);
                }
                Ok(content.to_vec())
            }
        }
    }
}

#[cfg(test)]
mod tests;
