//! Authorities, or pinned certificates, as their file holds them.

use std::fmt;
use std::path::PathBuf;

use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;

use super::cert_info::CertInfo;
use super::crl::RevocationLists;
use super::expiry::{Expiring, ExpiringKind};
use super::material::{FileRole, MaterialError, all};

/// Certificates that are trusted: to sign others, or by themselves.
#[derive(Clone, PartialEq)]
pub struct Roots {
    /// Where they were read.
    pub file: PathBuf,
    pub(super) certificates: Vec<CertificateDer<'static>>,
    infos: Vec<CertInfo>,
}

impl Roots {
    /// Reads certificates, PEM or a single one in DER.
    ///
    /// # Errors
    /// The file cannot be read, holds no certificate, or one that is broken.
    pub fn read(file: PathBuf) -> Result<Roots, MaterialError> {
        let certificates = all(FileRole::Ca, &file, "certificate")?;
        let infos =
            certificates.iter().map(CertInfo::of).collect::<Result<_, _>>().map_err(|error| {
                let what = format!("a certificate in {} is malformed: {error}", file.display());
                MaterialError::new(FileRole::Ca, what, "remove or reissue that certificate")
            })?;
        Ok(Roots { file, certificates, infos })
    }

    /// The authorities with their dates.
    pub fn dated(&self) -> impl Iterator<Item = Expiring> {
        self.infos.iter().map(|info| info.dated(ExpiringKind::Authority, &self.file))
    }

    /// Names of the authorities that have no list in `crls`.
    pub fn without_list(&self, crls: &RevocationLists) -> Vec<&str> {
        let all = self.certificates.iter().zip(&self.infos);
        let without = all.filter(|(certificate, _)| !crls.is_of(certificate));
        without.map(|(_, info)| info.name()).collect()
    }

    /// The certificates, DER.
    pub fn der(&self) -> impl Iterator<Item = &[u8]> {
        self.certificates.iter().map(AsRef::as_ref)
    }

    pub(super) fn store(&self) -> RootCertStore {
        let mut store = RootCertStore::empty();
        // Each was parsed when it was read; one that webpki does not take is trusted for nothing.
        store.add_parsable_certificates(self.certificates.iter().cloned());
        store
    }
}

impl fmt::Debug for Roots {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Roots").field(&self.file).finish()
    }
}
