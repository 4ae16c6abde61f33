//! Extracts the certificates, keys or CRLs from a PEM or DER file.

use rustls::pki_types::PrivateKeyDer;
use tidegate_base::common::file::pem::{self, Pem, PemError};
use tidegate_base::common::text::decode_lossy;
use x509_cert::Certificate;
use x509_cert::der::{AnyRef, Decode as _};

use super::FileRole;

/// A parse error with a hint on how to fix it.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ParseError {
    pub(super) message: String,
    pub(super) hint: &'static str,
}

/// A certificate, key or CRL.
pub(in crate::tls) struct Item {
    pub(in crate::tls) der: Vec<u8>,
    /// The DER trust settings of a `TRUSTED CERTIFICATE` block. Empty for other items.
    pub(in crate::tls) trust_settings: Vec<u8>,
}

/// Returns every item in the file that is relevant to `role`.
pub(super) fn parse(bytes: &[u8], role: FileRole) -> Result<Vec<Item>, ParseError> {
    if is_der_item(bytes, role) {
        return Ok(vec![Item { der: bytes.to_vec(), trust_settings: Vec::new() }]);
    }
    let mut items = Vec::new();
    for block in pem::parse(&decode_lossy(bytes))? {
        if is_relevant(block.tag(), role)? {
            items.push(block_item(&block));
        }
    }
    Ok(items)
}

/// Whether the whole file is one DER item of the kind that `role` needs.
fn is_der_item(bytes: &[u8], role: FileRole) -> bool {
    match role {
        FileRole::Cert | FileRole::Ca => Certificate::from_der(bytes).is_ok(),
        FileRole::Key => PrivateKeyDer::try_from(bytes).is_ok(),
        // The caller parses the list, and explains why it is unsupported.
        FileRole::Crl => AnyRef::from_der(bytes).is_ok(),
        FileRole::Ocsp | FileRole::Users => false,
    }
}

/// Whether a block with this label is relevant to `role`. Keys, parameters and signing requests are
/// skipped, because they are often kept in the same file.
fn is_relevant(label: &str, role: FileRole) -> Result<bool, ParseError> {
    let wants_certificates = matches!(role, FileRole::Cert | FileRole::Ca);
    match label {
        "CERTIFICATE" | "X509 CERTIFICATE" | "TRUSTED CERTIFICATE" => Ok(wants_certificates),
        "PRIVATE KEY" | "RSA PRIVATE KEY" | "EC PRIVATE KEY" => Ok(role == FileRole::Key),
        "X509 CRL" if role == FileRole::Ca => Err(ParseError {
            message: "contains a revocation list, which would be ignored in a CA file".to_owned(),
            hint: "move it to a separate file, and specify that file as the CRL",
        }),
        "X509 CRL" => Ok(role == FileRole::Crl),
        other if other.ends_with("KEY") || other.ends_with("PARAMETERS") => Ok(false),
        other if other.ends_with("CERTIFICATE REQUEST") => Ok(false),
        other => Err(ParseError {
            message: format!("contains an unsupported PEM block `{other}`"),
            hint: "remove the block, or extract its certificates; for PKCS#7, use \
                     `openssl pkcs7 -print_certs`",
        }),
    }
}

/// The item in `block`. In a `TRUSTED CERTIFICATE` block, OpenSSL appends trust settings to the
/// certificate.
fn block_item(block: &Pem) -> Item {
    let content = block.contents();
    let settings = match AnyRef::from_der_partial(content) {
        Ok((_, settings)) if block.tag() == "TRUSTED CERTIFICATE" => settings,
        _ => &[][..],
    };
    let der = content[..content.len() - settings.len()].to_vec();
    Item { der, trust_settings: settings.to_vec() }
}

impl From<PemError> for ParseError {
    fn from(error: PemError) -> Self {
        let hint = "copy the complete file again";
        ParseError { message: format!("is not a valid PEM file: {error}"), hint }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A stand-in for a certificate: a sequence with one integer.
    fn fake_der(number: u8) -> Vec<u8> {
        vec![0x30, 0x03, 0x02, 0x01, number]
    }

    const FIRST_PEM: &str = "-----BEGIN CERTIFICATE-----\nMAMC\nAQE=\n-----END CERTIFICATE-----";
    const SECOND_PEM: &str =
        "-----BEGIN CERTIFICATE-----\r\nMAMCAQI=\r\n-----END CERTIFICATE-----\r\n";

    fn parse(bytes: &[u8], role: FileRole) -> Result<Vec<Vec<u8>>, ParseError> {
        Ok(super::parse(bytes, role)?.into_iter().map(|item| item.der).collect())
    }

    fn parse_certificates(text: &[u8]) -> Vec<Vec<u8>> {
        parse(text, FileRole::Ca).unwrap_or_else(|error| panic!("{error:?}"))
    }

    #[test]
    fn reads_every_certificate_in_any_encoding() {
        let expected = [fake_der(1), fake_der(2)];
        let joined = format!("{FIRST_PEM}{SECOND_PEM}");
        assert_eq!(parse_certificates(joined.as_bytes()), expected, "joined without a newline");
        let with_boms = format!("\u{feff}{FIRST_PEM}\n\u{feff}{SECOND_PEM}");
        assert_eq!(parse_certificates(with_boms.as_bytes()), expected, "with byte order marks");
        let indented = format!("# ours\n  {}\n  {SECOND_PEM}", FIRST_PEM.replace('\n', "\n  "));
        assert_eq!(parse_certificates(indented.as_bytes()), expected, "pasted out of YAML");
        let encode_utf16 = |bytes: fn(u16) -> [u8; 2]| {
            format!("\u{feff}{joined}").encode_utf16().flat_map(bytes).collect::<Vec<u8>>()
        };
        assert_eq!(
            parse_certificates(&encode_utf16(u16::to_le_bytes)),
            expected,
            "saved by PowerShell"
        );
        assert_eq!(parse_certificates(&encode_utf16(u16::to_be_bytes)), expected);
        let legacy_comment = [b"# Z\xfcrich\n", joined.as_bytes()].concat();
        assert_eq!(parse_certificates(&legacy_comment), expected);
        let x509 = FIRST_PEM.replace(" CERTIFICATE", " X509 CERTIFICATE");
        assert_eq!(parse_certificates(x509.as_bytes()), [fake_der(1)]);
    }

    #[test]
    fn trust_settings_are_separated_from_the_certificate() {
        let plain = FIRST_PEM.replace(" CERTIFICATE", " TRUSTED CERTIFICATE");
        assert_eq!(parse_certificates(plain.as_bytes()), [fake_der(1)]);
        // The certificate is followed by settings that reject it for TLS servers.
        let rejected = plain.replace("AQE=", "AQEwDKAKBggrBgEFBQcDAQ==");
        let items = super::parse(rejected.as_bytes(), FileRole::Ca).unwrap();
        assert_eq!((&items[0].der, items[0].trust_settings.len()), (&fake_der(1), 14));
        assert_eq!(parse(rejected.as_bytes(), FileRole::Cert), Ok(vec![fake_der(1)]));
    }

    #[test]
    fn certificate_and_key_can_share_a_file() {
        let key = "-----BEGIN EC PARAMETERS-----\nBggqhkjOPQMBBw==\n-----END EC PARAMETERS-----\n\
                   -----BEGIN EC PRIVATE KEY-----\nMAMCAQM=\n-----END EC PRIVATE KEY-----\n";
        let file = format!("{key}{FIRST_PEM}");
        assert_eq!(parse(file.as_bytes(), FileRole::Cert), Ok(vec![fake_der(1)]));
        assert_eq!(parse(file.as_bytes(), FileRole::Key), Ok(vec![fake_der(3)]));
        assert_eq!(parse(file.as_bytes(), FileRole::Crl), Ok(vec![]));
    }

    #[test]
    fn malformed_or_unknown_blocks_are_errors() {
        let crl = FIRST_PEM.replace("CERTIFICATE", "X509 CRL");
        for (file, reason) in [
            (FIRST_PEM.replace("-----END", "----END"), "truncated"),
            (FIRST_PEM.replace("MAMC", "M*MC"), "base64"),
            (FIRST_PEM.replace("CERTIFICATE", "PKCS7"), "`PKCS7`"),
            (format!("{FIRST_PEM}\n{crl}"), "revocation list"),
        ] {
            let error = parse(file.as_bytes(), FileRole::Ca).expect_err(&file);
            assert!(error.message.contains(reason), "{reason}: {error:?}");
        }
        assert_eq!(
            parse(format!("{FIRST_PEM}\n{crl}").as_bytes(), FileRole::Crl),
            Ok(vec![fake_der(1)])
        );
        assert_eq!(parse(b"0 s:CN=nothing", FileRole::Ca), Ok(vec![]));
    }
}
