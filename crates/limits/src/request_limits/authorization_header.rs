//! The canonical spelling of an `Authorization` value, so that a client cannot get a new quota by
//! spelling the same credentials differently.
//!
//! The canonical spelling is the one that clients normally send.

use std::borrow::Cow;
use std::iter::repeat_n;
use std::str;

use base64ct::{Base64, Encoding as _};

/// Conventional spellings. Any other scheme is capitalized like the first two.
const SCHEMES: [&str; 7] =
    ["Basic", "Bearer", "ApiKey", "AWS4-HMAC-SHA256", "DPoP", "NTLM", "OAuth"];

/// Returns `value` with the conventional spelling of its scheme, one space, and padded base64 for
/// `Basic`. A value without a scheme is a bare key, and is returned unchanged.
pub(super) fn canonicalize(value: &[u8]) -> Cow<'_, [u8]> {
    if let Some(credentials) = decode_malformed_basic(value) {
        return Cow::Owned(format!("Basic {}", Base64::encode_string(&credentials)).into_bytes());
    }
    let Ok(text) = str::from_utf8(value) else { return canonicalize_latin1(value) };
    let parts = text.trim_start().split_once(char::is_whitespace);
    let Some((scheme, rest)) = parts else { return Cow::Borrowed(value) };
    let known_scheme =
        SCHEMES.into_iter().find(|known_scheme| known_scheme.eq_ignore_ascii_case(scheme));
    // Basic authentication ignores Unicode whitespace too, and any amount of padding.
    let (credentials, padding) = if known_scheme == Some("Basic") {
        let unpadded = rest.trim().trim_end_matches('=');
        (unpadded, unpadded.len().next_multiple_of(4) - unpadded.len())
    } else if known_scheme == Some("Bearer") {
        // A token contains no whitespace (RFC 6750, section 2.1), and many backends ignore the rest.
        (rest.split_whitespace().next().unwrap_or_default(), 0)
    } else {
        (rest.trim(), 0)
    };
    let scheme =
        known_scheme.unwrap_or(scheme).bytes().enumerate().map(|(index, byte)| match index {
            _ if known_scheme.is_some() => byte,
            0 => byte.to_ascii_uppercase(),
            _ => byte.to_ascii_lowercase(),
        });
    let bytes = scheme.chain([b' ']).chain(credentials.bytes()).chain(repeat_n(b'=', padding));
    if bytes.clone().eq(value.iter().copied()) {
        Cow::Borrowed(value)
    } else {
        Cow::Owned(bytes.collect())
    }
}

/// Canonicalizes a value that is not UTF-8 by reading it as Latin-1, as many backends do. In
/// Latin-1, 0x85 and 0xA0 are whitespace. The value is returned unchanged if other non-ASCII
/// characters remain.
fn canonicalize_latin1(value: &[u8]) -> Cow<'_, [u8]> {
    let text: String = value.iter().copied().map(char::from).collect();
    let canonical = canonicalize(text.as_bytes()).into_owned();
    if canonical.is_ascii() { Cow::Owned(canonical) } else { Cow::Borrowed(value) }
}

/// Decodes `Basic` credentials as lenient backends do, which ignore unused bits and characters
/// outside the alphabet. Returns `None` if there is nothing to ignore, or if the result is not
/// `user:password`, because some APIs send opaque tokens under this scheme.
fn decode_malformed_basic(value: &[u8]) -> Option<Vec<u8>> {
    let (scheme, rest) = value.split_at_checked("Basic".len())?;
    if !scheme.eq_ignore_ascii_case(b"Basic") || rest.first()?.is_ascii_graphic() {
        return None;
    }
    let text = rest[..=rest.iter().rposition(|byte| *byte != b'=')?].trim_ascii_start();
    let sextets = || text.iter().copied().filter_map(sextet);
    let unused_bits = text.len() * 6 % 8;
    // Well-formed base64 has only valid characters, a valid length and zeros in its unused bits.
    if sextets().count() == text.len()
        && unused_bits < 6
        && sextets().next_back()?.trailing_zeros() as usize >= unused_bits
    {
        return None;
    }
    let (mut decoded, mut buffer, mut bits) = (Vec::new(), 0_u16, 0);
    for sextet in sextets() {
        (buffer, bits) = ((buffer << 6) | u16::from(sextet), bits + 6);
        if bits >= 8 {
            bits -= 8;
            decoded.push((buffer >> bits) as u8);
        }
    }
    decoded.contains(&b':').then_some(decoded)
}

/// The value of a base64 character (RFC 4648, section 4).
fn sextet(character: u8) -> Option<u8> {
    match character {
        b'A'..=b'Z' => Some(character - b'A'),
        b'a'..=b'z' => Some(character - b'a' + 26),
        b'0'..=b'9' => Some(character - b'0' + 52),
        b'+' => Some(62),
        b'/' => Some(63),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equivalent_spellings_have_one_canonical_form() {
        for (spelling, expected) in [
            ("basic YTpiYw==", "Basic YTpiYw=="),
            ("BASIC   YTpiYw", "Basic YTpiYw=="),
            ("Basic YTpiYw=====", "Basic YTpiYw=="),
            ("Basic \u{a0}YTpi=\u{2003}", "Basic YTpi"),
            ("bEARER\t aB=", "Bearer aB="),
            ("apikey aB", "ApiKey aB"),
            ("tOKEN aB", "Token aB"),
        ] {
            assert_eq!(&*canonicalize(spelling.as_bytes()), expected.as_bytes(), "{spelling}");
        }
    }

    #[test]
    fn latin1_whitespace_and_text_after_a_bearer_token_are_ignored() {
        let values: [&[u8]; 5] = [
            b"Bearer \xa0\xa0aB",
            b"bearer\x85aB\xa0",
            b"\xa0Bearer aB",
            b"Bearer aB junk",
            b"Bearer aB\t\xff",
        ];
        for value in values {
            assert_eq!(&*canonicalize(value), b"Bearer aB", "{value:?}");
        }
        assert_eq!(&*canonicalize(b"Digest \xa0a=1, b=2"), b"Digest a=1, b=2");
    }

    #[test]
    fn canonical_values_and_bare_keys_are_not_copied() {
        let values: [&[u8]; 6] =
            [b"Basic YTpiYw==", b"Basic YTpi", b"Bearer aB", b"NTLM aB==", b"bareKey", b"a \xff"];
        for value in values {
            assert!(
                matches!(canonicalize(value), Cow::Borrowed(borrowed) if borrowed == value),
                "{value:?}"
            );
        }
    }
}
