//! Makes untrusted text safe for a line of a terminal, a log or a file.

use tidegate_base::common::text::push_printable;

/// Maximum length of a subject or text, in bytes.
pub(super) const MAX_TEXT_BYTES: usize = 300;

/// Converts `text` to one printable line of bounded length.
pub(super) fn sanitize_line(text: &str) -> String {
    truncate_line(text, MAX_TEXT_BYTES)
}

/// Converts `text` to one printable line. If it exceeds `max_bytes`, it is truncated and an
/// ellipsis is appended.
pub(super) fn truncate_line(text: &str, max_bytes: usize) -> String {
    let mut out = String::new();
    for c in text.trim().chars() {
        let c = if c.is_whitespace() { ' ' } else { c };
        let length = out.len();
        push_printable(&mut out, c);
        if out.len() > max_bytes {
            out.truncate(length);
            out.push('…');
            break;
        }
    }
    out
}
