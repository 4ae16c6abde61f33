//! Record encoding with bincode, which only this module uses. Every decode is bounded, so that a
//! forged length cannot cause a large allocation.
//!
//! A struct is encoded as its fields in order, without names. A later version may therefore append
//! fields to a record's struct. Earlier versions ignore them, and the later version marks them
//! `#[serde(default)]` because older peers omit them.

pub(super) mod always_some;
mod fields;

use serde::Serialize;
use serde::de::DeserializeOwned;

/// Maximum memory used to decode one record, in bytes. Integers are shorter on the wire than in
/// memory, so a full datagram of rows expands to about 4 KiB.
const MAX_DECODE_MEMORY: usize = 16 << 10;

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
    fields::decode(bytes, bincode::config::standard().with_limit::<MAX_DECODE_MEMORY>())
        .map_err(|_| Undecodable)
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    #[test]
    fn rejects_forged_length_before_allocating() {
        // A byte string that claims 2^62 bytes.
        let forged = [&[253u8][..], &(1u64 << 62).to_le_bytes(), &[0; 16]].concat();
        assert_eq!(decode::<Vec<u64>>(&forged), Err(Undecodable));
        assert_eq!(decode::<String>(&forged), Err(Undecodable));
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct OldVersion {
        name: String,
        rows: Vec<(u64, bool)>,
    }

    /// The same record, two versions later.
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct NewVersion {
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
    struct Wrapper<T> {
        nonce: u64,
        inner: T,
    }

    fn old_version() -> OldVersion {
        OldVersion { name: "n1".to_owned(), rows: vec![(300, true)] }
    }

    fn new_version(zone: Option<&str>, weight: u64) -> NewVersion {
        let OldVersion { name, rows } = old_version();
        NewVersion { name, rows, zone: zone.map(str::to_owned), weight }
    }

    fn encoded<T: Serialize>(value: &T) -> Vec<u8> {
        let mut bytes = Vec::new();
        encode(value, &mut bytes);
        bytes
    }

    #[test]
    fn old_version_ignores_appended_fields() {
        assert_eq!(decode(&encoded(&new_version(Some("a"), 9))), Ok(old_version()));
        let wrapper = Wrapper { nonce: 5, inner: new_version(Some("a"), 9) };
        assert_eq!(decode(&encoded(&wrapper)), Ok(Wrapper { nonce: 5, inner: old_version() }));
    }

    #[test]
    fn new_version_uses_defaults_for_missing_fields() {
        assert_eq!(decode(&encoded(&old_version())), Ok(new_version(None, 7)));
        let wrapper = Wrapper { nonce: 5, inner: old_version() };
        assert_eq!(
            decode(&encoded(&wrapper)),
            Ok(Wrapper { nonce: 5, inner: new_version(None, 7) })
        );
    }

    #[test]
    fn rejects_truncated_field_and_missing_required_field() {
        let (complete, old_length) =
            (encoded(&new_version(Some("abc"), 300)), encoded(&old_version()).len());
        // Truncation is valid only at a field boundary.
        let field_boundaries = [old_length, old_length + 5];
        for length in 0..complete.len() {
            assert_eq!(
                decode::<NewVersion>(&complete[..length]).is_ok(),
                field_boundaries.contains(&length),
                "{length}"
            );
        }
    }
}
