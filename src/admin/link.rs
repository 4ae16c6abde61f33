//! Properties of the connection on which a request arrived.

use std::net::SocketAddr;

/// Properties of the connection on which a request arrived.
#[derive(Clone, Copy, Debug)]
pub struct Link {
    /// The local address.
    pub local: SocketAddr,
    /// Whether the connection uses TLS.
    pub secure: bool,
    /// Whether the listener has a certificate.
    pub has_tls: bool,
}

impl Link {
    /// Whether this is a remote plaintext connection to a listener that supports TLS, which would
    /// expose the token unnecessarily.
    pub fn must_use_tls(&self) -> bool {
        self.has_tls && !self.secure && !self.is_local()
    }

    /// Whether the local address is a loopback address.
    pub fn is_local(&self) -> bool {
        self.local.ip().to_canonical().is_loopback()
    }
}
