//! Text as people save it in files (UTF-8, with or without its mark, or UTF-16 with it), and text of
//! others as a terminal may get it.

use std::borrow::Cow;
use std::io;

/// Why bytes are no text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TextError {
    /// This line, counted from 1, is the first that is not UTF-8.
    #[error("line {0} is not UTF-8 text")]
    Utf8(u64),
    /// Has the mark of UTF-16 and goes on otherwise.
    #[error("it has a UTF-16 byte order mark but is not valid UTF-16")]
    Utf16,
}

impl From<TextError> for io::Error {
    fn from(error: TextError) -> Self {
        io::Error::new(io::ErrorKind::InvalidData, error)
    }
}

/// The text of a file, without its mark.
///
/// # Errors
/// It is none.
pub fn decode(mut bytes: Vec<u8>) -> Result<String, TextError> {
    let (unit, units): (fn([u8; 2]) -> u16, _) = match &*bytes {
        [0xff, 0xfe, units @ ..] => (u16::from_le_bytes, units),
        [0xfe, 0xff, units @ ..] => (u16::from_be_bytes, units),
        _ => {
            if bytes.starts_with("\u{feff}".as_bytes()) {
                bytes.drain(..3);
            }
            return String::from_utf8(bytes).map_err(|error| {
                let good = &error.as_bytes()[..error.utf8_error().valid_up_to()];
                TextError::Utf8(1 + good.iter().filter(|byte| **byte == b'\n').count() as u64)
            });
        }
    };
    let (units, odd) = units.as_chunks::<2>();
    let units: Vec<u16> = units.iter().map(|bytes| unit(*bytes)).collect();
    String::from_utf16(&units).ok().filter(|_| odd.is_empty()).ok_or(TextError::Utf16)
}

/// Whether a terminal does something at this sign instead of showing it: control characters, and those
/// that are not seen or turn the direction of a line.
pub fn steers(sign: char) -> bool {
    sign.is_control()
        || matches!(
            sign,
            '\u{ad}'
                | '\u{61c}'
                | '\u{180e}'
                | '\u{200b}'..='\u{200f}'
                | '\u{2028}'..='\u{202e}'
                | '\u{2060}'..='\u{206f}'
                | '\u{feff}'
                | '\u{fff9}'..='\u{fffb}'
                | '\u{e0000}'..='\u{e007f}'
        )
}

/// `text` as it may go to a terminal: signs that would steer it are written as `\u{…}`. Cut to
/// `most` characters.
pub fn printable(text: &str, most: usize) -> String {
    let mut shown = String::with_capacity(text.len().min(most));
    for (count, sign) in text.chars().enumerate() {
        if count == most {
            shown.push('…');
            break;
        }
        push_printable(&mut shown, sign);
    }
    shown
}

/// Adds `sign` to `shown` as [`printable`] writes it.
pub fn push_printable(shown: &mut String, sign: char) {
    match steers(sign) {
        true => shown.extend(sign.escape_unicode()),
        false => shown.push(sign),
    }
}

/// Replaces the characters that would control a terminal with JSON `\uXXXX` escapes. Line feeds are
/// kept, so that complete log lines can be passed in. JSON text keeps its meaning.
pub(crate) fn escape_controls(text: &str) -> Cow<'_, str> {
    let needs_escape = |character| character != '\n' && steers(character);
    let is_plain_ascii = text.bytes().all(|byte| matches!(byte, b' '..=b'~' | b'\n'));
    if is_plain_ascii || !text.contains(needs_escape) {
        return text.into();
    }
    let mut escaped = String::with_capacity(text.len() + 16);
    for character in text.chars() {
        if !needs_escape(character) {
            escaped.push(character);
            continue;
        }
        for unit in character.encode_utf16(&mut [0; 2]) {
            escaped += &format!("\\u{unit:04x}");
        }
    }
    escaped.into()
}

/// As [`printable`], sign for sign, where columns are to stay: those that would steer are `?`.
pub fn masked(text: &str) -> String {
    text.replace(steers, "?")
}

/// As [`masked`], of a text that may have several lines.
pub fn masked_lines(text: &str) -> String {
    text.replace(|sign| sign != '\n' && steers(sign), "?")
}

/// Several faults, one a line, as one line: how many there are, where `all` of them stand, and the first.
pub fn first_fault(faults: &str, all: &str) -> String {
    let mut lines = faults.lines();
    let first = lines.next().unwrap_or_default();
    match lines.count() {
        0 => first.to_owned(),
        more => format!("{} errors ({all}), the first: {first}", more + 1),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_is_the_same_in_every_encoding_that_names_itself() {
        let text = "geheim: ä\n";
        let marked = || "\u{feff}".encode_utf16().chain(text.encode_utf16());
        for bytes in [
            text.as_bytes().to_vec(),
            format!("\u{feff}{text}").into_bytes(),
            marked().flat_map(u16::to_le_bytes).collect(),
            marked().flat_map(u16::to_be_bytes).collect(),
        ] {
            assert_eq!(decode(bytes).as_deref(), Ok(text));
        }
        assert_eq!(decode(b"a\nb\xe4\n".to_vec()), Err(TextError::Utf8(2)));
        assert_eq!(decode(b"\xff\xfea".to_vec()), Err(TextError::Utf16));
        assert_eq!(decode(b"\xff\xfe\x00\xd8".to_vec()), Err(TextError::Utf16), "half a pair");
    }

    #[test]
    fn what_is_seen_steers_no_terminal() {
        assert!("\u{1b}\r\n\u{9b}\u{202e}\u{2066}\u{200b}\u{feff}".chars().all(steers));
        assert!(!"aä עברית 日本語 🙂 …".chars().any(steers));
    }

    #[test]
    fn a_text_controls_no_terminal_and_has_an_end() {
        assert_eq!(printable("a\x1b[2J\u{202e}b", 99), "a\\u{1b}[2J\\u{202e}b");
        assert_eq!(printable("äöü", 2), "äö…");
        assert_eq!(printable("äö", 2), "äö");
        assert_eq!(masked("a\n\u{202e}b"), "a??b");
        assert_eq!(masked_lines("a\n\u{202e}b"), "a\n?b");
    }

    #[test]
    fn one_fault_stands_for_itself_and_several_say_how_many_they_are() {
        assert_eq!(first_fault("a: no", "there"), "a: no");
        assert_eq!(
            first_fault("a: no\nb: no\nc: no", "there"),
            "3 errors (there), the first: a: no"
        );
    }
}
