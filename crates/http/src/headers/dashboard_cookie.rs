//! The name of the dashboard's session cookie.
//!
//! Browsers send a cookie to every port of a host (RFC 6265, section 8.5), and so to proxied sites.
//! Rules cannot simply remove it, because a rule may itself publish the dashboard. The name
//! therefore ends with the dashboard's host and port, and only requests for them keep the cookie.

/// The start of the name.
pub const PREFIX: &str = "tidegate_session_";
/// Precedes the host and port. It is rare in cookies, so most headers need no parsing.
pub(crate) const SEPARATOR: u8 = b'~';

/// The end of the name for a dashboard at `authority`, which is `host[:port]`.
pub fn suffix(authority: &str) -> String {
    std::iter::once(SEPARATOR).chain(encode(authority.as_bytes())).map(char::from).collect()
}

/// Whether the cookie `name` belongs to a dashboard that is not at `authority`.
pub fn is_misdirected(name: &[u8], authority: &str) -> bool {
    let Some(rest) = name.strip_prefix(PREFIX.as_bytes()) else { return false };
    let Some(owner) = rest.split(|byte| *byte == SEPARATOR).nth(1) else { return false };
    !encode(authority.as_bytes()).eq(owner.iter().copied())
}

/// Replaces the characters that a cookie name cannot contain.
fn encode(authority: &[u8]) -> impl Iterator<Item = u8> {
    authority.iter().map(|byte| {
        if byte.is_ascii_alphanumeric() || b".-".contains(byte) {
            byte.to_ascii_lowercase()
        } else {
            b'_'
        }
    })
}
