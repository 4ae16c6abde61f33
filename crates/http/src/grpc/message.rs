//! Percent-encoding for `grpc-message`, which carries Unicode text in an ASCII header.

use percent_encoding::{AsciiSet, CONTROLS, percent_decode, utf8_percent_encode};

/// Writes `text` as a `grpc-message` value, percent-encoding `%` and all bytes that are not
/// printable ASCII.
pub fn write_message(out: &mut Vec<u8>, text: &str) {
    const ENCODED: &AsciiSet = &CONTROLS.add(b'%');
    out.extend(utf8_percent_encode(text, ENCODED).flat_map(str::bytes));
}

/// Decodes a `grpc-message` value. Invalid UTF-8 becomes `\u{fffd}`, and a `%` that is not followed
/// by two hex digits is kept.
pub fn read_message(value: &[u8]) -> String {
    percent_decode(value).decode_utf8_lossy().into_owned()
}
