//! Classification of TLS handshake failures.

use std::io;

use rustls::{CertificateError, Error, InvalidMessage, PeerIncompatible};

/// The reason that a TLS handshake failed.
#[derive(Debug, thiserror::Error)]
pub enum HandshakeFault {
    /// The connection failed or closed during the handshake.
    #[error("the peer disconnected: {0}")]
    Gone(io::Error),
    /// The peers have no protocol version, cipher suite or other parameter in common.
    #[error("incompatible TLS parameters: {0}")]
    Incompatible(Error),
    /// A client certificate is required, but none was presented.
    #[error("no client certificate was presented")]
    NoCertificate,
    /// The certificate has expired or is not yet valid.
    #[error("the certificate has expired or is not yet valid")]
    Expired,
    /// The certificate is on a revocation list.
    #[error("the certificate is revoked")]
    Revoked,
    /// The certificate is not signed by a trusted CA, or is not valid for this use.
    #[error("the certificate is not trusted: {}", describe(.0))]
    Untrusted(Error),
    /// The peer sent an alert, for example because it does not trust our certificate.
    #[error("the peer rejected the handshake: {0}")]
    Refused(Error),
    /// The peer violated the TLS protocol.
    #[error("{}", describe(.0))]
    Protocol(Error),
}

impl HandshakeFault {
    /// Whether the certificate is self-signed, or is signed by a CA that is not trusted.
    #[doc(hidden)]
    pub fn has_unknown_issuer(&self) -> bool {
        let HandshakeFault::Untrusted(Error::InvalidCertificate(error)) = self else {
            return false;
        };
        matches!(error, CertificateError::UnknownIssuer) || is_ca_certificate(error)
    }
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

/// Describes errors for which rustls would print only a variant name.
fn describe(error: &Error) -> String {
    use CertificateError as Bad;
    let description = match error {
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
        Error::InvalidCertificate(error) if is_ca_certificate(error) => {
            "it is self-signed or is a CA certificate"
        }
        Error::InvalidCertificate(Bad::Other(error)) => return error.to_string(),
        // The first byte is not a TLS record type.
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => "the peer does not use TLS",
        Error::InvalidCertificate(error) => return error.to_string(),
        error => return error.to_string(),
    };
    description.to_owned()
}

/// Whether the peer presented a CA certificate as its own. `openssl req -x509` marks self-signed
/// certificates as CAs. rustls has no variant for this error, and passes on webpki's name for it.
fn is_ca_certificate(error: &CertificateError) -> bool {
    matches!(error, CertificateError::Other(cause) if cause.to_string() == "CaUsedAsEndEntity")
}
