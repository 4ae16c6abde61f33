//! Percent-decoding (RFC 3986, section 2.1).

use std::borrow::Cow;

/// Decodes `%XX` escapes. An invalid escape stays as it is.
pub fn percent_decode(mut text: &[u8]) -> Cow<'_, [u8]> {
    if !text.contains(&b'%') {
        return Cow::Borrowed(text);
    }
    let digit = |byte: &u8| char::from(*byte).to_digit(16);
    let mut decoded = Vec::with_capacity(text.len());
    while let [first, rest @ ..] = text {
        let escape = match (first, rest) {
            (b'%', [high, low, ..]) => digit(high).zip(digit(low)),
            _ => None,
        };
        decoded.push(escape.map_or(*first, |(high, low)| (high * 16 + low) as u8));
        text = if escape.is_some() { &rest[2..] } else { rest };
    }
    Cow::Owned(decoded)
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
}
