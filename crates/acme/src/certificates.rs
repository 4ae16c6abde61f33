//! Turns stored certificates into the form that handshakes need, and creates the self-signed ones.

use std::net::IpAddr;
use std::sync::Arc;

use aws_lc_rs::digest::{SHA256, digest};
use rcgen::{CertificateParams, CustomExtension, DistinguishedName, DnType, KeyPair};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use rustls::sign::{CertifiedKey, SigningKey};
use tidegate_net::tls::{CertInfo, provider};

use crate::order::Issued;

/// Maximum size of a PEM chain. Real chains have a few kilobytes.
const MAX_CHAIN_BYTES: usize = 64 << 10;
/// The common name of a placeholder.
const PLACEHOLDER_NAME: &str = "tidegate placeholder certificate";

/// Why a certificate is unusable or cannot be created.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub struct CertificateError(String);

/// A parsed certificate from the CA.
#[derive(Debug)]
pub struct LoadedCertificate {
    /// The chain and the key, for handshakes.
    pub certified_key: Arc<CertifiedKey>,
    /// The leaf certificate's serial number and validity period.
    pub info: CertInfo,
}

/// Creates self-signed certificates, all with one key that exists only in memory.
pub struct SelfSigner {
    key_pair: KeyPair,
    signing_key: Arc<dyn SigningKey>,
}

impl LoadedCertificate {
    /// Parses `issued`.
    ///
    /// # Errors
    /// The chain is malformed, or does not match the key or `name`.
    pub fn parse(name: &str, issued: &Issued) -> Result<LoadedCertificate, CertificateError> {
        if issued.chain.len() > MAX_CHAIN_BYTES {
            return Err(error("the chain is larger than 64 KiB"));
        }
        let chain = CertificateDer::pem_slice_iter(issued.chain.as_bytes());
        let chain: Vec<_> = chain.collect::<Result<_, _>>().map_err(error)?;
        let leaf = chain.first().ok_or_else(|| error("the chain contains no certificate"))?;
        let info = CertInfo::of(leaf).map_err(error)?;
        if name.parse::<IpAddr>().is_err() && !info.identity.dns.iter().any(|dns| dns == name) {
            return Err(error(format_args!("the certificate is not valid for {name}")));
        }
        let key = PrivatePkcs8KeyDer::from(issued.key.expose().to_vec());
        let certified_key = CertifiedKey::from_der(chain, key.into(), provider()).map_err(error)?;
        Ok(LoadedCertificate { certified_key: Arc::new(certified_key), info })
    }
}

/// Whether `info` describes a certificate from [`SelfSigner::placeholder`].
pub fn is_placeholder(info: &CertInfo) -> bool {
    info.identity.common_name.as_deref() == Some(PLACEHOLDER_NAME)
}

impl SelfSigner {
    /// Generates the key.
    ///
    /// # Errors
    /// The cryptographic library fails.
    pub fn new() -> Result<SelfSigner, CertificateError> {
        let key_pair = KeyPair::generate().map_err(error)?;
        let der = PrivatePkcs8KeyDer::from(key_pair.serialize_der());
        let signing_key = provider().key_provider.load_private_key(der.into()).map_err(error)?;
        Ok(SelfSigner { key_pair, signing_key })
    }

    /// Creates the certificate that is served until the CA has issued one.
    ///
    /// # Errors
    /// `name` is not ASCII.
    pub fn placeholder(&self, name: &str) -> Result<Arc<CertifiedKey>, CertificateError> {
        self.sign(name, PLACEHOLDER_NAME, Vec::new())
    }

    /// Creates the response to a tls-alpn-01 challenge (RFC 8737, section 3).
    ///
    /// # Errors
    /// `name` is not ASCII.
    pub fn challenge(
        &self,
        name: &str,
        key_authorization: &str,
    ) -> Result<Arc<CertifiedKey>, CertificateError> {
        let digest = digest(&SHA256, key_authorization.as_bytes());
        let extension = CustomExtension::new_acme_identifier(digest.as_ref());
        self.sign(name, "tidegate ACME challenge", vec![extension])
    }

    fn sign(
        &self,
        name: &str,
        common_name: &str,
        extensions: Vec<CustomExtension>,
    ) -> Result<Arc<CertifiedKey>, CertificateError> {
        let mut params = CertificateParams::new([name.to_owned()]).map_err(error)?;
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, common_name);
        // The default serial number depends only on the key, and Firefox rejects reused ones.
        params.serial_number = Some(rand::random::<u64>().max(1).into());
        params.custom_extensions = extensions;
        let certificate = params.self_signed(&self.key_pair).map_err(error)?;
        // `CertifiedKey::from_der` would reject the critical extension of a challenge.
        let chain = vec![certificate.der().clone()];
        Ok(Arc::new(CertifiedKey::new(chain, Arc::clone(&self.signing_key))))
    }
}

/// The server name that the CA sends to validate `name` with tls-alpn-01. For an IP address, it is
/// the reverse DNS name (RFC 8738, section 6).
pub fn challenge_server_name(name: &str) -> String {
    match name.parse::<IpAddr>() {
        Ok(ip) => hickory_proto::rr::Name::from(ip).to_ascii().trim_end_matches('.').to_owned(),
        Err(_) => name.to_owned(),
    }
}

fn error(cause: impl ToString) -> CertificateError {
    CertificateError(cause.to_string())
}

#[cfg(test)]
mod tests {
    use super::super::testing::{DAY_MS, obtained};
    use super::*;

    #[test]
    fn certificate_must_match_its_name_and_key() {
        let (issued, other) =
            (obtained("*.a.test", 1, 9).issued, obtained("*.a.test", 1, 9).issued);
        let loaded = LoadedCertificate::parse("*.a.test", &issued).unwrap();
        assert_eq!(loaded.info.not_after_ms, 9 * DAY_MS);
        assert!(LoadedCertificate::parse("a.test", &issued).is_err());
        for invalid in [
            Issued { key: other.key, ..issued.clone() },
            Issued { chain: "<html>".to_owned(), ..issued.clone() },
            Issued { chain: issued.chain.repeat(200), ..issued.clone() },
        ] {
            assert!(LoadedCertificate::parse("*.a.test", &invalid).is_err());
        }
    }

    #[test]
    fn placeholders_have_their_name_and_distinct_serial_numbers() {
        let signer = SelfSigner::new().unwrap();
        let [a, b] = ["a.test", "*.b.test"]
            .map(|name| CertInfo::of(&signer.placeholder(name).unwrap().cert[0]).unwrap());
        assert_eq!([a.identity.dns, b.identity.dns], [["a.test"], ["*.b.test"]]);
        assert_ne!(a.serial, b.serial);
    }

    #[test]
    fn addresses_are_validated_under_their_reverse_name() {
        assert_eq!(challenge_server_name("a.test"), "a.test");
        assert_eq!(challenge_server_name("192.0.2.1"), "1.2.0.192.in-addr.arpa");
        let expected = format!("b.a.{}8.b.d.0.1.0.0.2.ip6.arpa", "0.".repeat(22));
        assert_eq!(challenge_server_name("2001:db8::ab"), expected);
    }
}
