//! Validation of text received from peers.

/// Maximum size of a name, version or digest from a peer, in bytes.
const MOST_TEXT: usize = 255;

/// Whether text from a peer is safe to write to a log or a terminal.
pub(in crate::cluster) fn showable(text: &str) -> bool {
    text.len() <= MOST_TEXT && !text.chars().any(char::is_control)
}
