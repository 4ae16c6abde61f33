//! Validation of TLS files. An invalid file is an error at its key. A certificate that expires soon
//! produces one warning per file.

use std::path::Path;
use std::sync::Arc;

use super::Diagnostics;
use crate::base::time;
use crate::cluster::transport::keyring::file::is_accessible_to_others;
use crate::config::error::Problem;
use crate::config::plan::AdminPlan;
use crate::net::tls::{
    Certificate, CertificateFiles, Expiring, ExpiringKind, FileRole, MaterialError,
    RevocationLists, Roots,
};

impl AdminPlan {
    /// Reads `token_file` again. The current token stays if the file is invalid.
    pub(in crate::config) fn reload_token(&mut self) -> Result<(), Problem> {
        if let Some(file) = &self.token_file.0 {
            self.token = Some(super::token(file)?);
        }
        Ok(())
    }
}

impl Diagnostics<'_> {
    /// The private key file for `cert`: the configured one, or else the certificate file itself.
    pub(super) fn key_file<'a>(
        &self,
        at: &str,
        cert: Option<&'a Path>,
        key: Option<&'a Path>,
    ) -> Option<&'a Path> {
        if key.is_some() || self.positions.has(&format!("{at}.key")) {
            return key;
        }
        cert.filter(|cert| CertificateFiles::has_key(&self.file(cert)))
    }

    /// Reads the certificate in the section `at`, which is presented to clients.
    pub(super) fn server_certificate(
        &mut self,
        at: &str,
        cert: &Path,
        key: &Path,
        ocsp: Option<&Path>,
    ) -> Option<Arc<Certificate>> {
        let certificate = self.certificate(at, cert, key, ocsp)?;
        if !certificate.facts.for_servers {
            let message =
                "its extended key usage excludes server authentication, so clients will reject it";
            self.warn(&format!("{at}.cert"), message, "use a server certificate");
        }
        Some(certificate)
    }

    /// Reads the certificate in the section `at`, which is presented to backends.
    pub(super) fn client_certificate(
        &mut self,
        at: &str,
        cert: &Path,
        key: &Path,
    ) -> Option<Arc<Certificate>> {
        let certificate = self.certificate(at, cert, key, None)?;
        if !certificate.facts.for_clients {
            let message =
                "its extended key usage excludes client authentication, so backends will reject it";
            self.warn(&format!("{at}.cert"), message, "use a client certificate");
        }
        Some(certificate)
    }

    fn certificate(
        &mut self,
        at: &str,
        cert: &Path,
        key: &Path,
        ocsp: Option<&Path>,
    ) -> Option<Arc<Certificate>> {
        let [cert, key] = [cert, key].map(|path| self.file(path));
        let ocsp = ocsp.map(|path| self.file(path));
        let read = self.cache.certificate(CertificateFiles { cert, key, ocsp });
        let certificate = self.or_error(read, |which| match which {
            FileRole::Key => format!("{at}.key"),
            FileRole::Ocsp => format!("{at}.ocsp"),
            _ => format!("{at}.cert"),
        })?;
        let CertificateFiles { cert, key, .. } = &certificate.files;
        if self.warned.insert(cert.clone()) {
            for dated in certificate.dated() {
                let key = if dated.kind == ExpiringKind::OcspResponse { "ocsp" } else { "cert" };
                self.warn_about_expiry(&format!("{at}.{key}"), &dated);
            }
        }
        if self.warned.insert(key.clone()) && is_accessible_to_others(key) {
            let message = format!("{} is readable by other users", key.display());
            self.warn(&format!("{at}.key"), message, format!("chmod 600 {}", key.display()));
        }
        Some(certificate)
    }

    /// Reads the CA certificates that `field` references.
    pub(super) fn ca_certificates(&mut self, field: &str, file: &Path) -> Option<Arc<Roots>> {
        let roots = self.roots(field, file)?;
        if self.warned.insert(roots.file.clone()) {
            roots.dated().for_each(|dated| self.warn_about_expiry(field, &dated));
        }
        Some(roots)
    }

    /// Reads the certificates that `field` references, without checking their dates.
    pub(super) fn roots(&mut self, field: &str, file: &Path) -> Option<Arc<Roots>> {
        let read = {
            let file = self.file(file);
            self.cache.roots(file)
        };
        self.or_error(read, |_| field.to_owned())
    }

    /// Reads the revocation lists that `field` names.
    pub(super) fn crl(&mut self, field: &str, file: &Path) -> Option<Arc<RevocationLists>> {
        let read = {
            let file = self.file(file);
            self.cache.crl(file)
        };
        let revoked = self.or_error(read, |_| field.to_owned())?;
        if self.warned.insert(revoked.file.clone()) {
            revoked.dated().for_each(|dated| self.warn_about_expiry(field, &dated));
        }
        Some(revoked)
    }

    /// The number of CAs in the system trust store.
    pub(super) fn system_roots(&mut self) -> usize {
        *self
            .system_roots
            .get_or_insert_with(|| rustls_native_certs::load_native_certs().certs.len())
    }

    fn or_error<T>(
        &mut self,
        read: Result<Arc<T>, MaterialError>,
        field: impl FnOnce(FileRole) -> String,
    ) -> Option<Arc<T>> {
        read.map_err(|error| self.error(&field(error.which), error.what, error.remedy)).ok()
    }

    fn warn_about_expiry(&mut self, field: &str, dated: &Expiring) {
        if let Some(trouble) = dated.trouble(time::unix_ms()) {
            self.warn(field, format!("{} {trouble}", dated.subject()), dated.remedy());
        }
    }
}
