//! TCP and TLS rules: connect an authenticated client to a backend, then relay bytes until either
//! side closes.

use crate::net::MaybeTlsStream;
use crate::traffic::{ClientPacer, Permit};
use crate::upstream::{Lease, Sample};

mod dial;
mod relay;
mod restart;
mod session_watch;

pub(crate) use session_watch::is_early_backend_close;

/// A client connected to its backend. It no longer holds a handshake slot.
pub(super) struct Connected {
    client: MaybeTlsStream,
    upstream: MaybeTlsStream,
    lease: Lease,
    sample: Option<Box<Sample>>,
    pacer: Option<Box<ClientPacer>>,
    _permit: Option<Box<Permit>>,
}
