//! The stored form of a key.

use std::fmt;
use std::ops::RangeInclusive;

use aws_lc_rs::digest::{Digest, SHA256, digest};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::common::hex;

/// The start of a generated API key.
pub const KEY_PREFIX: &str = "tg_";
pub(super) const HASH_DIGITS: usize = 64;

/// The value of each byte as a hexadecimal digit. A branch between numerals and letters would be
/// mispredicted for about a third of all digits.
static DIGIT_VALUES: [Option<u32>; 256] = {
    let (mut values, mut byte) = ([None; 256], 0);
    while byte < 256 {
        values[byte] = (byte as u8 as char).to_digit(16);
        byte += 1;
    }
    values
};

/// The SHA-256 hash of a key. Words compare faster than bytes when a large file is sorted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyHash([u64; 4]);

/// The first 48 bits of a hash, which identify a key in commands and logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyId(u64);

/// Generates a key or a token. `prefix` lets secret scanners recognize it, and keeps it from passing
/// for a hash.
pub fn generate_secret(prefix: &str) -> String {
    format!("{prefix}{}", hex(&rand::random::<[u8; 24]>()))
}

impl KeyHash {
    /// The lowest hash.
    pub const MIN: KeyHash = KeyHash([0; 4]);

    /// Hashes `key`.
    pub fn of(key: &[u8]) -> Self {
        Self::from_digest(&digest(&SHA256, key))
    }

    pub(super) fn from_digest(digest: &Digest) -> Self {
        let (words, _) = digest.as_ref().as_chunks::<8>();
        KeyHash(std::array::from_fn(|index| u64::from_be_bytes(words[index])))
    }

    /// The first 12 hexadecimal digits, which identify the key in commands.
    pub fn id(&self) -> String {
        KeyId::from(*self).to_string()
    }

    /// The first 64 bits, for checksums.
    pub(super) fn first_word(&self) -> u64 {
        self.0[0]
    }

    /// Divides all hashes into `count` equal ranges, and returns the index of this hash's range.
    pub(super) fn bucket(&self, count: usize) -> usize {
        (((self.0[0] >> 32) * count as u64) >> 32) as usize
    }

    /// Parses hexadecimal digits. Databases export a binary column with a prefix.
    pub fn parse(text: &str) -> Option<Self> {
        let digits = text.strip_prefix("\\x").or(text.strip_prefix("0x")).unwrap_or(text);
        if digits.len() != HASH_DIGITS {
            return None;
        }
        let mut words = [0_u64; 4];
        for (word, chunk) in words.iter_mut().zip(digits.as_bytes().chunks(16)) {
            for digit in chunk {
                *word = (*word << 4) | u64::from(DIGIT_VALUES[usize::from(*digit)]?);
            }
        }
        Some(KeyHash(words))
    }
}

impl fmt::Display for KeyHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|word| write!(f, "{word:016x}"))
    }
}

impl Serialize for KeyHash {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for KeyHash {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        KeyHash::parse(&String::deserialize(deserializer)?)
            .ok_or_else(|| serde::de::Error::custom("invalid hash"))
    }
}

impl KeyId {
    /// Parses 12 hexadecimal digits.
    pub fn parse(text: &str) -> Option<Self> {
        if text.len() != 12 || text.starts_with('+') {
            return None;
        }
        u64::from_str_radix(text, 16).ok().map(KeyId)
    }

    /// All hashes that have this ID.
    pub fn hashes(self) -> RangeInclusive<KeyHash> {
        let first = self.0 << 16;
        KeyHash([first, 0, 0, 0])..=KeyHash([first | 0xffff, u64::MAX, u64::MAX, u64::MAX])
    }
}

impl From<KeyHash> for KeyId {
    fn from(hash: KeyHash) -> Self {
        KeyId(hash.0[0] >> 16)
    }
}

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:012x}", self.0)
    }
}
