//! The client side of a connection, before any backend is involved: accept, admission, the PROXY
//! header and the TLS handshake.

pub(super) mod accept;
pub(super) mod admission;
pub(super) mod client;
pub(super) mod context;
mod handshake;
mod validation;
