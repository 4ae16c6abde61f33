//! Explains why a peer cannot be followed.

use std::io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};

use rustls::AlertDescription::UnknownCA;
use rustls::Error::{AlertReceived, InvalidCertificate};
use tidegate_cluster::replication::channel::Error;

/// Returns a phrase that follows the peer's name. `accepts_plaintext` is whether this node admits
/// peers without keys.
pub(super) fn describe(error: &Error, accepts_plaintext: bool) -> String {
    let (Error::Connect(cause) | Error::Handshake(cause) | Error::Transfer(cause)) = error else {
        return error.to_string();
    };
    let is_closed = matches!(cause.kind(), UnexpectedEof | ConnectionReset | BrokenPipe);
    let text = match cause.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
        // In TLS 1.3, the rejection of the client's key arrives after the handshake.
        Some(InvalidCertificate(_) | AlertReceived(UnknownCA)) => {
            "uses different gossip keys; install the same key file on all nodes"
        }
        _ if is_closed && accepts_plaintext && matches!(error, Error::Handshake(_)) => {
            "closed the connection; it probably still uses plaintext gossip, and needs \
             `cluster.keys_file`"
        }
        _ if is_closed => "closed the connection",
        _ => return error.to_string(),
    };
    text.to_owned()
}

#[cfg(test)]
mod tests {
    use std::io;

    use rustls::CertificateError::UnknownIssuer;

    use super::*;

    #[test]
    fn keys_are_blamed_only_if_they_can_be_the_cause() {
        let tls = |error: rustls::Error| io::Error::new(io::ErrorKind::InvalidData, error);
        for (error, accepts_plaintext, expected) in [
            (Error::Handshake(tls(InvalidCertificate(UnknownIssuer))), false, "gossip keys"),
            (Error::Transfer(tls(AlertReceived(UnknownCA))), true, "gossip keys"),
            (Error::Handshake(tls(rustls::Error::DecryptError)), false, "TLS handshake"),
            (Error::Handshake(ConnectionReset.into()), false, "closed the connection"),
            (Error::Handshake(UnexpectedEof.into()), true, "plaintext"),
        ] {
            let text = describe(&error, accepts_plaintext);
            assert!(text.contains(expected), "{text}");
            assert_eq!(text.contains("plaintext"), expected == "plaintext", "{text}");
        }
    }
}
