//! Datagram encryption: AES-256-GCM with a key that is unique to one boot of one node.
//!
//! The key is HKDF-SHA256(cluster key, purpose ‖ node id ‖ boot id ‖ label). The sender's sequence
//! number can therefore serve as the nonce: the boot ID is random for every start, and each number
//! is used once. The associated data consists of the header, the recipient's node ID (0 for any
//! node) and the cluster label, so no other node accepts a datagram addressed to one node.

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::hkdf::Prk;

use super::head::{ANSWER, ANYONE, HEAD, Head};
use super::{Kind, OVERHEAD};
use crate::base::{Actor, NodeId};
use crate::cluster::transport::keyring::{Key, KeyId};

/// HKDF purpose string. It makes these keys independent of keys derived for other purposes.
const DATAGRAMS: &[u8] = b"tidegate datagram 1";
/// The largest sequence number that fits the header.
const LAST: u64 = (1 << 48) - 1;

/// Encrypts or decrypts the datagrams sent by one boot.
#[derive(Debug)]
pub struct Seal {
    id: KeyId,
    sender: Actor,
    label: Box<[u8]>,
    key: LessSafeKey,
}

/// The inputs to encryption other than the content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AssociatedData {
    /// Kind of its payload.
    pub kind: Kind,
    /// The recipient, or `None` for any node at the destination address.
    pub to: Option<NodeId>,
    /// The sender's sequence number. It must never be reused.
    pub counter: u64,
    /// The recipient's challenge nonce, if the datagram echoes it.
    pub answer: Option<u64>,
}

impl Seal {
    /// Derives the cipher for `sender` in the cluster named `label`. `root` must be the HKDF root
    /// of the cluster key `key`.
    pub fn new(key: &Key, root: &Prk, label: &str, sender: Actor) -> Self {
        let node = sender.node.0.to_be_bytes();
        let boot = sender.boot.bits().to_be_bytes();
        let info = [DATAGRAMS, &node, &boot, label.as_bytes()];
        Seal { id: key.id, sender, label: label.as_bytes().into(), key: derive(root, &info) }
    }

    /// Returns the ID of the cluster key from which the cipher is derived.
    pub fn id(&self) -> KeyId {
        self.id
    }

    /// Builds an encrypted datagram. Returns `None` once the 2^48 sequence numbers are exhausted,
    /// which takes about 900 years at 10,000 datagrams per second.
    pub fn datagram(&self, data: AssociatedData, content: &[u8]) -> Option<Vec<u8>> {
        if data.counter > LAST {
            return None;
        }
        let flags = if data.to.is_none() { ANYONE } else { 0 };
        let flags = flags | if data.answer.is_some() { ANSWER } else { 0 };
        let head = Head {
            key: self.id.get(),
            kind: data.kind as u8,
            flags,
            sender: self.sender,
            counter: data.counter,
        };
        let answer = data.answer.map(u64::to_be_bytes);
        let answer = answer.as_ref().map_or(&[][..], |nonce| &nonce[..]);
        let mut bytes = Vec::with_capacity(OVERHEAD + answer.len() + content.len());
        head.put(&mut bytes);
        let aad = self.aad(&bytes, data.to);
        bytes.extend_from_slice(answer);
        bytes.extend_from_slice(content);
        let sealed = &mut bytes[HEAD..];
        let nonce = nonce(data.counter);
        let tag = self.key.seal_in_place_separate_tag(nonce, Aad::from(aad), sealed).ok()?;
        bytes.extend_from_slice(tag.as_ref());
        Some(bytes)
    }

    /// Decrypts a datagram with header `head` that node `own` received. Returns `None` if
    /// authentication fails.
    pub fn open(&self, head: &Head, own: NodeId, bytes: &[u8]) -> Option<Vec<u8>> {
        let to = if head.anyone() { None } else { Some(own) };
        let (clear, sealed) = bytes.split_at_checked(HEAD)?;
        let aad = self.aad(clear, to);
        let mut content = sealed.to_vec();
        let opened = self.key.open_in_place(nonce(head.counter), Aad::from(aad), &mut content);
        let length = opened.ok()?.len();
        content.truncate(length);
        Some(content)
    }

    fn aad(&self, head: &[u8], to: Option<NodeId>) -> Vec<u8> {
        // Node ID 0 is never assigned and means any recipient. The variable-length label comes
        // last, so the encoding is unambiguous.
        let to = to.map_or(0, |node| node.0).to_be_bytes();
        [head, &to, &self.label].concat()
    }
}

/// Derives an AES-256 key from `root` and `info`.
pub(crate) fn derive(root: &Prk, info: &[&[u8]]) -> LessSafeKey {
    let key = root.expand(info, &AES_256_GCM).expect("HKDF gives up to 8160 bytes");
    LessSafeKey::new(UnboundKey::from(key))
}

/// Builds the AES-GCM nonce for a sequence number.
pub(crate) fn nonce(counter: u64) -> Nonce {
    let mut bytes = [0; NONCE_LEN];
    bytes[NONCE_LEN - 8..].copy_from_slice(&counter.to_be_bytes());
    Nonce::assume_unique_for_key(bytes)
}
