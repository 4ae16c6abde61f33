//! Extraction of names, validity period and key usage from X.509 certificates.

use std::path::Path;

use rustls::pki_types::CertificateDer;
use x509_cert::Certificate;
use x509_cert::der::oid::ObjectIdentifier;
use x509_cert::der::{Decode as _, Encode as _, Error, Tag, asn1};
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{ExtendedKeyUsage, SubjectAltName};
use x509_cert::name::Name;

use super::expiry::{Expiring, ExpiringKind};
use tidegate_base::common::{Identity, hex};

/// OID of the common name attribute.
const COMMON_NAME: &str = "2.5.4.3";
/// OIDs of extended key usages (RFC 5280, section 4.2.1.12).
const SERVER_AUTH: &str = "1.3.6.1.5.5.7.3.1";
const CLIENT_AUTH: &str = "1.3.6.1.5.5.7.3.2";
const ANY_USAGE: &str = "2.5.29.37.0";

/// Metadata from an X.509 certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertInfo {
    /// The common name and subject alternative names.
    pub identity: Identity,
    /// The subject in RFC 4514 format.
    pub subject: String,
    /// Start of the validity period, in Unix milliseconds.
    pub not_before_ms: u64,
    /// End of the validity period, in Unix milliseconds.
    pub not_after_ms: u64,
    /// The serial number in hexadecimal.
    pub serial: String,
    /// Whether the extended key usage allows server authentication. True if the extension is
    /// absent.
    pub for_servers: bool,
    /// Whether the extended key usage allows client authentication. True if the extension is
    /// absent.
    pub for_clients: bool,
}

impl CertInfo {
    /// Parses a DER-encoded certificate.
    ///
    /// # Errors
    /// The certificate is malformed.
    pub fn of(certificate: &CertificateDer<'_>) -> Result<CertInfo, Error> {
        let certificate = Certificate::from_der(certificate)?;
        let certificate = certificate.tbs_certificate();
        let validity = certificate.validity();
        let millis = |time: &x509_cert::time::Time| time.to_unix_duration().as_millis() as u64;
        let mut identity =
            Identity { common_name: common_name(certificate.subject()), ..Identity::default() };
        if let Some((_, names)) = certificate.get_extension::<SubjectAltName>()? {
            for name in names.0 {
                match name {
                    // DNS names are case-insensitive (RFC 4343), so normalize them once here.
                    GeneralName::DnsName(name) => {
                        identity.dns.push(name.as_str().to_ascii_lowercase());
                    }
                    GeneralName::UniformResourceIdentifier(uri) => {
                        identity.uris.push(uri.as_str().to_owned());
                    }
                    _ => {}
                }
            }
        }
        let usage = certificate.get_extension::<ExtendedKeyUsage>()?;
        let allows = |purpose: &str| {
            let matches_purpose =
                |oid: &ObjectIdentifier| [purpose, ANY_USAGE].contains(&&*oid.to_string());
            usage.as_ref().is_none_or(|(_, usage)| usage.0.iter().any(matches_purpose))
        };
        let serial = certificate.serial_number().as_bytes();
        Ok(CertInfo {
            identity,
            subject: certificate.subject().to_string(),
            not_before_ms: millis(&validity.not_before),
            not_after_ms: millis(&validity.not_after),
            serial: hex(serial),
            for_servers: allows(SERVER_AUTH),
            for_clients: allows(CLIENT_AUTH),
        })
    }

    /// Whether `at_ms` is within the validity period.
    #[doc(hidden)]
    pub fn is_valid_at(&self, at_ms: u64) -> bool {
        (self.not_before_ms..=self.not_after_ms).contains(&at_ms)
    }

    /// Returns the name to use in messages.
    pub(super) fn name(&self) -> &str {
        match self.identity.name() {
            "" => &self.subject,
            name => name,
        }
    }

    /// Returns the validity period of this certificate, which was loaded from `file`.
    pub(super) fn validity_period(&self, kind: ExpiringKind, file: &Path) -> Expiring {
        Expiring {
            kind,
            file: file.to_owned(),
            name: self.name().to_owned(),
            serial: self.serial.clone(),
            from_ms: self.not_before_ms,
            until_ms: self.not_after_ms,
        }
    }
}

/// Returns the DER-encoded subject, for matching against the issuer of other certificates.
pub(super) fn subject(certificate: &CertificateDer<'_>) -> Option<Vec<u8>> {
    Certificate::from_der(certificate).ok()?.tbs_certificate().subject().to_der().ok()
}

/// Returns the DER-encoded issuer.
pub(super) fn issuer(certificate: &CertificateDer<'_>) -> Option<Vec<u8>> {
    Certificate::from_der(certificate).ok()?.tbs_certificate().issuer().to_der().ok()
}

/// Returns the common name, or the full name if there is none.
pub(super) fn display_name(name: &Name) -> String {
    common_name(name).unwrap_or_else(|| name.to_string())
}

/// The last common name, which is the most specific.
fn common_name(subject: &Name) -> Option<String> {
    subject.iter().filter(|part| part.oid.to_string() == COMMON_NAME).last().and_then(|part| {
        use x509_cert::der::Tagged as _;
        let value = &part.value;
        match value.tag() {
            Tag::Utf8String => value
                .decode_as::<asn1::Utf8StringRef<'_>>()
                .ok()
                .map(|text| text.as_str().to_owned()),
            Tag::PrintableString => value
                .decode_as::<asn1::PrintableStringRef<'_>>()
                .ok()
                .map(|text| text.as_str().to_owned()),
            Tag::Ia5String => value
                .decode_as::<asn1::Ia5StringRef<'_>>()
                .ok()
                .map(|text| text.as_str().to_owned()),
            Tag::TeletexString => value
                .decode_as::<asn1::TeletexStringRef<'_>>()
                .ok()
                .map(|text| text.as_str().to_owned()),
            _ => None,
        }
    })
}
