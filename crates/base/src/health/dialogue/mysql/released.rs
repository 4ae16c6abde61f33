//! The TLS login in the library API of 0.5.0. It cannot use a password, because it discards the
//! nonce in the server's greeting.

use super::{Dialogue, MysqlLogin, MysqlTlsUpgrade, Step};

/// The exchange that precedes a TLS handshake. It ends with the `SSLRequest` packet to send and
/// `Up` with the server version, or with the reason why the server does not accept the connection.
pub struct MysqlTlsRequest;

impl Dialogue for MysqlTlsRequest {
    fn opening(&self) -> Vec<u8> {
        Vec::new()
    }

    fn read(&mut self, received: &[u8]) -> Step {
        MysqlTlsUpgrade::default().read(received)
    }
}

impl MysqlLogin {
    /// The login that follows [`MysqlTlsRequest`] and the TLS handshake.
    pub fn over_tls(user: &str, version: String) -> Self {
        MysqlLogin { version: Some(version), is_encrypted: true, ..MysqlLogin::new(user) }
    }
}
