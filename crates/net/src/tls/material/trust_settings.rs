//! Reads the trust settings that OpenSSL appends to a `TRUSTED CERTIFICATE`.

use der::asn1::{Any, ObjectIdentifier, OctetString};
use der::{Decode as _, Sequence};

const SERVER_AUTH: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.3.1");
const CLIENT_AUTH: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.3.2");
const ANY_USAGE: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.29.37.0");

/// The peers that a CA file is used to verify.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum CaPurpose {
    /// TLS servers (`serverAuth`).
    Servers,
    /// TLS clients (`clientAuth`).
    Clients,
    /// Servers or clients. The verifier that receives the CAs selects those for its own purpose.
    Either,
}

impl CaPurpose {
    /// The name of the purpose in OpenSSL's options.
    pub(super) fn name(self) -> &'static str {
        match self {
            CaPurpose::Servers => "serverAuth",
            CaPurpose::Clients => "clientAuth",
            CaPurpose::Either => "serverAuth or clientAuth",
        }
    }

    /// Whether the DER `settings` neither reject this purpose nor restrict the certificate to other
    /// purposes. Empty settings allow everything, and malformed settings nothing.
    pub(in crate::tls) fn is_allowed_by(self, settings: &[u8]) -> bool {
        if settings.is_empty() {
            return true;
        }
        let Ok(settings) = TrustSettings::from_der(settings) else { return false };
        match self {
            CaPurpose::Servers => settings.allows(SERVER_AUTH),
            CaPurpose::Clients => settings.allows(CLIENT_AUTH),
            CaPurpose::Either => settings.allows(SERVER_AUTH) || settings.allows(CLIENT_AUTH),
        }
    }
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

impl TrustSettings {
    fn allows(&self, usage: ObjectIdentifier) -> bool {
        let covers = |list: &[ObjectIdentifier]| list.contains(&usage) || list.contains(&ANY_USAGE);
        self.trusted.as_deref().is_none_or(covers) && !self.rejected.as_deref().is_some_and(covers)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SERVER: &[u8] = b"\x06\x08\x2b\x06\x01\x05\x05\x07\x03\x01";
    const CLIENT: &[u8] = b"\x06\x08\x2b\x06\x01\x05\x05\x07\x03\x02";
    const ANY: &[u8] = b"\x06\x04\x55\x1d\x25\x00";
    const EMAIL: &[u8] = b"\x06\x08\x2b\x06\x01\x05\x05\x07\x03\x04";

    fn element(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
        let content = parts.concat();
        [&[tag, content.len() as u8], &content[..]].concat()
    }

    #[test]
    fn settings_apply_to_each_purpose_separately() {
        let trust = |purpose| element(0x30, &[purpose]);
        let reject = |purpose| element(0xa0, &[purpose]);
        let alias = || element(0x0c, &[b"Root"]);
        for (fields, servers, clients) in [
            (vec![alias()], true, true),
            (vec![trust(ANY)], true, true),
            (vec![trust(SERVER), alias()], true, false),
            (vec![trust(SERVER), reject(EMAIL), alias()], true, false),
            (vec![trust(CLIENT), reject(SERVER)], false, true),
            (vec![trust(EMAIL)], false, false),
            (vec![reject(SERVER), alias()], false, true),
            (vec![reject(CLIENT)], true, false),
            (vec![trust(SERVER), reject(SERVER)], false, false),
            (vec![trust(SERVER), reject(ANY)], false, false),
            (vec![SERVER.to_vec()], false, false),
        ] {
            let settings = element(0x30, &[&fields.concat()]);
            let allowed = [CaPurpose::Servers, CaPurpose::Clients, CaPurpose::Either]
                .map(|purpose| purpose.is_allowed_by(&settings));
            assert_eq!(allowed, [servers, clients, servers || clients], "{fields:?}");
        }
    }
}
