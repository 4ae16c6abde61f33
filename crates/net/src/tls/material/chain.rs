//! Inspects the chain of a certificate, and copies a certificate without its files.

use std::sync::Arc;

use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use x509_cert::der::Decode as _;
use x509_cert::ext::pkix::AuthorityInfoAccessSyntax;

use super::{Certificate, CertificateFiles, intermediate_info};
use crate::tls::cert_info::{CertInfo, display_name, issuer, subject};
use crate::tls::provider;

/// OID of the access method that locates the issuer's certificate (RFC 5280, section 4.2.2.1).
const CA_ISSUERS: &str = "1.3.6.1.5.5.7.48.2";

impl Certificate {
    /// When the leaf or its issuing intermediate expires. Higher certificates are ignored, because
    /// clients often have another path than an expired cross-signature.
    #[doc(hidden)]
    pub fn expiry_ms(&self) -> u64 {
        let Some(first) = self.intermediates.first() else { return self.facts.not_after_ms };
        let copies = self.intermediates.iter().filter(|info| info.subject == first.subject);
        copies.map(|info| info.not_after_ms).fold(0, u64::max).min(self.facts.not_after_ms)
    }

    /// Whether clients accept the dates of the chain at `at_ms`.
    #[doc(hidden)]
    pub fn is_valid_at(&self, at_ms: u64) -> bool {
        (self.facts.not_before_ms..=self.expiry_ms()).contains(&at_ms)
    }

    /// Whether the chain contains a certificate between the leaf and the root.
    #[doc(hidden)]
    pub fn has_intermediates(&self) -> bool {
        !self.intermediates.is_empty()
    }

    /// The name of the leaf's issuer, if the chain lacks its certificate. That is correct only if
    /// the issuer is a root.
    #[doc(hidden)]
    pub fn absent_issuer(&self) -> Option<String> {
        let chain = &self.certified_key.cert;
        let wanted = issuer(chain.first()?);
        if chain.iter().any(|certificate| subject(certificate) == wanted) {
            return None;
        }
        Some(display_name(self.leaf()?.tbs_certificate().issuer()))
    }

    /// Whether the leaf's issuer is probably not a root: the chain has other certificates, or the
    /// leaf has a download URL for its issuer, as the certificates of public CAs do.
    #[doc(hidden)]
    pub fn expects_intermediate(&self) -> bool {
        if self.certified_key.cert.len() > 1 {
            return true;
        }
        let Some(leaf) = self.leaf() else { return false };
        let access = leaf.tbs_certificate().get_extension::<AuthorityInfoAccessSyntax>();
        let Ok(Some((_, access))) = access else { return false };
        access.0.iter().any(|entry| entry.access_method.to_string() == CA_ISSUERS)
    }

    /// The chain and the private key in DER.
    #[doc(hidden)]
    pub fn to_der(&self) -> (&[CertificateDer<'static>], &[u8]) {
        (&self.certified_key.cert, self.key.secret_der())
    }

    /// Reverses [`Certificate::to_der`], without reading `files`. Returns `None` for damaged data.
    #[doc(hidden)]
    pub fn from_der(
        files: CertificateFiles,
        chain: Vec<CertificateDer<'static>>,
        key: &[u8],
    ) -> Option<Certificate> {
        let key = PrivateKeyDer::try_from(key).ok()?.clone_key();
        let facts = CertInfo::of(chain.first()?).ok()?;
        let intermediates = chain[1..].iter().filter_map(intermediate_info).collect();
        let certified_key =
            Arc::new(CertifiedKey::from_der(chain, key.clone_key(), provider()).ok()?);
        Some(Certificate { files, facts, intermediates, key, certified_key, stapled: None })
    }

    fn leaf(&self) -> Option<x509_cert::Certificate> {
        x509_cert::Certificate::from_der(self.certified_key.cert.first()?).ok()
    }
}
