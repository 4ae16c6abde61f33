//! The PROXY protocol, versions 1 and 2, which sends the client's address ahead of the connection's
//! data.
//!
//! Parsing is strict because the header's content is trusted, so any ambiguous input is rejected.
//! Headers are never auto-detected: a rule expects one only if configured to, and only from trusted
//! senders.

mod encode;
mod v1;
mod v2;

use std::net::SocketAddr;

pub use encode::write_datagram_header;
pub use encode::{ProxyInfo, ProxyTlsInfo, write_header, write_local};

/// The PROXY protocol version to send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HeaderVersion {
    /// The text format.
    V1,
    /// The binary format, which supports TLVs.
    V2,
}

/// A parsed PROXY header. It has no addresses for a local connection or an unsupported address
/// family, in which case the socket's own addresses apply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Header {
    /// The client's address.
    pub source: Option<SocketAddr>,
    /// The address that the client connected to.
    pub destination: Option<SocketAddr>,
    /// Whether the sender opened the connection for itself, as for a health check. This is `LOCAL`
    /// in version 2 and `UNKNOWN` in version 1.
    pub local: bool,
}

impl Header {
    pub(super) const LOCAL: Header = Header { source: None, destination: None, local: true };
}

/// An error in parsing a PROXY header.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HeaderFault {
    /// The input does not start with a PROXY header.
    #[error("no PROXY header")]
    Missing,
    /// The input starts like a PROXY header but is invalid.
    #[error("the PROXY header is malformed: {0}")]
    Malformed(&'static str),
    /// The command, address family or transport protocol is not supported.
    #[error("the PROXY header is not supported: {0}")]
    Unsupported(&'static str),
    /// The header exceeds the size limit.
    #[error("the PROXY header is too long")]
    TooLarge,
    /// The CRC32C checksum does not match.
    #[error("the PROXY header has an incorrect checksum")]
    Checksum,
}

/// Parses a version 1 or 2 header at the start of `bytes`, and returns it with its length. Returns
/// `None` if more input is needed.
///
/// # Errors
/// The input is invalid, regardless of what follows.
pub fn read_header(bytes: &[u8]) -> Result<Option<(Header, usize)>, HeaderFault> {
    if matches_prefix(bytes, v2::SIGNATURE) {
        v2::read(bytes)
    } else if matches_prefix(bytes, v1::PREFIX) {
        v1::read(bytes)
    } else {
        Err(HeaderFault::Missing)
    }
}

/// Whether `bytes`, which may be incomplete, is consistent with `prefix`.
fn matches_prefix(bytes: &[u8], prefix: &[u8]) -> bool {
    let len = bytes.len().min(prefix.len());
    bytes[..len] == prefix[..len]
}

#[cfg(test)]
mod tests;
