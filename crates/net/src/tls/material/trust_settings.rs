//! Reads the trust settings that OpenSSL appends to a `TRUSTED CERTIFICATE`.

use der::asn1::{Any, ObjectIdentifier, OctetString};
use der::{Decode as _, Sequence};

/// `serverAuth`, `clientAuth` and `anyExtendedKeyUsage`.
const TLS_PURPOSES: [ObjectIdentifier; 3] = [
    ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.3.1"),
    ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.3.2"),
    ObjectIdentifier::new_unwrap("2.5.29.37.0"),
];

/// Whether the DER `settings` reject no TLS purpose, and do not restrict the certificate to other
/// purposes. Empty settings allow everything, and malformed settings nothing.
pub(super) fn allows_tls(settings: &[u8]) -> bool {
    if settings.is_empty() {
        return true;
    }
    let Ok(TrustSettings { trusted, rejected, .. }) = TrustSettings::from_der(settings) else {
        return false;
    };
    let has_tls =
        |purposes: Vec<ObjectIdentifier>| purposes.iter().any(|oid| TLS_PURPOSES.contains(oid));
    trusted.is_none_or(has_tls) && !rejected.is_some_and(has_tls)
}

/// OpenSSL's `X509_CERT_AUX`.
#[derive(Sequence)]
struct TrustSettings {
    trusted: Option<Vec<ObjectIdentifier>>,
    #[asn1(context_specific = "0", tag_mode = "IMPLICIT", optional = "true")]
    rejected: Option<Vec<ObjectIdentifier>>,
    alias: Option<String>,
    key_id: Option<OctetString>,
    #[asn1(context_specific = "1", tag_mode = "IMPLICIT", optional = "true")]
    other: Option<Vec<Any>>,
}

#[cfg(test)]
mod tests {
    use super::*;

    const SERVER: &[u8] = b"\x06\x08\x2b\x06\x01\x05\x05\x07\x03\x01";
    const EMAIL: &[u8] = b"\x06\x08\x2b\x06\x01\x05\x05\x07\x03\x04";

    fn element(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
        let content = parts.concat();
        [&[tag, content.len() as u8], &content[..]].concat()
    }

    #[test]
    fn only_settings_that_permit_tls_allow_it() {
        let trust = |purpose| element(0x30, &[purpose]);
        let reject = |purpose| element(0xa0, &[purpose]);
        let alias = || element(0x0c, &[b"Root"]);
        for (fields, expected) in [
            (vec![alias()], true),
            (vec![trust(SERVER), alias()], true),
            (vec![trust(SERVER), reject(EMAIL), alias()], true),
            (vec![trust(EMAIL)], false),
            (vec![reject(SERVER), alias()], false),
            (vec![trust(SERVER), reject(SERVER)], false),
            (vec![SERVER.to_vec()], false),
        ] {
            assert_eq!(allows_tls(&element(0x30, &[&fields.concat()])), expected, "{fields:?}");
        }
    }
}
