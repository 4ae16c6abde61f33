//! Loading of CA certificates and pinned certificates.

use std::collections::HashMap;
use std::fmt;
use std::path::PathBuf;

use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;

use super::cert_info::CertInfo;
use super::crl::RevocationLists;
use super::expiry::{Expiring, ExpiringKind};
use super::lapse::Lapse;
use super::material::{CaPurpose, FileRole, MaterialError, read_cas};

/// Trusted certificates, used either as CAs or as pins.
#[derive(Clone, PartialEq)]
pub struct Roots {
    /// The file that the certificates were loaded from.
    pub file: PathBuf,
    pub(super) certificates: Vec<CertificateDer<'static>>,
    infos: Vec<CertInfo>,
    /// The OpenSSL trust settings of each entry of `certificates`.
    trust_settings: Vec<Vec<u8>>,
    purpose: CaPurpose,
}

impl Roots {
    /// Loads certificates from a PEM file, or a single certificate from a DER file.
    ///
    /// # Errors
    /// The file is unreadable, contains no trusted certificate, or contains one that is malformed.
    pub fn read(file: PathBuf) -> Result<Roots, MaterialError> {
        Roots::read_for(file, CaPurpose::Either)
    }

    /// Like [`Roots::read`], but loads only the certificates whose trust settings allow `purpose`.
    ///
    /// # Errors
    /// As for [`Roots::read`].
    pub fn read_for(file: PathBuf, purpose: CaPurpose) -> Result<Roots, MaterialError> {
        let (certificates, trust_settings): (Vec<_>, Vec<_>) = read_cas(&file, purpose)?
            .into_iter()
            .map(|item| (CertificateDer::from(item.der), item.trust_settings))
            .unzip();
        let infos =
            certificates.iter().map(CertInfo::of).collect::<Result<_, _>>().map_err(|error| {
                let message = format!("a certificate in {} is malformed: {error}", file.display());
                MaterialError::new(FileRole::Ca, message, "remove or reissue that certificate")
            })?;
        Ok(Roots { file, certificates, infos, trust_settings, purpose })
    }

    /// The purpose for which the file was loaded.
    pub fn purpose(&self) -> CaPurpose {
        self.purpose
    }

    /// The certificates whose trust settings allow `purpose`.
    pub(super) fn restricted_to(&self, purpose: CaPurpose) -> Roots {
        let mut roots = Roots { purpose, ..self.clone() };
        for (index, settings) in self.trust_settings.iter().enumerate().rev() {
            if !purpose.is_allowed_by(settings) {
                roots.certificates.remove(index);
                roots.infos.remove(index);
                roots.trust_settings.remove(index);
            }
        }
        roots
    }

    /// Returns the validity period of each certificate.
    pub fn dated(&self) -> impl Iterator<Item = Expiring> {
        self.infos.iter().map(|info| info.validity_period(ExpiringKind::Authority, &self.file))
    }

    /// Returns the names of the CAs that have no CRL in `crls`.
    pub fn without_list(&self, crls: &RevocationLists) -> Vec<&str> {
        let entries = self.certificates.iter().zip(&self.infos);
        let missing_crl = entries.filter(|(certificate, _)| !crls.has_crl_from(certificate));
        missing_crl.map(|(_, info)| info.name()).collect()
    }

    /// Returns the DER encoding of each certificate.
    pub fn der(&self) -> impl Iterator<Item = &[u8]> {
        self.certificates.iter().map(AsRef::as_ref)
    }

    /// The expiry of each CA. Of several certificates with the same name, key and constraints, only
    /// the last to expire counts.
    pub(super) fn lapses(&self) -> Vec<Lapse> {
        let mut latest: HashMap<_, &CertInfo> = HashMap::new();
        for (certificate, info) in self.certificates.iter().zip(&self.infos) {
            let mut store = RootCertStore::empty();
            store.add_parsable_certificates([certificate.clone()]);
            let Some(anchor) = store.roots.pop() else { continue };
            let known = latest.entry(anchor).or_insert(info);
            if known.not_after_ms < info.not_after_ms {
                *known = info;
            }
        }
        let mut infos: Vec<_> = latest.into_values().collect();
        infos.sort_by_key(|&info| (info.not_after_ms, info.name()));
        let lapse = |info: &CertInfo| Lapse {
            item: info.validity_period(ExpiringKind::Authority, &self.file),
            at_ms: info.not_after_ms,
            issuer_until_ms: None,
        };
        infos.into_iter().map(lapse).collect()
    }

    /// The certificates that have not expired at `now_ms`.
    pub(super) fn unexpired_root_store(&self, now_ms: u64) -> RootCertStore {
        let entries = self.certificates.iter().zip(&self.infos);
        let unexpired = entries.filter(|(_, info)| now_ms < info.not_after_ms);
        let mut store = RootCertStore::empty();
        store.add_parsable_certificates(unexpired.map(|(certificate, _)| certificate.clone()));
        store
    }

    pub(super) fn to_root_store(&self) -> RootCertStore {
        let mut store = RootCertStore::empty();
        // All of them were parsed on load. Any that webpki rejects is simply not trusted.
        store.add_parsable_certificates(self.certificates.iter().cloned());
        store
    }
}

impl fmt::Debug for Roots {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Roots").field(&self.file).finish()
    }
}
