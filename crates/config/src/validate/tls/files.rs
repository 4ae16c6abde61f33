//! Validation of TLS files. An invalid file is an error at its key. A certificate that expires soon
//! produces one warning per file.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tidegate_base::common::time;
use tidegate_cluster::transport::keyring::file::is_accessible_to_others;
use tidegate_net::tls::{
    CaPurpose, Certificate, CertificateFiles, Expiring, ExpiringKind, FileRole, MaterialError,
    RevocationLists, Roots, read_system_roots,
};

use crate::error::{Problem, quote};
use crate::file;
use crate::plan::AdminPlan;
use crate::validate::Diagnostics;
use crate::validate::secret_files::permissions_hint;

impl AdminPlan {
    /// Reads the token files other than `skipped` again. An unusable file has no token, because it may have been
    /// deleted or replaced to revoke the previous one.
    pub(crate) fn reload_tokens(&mut self, skipped: &BTreeSet<PathBuf>) -> Vec<Problem> {
        let mut problems = Vec::new();
        for (name, file, token) in [
            ("admin token", &self.token_file, &mut self.token),
            ("read-only token", &self.read_token_file, &mut self.read_token),
        ] {
            let Some(file) = file.0.as_ref().filter(|file| !skipped.contains(*file)) else {
                continue;
            };
            match crate::validate::read_token(file) {
                Ok(new) => *token = Some(new),
                Err(Problem { message, hint }) => {
                    *token = None;
                    let message = format!("{message}, so the previous {name} expires within 10 s");
                    problems.push(Problem::new(message, hint));
                }
            }
        }
        problems
    }
}

impl Diagnostics<'_> {
    /// The private key file for `cert`: the configured one, or else the certificate file itself.
    pub(in crate::validate) fn key_file<'a>(
        &self,
        field_path: &str,
        cert: Option<&'a Path>,
        key: Option<&'a Path>,
    ) -> Option<&'a Path> {
        if key.is_some() || self.positions.has(&format!("{field_path}.key")) {
            return key;
        }
        cert.filter(|cert| CertificateFiles::has_key(&self.resolve_path(cert)))
    }

    /// Reads the `entry` of a `certificates` list, which is at `field_path`.
    pub(super) fn listed_certificate(
        &mut self,
        field_path: &str,
        entry: &file::Certificate,
    ) -> Option<Arc<Certificate>> {
        let cert = entry.cert.as_deref()?;
        let Some(key) = self.key_file(field_path, Some(cert), entry.key.as_deref()) else {
            let field = format!("{field_path}.key");
            if !self.positions.has(&field) {
                self.error(&field, "is missing", "write `key:`");
            }
            return None;
        };
        self.server_certificate(field_path, cert, key, entry.ocsp.as_deref())
    }

    /// Reads the certificate in the section `field_path`, which is presented to clients.
    pub(in crate::validate) fn server_certificate(
        &mut self,
        field_path: &str,
        cert: &Path,
        key: &Path,
        ocsp: Option<&Path>,
    ) -> Option<Arc<Certificate>> {
        let certificate = self.certificate(field_path, cert, key, ocsp)?;
        if !certificate.facts.for_servers {
            let message =
                "its extended key usage excludes server authentication, so clients will reject it";
            self.warn(&format!("{field_path}.cert"), message, "use a server certificate");
        }
        if certificate.expects_intermediate()
            && let Some(issuer) = certificate.absent_issuer()
        {
            let message = format!(
                "lacks the intermediate certificate {}, so many clients will reject it",
                quote(&issuer)
            );
            let hint = "append the issuer's certificate to the file, or use the CA's full chain";
            self.warn(&format!("{field_path}.cert"), message, hint);
        }
        Some(certificate)
    }

    /// Reads the certificate in the section `field_path`, which is presented to backends.
    pub(super) fn client_certificate(
        &mut self,
        field_path: &str,
        cert: &Path,
        key: &Path,
    ) -> Option<Arc<Certificate>> {
        let certificate = self.certificate(field_path, cert, key, None)?;
        if !certificate.facts.for_clients {
            let message =
                "its extended key usage excludes client authentication, so backends will reject it";
            self.warn(&format!("{field_path}.cert"), message, "use a client certificate");
        }
        Some(certificate)
    }

    /// Reads a certificate and its key, or reports an error and returns `None`. Warns once per file
    /// about expiry, and about a key that other users can read.
    fn certificate(
        &mut self,
        field_path: &str,
        cert: &Path,
        key: &Path,
        ocsp: Option<&Path>,
    ) -> Option<Arc<Certificate>> {
        let [cert, key] = [cert, key].map(|path| self.resolve_path(path));
        let ocsp = ocsp.map(|path| self.resolve_path(path));
        let result = self.cache.certificate(CertificateFiles { cert, key, ocsp });
        let certificate = self.ok_or_report(result, |role| match role {
            FileRole::Key => format!("{field_path}.key"),
            FileRole::Ocsp => format!("{field_path}.ocsp"),
            _ => format!("{field_path}.cert"),
        })?;
        let CertificateFiles { cert, key, .. } = &certificate.files;
        if self.warned_files.insert(cert.clone()) {
            for (index, expiring) in certificate.dated().enumerate() {
                let key = if expiring.kind == ExpiringKind::OcspResponse { "ocsp" } else { "cert" };
                let subject =
                    if index == 0 { expiring.subject() } else { expiring.named_subject() };
                self.warn_about_expiry(&format!("{field_path}.{key}"), &subject, &expiring);
            }
        }
        if self.checked_key_files.insert(key.clone()) && is_accessible_to_others(key) {
            let message = format!("{} is readable by other users", key.display());
            let field = if key == cert { "cert" } else { "key" };
            self.warn(&format!("{field_path}.{field}"), message, permissions_hint(key));
        }
        Some(certificate)
    }

    /// Reads the CA certificates that `field` references.
    pub(super) fn ca_certificates(
        &mut self,
        field: &str,
        file: &Path,
        purpose: CaPurpose,
    ) -> Option<Arc<Roots>> {
        let roots = self.roots(field, file, purpose)?;
        if self.warned_files.insert(roots.file.clone()) {
            roots.dated().for_each(|item| self.warn_about_expiry(field, &item.subject(), &item));
        }
        Some(roots)
    }

    /// Reads the certificates that `field` references, without checking their dates.
    pub(super) fn roots(
        &mut self,
        field: &str,
        file: &Path,
        purpose: CaPurpose,
    ) -> Option<Arc<Roots>> {
        let result = {
            let file = self.resolve_path(file);
            self.cache.roots(file, purpose)
        };
        self.ok_or_report(result, |_| field.to_owned())
    }

    /// Reads the revocation lists that `field` names.
    pub(super) fn crl(
        &mut self,
        field: &str,
        file: &Path,
        max_stale: Option<Duration>,
    ) -> Option<Arc<RevocationLists>> {
        let result = {
            let file = self.resolve_path(file);
            self.cache.crl(file, max_stale)
        };
        let lists = self.ok_or_report(result, |_| field.to_owned())?;
        if self.warned_files.insert(lists.file.clone()) {
            lists.dated().for_each(|item| self.warn_about_expiry(field, &item.subject(), &item));
        }
        Some(lists)
    }

    /// The number of CAs in the system trust store.
    pub(in crate::validate) fn system_roots(&mut self) -> usize {
        *self.system_roots.get_or_insert_with(|| read_system_roots().certs.len())
    }

    /// Returns the loaded file, or reports its error. `field` maps the role of the invalid file,
    /// such as certificate or key, to the configuration field to report.
    fn ok_or_report<T>(
        &mut self,
        result: Result<Arc<T>, MaterialError>,
        field: impl FnOnce(FileRole) -> String,
    ) -> Option<Arc<T>> {
        result.map_err(|error| self.error(&field(error.which), error.what, error.remedy)).ok()
    }

    fn warn_about_expiry(&mut self, field: &str, subject: &str, expiring: &Expiring) {
        if let Some(problem) = expiring.trouble(time::unix_ms()) {
            self.warn(field, format!("{subject} {problem}"), expiring.remedy());
        }
    }
}
