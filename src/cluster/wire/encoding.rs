//! Record encoding with bincode, which only this module uses. Every decode is bounded, so that a
//! forged length cannot cause a large allocation.
//!
//! A struct is encoded as its fields in order, without names. A later version may therefore append
//! fields to a record's struct. Earlier versions ignore them, and the later version marks them
//! `#[serde(default)]` because older peers omit them.

mod fields;

use serde::Serialize;
use serde::de::DeserializeOwned;

/// Maximum memory used to decode one record, in bytes. Integers are shorter on the wire than in
/// memory, so a full datagram of rows expands to about 4 KiB.
const MOST: usize = 16 << 10;

/// The bytes are not a valid encoding of the expected type.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed message")]
pub struct Undecodable;

/// Appends `value` to `out`.
pub fn encode<T: Serialize>(value: &T, out: &mut Vec<u8>) {
    // Encoding these plain types into memory cannot fail. If it did, the peer would drop the
    // record.
    let config = bincode::config::standard();
    let _ = bincode::serde::encode_into_std_write(value, out, config);
}

/// Decodes the value at the start of `bytes`. Trailing bytes, which a later version may append, are
/// ignored.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Undecodable> {
    fields::decode(bytes, bincode::config::standard().with_limit::<MOST>()).map_err(|_| Undecodable)
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    #[test]
    fn a_forged_length_is_refused_before_memory_is_allocated() {
        // A byte string that claims 2^62 bytes.
        let forged = [&[253u8][..], &(1u64 << 62).to_le_bytes(), &[0; 16]].concat();
        assert_eq!(decode::<Vec<u64>>(&forged), Err(Undecodable));
        assert_eq!(decode::<String>(&forged), Err(Undecodable));
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Early {
        name: String,
        rows: Vec<(u64, bool)>,
    }

    /// The same record, two versions later.
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Late {
        name: String,
        rows: Vec<(u64, bool)>,
        #[serde(default)]
        zone: Option<String>,
        #[serde(default = "seven")]
        weight: u64,
    }

    fn seven() -> u64 {
        7
    }

    /// A record whose last field is another record.
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Around<T> {
        nonce: u64,
        inner: T,
    }

    fn early() -> Early {
        Early { name: "n1".to_owned(), rows: vec![(300, true)] }
    }

    fn late(zone: Option<&str>, weight: u64) -> Late {
        let Early { name, rows } = early();
        Late { name, rows, zone: zone.map(str::to_owned), weight }
    }

    fn bytes<T: Serialize>(value: &T) -> Vec<u8> {
        let mut bytes = Vec::new();
        encode(value, &mut bytes);
        bytes
    }

    #[test]
    fn an_earlier_version_leaves_appended_fields_alone() {
        assert_eq!(decode(&bytes(&late(Some("a"), 9))), Ok(early()));
        let around = Around { nonce: 5, inner: late(Some("a"), 9) };
        assert_eq!(decode(&bytes(&around)), Ok(Around { nonce: 5, inner: early() }));
    }

    #[test]
    fn a_later_version_has_its_defaults_for_fields_that_are_missing() {
        assert_eq!(decode(&bytes(&early())), Ok(late(None, 7)));
        let around = Around { nonce: 5, inner: early() };
        assert_eq!(decode(&bytes(&around)), Ok(Around { nonce: 5, inner: late(None, 7) }));
    }

    #[test]
    fn a_field_that_is_cut_short_or_has_no_default_is_not_taken_for_missing() {
        let (whole, part) = (bytes(&late(Some("abc"), 300)), bytes(&early()).len());
        // Truncation is valid only at a field boundary.
        let ends = [part, part + 5];
        for length in 0..whole.len() {
            assert_eq!(
                decode::<Late>(&whole[..length]).is_ok(),
                ends.contains(&length),
                "{length}"
            );
        }
    }
}
