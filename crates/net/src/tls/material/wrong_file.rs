//! Errors for a file with the wrong kind of content, such as a key in place of a certificate.

use std::path::Path;

use super::{FileRole, MaterialError};
use tidegate_base::common::file::file_kind::FileKind;

/// Returns the error for the file at `path`, or `None` if `found` is what `role` needs.
pub(super) fn wrong_kind_error(
    role: FileRole,
    path: &Path,
    found: FileKind,
) -> Option<MaterialError> {
    let (expected, name) = match role {
        FileRole::Cert | FileRole::Ca => (FileKind::Certificate, "certificate"),
        FileRole::Key => (FileKind::PrivateKey, "key"),
        FileRole::Crl => (FileKind::RevocationList, "revocation list"),
        FileRole::Ocsp | FileRole::Users => return None,
    };
    if found == expected {
        return None;
    }
    let hint = match (role, found) {
        (FileRole::Cert, FileKind::PrivateKey) | (FileRole::Key, FileKind::Certificate) => {
            "check whether `cert` and `key` are swapped"
        }
        (FileRole::Cert, FileKind::SigningRequest) => {
            "use the certificate that the CA issued for this request"
        }
        (_, FileKind::Pkcs12) => "convert it with `openssl pkcs12 -in FILE -nodes -out NEW.pem`",
        (_, FileKind::Pkcs7) => {
            "convert it with `openssl pkcs7 -print_certs -in FILE`, adding `-inform DER` if it is binary"
        }
        (_, FileKind::JavaKeystore) => {
            "export it with `keytool -importkeystore -deststoretype PKCS12`, then convert that with \
             `openssl pkcs12 -nodes`"
        }
        (FileRole::Key, FileKind::EncryptedKey) => {
            "decrypt it with `openssl pkey -in KEY -out NEW`"
        }
        (_, FileKind::Base64Pem) => "decode it with `base64 -d`",
        (_, FileKind::BareBase64) => "add those lines, or decode it with `base64 -d`",
        (_, FileKind::EscapedPem) => "replace each `\\n` with a line break",
        _ => &format!("specify the PEM file that contains the {name}"),
    };
    let message = format!("{} contains no {name}: it is {}", path.display(), describe(found));
    Some(MaterialError::new(role, message, hint))
}

fn describe(kind: FileKind) -> &'static str {
    match kind {
        FileKind::Empty => "empty",
        FileKind::Certificate => "a certificate",
        FileKind::PrivateKey => "a private key",
        FileKind::EncryptedKey => "an encrypted private key",
        FileKind::PublicKey => "a public key",
        FileKind::SshKey => "an SSH key",
        FileKind::SigningRequest => "a certificate signing request (CSR)",
        FileKind::RevocationList => "a certificate revocation list (CRL)",
        FileKind::Pkcs7 => "a PKCS#7 bundle (.p7b)",
        FileKind::Pkcs12 => "a PKCS#12 archive (.p12 or .pfx)",
        FileKind::JavaKeystore => "a Java keystore",
        FileKind::Base64Pem => "base64-encoded PEM, as in the `data` of a Kubernetes Secret",
        FileKind::BareBase64 => "base64 without the BEGIN and END lines of PEM",
        FileKind::EscapedPem => "PEM with `\\n` in place of line breaks",
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use base64ct::{Base64, Encoding as _};
    use rcgen::{CertificateParams, KeyPair, PublicKeyData as _};

    use super::super::{Certificate, CertificateFiles};

    /// The outer structure of a PKCS#12 archive: version 3 and a PKCS#7 `data` element.
    const PKCS12: &[u8] =
        b"\x30\x10\x02\x01\x03\x30\x0b\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x07\x01";

    fn load_certificate(cert: &[u8], key: &[u8]) -> Result<Certificate, String> {
        let dir = tempfile::tempdir().unwrap();
        let [cert, key] = [("cert", cert), ("key", key)].map(|(name, content)| {
            fs::write(dir.path().join(name), content).unwrap();
            dir.path().join(name)
        });
        Certificate::read(CertificateFiles { cert, key, ocsp: None }).map_err(|e| e.to_string())
    }

    #[test]
    fn error_describes_the_actual_file_content() {
        let key_pair = KeyPair::generate().unwrap();
        let params = CertificateParams::new(["localhost".to_owned()]).unwrap();
        let (signed, csr) =
            (params.self_signed(&key_pair).unwrap(), params.serialize_request(&key_pair));
        let (cert, key, csr) = (signed.pem(), key_pair.serialize_pem(), csr.unwrap());
        let base64 = |bytes: &[u8]| Base64::encode_string(bytes).into_bytes();
        for (content, cause) in [
            (PKCS12.to_vec(), "PKCS#12"),
            ([b"\x30\x80", &PKCS12[2..], b"\0\0"].concat(), "PKCS#12"),
            (b"\xfe\xed\xfe\xed\0\0\0\x02".to_vec(), "Java keystore"),
            (csr.pem().unwrap().into_bytes(), "CSR"),
            (csr.der().to_vec(), "CSR"),
            (key_pair.public_key_pem().into_bytes(), "public key"),
            (key_pair.subject_public_key_info(), "public key"),
            (base64(cert.as_bytes()), "Kubernetes Secret"),
            (base64(format!("\n{key}").as_bytes()), "Kubernetes Secret"),
            (base64(format!("\r\n{key}").as_bytes()), "Kubernetes Secret"),
            (base64(signed.der()), "BEGIN and END"),
            ([&*cert, &key].concat().replace('\n', "\\n").into_bytes(), "line breaks"),
            (Vec::new(), "empty"),
        ] {
            for error in [
                load_certificate(&content, key.as_bytes()),
                load_certificate(cert.as_bytes(), &content),
            ] {
                let error = error.unwrap_err();
                assert!(error.contains(cause), "{cause}: {error}");
            }
        }
        for error in [
            load_certificate(key.as_bytes(), cert.as_bytes()),
            load_certificate(&key_pair.serialize_der(), signed.der()),
            load_certificate(cert.as_bytes(), cert.as_bytes()),
        ] {
            assert!(error.unwrap_err().contains("swapped"));
        }
    }

    #[test]
    fn pkcs12_archive_counts_as_containing_a_key() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, PKCS12).unwrap();
        assert!(CertificateFiles::has_key(file.path()));
    }

    #[test]
    fn byte_order_marks_are_ignored_anywhere() {
        let issued = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let [cert, key] = [issued.cert.pem(), issued.signing_key.serialize_pem()]
            .map(|pem| pem.replace('\n', "\n\u{feff}").replace("BEGIN", "\u{feff}BEGIN"));
        assert_eq!(load_certificate(cert.as_bytes(), key.as_bytes()).map(drop), Ok(()));
    }
}
