//! Loading of certificates, private keys and OCSP responses from files.

use std::fmt;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use rustls::{Error, InconsistentKeys, SignatureAlgorithm};

use super::cert_info::{CertInfo, issuer, subject};
use super::expiry::{Expiring, ExpiringKind};
use super::provider;
use super::staple::{self, OcspStatus, OcspVerdict};
use tidegate_base::common::file;
use tidegate_base::common::text::decode_lossy;

mod chain;
mod items;
mod trust_settings;

use items::Item;
pub use trust_settings::CaPurpose;

/// Maximum file size in bytes, far above any realistic certificate bundle.
const MAX_FILE_SIZE: u64 = 4 << 20;

/// A certificate chain with its private key and optional OCSP response.
pub struct Certificate {
    /// The files that it was loaded from.
    pub files: CertificateFiles,
    /// The leaf certificate's names, validity period and key usage.
    pub facts: CertInfo,
    intermediates: Vec<CertInfo>,
    key: PrivateKeyDer<'static>,
    certified_key: Arc<CertifiedKey>,
    stapled: Option<StapledCertificate>,
}

/// The certificate with an OCSP response attached, used while the response is valid.
struct StapledCertificate {
    certified_key: Arc<CertifiedKey>,
    status: OcspStatus,
}

/// The paths of a certificate's files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateFiles {
    /// The certificate chain in PEM or DER, in any order.
    pub cert: PathBuf,
    /// The private key in PEM or DER (PKCS#8, PKCS#1 or SEC1). May be the same file as `cert`.
    pub key: PathBuf,
    /// A DER-encoded OCSP response to staple.
    pub ocsp: Option<PathBuf>,
}

/// The purpose of a file, which identifies the file that an error refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileRole {
    /// A certificate chain.
    Cert,
    /// A private key.
    Key,
    /// An OCSP response.
    Ocsp,
    /// CA certificates or pinned certificates.
    Ca,
    /// Certificate revocation lists.
    Crl,
    /// An htpasswd file. It is unrelated to TLS, but is reloaded together with the TLS files.
    Users,
}

/// An error in loading a file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{what}; {remedy}")]
pub struct MaterialError {
    /// The file that caused the error.
    pub which: FileRole,
    /// A description of the error, including the file's path.
    pub what: String,
    /// A hint on how to fix it.
    pub remedy: String,
}

impl MaterialError {
    pub(super) fn new(which: FileRole, what: String, remedy: &str) -> Self {
        MaterialError { which, what, remedy: remedy.to_owned() }
    }
}

impl CertificateFiles {
    /// Whether the certificate file also contains a private key, so that no key file is needed.
    /// This includes a file without a readable certificate, such as a PKCS#12 archive, so that
    /// [`Certificate::read`] reports the real error.
    pub fn has_key(cert: &Path) -> bool {
        read_file(FileRole::Cert, cert).is_ok_and(|bytes| {
            let has_certificate =
                items::parse(&bytes, FileRole::Cert).is_ok_and(|items| !items.is_empty());
            !has_certificate || decode_lossy(&bytes).contains("PRIVATE KEY-----")
        })
    }

    /// Returns the paths of all configured files.
    pub fn paths(&self) -> impl Iterator<Item = &Path> {
        [Some(&self.cert), Some(&self.key), self.ocsp.as_ref()]
            .into_iter()
            .flatten()
            .map(PathBuf::as_path)
    }
}

impl Certificate {
    /// Loads the files and checks that the key and the OCSP response match the certificate.
    ///
    /// # Errors
    /// A file is unreadable, lacks the expected content, or does not match the certificate.
    pub fn read(files: CertificateFiles) -> Result<Certificate, MaterialError> {
        let path = &files.cert;
        let items: Vec<CertificateDer<'static>> = read_items(FileRole::Cert, path, "certificate")?;
        let keys = read_keys(&files.key);
        let (chain, key) = match &keys {
            Ok(keys) => order_chain(items, keys),
            Err(_) => (items, None),
        };
        let info = CertInfo::of(&chain[0]).map_err(|error| {
            let message =
                format!("the first certificate in {} is malformed: {error}", path.display());
            MaterialError::new(FileRole::Cert, message, "reissue the certificate")
        })?;
        let key = key.unwrap_or(keys?.swap_remove(0));
        let intermediates = chain[1..].iter().filter_map(intermediate_info).collect();
        let certified_key = CertifiedKey::from_der(chain, key.clone_key(), provider())
            .map_err(|error| mismatch_error(&files, &error))?;
        let stapled = match &files.ocsp {
            Some(ocsp) => Some(StapledCertificate::read(ocsp, &certified_key, &info)?),
            None => None,
        };
        Ok(Certificate {
            files,
            facts: info,
            intermediates,
            key,
            certified_key: Arc::new(certified_key),
            stapled,
        })
    }

    /// Returns the validity periods of the leaf, its OCSP response and its intermediates, in that
    /// order. Intermediates have the leaf's kind, because their expiry also fails handshakes.
    pub fn dated(&self) -> impl Iterator<Item = Expiring> {
        let leaf = self.facts.validity_period(ExpiringKind::Certificate, &self.files.cert);
        let response = self.ocsp_validity_period(&leaf);
        let intermediates = self
            .intermediates
            .iter()
            .map(|info| info.validity_period(ExpiringKind::Certificate, &self.files.cert));
        [Some(leaf), response].into_iter().flatten().chain(intermediates)
    }

    /// The validity period of the stapled OCSP response, if there is one and it expires.
    fn ocsp_validity_period(&self, leaf: &Expiring) -> Option<Expiring> {
        let status = &self.stapled.as_ref()?.status;
        Some(Expiring {
            kind: ExpiringKind::OcspResponse,
            file: self.files.ocsp.clone()?,
            from_ms: status.this_update_ms,
            until_ms: status.next_update_ms?,
            ..leaf.clone()
        })
    }

    /// Returns the key type, such as `RSA`. A server name can have one certificate per key type.
    pub fn key_kind(&self) -> &'static str {
        match self.certified_key.key.algorithm() {
            SignatureAlgorithm::RSA => "RSA",
            SignatureAlgorithm::ECDSA => "ECDSA",
            SignatureAlgorithm::ED25519 => "Ed25519",
            _ => "other",
        }
    }

    /// Returns the certificate without an OCSP response, as presented to backends.
    pub(super) fn certified_key(&self) -> &Arc<CertifiedKey> {
        &self.certified_key
    }

    /// Returns the certificate for clients, with the OCSP response if that is valid at `now_ms`.
    pub(super) fn certified_key_at(&self, now_ms: u64) -> &Arc<CertifiedKey> {
        match &self.stapled {
            Some(StapledCertificate { certified_key, status }) if status.is_good(now_ms) => {
                certified_key
            }
            _ => &self.certified_key,
        }
    }

    fn ocsp(&self) -> Option<&[u8]> {
        self.stapled.as_ref()?.certified_key.ocsp.as_deref()
    }
}

impl StapledCertificate {
    /// Loads the OCSP response at `path`, checks that it reports the certificate as good, and
    /// attaches it to a copy of `certified_key`.
    fn read(
        path: &Path,
        certified_key: &CertifiedKey,
        info: &CertInfo,
    ) -> Result<StapledCertificate, MaterialError> {
        let bytes = read_file(FileRole::Ocsp, path)?;
        let display_path = path.display();
        let status = staple::parse_status(&bytes, &info.serial).map_err(|error| {
            let hint =
                "fetch a DER response for this certificate with `openssl ocsp -respout FILE …`";
            MaterialError::new(FileRole::Ocsp, format!("{display_path} {error}"), hint)
        })?;
        if status.verdict != OcspVerdict::Good {
            let verdict = format!("{:?}", status.verdict).to_lowercase();
            let message = format!("{display_path} reports the certificate status as {verdict}");
            let hint =
                "clients would reject it, so reissue the certificate or fetch a new response";
            return Err(MaterialError::new(FileRole::Ocsp, message, hint));
        }
        let certified_key = CertifiedKey { ocsp: Some(bytes), ..certified_key.clone() };
        Ok(StapledCertificate { certified_key: Arc::new(certified_key), status })
    }
}

/// Converts the error from pairing a certificate with its key into a message with a hint.
fn mismatch_error(files: &CertificateFiles, error: &Error) -> MaterialError {
    let (cert, key) = (files.cert.display(), files.key.display());
    match error {
        Error::InconsistentKeys(InconsistentKeys::KeyMismatch) => MaterialError::new(
            FileRole::Key,
            format!("the private key {key} does not match the certificate {cert}"),
            "specify the key that the certificate was issued for; `openssl x509 -noout -pubkey` and \
             `openssl pkey -pubout` must print the same public key",
        ),
        Error::InvalidCertificate(error) => MaterialError::new(
            FileRole::Cert,
            format!("the first certificate in {cert} cannot be used: {error}"),
            "reissue it as an X.509 v3 certificate",
        ),
        _ => MaterialError::new(
            FileRole::Key,
            format!("{key} contains a malformed or unsupported private key"),
            "use RSA of 2048 bits or more, ECDSA P-256, P-384 or P-521, or Ed25519; convert a \
             PKCS#12 archive with `openssl pkcs12 -in FILE -nodes -out NEW.pem`",
        ),
    }
}

impl PartialEq for Certificate {
    fn eq(&self, other: &Self) -> bool {
        self.files == other.files
            && self.key == other.key
            && self.certified_key.cert == other.certified_key.cert
            && self.ocsp() == other.ocsp()
    }
}

impl fmt::Debug for Certificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Certificate").field("files", &self.files).finish_non_exhaustive()
    }
}

pub(super) fn read_file(role: FileRole, path: &Path) -> Result<Vec<u8>, MaterialError> {
    let mut bytes = Vec::new();
    let result =
        file::open(path).and_then(|file| file.take(MAX_FILE_SIZE + 1).read_to_end(&mut bytes));
    let display_path = path.display();
    match result.inspect_err(|error| file::ReadFailures::record(path, error)) {
        Err(error) => Err(MaterialError::new(
            role,
            format!("{display_path} cannot be read: {error}"),
            if error.kind() == std::io::ErrorKind::PermissionDenied {
                "check the owner and mode of the file and its directories"
            } else {
                "specify the path of a readable file"
            },
        )),
        Ok(_) if bytes.len() as u64 > MAX_FILE_SIZE => Err(MaterialError::new(
            role,
            format!("{display_path} is larger than 4 MiB"),
            "specify a smaller file",
        )),
        Ok(_) => Ok(bytes),
    }
}

/// Reads a PEM or DER file that must contain at least one item. `kind` names the item in messages.
pub(super) fn read_items<T: From<Vec<u8>>>(
    role: FileRole,
    path: &Path,
    kind: &str,
) -> Result<Vec<T>, MaterialError> {
    let items = parse_items(role, path, &read_file(role, path)?)?;
    if items.is_empty() {
        return Err(no_item_error(role, path, kind));
    }
    Ok(items.into_iter().map(|item| T::from(item.der)).collect())
}

/// Reads the certificates of a CA file whose trust settings allow `purpose`. The result is never empty.
pub(super) fn read_cas(path: &Path, purpose: CaPurpose) -> Result<Vec<Item>, MaterialError> {
    let role = FileRole::Ca;
    let mut items = parse_items(role, path, &read_file(role, path)?)?;
    if items.is_empty() {
        return Err(no_item_error(role, path, "certificate"));
    }
    items.retain(|item| purpose.is_allowed_by(&item.trust_settings));
    if items.is_empty() {
        let message = format!(
            "the OpenSSL trust settings in {} reject all of its certificates for {}",
            path.display(),
            purpose.name()
        );
        let hint = "use a CA that is trusted for this purpose, or remove the settings with \
                    `openssl x509 -in FILE -out NEW.pem`";
        return Err(MaterialError::new(role, message, hint));
    }
    Ok(items)
}

/// Extracts the DER items for `role`.
fn parse_items(role: FileRole, path: &Path, bytes: &[u8]) -> Result<Vec<Item>, MaterialError> {
    items::parse(bytes, role).map_err(|error| {
        MaterialError::new(role, format!("{} {}", path.display(), error.message), error.hint)
    })
}

/// The error for a file that is empty, has other content, or is in another format.
fn no_item_error(role: FileRole, path: &Path, kind: &str) -> MaterialError {
    let hint = match role {
        FileRole::Cert | FileRole::Key => {
            "check whether `cert` and `key` are swapped, or convert the file to PEM (for PKCS#12, \
             with `openssl pkcs12 -in FILE -nodes -out NEW.pem`)"
        }
        _ => "specify the path of a PEM file (text with BEGIN and END lines)",
    };
    let message = format!("{} contains no {kind} in PEM or DER format", path.display());
    MaterialError::new(role, message, hint)
}

/// Finds the certificate that matches one of `keys`, orders the chain from that leaf up, and
/// returns it with the key. If no key matches, returns the chain unchanged so that the caller can
/// report the mismatch.
fn order_chain(
    mut chain: Vec<CertificateDer<'static>>,
    keys: &[PrivateKeyDer<'static>],
) -> (Vec<CertificateDer<'static>>, Option<PrivateKeyDer<'static>>) {
    let Some((leaf, key)) = find_leaf(&chain, keys) else { return (chain, None) };
    let mut ordered = vec![chain.remove(leaf)];
    while let Some(issuer_name) = ordered.last().and_then(issuer)
        && let Some(next) =
            chain.iter().position(|cert| subject(cert).as_ref() == Some(&issuer_name))
    {
        ordered.push(chain.remove(next));
    }
    ordered.append(&mut chain);
    (ordered, Some(key))
}

/// Finds the first of `keys` that has a certificate in `chain`, and that certificate's index.
fn find_leaf(
    chain: &[CertificateDer<'static>],
    keys: &[PrivateKeyDer<'static>],
) -> Option<(usize, PrivateKeyDer<'static>)> {
    for key in keys {
        for (index, cert) in chain.iter().enumerate() {
            if CertifiedKey::from_der(vec![cert.clone()], key.clone_key(), provider()).is_ok() {
                return Some((index, key.clone_key()));
            }
        }
    }
    None
}

/// Parses a certificate that follows the leaf. Returns `None` for a root, because peers use their
/// own copy of it, and for a malformed certificate, which peers may not need.
fn intermediate_info(cert: &CertificateDer<'static>) -> Option<CertInfo> {
    let info = CertInfo::of(cert).ok()?;
    let is_root = subject(cert) == issuer(cert);
    if is_root { None } else { Some(info) }
}

/// Reads all private keys in a file. The result is never empty.
fn read_keys(path: &Path) -> Result<Vec<PrivateKeyDer<'static>>, MaterialError> {
    let bytes = read_file(FileRole::Key, path)?;
    let display_path = path.display();
    if decode_lossy(&bytes).contains("ENCRYPTED") {
        let message =
            format!("the key {display_path} is encrypted, and passphrases are not supported");
        let hint = "decrypt it with `openssl pkey -in KEY -out NEW`, and let only tidegate read it";
        return Err(MaterialError::new(FileRole::Key, message, hint));
    }
    let items = parse_items(FileRole::Key, path, &bytes)?;
    let keys: Vec<_> = items.into_iter().filter_map(|item| item.der.try_into().ok()).collect();
    if keys.is_empty() {
        return Err(no_item_error(FileRole::Key, path, "key"));
    }
    Ok(keys)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};

    use super::*;

    #[test]
    fn swapped_files_and_other_formats_are_explained() {
        let issued = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let (cert, key) = (issued.cert.pem(), issued.signing_key.serialize_pem());
        // The outer structure of a PKCS#12 archive: version 3 and a PKCS#7 `data` element.
        let pkcs12 = b"\x30\x10\x02\x01\x03\x30\x0b\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x07\x01";
        let dir = tempfile::tempdir().unwrap();
        let [cert_pem, key_pem, cert_der, key_der, archive] = [
            ("cert.pem", cert.as_bytes()),
            ("key.pem", key.as_bytes()),
            ("cert.der", issued.cert.der()),
            ("key.der", issued.signing_key.serialized_der()),
            ("site.p12", pkcs12),
        ]
        .map(|(name, content)| {
            fs::write(dir.path().join(name), content).unwrap();
            dir.path().join(name)
        });
        for (cert, key, cause) in [
            (&key_pem, &cert_pem, "key.pem contains no certificate"),
            (&key_der, &cert_der, "key.der contains no certificate"),
            (&cert_pem, &cert_der, "cert.der contains no key"),
            (&archive, &archive, "site.p12 contains no certificate"),
        ] {
            let files = CertificateFiles { cert: cert.clone(), key: key.clone(), ocsp: None };
            let error = Certificate::read(files).unwrap_err().to_string();
            for expected in [cause, "swapped", "openssl pkcs12"] {
                assert!(error.contains(expected), "{expected}: {error}");
            }
        }
        let files = CertificateFiles { cert: cert_pem.clone(), key: archive.clone(), ocsp: None };
        assert!(Certificate::read(files).unwrap_err().remedy.contains("openssl pkcs12"));
        assert!(CertificateFiles::has_key(&archive));
        assert!(!CertificateFiles::has_key(&cert_pem) && !CertificateFiles::has_key(&cert_der));
    }

    #[test]
    fn expired_intermediate_is_reported_but_roots_and_malformed_certificates_are_not() {
        let params = |name: &str, expiry_year| {
            let mut params = CertificateParams::default();
            params.distinguished_name.push(DnType::CommonName, name);
            params.not_after = rcgen::date_time_ymd(expiry_year, 1, 1);
            params
        };
        let [root_key, middle_key, key] = [(); 3].map(|()| KeyPair::generate().unwrap());
        let (root, middle) = (params("root", 2000), params("middle", 2000));
        let root_cert = root.self_signed(&root_key).unwrap();
        let middle_cert = middle.signed_by(&middle_key, &Issuer::new(root, root_key)).unwrap();
        let leaf = params("leaf", 2100).signed_by(&key, &Issuer::new(middle, middle_key)).unwrap();
        let malformed = "-----BEGIN CERTIFICATE-----\nMAMCAQE=\n-----END CERTIFICATE-----\n";
        let chain = [root_cert.pem(), middle_cert.pem(), leaf.pem(), key.serialize_pem()].concat();
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("chain.pem");
        fs::write(&file, chain + malformed).unwrap();

        let files = CertificateFiles { cert: file.clone(), key: file, ocsp: None };
        let items: Vec<_> = Certificate::read(files).unwrap().dated().collect();
        let now_ms = 1_800_000_000_000;
        let problems: Vec<_> =
            items.iter().map(|item| (item.name.as_str(), item.trouble(now_ms))).collect();
        let expired = "expired on 2000-01-01, and is no longer trusted".to_owned();
        assert_eq!(problems, [("leaf", None), ("middle", Some(expired))]);
        assert!(items[1].named_subject().starts_with("the certificate `middle` in "));
    }

    #[test]
    fn chain_is_ordered_from_the_leaf_regardless_of_file_order() {
        let params = |name: &str, is_ca| {
            let mut params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
            params.distinguished_name.push(DnType::CommonName, name);
            params.is_ca = is_ca;
            params
        };
        let ca_constraints = IsCa::Ca(BasicConstraints::Unconstrained);
        let [root_key, intermediate_key, key] = [(); 3].map(|()| KeyPair::generate().unwrap());
        let root = params("root", ca_constraints);
        let root_cert = root.self_signed(&root_key).unwrap();
        let root = Issuer::new(root, root_key);
        let intermediate = params("middle", ca_constraints);
        let intermediate_cert = intermediate.signed_by(&intermediate_key, &root).unwrap();
        let intermediate = Issuer::new(intermediate, intermediate_key);
        let cert = params("own", IsCa::NoCa).signed_by(&key, &intermediate).unwrap();

        let dir = tempfile::tempdir().unwrap();
        let file = |name: &str| dir.path().join(name);
        let certificates = [&cert, &intermediate_cert, &root_cert];
        let load = |cert: &str, key: &str| {
            let files = CertificateFiles { cert: file(cert), key: file(key), ocsp: None };
            Certificate::read(files).unwrap()
        };
        // A key file may still contain an old key before the current one.
        let keys = [KeyPair::generate().unwrap().serialize_pem(), key.serialize_pem()].concat();
        fs::write(file("keys.pem"), keys).unwrap();
        for order in [[0, 1, 2], [2, 1, 0], [1, 2, 0], [0, 2, 1]] {
            fs::write(file("chain.pem"), order.map(|index| certificates[index].pem()).concat())
                .unwrap();
            let loaded = load("chain.pem", "keys.pem");
            assert_eq!(
                loaded.certified_key().cert,
                certificates.map(|cert| cert.der().clone()),
                "{order:?}"
            );
            assert_eq!(loaded.facts.name(), "own");
        }

        fs::write(file("own.der"), cert.der()).unwrap();
        fs::write(file("key.der"), key.serialize_der()).unwrap();
        assert_eq!(load("own.der", "key.der").certified_key().cert, [cert.der().clone()]);
    }
}
