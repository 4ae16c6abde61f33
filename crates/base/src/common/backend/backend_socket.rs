//! The resolved address of a backend.

use std::fmt;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use super::library_unix_names;
use crate::common::addr::{BackendAddr, Endpoint};
use crate::common::id::stable_hash;

/// The socket to which the connections of a backend go.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum BackendSocket {
    /// An IP address and port.
    Tcp(SocketAddr),
    /// The path of a Unix socket.
    Unix(Arc<str>),
}

impl BackendSocket {
    /// The IP address and port, or `None` for a Unix socket.
    #[inline]
    pub fn tcp(&self) -> Option<SocketAddr> {
        match self {
            BackendSocket::Tcp(address) => Some(*address),
            BackendSocket::Unix(_) => None,
        }
    }

    /// The IP address and port. A Unix socket has the unspecified address, as an unresolved name does.
    #[inline]
    pub fn tcp_or_unspecified(&self) -> SocketAddr {
        self.tcp().unwrap_or((Ipv4Addr::UNSPECIFIED, 0).into())
    }

    /// The IP address and port as an endpoint, or `None` for a Unix socket.
    pub fn endpoint(&self) -> Option<Endpoint> {
        self.tcp().map(Endpoint::from)
    }

    /// The encoding in formats that released versions define: sticky cookies, consistent hashing, the
    /// upgrade handover and the library API. A Unix socket is a hash in the discard prefix `100::/64`
    /// (RFC 6666), with port 0.
    pub fn to_wire(&self) -> SocketAddr {
        self.tcp().unwrap_or_else(|| {
            let hash = stable_hash(0, self.to_string().as_bytes());
            (Ipv6Addr::from((0x100 << 112) | u128::from(hash)), 0).into()
        })
    }

    /// The address for the library API, which [`BackendAddr`] displays with the socket's name.
    pub fn to_library(&self) -> SocketAddr {
        let address = self.to_wire();
        if let BackendSocket::Unix(path) = self {
            library_unix_names::register(address, path);
        }
        address
    }
}

impl fmt::Display for BackendSocket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            BackendSocket::Tcp(address) => BackendAddr(*address).fmt(f),
            BackendSocket::Unix(path) => f.pad(&format!("unix:{path}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unix_socket_has_the_name_and_encoding_of_released_versions() {
        let socket = Endpoint::unix("/run/a.sock").unwrap().fixed_address().unwrap();
        assert_eq!((socket.to_string().as_str(), socket.tcp()), ("unix:/run/a.sock", None));
        let hash = u128::from(stable_hash(0, b"unix:/run/a.sock"));
        let prefix: Ipv6Addr = "100::".parse().unwrap();
        assert_eq!(socket.to_wire(), SocketAddr::from((prefix | Ipv6Addr::from(hash), 0)));
    }

    #[test]
    fn library_address_of_a_unix_socket_keeps_its_name() {
        let socket = BackendSocket::Unix("/run/b.sock".into());
        let address = socket.to_library();
        assert_eq!(BackendAddr(address).to_string(), "unix:/run/b.sock");
    }

    #[test]
    fn does_not_enlarge_the_state_of_a_connection() {
        assert_eq!(size_of::<Option<BackendSocket>>(), size_of::<SocketAddr>());
    }
}
