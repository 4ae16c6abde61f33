//! The unit that is repeated and timed: a request and its answer, a connection, or a piece of bulk.

mod bulk;
mod counted;
mod echo;
mod http1;
mod http2;
mod open;

pub(super) use bulk::{Download, Upload};
pub(super) use echo::Echo;
pub(super) use http1::Http1;
pub(super) use http2::Http2;
pub(super) use open::Open;

use super::failure::Failure;

/// What an exchange has carried.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Done {
    /// Bytes, without those of TLS.
    pub(super) sent: u64,
    pub(super) received: u64,
    /// Of HTTP.
    pub(super) status: Option<u16>,
}

/// A way of exchanging something with a server.
pub(super) trait Exchange: Send + Sync + 'static {
    /// What is kept between two exchanges.
    type Connection: Send + 'static;
    /// Whether exchanges go over connections that were opened before.
    const KEEPS: bool = true;

    /// Opens a connection.
    fn open(&self) -> impl Future<Output = Result<Self::Connection, Failure>> + Send;

    /// Exchanges once, on `connection` if there is one, else on a new one, and leaves there what can be
    /// used again.
    fn exchange(
        &self,
        connection: &mut Option<Self::Connection>,
    ) -> impl Future<Output = Result<Done, Failure>> + Send;
}
