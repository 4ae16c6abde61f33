//! Request IDs, which correlate the access log, backend logs and error pages.

use std::fmt;

use rand::Rng;

use crate::message::Field;
use crate::message::field_name::Role;

/// Maximum length in bytes of an ID accepted from a peer. The ID appears in every log line.
pub const MAX_LENGTH: usize = 128;

/// 128 random bits as 32 hex digits, as in nginx. Also usable as a trace ID.
#[derive(Clone, Copy, PartialEq, Eq)]
// UTF-8 validation checks aligned text a word at a time.
#[repr(align(8))]
pub struct RequestId([u8; 32]);

impl RequestId {
    /// Generates an ID from `rng`.
    pub fn new(rng: &mut impl Rng) -> Self {
        let mut digits = [0; 32];
        for half in digits.chunks_exact_mut(16) {
            let bits = rng.next_u64();
            half[..8].copy_from_slice(&hex_digits((bits >> 32) as u32));
            half[8..].copy_from_slice(&hex_digits(bits as u32));
        }
        Self(digits)
    }

    /// The ID as text.
    #[inline]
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

/// Formats `number` as eight lowercase hex digits. They are computed together in one word, which
/// avoids the cache misses of a lookup table.
#[inline]
pub(super) fn hex_digits(number: u32) -> [u8; 8] {
    const ONES: u64 = u64::from_ne_bytes([1; 8]);
    // Move each group of four bits into a byte of its own.
    let mut values = u64::from(number);
    values = (values | values << 16) & 0x0000_ffff_0000_ffff;
    values = (values | values << 8) & 0x00ff_00ff_00ff_00ff;
    values = (values | values << 4) & 0x0f0f_0f0f_0f0f_0f0f;
    // Adding 6 carries into the fifth bit for values from 10.
    let letters = ((values + 6 * ONES) >> 4) & ONES;
    (values + ONES * u64::from(b'0') + letters * u64::from(b'a' - b'0' - 10)).to_be_bytes()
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

    #[test]
    fn hex_digits_match_the_formatter() {
        for number in (0..32).flat_map(|shift| (0..256_u32).map(move |byte| byte << shift)) {
            assert_eq!(hex_digits(number), format!("{number:08x}").as_bytes());
        }
    }
}
