//! Request IDs, which correlate the access log, backend logs and error pages.

use std::fmt;

use rand::Rng;

use super::field_name::Role;
use super::message::Field;

/// Maximum length in bytes of an ID accepted from a peer. The ID appears in every log line.
pub const MAX_LENGTH: usize = 128;

/// 128 random bits as 32 hex digits, as in nginx. Also usable as a trace ID.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct RequestId([u8; 32]);

/// The hex digits of each byte. This is a table because every request needs 16 lookups.
static HEX_PAIRS: [[u8; 2]; 256] = {
    let (digits, mut pairs, mut byte) = (b"0123456789abcdef", [[0; 2]; 256], 0);
    while byte < 256 {
        pairs[byte] = [digits[byte >> 4], digits[byte & 15]];
        byte += 1;
    }
    pairs
};

impl RequestId {
    /// Generates an ID from `rng`.
    pub fn new(rng: &mut impl Rng) -> Self {
        let mut digits = [0; 32];
        for half in digits.chunks_exact_mut(16) {
            let bytes = rng.next_u64().to_be_bytes();
            for (pair, byte) in half.chunks_exact_mut(2).zip(bytes) {
                pair.copy_from_slice(&HEX_PAIRS[usize::from(byte)]);
            }
        }
        Self(digits)
    }

    /// The ID as text.
    pub fn as_str(&self) -> &str {
        // The digits are always ASCII.
        std::str::from_utf8(&self.0).unwrap_or_default()
    }
}

impl fmt::Debug for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The ID that the peer supplied, if it is acceptable: up to [`MAX_LENGTH`] letters, digits and
/// punctuation characters that are safe in logs, headers and pages.
///
/// Call this only for trusted peers. Other clients could hide in the logs by reusing an ID.
pub fn from_header<'b>(fields: &[Field<'b>]) -> Option<&'b str> {
    let field = fields.iter().find(|field| Role::of(field.name) == Role::RequestId)?;
    let is_allowed = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_.:/+=@~".contains(byte);
    let is_valid =
        (1..=MAX_LENGTH).contains(&field.value.len()) && field.value.iter().all(is_allowed);
    if is_valid { std::str::from_utf8(field.value).ok() } else { None }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use super::*;

    #[test]
    fn id_is_32_hex_digits_determined_by_seed() {
        let (mut one, mut other) = (StdRng::seed_from_u64(7), StdRng::seed_from_u64(7));
        let id = RequestId::new(&mut one);
        assert_eq!(id.as_str().len(), 32);
        assert!(id.as_str().bytes().all(|digit| b"0123456789abcdef".contains(&digit)));
        let bits = (u128::from(other.next_u64()) << 64) | u128::from(other.next_u64());
        assert_eq!(id.as_str(), format!("{bits:032x}"));
        assert_ne!(id, RequestId::new(&mut one));
    }

    #[test]
    fn accepts_only_short_and_safe_incoming_id() {
        let is_accepted =
            |value: &[u8]| from_header(&[Field { name: "x-request-id", value }]).is_some();
        assert!(is_accepted(b"fceb3265-4be8-45f0-b410-e4b5ccc39dd4"));
        assert!(is_accepted(b"Root=1-67891233-abcdef012345678912345678"));
        assert!(is_accepted(&[b'a'; MAX_LENGTH]));
        assert!(!is_accepted(&[b'a'; MAX_LENGTH + 1]));
        for value in ["", "a b", "a\"", "<b>", "a,b", "a;b", "ä", "%0a"] {
            assert!(!is_accepted(value.as_bytes()), "{value}");
        }
        assert_eq!(from_header(&[Field { name: "X-Request", value: b"a" }]), None);
    }
}
