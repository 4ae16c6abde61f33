//! Certificates and keys as their files hold them, and how such files are read.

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
use crate::base::file;
use crate::base::file_kind::FileKind;

mod pem;
mod wrong_file;

/// Most bytes of a file: more than any file of certificates that makes sense.
const LARGEST: u64 = 4 << 20;

/// A certificate chain, its key and what goes with them.
pub struct Certificate {
    /// Where it was read.
    pub files: CertificateFiles,
    /// The certificate's names, dates and purposes.
    pub facts: CertInfo,
    key: PrivateKeyDer<'static>,
    certified: Arc<CertifiedKey>,
    stapled: Option<Stapled>,
}

/// The same with an OCSP response, which is shown as long as it is good.
struct Stapled {
    certified: Arc<CertifiedKey>,
    status: OcspStatus,
}

/// The files of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateFiles {
    /// The chain, PEM or DER, in any order.
    pub cert: PathBuf,
    /// Its key, PEM or DER: PKCS#8, PKCS#1 or SEC1. It may be in the same file.
    pub key: PathBuf,
    /// An OCSP response, DER.
    pub ocsp: Option<PathBuf>,
}

/// What a file is for, to tell which of several is at fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileRole {
    /// A chain.
    Cert,
    /// A key.
    Key,
    /// An OCSP response.
    Ocsp,
    /// Authorities, or pinned certificates.
    Ca,
    /// Revocation lists.
    Crl,
    /// Users with the hashes of their passwords: no file of TLS, but one that is renewed as those are.
    Users,
}

/// Why a file cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{what}; {remedy}")]
pub struct MaterialError {
    /// Which file.
    pub which: FileRole,
    /// What is wrong, with the file's path.
    pub what: String,
    /// How to mend it.
    pub remedy: String,
}

impl MaterialError {
    pub(super) fn new(which: FileRole, what: String, remedy: &str) -> Self {
        MaterialError { which, what, remedy: remedy.to_owned() }
    }
}

impl CertificateFiles {
    /// Whether the file of a certificate holds a key as well, so that none need be named. This
    /// includes containers such as PKCS#12, for which [`Certificate::read`] explains the conversion.
    pub fn has_key(cert: &Path) -> bool {
        read(FileRole::Cert, cert).is_ok_and(|bytes| {
            let is_container = matches!(
                FileKind::of(&bytes),
                Some(FileKind::Pkcs12 | FileKind::JavaKeystore | FileKind::Base64Pem)
            );
            is_container || pem::has_key(&bytes)
        })
    }

    /// Each of them.
    pub fn paths(&self) -> impl Iterator<Item = &Path> {
        [Some(&self.cert), Some(&self.key), self.ocsp.as_ref()]
            .into_iter()
            .flatten()
            .map(PathBuf::as_path)
    }
}

impl Certificate {
    /// Reads the files and checks that they belong together.
    ///
    /// # Errors
    /// One cannot be read, holds nothing of its kind, or the key is not the certificate's.
    pub fn read(files: CertificateFiles) -> Result<Certificate, MaterialError> {
        let path = &files.cert;
        let found: Vec<CertificateDer<'static>> = all(FileRole::Cert, path, "certificate")?;
        let keys = read_keys(&files.key);
        let (chain, key) = match &keys {
            Ok(keys) => fitting(found, keys),
            Err(_) => (found, None),
        };
        let facts = CertInfo::of(&chain[0]).map_err(|error| {
            let what = format!("the first certificate in {} is malformed: {error}", path.display());
            MaterialError::new(FileRole::Cert, what, "reissue the certificate")
        })?;
        let key = key.unwrap_or(keys?.swap_remove(0));
        let certified = CertifiedKey::from_der(chain, key.clone_key(), provider())
            .map_err(|error| mismatch_error(&files, &error))?;
        let stapled = match &files.ocsp {
            Some(ocsp) => Some(Stapled::read(ocsp, &certified, &facts)?),
            None => None,
        };
        Ok(Certificate { files, facts, key, certified: Arc::new(certified), stapled })
    }

    /// It, and its OCSP response, with their dates.
    pub fn dated(&self) -> impl Iterator<Item = Expiring> {
        let own = self.facts.dated(ExpiringKind::Certificate, &self.files.cert);
        let response = self.stapled.as_ref().zip(self.files.ocsp.as_ref()).and_then(
            |(Stapled { status, .. }, file)| {
                Some(Expiring {
                    kind: ExpiringKind::OcspResponse,
                    file: file.clone(),
                    from_ms: status.from_ms,
                    until_ms: status.until_ms?,
                    ..own.clone()
                })
            },
        );
        [Some(own), response].into_iter().flatten()
    }

    /// The kind of its key, in words: a name may have a certificate of each.
    pub fn key_kind(&self) -> &'static str {
        match self.certified.key.algorithm() {
            SignatureAlgorithm::RSA => "RSA",
            SignatureAlgorithm::ECDSA => "ECDSA",
            SignatureAlgorithm::ED25519 => "Ed25519",
            _ => "other",
        }
    }

    /// What is shown to a backend, which asks for no OCSP response.
    pub(super) fn certified(&self) -> &Arc<CertifiedKey> {
        &self.certified
    }

    /// What is shown to a client at `now_ms`.
    pub(super) fn certified_at(&self, now_ms: u64) -> &Arc<CertifiedKey> {
        match &self.stapled {
            Some(Stapled { certified, status }) if status.is_good(now_ms) => certified,
            _ => &self.certified,
        }
    }

    fn ocsp(&self) -> Option<&[u8]> {
        self.stapled.as_ref()?.certified.ocsp.as_deref()
    }
}

impl Stapled {
    fn read(
        path: &Path,
        certified: &CertifiedKey,
        facts: &CertInfo,
    ) -> Result<Stapled, MaterialError> {
        let bytes = read(FileRole::Ocsp, path)?;
        let shown = path.display();
        let status = staple::status_of(&bytes, &facts.serial).map_err(|fault| {
            let remedy =
                "fetch a DER response for this certificate with `openssl ocsp -respout FILE …`";
            MaterialError::new(FileRole::Ocsp, format!("{shown} {fault}"), remedy)
        })?;
        if status.verdict != OcspVerdict::Good {
            let verdict = format!("{:?}", status.verdict).to_lowercase();
            let what = format!("{shown} reports the certificate status as {verdict}");
            let remedy =
                "clients would reject it, so reissue the certificate or fetch a new response";
            return Err(MaterialError::new(FileRole::Ocsp, what, remedy));
        }
        let certified = CertifiedKey { ocsp: Some(bytes), ..certified.clone() };
        Ok(Stapled { certified: Arc::new(certified), status })
    }
}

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
            "use RSA of 2048 bits or more, ECDSA P-256, P-384 or P-521, or Ed25519",
        ),
    }
}

impl PartialEq for Certificate {
    fn eq(&self, other: &Self) -> bool {
        self.files == other.files
            && self.key == other.key
            && self.certified.cert == other.certified.cert
            && self.ocsp() == other.ocsp()
    }
}

impl fmt::Debug for Certificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Certificate").field("files", &self.files).finish_non_exhaustive()
    }
}

pub(super) fn read(which: FileRole, path: &Path) -> Result<Vec<u8>, MaterialError> {
    let mut bytes = Vec::new();
    let read = file::open(path).and_then(|file| file.take(LARGEST + 1).read_to_end(&mut bytes));
    let shown = path.display();
    match read {
        Err(error) => Err(MaterialError::new(
            which,
            format!("{shown} cannot be read: {error}"),
            "specify the path of a readable file",
        )),
        Ok(_) if bytes.len() as u64 > LARGEST => Err(MaterialError::new(
            which,
            format!("{shown} is larger than 4 MiB"),
            "specify a smaller file",
        )),
        Ok(_) => Ok(bytes),
    }
}

/// Reads a file, PEM or DER, that must hold at least one item; `kind` is its name in messages.
pub(super) fn all<T: From<Vec<u8>>>(
    which: FileRole,
    path: &Path,
    kind: &str,
) -> Result<Vec<T>, MaterialError> {
    let found = items(which, path, &read(which, path)?)?;
    if found.is_empty() {
        let what = format!("{} contains no {kind}", path.display());
        let remedy = "specify the path of a PEM file (text with BEGIN and END lines)";
        return Err(MaterialError::new(which, what, remedy));
    }
    Ok(found.into_iter().map(T::from).collect())
}

fn items(which: FileRole, path: &Path, bytes: &[u8]) -> Result<Vec<Vec<u8>>, MaterialError> {
    let found = pem::read(bytes, which);
    let kind = match &found {
        // A DER file counts as one item, whatever it contains.
        Ok(items) if !items.is_empty() => FileKind::of_binary(bytes),
        Ok(_) => FileKind::of(&pem::text(bytes)),
        // Any other PEM error is more precise than a guess at the content.
        Err(_) => FileKind::of(&pem::text(bytes))
            .filter(|kind| matches!(kind, FileKind::EscapedPem | FileKind::Pkcs12)),
    };
    if let Some(error) = kind.and_then(|kind| wrong_file::error(which, path, kind)) {
        return Err(error);
    }
    found.map_err(|fault| {
        MaterialError::new(which, format!("{} {}", path.display(), fault.what), fault.remedy)
    })
}

/// The chain of the certificate that one of the keys is of, and that key. Where none is, the chain
/// stays as it was, to be complained about.
fn fitting(
    mut chain: Vec<CertificateDer<'static>>,
    keys: &[PrivateKeyDer<'static>],
) -> (Vec<CertificateDer<'static>>, Option<PrivateKeyDer<'static>>) {
    let fits = |cert: &CertificateDer<'static>, key: &PrivateKeyDer<'static>| {
        CertifiedKey::from_der(vec![cert.clone()], key.clone_key(), provider()).is_ok()
    };
    let own = |key| Some((chain.iter().position(|cert| fits(cert, key))?, key.clone_key()));
    let Some((own, key)) = keys.iter().find_map(own) else { return (chain, None) };
    let mut ordered = vec![chain.remove(own)];
    while let Some(above) = ordered.last().and_then(issuer)
        && let Some(next) = chain.iter().position(|cert| subject(cert).as_ref() == Some(&above))
    {
        ordered.push(chain.remove(next));
    }
    ordered.append(&mut chain);
    (ordered, Some(key))
}

/// At least one.
fn read_keys(path: &Path) -> Result<Vec<PrivateKeyDer<'static>>, MaterialError> {
    let bytes = read(FileRole::Key, path)?;
    let shown = path.display();
    if bytes.windows(9).any(|text| text == b"ENCRYPTED") {
        let what = format!("the key {shown} is encrypted, and passphrases are not supported");
        let remedy =
            "decrypt it with `openssl pkey -in KEY -out NEW`, and let only tidegate read it";
        return Err(MaterialError::new(FileRole::Key, what, remedy));
    }
    let found = items(FileRole::Key, path, &bytes)?;
    let keys: Vec<_> = found.into_iter().filter_map(|der| der.try_into().ok()).collect();
    if keys.is_empty() {
        let what = format!("{shown} contains no key");
        let remedy = "specify the path of a PEM file with a PKCS#8, PKCS#1 or SEC1 key";
        return Err(MaterialError::new(FileRole::Key, what, remedy));
    }
    Ok(keys)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};

    use super::*;

    #[test]
    fn a_chain_is_shown_from_the_certificate_upwards_however_its_file_has_it() {
        let params = |name: &str, is_ca| {
            let mut params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
            params.distinguished_name.push(DnType::CommonName, name);
            params.is_ca = is_ca;
            params
        };
        let authority = IsCa::Ca(BasicConstraints::Unconstrained);
        let [root_key, middle_key, key] = [(); 3].map(|()| KeyPair::generate().unwrap());
        let root = params("root", authority);
        let root_cert = root.self_signed(&root_key).unwrap();
        let root = Issuer::new(root, root_key);
        let middle = params("middle", authority);
        let middle_cert = middle.signed_by(&middle_key, &root).unwrap();
        let middle = Issuer::new(middle, middle_key);
        let cert = params("own", IsCa::NoCa).signed_by(&key, &middle).unwrap();

        let dir = tempfile::tempdir().unwrap();
        let file = |name: &str| dir.path().join(name);
        let all = [&cert, &middle_cert, &root_cert];
        let read = |cert: &str, key: &str| {
            let files = CertificateFiles { cert: file(cert), key: file(key), ocsp: None };
            Certificate::read(files).unwrap()
        };
        // Another key may stand before its own: people keep the old one.
        let keys = [KeyPair::generate().unwrap().serialize_pem(), key.serialize_pem()].concat();
        fs::write(file("keys.pem"), keys).unwrap();
        for order in [[0, 1, 2], [2, 1, 0], [1, 2, 0], [0, 2, 1]] {
            fs::write(file("chain.pem"), order.map(|index| all[index].pem()).concat()).unwrap();
            let read = read("chain.pem", "keys.pem");
            assert_eq!(read.certified().cert, all.map(|cert| cert.der().clone()), "{order:?}");
            assert_eq!(read.facts.name(), "own");
        }

        fs::write(file("own.der"), cert.der()).unwrap();
        fs::write(file("key.der"), key.serialize_der()).unwrap();
        assert_eq!(read("own.der", "key.der").certified().cert, [cert.der().clone()]);
    }
}
