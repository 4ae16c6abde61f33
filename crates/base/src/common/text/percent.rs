//! Percent-decoding (RFC 3986, section 2.1).

use std::borrow::Cow;

/// Decodes `%XX` escapes. An invalid escape stays as it is.
pub fn percent_decode(text: &[u8]) -> Cow<'_, [u8]> {
    // Most values in a request have no escape, and `contains` is faster than the decoder's search.
    if !text.contains(&b'%') {
        return Cow::Borrowed(text);
    }
    percent_encoding::percent_decode(text).into()
}

/// Decodes a name or a value of a query, where `+` is a space. The result need not be UTF-8.
pub fn form_decode(text: &str) -> Cow<'_, [u8]> {
    if !text.as_bytes().contains(&b'+') {
        return percent_decode(text.as_bytes());
    }
    percent_encoding::percent_decode_str(&text.replace('+', " ")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_escapes_are_kept() {
        for text in ["%", "%4", "%zz", "a%+1", "%%"] {
            assert_eq!(*percent_decode(text.as_bytes()), *text.as_bytes());
        }
    }

    #[test]
    fn only_a_literal_plus_is_a_space() {
        assert_eq!(*form_decode("a+b%2B%ff%+1"), *b"a b+\xff% 1");
        assert_eq!(*form_decode("%2B"), *b"+");
    }
}
