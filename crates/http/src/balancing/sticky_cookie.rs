//! Encodes the backend of a sticky session in a cookie.
//!
//! ```text
//!   with keys     | key ID 1        | nonce 12 | placement 17, encrypted | tag 16 |
//!   without       | 0               | placement 17 |                               in base64url
//! ```
//!
//! The keys are derived from the cluster keys for this purpose only, so every node accepts cookies
//! from the others. Encryption prevents a client from choosing or identifying a backend. Without
//! keys the placement is readable, but its hashes are meaningful only among the route's backends.
//!
//! While a cluster gets its first key, some nodes can read only plaintext. Nodes with the key
//! therefore write plaintext until `accept_plaintext_until`, and read it for another hour.
//!
//! AES-256-GCM-SIV is used because all nodes generate random nonces. A nonce collision reveals only
//! whether two placements are equal.

use std::fmt;
use std::num::NonZeroU8;

use arc_swap::ArcSwap;
use aws_lc_rs::aead::{AES_256_GCM_SIV, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::hkdf::Prk;
use base64ct::{Base64UrlUnpadded, Encoding as _};
use tidegate_base::common::id::stable_hash;

/// The HKDF label for deriving a cookie key from a cluster key.
const HKDF_LABEL: &[u8] = b"tidegate sticky cookie 1";
const PLACEMENT_LEN: usize = 17;
const TAG_LEN: usize = 16;
const PLAINTEXT_COOKIE_LEN: usize = 1 + PLACEMENT_LEN;
const ENCRYPTED_COOKIE_LEN: usize = 1 + NONCE_LEN + PLACEMENT_LEN + TAG_LEN;
/// How long plaintext cookies stay valid after nodes have stopped writing them, so that active
/// clients get an encrypted cookie for the same backend.
const PLAINTEXT_GRACE_SECS: u64 = 3600;

/// A random nonce, generated for each cookie.
pub type CookieNonce = [u8; NONCE_LEN];

/// The backend that a client is pinned to. The hashes are the same on every node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Placement {
    /// Hash of the backend's address.
    pub address: u64,
    /// Hash of the backend's configured name.
    pub name: u32,
    /// The index of the backend's group in the route.
    pub group: u8,
    /// When the cookie was issued, in Unix seconds.
    pub issued_at: u32,
}

impl Placement {
    fn to_bytes(self) -> [u8; PLACEMENT_LEN] {
        let mut bytes = [0; PLACEMENT_LEN];
        bytes[..8].copy_from_slice(&self.address.to_be_bytes());
        bytes[8..12].copy_from_slice(&self.name.to_be_bytes());
        bytes[12] = self.group;
        bytes[13..].copy_from_slice(&self.issued_at.to_be_bytes());
        bytes
    }

    fn from_bytes(bytes: &[u8]) -> Option<Placement> {
        let (address, rest) = bytes.split_first_chunk()?;
        let (name, rest) = rest.split_first_chunk()?;
        let ([group], issued_at) = rest.split_first_chunk()?;
        Some(Placement {
            address: u64::from_be_bytes(*address),
            name: u32::from_be_bytes(*name),
            group: *group,
            issued_at: u32::from_be_bytes(issued_at.try_into().ok()?),
        })
    }
}

/// The keys of all sticky cookies of a node.
#[derive(Default)]
pub struct CookieKeys {
    /// The same on every node of a cluster.
    salt: u64,
    /// The first key encrypts, and all keys decrypt. If empty, cookies are not encrypted.
    keys: ArcSwap<Vec<CookieKey>>,
    /// Until this time, in Unix seconds, the cluster may have nodes without keys.
    plaintext_until: Option<u64>,
}

struct CookieKey {
    id: NonZeroU8,
    key: LessSafeKey,
}

impl CookieKeys {
    /// Creates an empty key set.
    pub fn new(salt: u64) -> CookieKeys {
        CookieKeys { salt, ..CookieKeys::default() }
    }

    /// Keeps cookies readable for nodes without keys until `until_ms`, in Unix milliseconds.
    #[must_use]
    pub fn with_plaintext_until(self, until_ms: Option<u64>) -> CookieKeys {
        CookieKeys { plaintext_until: until_ms.map(|until_ms| until_ms / 1000), ..self }
    }

    /// Replaces the keys with keys derived from `roots`. The first is the primary encryption key.
    pub fn publish(&self, roots: impl IntoIterator<Item = (NonZeroU8, Prk)>) {
        self.publish_with_retired(roots, &[]);
    }

    /// Like [`CookieKeys::publish`], but also decrypts with the `retired` secrets, which come from
    /// [`CookieKeys::derive_secret`].
    pub fn publish_with_retired(
        &self,
        roots: impl IntoIterator<Item = (NonZeroU8, Prk)>,
        retired: &[(NonZeroU8, [u8; 32])],
    ) {
        let current = roots.into_iter().map(|(id, root)| (id, Self::derive_secret(&root)));
        let keys = current.chain(retired.iter().copied()).map(|(id, secret)| {
            let key = UnboundKey::new(&AES_256_GCM_SIV, &secret).expect("the key has 256 bits");
            CookieKey { id, key: LessSafeKey::new(key) }
        });
        self.keys.store(std::sync::Arc::new(keys.collect()));
    }

    /// Derives the cookie secret from the `root` of a cluster key, which it does not reveal.
    pub fn derive_secret(root: &Prk) -> [u8; 32] {
        let mut secret = [0; 32];
        root.expand(&[HKDF_LABEL], &AES_256_GCM_SIV)
            .and_then(|output| output.fill(&mut secret))
            .expect("HKDF gives up to 8160 bytes");
        secret
    }

    /// A hash that distinguishes the cookies of `owner`, a rule or route, from same-named cookies
    /// of other owners and of other clusters in the same proxy chain.
    pub fn scope(&self, owner: &str) -> u32 {
        stable_hash(self.salt, owner.as_bytes()) as u32
    }

    /// Writes `placement` as the base64 value of the cookie `cookie_name`. The value consists of
    /// the key ID, the nonce, the ciphertext and the tag. Writes nothing if encryption fails. `now`
    /// is in Unix seconds.
    pub fn write(
        &self,
        out: &mut Vec<u8>,
        cookie_name: &[u8],
        placement: Placement,
        nonce: CookieNonce,
        now: u32,
    ) {
        let placement = placement.to_bytes();
        let keys = self.keys.load();
        let primary = if self.has_keyless_nodes(now) { None } else { keys.first() };
        let Some(CookieKey { id, key }) = primary else {
            // Without encryption, the value is a zero byte followed by the plaintext.
            let mut bytes = [0; PLAINTEXT_COOKIE_LEN];
            bytes[1..].copy_from_slice(&placement);
            return write_base64(out, &bytes);
        };
        let mut bytes = [0; ENCRYPTED_COOKIE_LEN];
        let (front, tag_slot) = bytes.split_at_mut(ENCRYPTED_COOKIE_LEN - TAG_LEN);
        front[0] = id.get();
        front[1..=NONCE_LEN].copy_from_slice(&nonce);
        let ciphertext = &mut front[1 + NONCE_LEN..];
        ciphertext.copy_from_slice(&placement);
        let nonce = Nonce::assume_unique_for_key(nonce);
        if let Ok(tag) = key.seal_in_place_separate_tag(nonce, Aad::from(cookie_name), ciphertext) {
            tag_slot.copy_from_slice(tag.as_ref());
            write_base64(out, &bytes);
        }
    }

    /// Decodes the `value` of the cookie `cookie_name`. Returns `None` if it is malformed, or if
    /// encryption is required at `now`, in Unix seconds, and no key encrypted it for that name.
    pub fn read(&self, cookie_name: &[u8], value: &[u8], now: u32) -> Option<Placement> {
        let mut bytes = [0; ENCRYPTED_COOKIE_LEN];
        let length = Base64UrlUnpadded::decode(value, &mut bytes).ok()?.len();
        let keys = self.keys.load();
        let key_id = bytes[0];
        // The key ID 0 marks a plaintext cookie.
        if length == PLAINTEXT_COOKIE_LEN && key_id == 0 {
            let valid_until = self.plaintext_until.map_or(0, |until| until + PLAINTEXT_GRACE_SECS);
            if !keys.is_empty() && u64::from(now) >= valid_until {
                return None;
            }
            return Placement::from_bytes(&bytes[1..PLAINTEXT_COOKIE_LEN]);
        }
        if length != ENCRYPTED_COOKIE_LEN {
            return None;
        }
        let key = keys.iter().find(|key| key.id.get() == key_id)?;
        let (front, ciphertext) = bytes.split_at_mut(1 + NONCE_LEN);
        let nonce = Nonce::try_assume_unique_for_key(&front[1..]).ok()?;
        // Compares the tag in constant time.
        let placement = key.key.open_in_place(nonce, Aad::from(cookie_name), ciphertext).ok()?;
        Placement::from_bytes(placement)
    }

    /// Whether the valid cookie `value` is plaintext, although cookies are encrypted at `now`.
    pub fn needs_encryption(&self, value: &[u8], now: u32) -> bool {
        let is_plaintext =
            value.len() == Base64UrlUnpadded::encoded_len(&[0; PLAINTEXT_COOKIE_LEN]);
        is_plaintext && !self.has_keyless_nodes(now) && !self.keys.load().is_empty()
    }

    fn has_keyless_nodes(&self, now: u32) -> bool {
        self.plaintext_until.is_some_and(|until| u64::from(now) < until)
    }
}

fn write_base64(out: &mut Vec<u8>, bytes: &[u8]) {
    out.extend_from_slice(Base64UrlUnpadded::encode_string(bytes).as_bytes());
}

impl fmt::Debug for CookieKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.keys.load().iter().map(|key| key.id)).finish()
    }
}

#[cfg(test)]
mod tests {
    use aws_lc_rs::hkdf::{HKDF_SHA256, Salt};

    use super::*;

    const NOW: u32 = 1_700_000_000;
    const PLACEMENT: Placement = Placement { address: 1 << 40, name: 7, group: 2, issued_at: NOW };

    /// A key set with one deterministic key for each of `ids`. The first key encrypts.
    fn keys(ids: &[u8]) -> CookieKeys {
        let keys = CookieKeys::new(0);
        let root = |id: &u8| {
            let root = Salt::new(HKDF_SHA256, b"").extract(&[*id; 32]);
            (NonZeroU8::new(*id).unwrap(), root)
        };
        keys.publish(ids.iter().map(root));
        keys
    }

    fn cookie_value(keys: &CookieKeys, nonce: u8) -> Vec<u8> {
        let mut out = Vec::new();
        keys.write(&mut out, b"tg-1", PLACEMENT, [nonce; NONCE_LEN], NOW);
        out
    }

    #[test]
    fn base64_round_trips_and_is_canonical() {
        let decoded = |text: &str| {
            let mut out = [0; 8];
            Base64UrlUnpadded::decode(text, &mut out).ok().map(<[u8]>::to_vec)
        };
        // All but the last are test vectors from RFC 4648, section 10.
        for (bytes, text) in [
            (&b""[..], ""),
            (b"f", "Zg"),
            (b"fo", "Zm8"),
            (b"foo", "Zm9v"),
            (b"foobar", "Zm9vYmFy"),
            (&[0xfb, 0xff, 0xfe], "-__-"),
        ] {
            let mut out = b"=".to_vec();
            write_base64(&mut out, bytes);
            assert_eq!(String::from_utf8(out).unwrap(), format!("={text}"));
            assert_eq!(decoded(text).as_deref(), Some(bytes));
        }
        for text in ["Z", "Zh", "Zm9", "Zg==", "Zm9v ", "+//+", "Zm9vYmFyYmFy"] {
            assert_eq!(decoded(text), None, "{text}");
        }
    }

    /// Each case lists the key IDs of the node that writes the cookie and of the node that reads it.
    /// The writer encrypts with its first key, which the reader must have.
    #[test]
    fn cookie_is_readable_during_key_rotation() {
        for (writer, reader, is_readable) in [
            (&[1][..], &[1][..], true),
            (&[1], &[1, 2], true),
            (&[1], &[2, 1], true),
            (&[2, 1], &[1, 2], true),
            (&[2, 1], &[1], false),
            (&[1], &[2], false),
            (&[], &[], true),
            (&[], &[1], false),
            (&[1], &[], false),
        ] {
            let value = cookie_value(&keys(writer), 5);
            let read = keys(reader).read(b"tg-1", &value, NOW);
            assert_eq!(read, is_readable.then_some(PLACEMENT), "{writer:?} {reader:?}");
        }
    }

    #[test]
    fn plaintext_is_written_until_the_deadline_and_read_for_another_hour() {
        let (plaintext, encrypted) = (cookie_value(&keys(&[]), 5), cookie_value(&keys(&[1]), 5));
        for (deadline, written, is_valid) in [
            (NOW + 1, &plaintext, true),
            (NOW, &encrypted, true),
            (NOW - 3599, &encrypted, true),
            (NOW - 3600, &encrypted, false),
        ] {
            let keys = keys(&[1]).with_plaintext_until(Some(u64::from(deadline) * 1000));
            assert_eq!(&cookie_value(&keys, 5), written, "{deadline}");
            assert_eq!(keys.read(b"tg-1", &plaintext, NOW), is_valid.then_some(PLACEMENT));
            assert_eq!(keys.read(b"tg-1", &encrypted, NOW), Some(PLACEMENT));
            assert_eq!(keys.needs_encryption(&plaintext, NOW), deadline <= NOW);
            assert!(!keys.needs_encryption(&encrypted, NOW));
        }
        assert!(!keys(&[]).needs_encryption(&plaintext, NOW));
    }

    #[test]
    fn encrypted_cookie_is_opaque_and_tamper_proof() {
        let keys = keys(&[9]);
        let (one, other) = (cookie_value(&keys, 1), cookie_value(&keys, 2));
        assert_ne!(one[20..], other[20..], "each nonce gives a different ciphertext");
        assert_eq!(keys.read(b"tg-2", &one, NOW), None, "the value is bound to the cookie name");
        for index in 0..one.len() {
            let mut changed = one.clone();
            changed[index] = if changed[index] == b'A' { b'B' } else { b'A' };
            assert_eq!(keys.read(b"tg-1", &changed, NOW), None, "{index}");
            assert_eq!(keys.read(b"tg-1", &one[..index], NOW), None, "{index}");
        }
        assert_eq!(keys.read(b"tg-1", &[&one[..], b"A"].concat(), NOW), None);
    }

    #[test]
    fn scope_differs_by_owner_and_cluster() {
        let (one, other) = (CookieKeys::new(1), CookieKeys::new(2));
        assert_eq!(one.scope("web/a"), CookieKeys::new(1).scope("web/a"));
        assert_ne!(one.scope("web/a"), one.scope("web/b"));
        assert_ne!(one.scope("web/a"), other.scope("web/a"));
    }
}
