//! Decoding of text files (UTF-8 with an optional byte order mark, or UTF-16 with one), and
//! escaping of untrusted text for terminals.

pub mod percent;
pub mod phrases;
pub mod table;

use std::borrow::Cow;
use std::io;

use encoding_rs::{Encoding, UTF_8};

/// A text decoding error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TextError {
    /// The number of the first line that is not valid UTF-8, counted from 1.
    #[error("line {0} is not UTF-8 text")]
    Utf8(u64),
    /// The input has a UTF-16 byte order mark but is not valid UTF-16.
    #[error("it has a UTF-16 byte order mark but is not valid UTF-16")]
    Utf16,
}

impl From<TextError> for io::Error {
    fn from(error: TextError) -> Self {
        io::Error::new(io::ErrorKind::InvalidData, error)
    }
}

/// Decodes the content of a file and strips its byte order mark.
///
/// # Errors
/// The content is not valid UTF-8 or UTF-16.
pub fn decode(bytes: &[u8]) -> Result<String, TextError> {
    let (text, encoding, is_malformed) = UTF_8.decode(bytes);
    if !is_malformed {
        Ok(text.into_owned())
    } else if encoding == UTF_8 {
        let valid = &bytes[..Encoding::utf8_valid_up_to(bytes)];
        Err(TextError::Utf8(valid.split(|byte| *byte == b'\n').count() as u64))
    } else {
        Err(TextError::Utf16)
    }
}

/// Like [`decode`], but replaces invalid bytes with U+FFFD. It suits formats whose comments may be in
/// any encoding.
pub fn decode_lossy(bytes: &[u8]) -> Cow<'_, str> {
    UTF_8.decode(bytes).0
}

/// Whether the character is unsafe to print to a terminal: a control character, an invisible
/// character or a bidirectional override.
pub fn steers(character: char) -> bool {
    character.is_control()
        || matches!(
            character,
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

/// Escapes unsafe characters as `\u{…}`, and truncates `text` to `max_chars` characters.
pub fn printable(text: &str, max_chars: usize) -> String {
    let mut output = String::with_capacity(text.len().min(max_chars));
    for (count, character) in text.chars().enumerate() {
        if count == max_chars {
            output.push('…');
            break;
        }
        push_printable(&mut output, character);
    }
    output
}

/// Appends `character` to `output`, escaped as in [`printable`].
pub fn push_printable(output: &mut String, character: char) {
    if steers(character) {
        output.extend(character.escape_unicode());
    } else {
        output.push(character);
    }
}

/// Replaces the characters that would control a terminal with JSON `\uXXXX` escapes. Line feeds are
/// kept, so that complete log lines can be passed in. JSON text keeps its meaning.
pub fn escape_controls(text: &str) -> Cow<'_, str> {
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

/// Replaces each unsafe character with `?`, which preserves column alignment.
pub fn masked(text: &str) -> String {
    text.replace(steers, "?")
}

/// Like [`masked`], but keeps line feeds.
pub fn masked_lines(text: &str) -> String {
    text.replace(|character| character != '\n' && steers(character), "?")
}

/// Summarizes `errors`, which has one error per line, as a count and the first error. `location` tells
/// the reader where to find the complete list. A single error is returned unchanged.
pub fn first_fault(errors: &str, location: &str) -> String {
    let mut lines = errors.lines();
    let first = lines.next().unwrap_or_default();
    match lines.count() {
        0 => first.to_owned(),
        remaining => format!("{} errors ({location}), the first: {first}", remaining + 1),
    }
}

/// Whether `text` has up to 64 letters, digits, `-`, `_` and `.`, and starts with a letter.
pub fn is_identifier(text: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_alphabetic())
        && text.len() <= 64
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decodes_utf8_and_utf16() {
        let text = "geheim: ä\n";
        let with_bom = || "\u{feff}".encode_utf16().chain(text.encode_utf16());
        for bytes in [
            text.as_bytes().to_vec(),
            format!("\u{feff}{text}").into_bytes(),
            with_bom().flat_map(u16::to_le_bytes).collect(),
            with_bom().flat_map(u16::to_be_bytes).collect(),
        ] {
            assert_eq!(decode(&bytes).as_deref(), Ok(text));
        }
        assert_eq!(decode(b"a\nb\xe4\n"), Err(TextError::Utf8(2)));
        assert_eq!(decode(b"\xff\xfea"), Err(TextError::Utf16));
        assert_eq!(decode(b"\xff\xfe\x00\xd8"), Err(TextError::Utf16), "unpaired surrogate");
    }

    /// `steers` returns whether a character is unsafe to print to a terminal.
    #[test]
    fn only_control_and_invisible_characters_are_unsafe() {
        assert!("\u{1b}\r\n\u{9b}\u{202e}\u{2066}\u{200b}\u{feff}".chars().all(steers));
        assert!(!"aä עברית 日本語 🙂 …".chars().any(steers));
    }

    #[test]
    fn untrusted_text_is_escaped_and_truncated() {
        assert_eq!(printable("a\x1b[2J\u{202e}b", 99), "a\\u{1b}[2J\\u{202e}b");
        assert_eq!(printable("äöü", 2), "äö…");
        assert_eq!(printable("äö", 2), "äö");
        assert_eq!(masked("a\n\u{202e}b"), "a??b");
        assert_eq!(masked_lines("a\n\u{202e}b"), "a\n?b");
    }

    #[test]
    fn summary_counts_multiple_errors() {
        assert_eq!(first_fault("a: no", "there"), "a: no");
        assert_eq!(
            first_fault("a: no\nb: no\nc: no", "there"),
            "3 errors (there), the first: a: no"
        );
    }
}
