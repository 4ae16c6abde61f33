//! Hexadecimal encoding.

use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};

/// Encodes each byte as two lowercase hexadecimal digits.
pub fn hex(bytes: &[u8]) -> String {
    HEXLOWER.encode(bytes)
}

/// Decodes pairs of hexadecimal digits in either case.
pub fn parse_hex(digits: &str) -> Option<Vec<u8>> {
    HEXLOWER_PERMISSIVE.decode(digits.as_bytes()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_byte_has_two_digits() {
        assert_eq!(hex(&[0, 0x0a, 0xff]), "000aff");
        assert_eq!(hex(&[]), "");
    }

    #[test]
    fn only_pairs_of_digits_are_decoded() {
        assert_eq!(parse_hex("000aFf"), Some(vec![0, 0x0a, 0xff]));
        for invalid in ["0", "+1", "0g", "0a ", "ä"] {
            assert_eq!(parse_hex(invalid), None, "{invalid}");
        }
    }
}
