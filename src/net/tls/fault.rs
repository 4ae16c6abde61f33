//! Why a handshake failed.

use std::io;

use rustls::{CertificateError, Error, InvalidMessage, PeerIncompatible};

/// Why a handshake failed.
#[derive(Debug, thiserror::Error)]
pub enum HandshakeFault {
    /// The peer's connection failed, or ended before the handshake did.
    #[error("the peer disconnected: {0}")]
    Gone(io::Error),
    /// No version, cipher suite or the like in common.
    #[error("incompatible TLS parameters: {0}")]
    Incompatible(Error),
    /// A certificate is demanded and none was shown.
    #[error("no client certificate was presented")]
    NoCertificate,
    /// The certificate is no longer good, or not yet.
    #[error("the certificate has expired or is not yet valid")]
    Expired,
    /// The certificate is on a revocation list.
    #[error("the certificate is revoked")]
    Revoked,
    /// No trusted authority has signed the certificate, or it is for something else.
    #[error("the certificate is not trusted: {}", describe(.0))]
    Untrusted(Error),
    /// The peer broke the handshake off: it does not trust ours, for example.
    #[error("the peer rejected the handshake: {0}")]
    Refused(Error),
    /// What the peer sent is not as TLS demands it.
    #[error("{}", describe(.0))]
    Protocol(Error),
}

impl From<io::Error> for HandshakeFault {
    fn from(error: io::Error) -> Self {
        match error.downcast::<Error>() {
            Ok(error) => error.into(),
            Err(error) => HandshakeFault::Gone(error),
        }
    }
}

impl From<Error> for HandshakeFault {
    fn from(error: Error) -> Self {
        use CertificateError as Bad;
        match error {
            Error::NoCertificatesPresented
            | Error::PeerIncompatible(
                PeerIncompatible::NoCertificateRequestSignatureSchemesInCommon,
            ) => HandshakeFault::NoCertificate,
            Error::InvalidCertificate(
                Bad::Expired
                | Bad::ExpiredContext { .. }
                | Bad::NotValidYet
                | Bad::NotValidYetContext { .. },
            ) => HandshakeFault::Expired,
            Error::InvalidCertificate(Bad::Revoked) => HandshakeFault::Revoked,
            Error::InvalidCertificate(_) | Error::InvalidCertRevocationList(_) => {
                HandshakeFault::Untrusted(error)
            }
            Error::AlertReceived(_) => HandshakeFault::Refused(error),
            Error::PeerIncompatible(_) | Error::NoApplicationProtocol => {
                HandshakeFault::Incompatible(error)
            }
            error => HandshakeFault::Protocol(error),
        }
    }
}

/// The error in words, where rustls has names.
fn describe(error: &Error) -> String {
    use CertificateError as Bad;
    let words = match error {
        Error::InvalidCertRevocationList(error) => {
            return format!("its issuer's revocation list is invalid: {error:?}");
        }
        Error::InvalidCertificate(Bad::UnknownIssuer) => "it is not signed by a trusted CA",
        Error::InvalidCertificate(Bad::UnknownRevocationStatus) => {
            "there is no revocation list for its issuer"
        }
        Error::InvalidCertificate(Bad::BadSignature) => "its signature is invalid",
        Error::InvalidCertificate(Bad::BadEncoding) => "it is malformed",
        Error::InvalidCertificate(Bad::InvalidPurpose | Bad::InvalidPurposeContext { .. }) => {
            "its extended key usage does not allow this purpose"
        }
        Error::InvalidCertificate(Bad::ApplicationVerificationFailure) => {
            "it does not match the pinned certificate"
        }
        Error::InvalidCertificate(Bad::Other(error)) => return error.to_string(),
        // Its first byte is none that a record begins with.
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => "the peer does not use TLS",
        Error::InvalidCertificate(error) => return error.to_string(),
        error => return error.to_string(),
    };
    words.to_owned()
}
