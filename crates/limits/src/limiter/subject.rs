//! The subject of a limit: the client of a connection.

use std::net::IpAddr;

/// The attributes by which a limit can identify a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LimitSubject<'a> {
    /// The client's IP address.
    pub address: IpAddr,
    /// The name in the client's certificate, or `None` if it presented none.
    pub identity: Option<&'a str>,
}

impl From<IpAddr> for LimitSubject<'_> {
    /// Creates a subject without an identity.
    fn from(address: IpAddr) -> Self {
        LimitSubject { address, identity: None }
    }
}
