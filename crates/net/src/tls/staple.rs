//! Parsing of OCSP responses (RFC 6960) for stapling. This module extracts the certificate's status
//! and the response's validity period. The client verifies the signature.

use der::asn1::{Any, BitString, GeneralizedTime, Null, ObjectIdentifier, OctetString};
use der::{Choice, Decode as _, Enumerated, Error, ErrorKind, Sequence};
use x509_cert::serial_number::SerialNumber;
use x509_cert::spki::AlgorithmIdentifierOwned;

use tidegate_base::common::hex;

/// `id-pkix-ocsp-basic`.
const BASIC_RESPONSE_OID: &str = "1.3.6.1.5.5.7.48.1.1";

/// The status of one certificate in an OCSP response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct OcspStatus {
    pub(super) verdict: OcspVerdict,
    /// `thisUpdate`, in Unix milliseconds.
    pub(super) this_update_ms: u64,
    /// `nextUpdate`, in Unix milliseconds. `None` means that newer information is always available.
    pub(super) next_update_ms: Option<u64>,
}

/// The certificate status that the responder reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OcspVerdict {
    Good,
    Revoked,
    /// The responder does not know the certificate.
    Unknown,
}

impl OcspStatus {
    /// Whether the status is good and the response is valid at `now_ms`.
    pub(super) fn is_good(&self, now_ms: u64) -> bool {
        let is_current =
            self.this_update_ms <= now_ms && self.next_update_ms.is_none_or(|until| now_ms < until);
        self.verdict == OcspVerdict::Good && is_current
    }
}

/// The reason that a response cannot be stapled.
#[derive(Debug, thiserror::Error)]
pub(super) enum OcspError {
    #[error("is not a DER-encoded OCSP response: {0}")]
    Malformed(#[from] Error),
    #[error("is not a successful OCSP response: its status is {0:?}")]
    Unsuccessful(ResponseStatus),
    #[error("is for a different certificate, with serial number {0}")]
    WrongCertificate(String),
}

/// Returns the status of the certificate with the hexadecimal serial number `serial`.
pub(super) fn parse_status(response: &[u8], serial: &str) -> Result<OcspStatus, OcspError> {
    let OcspResponse { status, body } = OcspResponse::from_der(response)?;
    let Some(body) = body.filter(|body| body.kind.to_string() == BASIC_RESPONSE_OID) else {
        return Err(match status {
            ResponseStatus::Successful => OcspError::Malformed(ErrorKind::Failed.into()),
            status => OcspError::Unsuccessful(status),
        });
    };
    let basic = BasicOcspResponse::from_der(body.response.as_bytes())?;
    let serial_of = |single: &SingleResponse| hex(single.cert_id.serial.as_bytes());
    let Some(single) = basic.data.responses.iter().find(|single| serial_of(single) == serial)
    else {
        let other_serials: Vec<_> = basic.data.responses.iter().map(serial_of).collect();
        return Err(OcspError::WrongCertificate(other_serials.join(", ")));
    };
    let millis = |time: &GeneralizedTime| time.to_unix_duration().as_millis() as u64;
    Ok(OcspStatus {
        verdict: match single.status {
            CertStatus::Good(_) => OcspVerdict::Good,
            CertStatus::Revoked(_) => OcspVerdict::Revoked,
            CertStatus::Unknown(_) => OcspVerdict::Unknown,
        },
        this_update_ms: millis(&single.this_update),
        next_update_ms: single.next_update.as_ref().map(millis),
    })
}

/// `OCSPResponseStatus`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumerated)]
#[repr(u8)]
pub(super) enum ResponseStatus {
    Successful = 0,
    MalformedRequest = 1,
    InternalError = 2,
    TryLater = 3,
    SigRequired = 5,
    Unauthorized = 6,
}

#[derive(Sequence)]
struct OcspResponse {
    status: ResponseStatus,
    #[asn1(context_specific = "0", tag_mode = "EXPLICIT", optional = "true")]
    body: Option<ResponseBytes>,
}

#[derive(Sequence)]
struct ResponseBytes {
    kind: ObjectIdentifier,
    response: OctetString,
}

#[derive(Sequence)]
struct BasicOcspResponse {
    data: ResponseData,
    algorithm: AlgorithmIdentifierOwned,
    signature: BitString,
    #[asn1(context_specific = "0", tag_mode = "EXPLICIT", optional = "true")]
    certs: Option<Any>,
}

#[derive(Sequence)]
struct ResponseData {
    #[asn1(context_specific = "0", tag_mode = "EXPLICIT", optional = "true")]
    version: Option<u8>,
    /// The responder's name or key hash.
    responder: Any,
    produced_at: GeneralizedTime,
    responses: Vec<SingleResponse>,
    #[asn1(context_specific = "1", tag_mode = "EXPLICIT", optional = "true")]
    extensions: Option<Any>,
}

#[derive(Sequence)]
struct SingleResponse {
    cert_id: CertId,
    status: CertStatus,
    this_update: GeneralizedTime,
    #[asn1(context_specific = "0", tag_mode = "EXPLICIT", optional = "true")]
    next_update: Option<GeneralizedTime>,
    #[asn1(context_specific = "1", tag_mode = "EXPLICIT", optional = "true")]
    extensions: Option<Any>,
}

/// `CertID`.
#[derive(Sequence)]
struct CertId {
    hash: AlgorithmIdentifierOwned,
    issuer_name: OctetString,
    issuer_key: OctetString,
    serial: SerialNumber,
}

/// `CertStatus`.
#[derive(Choice)]
enum CertStatus {
    #[asn1(context_specific = "0", tag_mode = "IMPLICIT")]
    Good(Null),
    #[asn1(context_specific = "1", tag_mode = "IMPLICIT", constructed = "true")]
    Revoked(RevokedInfo),
    #[asn1(context_specific = "2", tag_mode = "IMPLICIT")]
    Unknown(Null),
}

#[derive(Sequence)]
struct RevokedInfo {
    time: GeneralizedTime,
    #[asn1(context_specific = "0", tag_mode = "EXPLICIT", optional = "true")]
    reason: Option<Any>,
}

#[cfg(test)]
mod tests {
    use tidegate_test_support::ocsp::{GOOD, REVOKED, UNKNOWN, response};

    use super::*;

    #[test]
    fn parses_status_and_validity_period() {
        let bytes = response(&[0x0a, 1], GOOD, Some("20300102030405Z"));
        let status = parse_status(&bytes, "0a01").unwrap();
        assert_eq!(
            (status.this_update_ms, status.next_update_ms),
            (1_704_067_200_000, Some(1_893_553_445_000))
        );
        assert!(status.is_good(1_893_553_444_999) && !status.is_good(1_893_553_445_000));
        assert!(!status.is_good(1_704_067_199_999), "the response is not valid before thisUpdate");
        let without_expiry = parse_status(&response(&[1], GOOD, None), "01").unwrap();
        assert!(without_expiry.is_good(u64::MAX), "a response without nextUpdate never expires");
        for (bytes, verdict) in [(REVOKED, OcspVerdict::Revoked), (UNKNOWN, OcspVerdict::Unknown)] {
            let status = parse_status(&response(&[1], bytes, None), "01").unwrap();
            assert_eq!(status.verdict, verdict);
            assert!(!status.is_good(1_800_000_000_000));
        }
    }

    #[test]
    fn rejects_malformed_unsuccessful_and_mismatched_responses() {
        let error = |bytes: &[u8]| parse_status(bytes, "0a01").unwrap_err().to_string();
        let wrong_certificate = error(&response(&[0x0b], GOOD, None));
        assert_eq!(wrong_certificate, "is for a different certificate, with serial number 0b");
        let try_later = error(&[0x30, 3, 0x0a, 1, 3]);
        assert_eq!(try_later, "is not a successful OCSP response: its status is TryLater");
        let complete = response(&[0x0a, 1], GOOD, None);
        for cut in 0..complete.len() {
            let error = error(&complete[..cut]);
            assert!(error.starts_with("is not a DER-encoded OCSP response: "), "{cut}: {error}");
        }
        assert!(error(&[0x30, 3, 0x0a, 1, 0]).starts_with("is not a DER-encoded OCSP response"));
    }
}
