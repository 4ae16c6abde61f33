//! The canonical spelling of an `Authorization` value, so that a client cannot get a new quota by
//! spelling the same credentials differently.
//!
//! The canonical spelling is the one that clients normally send. Older nodes hash the value as it
//! is, so they compute the same key for it.

use std::borrow::Cow;
use std::iter::repeat_n;
use std::str;

/// Conventional spellings. Any other scheme is capitalized like the first two.
const SCHEMES: [&str; 7] =
    ["Basic", "Bearer", "ApiKey", "AWS4-HMAC-SHA256", "DPoP", "NTLM", "OAuth"];

/// Returns `value` with the conventional spelling of its scheme, one space, and padded base64 for
/// `Basic`. A value without a scheme is a bare key, and is returned unchanged.
pub(super) fn canonicalize(value: &[u8]) -> Cow<'_, [u8]> {
    let parts = str::from_utf8(value).ok().and_then(|text| text.split_once([' ', '\t']));
    let Some((scheme, rest)) = parts else { return Cow::Borrowed(value) };
    let known_scheme =
        SCHEMES.into_iter().find(|known_scheme| known_scheme.eq_ignore_ascii_case(scheme));
    // Basic authentication ignores Unicode whitespace too, and any amount of padding.
    let (credentials, padding) = if known_scheme == Some("Basic") {
        let unpadded = rest.trim().trim_end_matches('=');
        (unpadded, unpadded.len().next_multiple_of(4) - unpadded.len())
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
