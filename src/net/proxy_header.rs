//! The PROXY protocol, versions 1 and 2: a header before the first byte that carries the client's
//! address.
//!
//! Reading is strict, for the content of a header is trusted: anything that could be read in two
//! ways is refused. Headers are never detected by trying: one is expected where a rule says so,
//! from the senders that the rule trusts.

mod encode;
mod v1;
mod v2;

use std::net::SocketAddr;

pub use encode::{ProxyInfo, ProxyTlsInfo, write_header, write_local};

/// The version to write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HeaderVersion {
    /// One line of text.
    V1,
    /// Binary, with TLVs.
    V2,
}

/// The content of a header. Without addresses (the sender's own connection, or one for a client of
/// a kind that we do not relay) those of the connection itself hold.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Header {
    /// The client's address.
    pub source: Option<SocketAddr>,
    /// The address that the client connected to.
    pub destination: Option<SocketAddr>,
    /// The connection is the sender's own and not one for a client: `LOCAL` in version 2, `UNKNOWN`
    /// in version 1. Its health checks come like this.
    pub local: bool,
}

impl Header {
    pub(super) const LOCAL: Header = Header { source: None, destination: None, local: true };
}

/// Why the bytes are no header, or none that can be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HeaderFault {
    /// The sender begins with something else.
    #[error("no PROXY header")]
    Missing,
    /// The bytes begin like a header and break its rules.
    #[error("the PROXY header is malformed: {0}")]
    Malformed(&'static str),
    /// Well-formed, but of a command or a transport that is not relayed here.
    #[error("the PROXY header is not supported: {0}")]
    Unsupported(&'static str),
    /// A line without an end, or more bytes than we would keep.
    #[error("the PROXY header is too long")]
    TooLarge,
    /// The checksum in the header does not match its bytes.
    #[error("the PROXY header has an incorrect checksum")]
    Checksum,
}

/// Reads the header, of either version, that `bytes` begin with: what it says, and how many of the
/// bytes it takes. `None`: more are needed.
///
/// # Errors
/// They are no header, and nothing that follows can make them one.
pub fn read_header(bytes: &[u8]) -> Result<Option<(Header, usize)>, HeaderFault> {
    if begins(bytes, v2::SIGNATURE) {
        v2::read(bytes)
    } else if begins(bytes, v1::BEGINNING) {
        v1::read(bytes)
    } else {
        Err(HeaderFault::Missing)
    }
}

/// Whether `bytes` begin with `beginning`, as far as they go.
fn begins(bytes: &[u8], beginning: &[u8]) -> bool {
    let both = bytes.len().min(beginning.len());
    bytes[..both] == beginning[..both]
}

#[cfg(test)]
mod tests;
