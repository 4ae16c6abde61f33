//! A tolerant parser for certificate, key and CRL files. It accepts DER, and PEM that has byte
//! order marks, is encoded in UTF-16, or was concatenated without newlines.
//!
//! A line-based parser skips blocks that it does not recognize, which can silently drop a CA. This
//! parser reports malformed and unknown blocks as errors.

use std::borrow::Cow;

use rustls::pki_types::pem::{PemObject as _, SectionKind};
use x509_cert::der::{AnyRef, Decode as _};

use super::FileRole;

const BEGIN: &[u8] = b"-----BEGIN ";
const END: &[u8] = b"-----END ";
const DASHES: &[u8] = b"-----";

/// A parse error with a hint on how to fix it.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct PemError {
    pub(super) message: String,
    pub(super) hint: &'static str,
}

/// Returns the DER encoding of every item in the file that is relevant to `role`.
pub(super) fn parse(bytes: &[u8], role: FileRole) -> Result<Vec<Vec<u8>>, PemError> {
    let text = decode_text(bytes);
    if is_der(bytes) {
        return Ok(vec![bytes.to_vec()]);
    }
    let mut items = Vec::new();
    let mut rest = &*text;
    while let Some(block) = next_block(&mut rest)? {
        if is_relevant(block.label, role)? {
            items.push(block.decode_der()?);
        }
    }
    Ok(items)
}

/// Whether the file contains a private key of any type.
pub(super) fn has_key(bytes: &[u8]) -> bool {
    find(&decode_text(bytes), b"PRIVATE KEY-----").is_some()
}

/// Whether the file is a DER sequence. A long-form length is enough evidence, since it does not
/// occur in text. A corrupt DER file therefore reaches the DER parser, which reports the error.
fn is_der(bytes: &[u8]) -> bool {
    matches!(bytes, [0x30, length, ..] if !length.is_ascii()) || AnyRef::from_der(bytes).is_ok()
}

/// The content as UTF-8 without any byte-order marks. UTF-16 is recognized by its leading mark.
pub(super) fn decode_text(bytes: &[u8]) -> Cow<'_, [u8]> {
    const BOM: &str = "\u{feff}";
    let utf16 = |unit: fn([u8; 2]) -> u16| {
        let units = bytes.as_chunks().0.iter().map(|pair| unit(*pair));
        char::decode_utf16(units).map(|char| char.unwrap_or('\u{fffd}')).collect::<String>()
    };
    let text = match bytes {
        [0xff, 0xfe, ..] => utf16(u16::from_le_bytes),
        [0xfe, 0xff, ..] => utf16(u16::from_be_bytes),
        _ if find(bytes, BOM.as_bytes()).is_some() => String::from_utf8_lossy(bytes).into_owned(),
        _ => return bytes.into(),
    };
    text.replace(BOM, "").into_bytes().into()
}

struct Block<'a> {
    label: &'a str,
    body: &'a [u8],
}

/// Removes the next PEM block from `text` and returns it.
fn next_block<'a>(text: &mut &'a [u8]) -> Result<Option<Block<'a>>, PemError> {
    let begin = find(text, BEGIN);
    if find(&text[..begin.unwrap_or(text.len())], END).is_some() {
        return Err(invalid_pem("an END line has no BEGIN"));
    }
    let Some(begin) = begin else { return Ok(None) };
    let rest = &text[begin + BEGIN.len()..];
    let label = find(rest, DASHES).and_then(|end| std::str::from_utf8(&rest[..end]).ok());
    let label = label.filter(|label| !label.contains(['\r', '\n']));
    let Some(label) = label else { return Err(invalid_pem("a BEGIN line is malformed")) };
    let rest = &rest[label.len() + DASHES.len()..];
    let end = [END, label.as_bytes(), DASHES].concat();
    let body = find(rest, &end).map(|end| &rest[..end]);
    let Some(body) = body.filter(|body| find(body, BEGIN).is_none()) else {
        return Err(invalid_pem("a BEGIN line has no END"));
    };
    *text = &rest[body.len() + end.len()..];
    Ok(Some(Block { label, body }))
}

impl Block<'_> {
    fn decode_der(&self) -> Result<Vec<u8>, PemError> {
        // Rebuild a canonical block for rustls, whose decoder runs in constant time for keys.
        let label = if self.label.ends_with("KEY") { "PRIVATE KEY" } else { "CERTIFICATE" };
        let body: Vec<u8> =
            self.body.iter().copied().filter(|byte| !byte.is_ascii_whitespace()).collect();
        let header = format!("-----BEGIN {label}-----\n");
        let footer = format!("\n-----END {label}-----\n");
        let canonical = [header.as_bytes(), &body, footer.as_bytes()].concat();
        let (_, mut der) = <(SectionKind, Vec<u8>)>::from_pem_slice(&canonical)
            .map_err(|error| invalid_pem(&error.to_string()))?;
        if self.label == "TRUSTED CERTIFICATE" {
            // OpenSSL appends trust settings to the certificate.
            let rest = AnyRef::from_der_partial(&der).map_or(0, |(_, rest)| rest.len());
            der.truncate(der.len() - rest);
        }
        Ok(der)
    }
}

/// Whether a block with this label is relevant to `role`. Keys, parameters and signing requests are
/// skipped, because they are often kept in the same file.
fn is_relevant(label: &str, role: FileRole) -> Result<bool, PemError> {
    let wants_certificates = matches!(role, FileRole::Cert | FileRole::Ca);
    match label {
        "CERTIFICATE" | "X509 CERTIFICATE" | "TRUSTED CERTIFICATE" => Ok(wants_certificates),
        "PRIVATE KEY" | "RSA PRIVATE KEY" | "EC PRIVATE KEY" => Ok(role == FileRole::Key),
        "X509 CRL" if role == FileRole::Ca => Err(PemError {
            message: "contains a revocation list, which would be ignored in a CA file".to_owned(),
            hint: "move it to a separate file, and specify that file as the CRL",
        }),
        "X509 CRL" => Ok(role == FileRole::Crl),
        other if other.ends_with("KEY") || other.ends_with("PARAMETERS") => Ok(false),
        other if other.ends_with("CERTIFICATE REQUEST") => Ok(false),
        other => Err(PemError {
            message: format!("contains an unsupported PEM block `{other}`"),
            hint: "remove the block, or extract its certificates; for PKCS#7, use \
                     `openssl pkcs7 -print_certs`",
        }),
    }
}

fn invalid_pem(reason: &str) -> PemError {
    PemError {
        message: format!("is not a valid PEM file: {reason}"),
        hint: "copy the complete file again",
    }
}

fn find(text: &[u8], needle: &[u8]) -> Option<usize> {
    text.windows(needle.len()).position(|window| window == needle)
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
        assert_eq!(parse_certificates(&fake_der(1)), [fake_der(1)], "DER");
        let x509 = FIRST_PEM.replace(" CERTIFICATE", " X509 CERTIFICATE");
        assert_eq!(parse_certificates(x509.as_bytes()), [fake_der(1)]);
        // The certificate is followed by an empty sequence.
        let trusted =
            "-----BEGIN TRUSTED CERTIFICATE-----\nMAMCAQEwAA==\n-----END TRUSTED CERTIFICATE-----";
        assert_eq!(parse_certificates(trusted.as_bytes()), [fake_der(1)]);
    }

    #[test]
    fn certificate_and_key_can_share_a_file() {
        let key = "-----BEGIN EC PARAMETERS-----\nBggqhkjOPQMBBw==\n-----END EC PARAMETERS-----\n\
                   -----BEGIN EC PRIVATE KEY-----\nMAMCAQM=\n-----END EC PRIVATE KEY-----\n";
        let file = format!("{key}{FIRST_PEM}");
        assert_eq!(parse(file.as_bytes(), FileRole::Cert), Ok(vec![fake_der(1)]));
        assert_eq!(parse(file.as_bytes(), FileRole::Key), Ok(vec![fake_der(3)]));
        assert_eq!(parse(file.as_bytes(), FileRole::Crl), Ok(vec![]));
        assert!(has_key(file.as_bytes()) && !has_key(FIRST_PEM.as_bytes()));
    }

    #[test]
    fn malformed_or_unknown_blocks_are_errors() {
        let crl = FIRST_PEM.replace("CERTIFICATE", "X509 CRL");
        for (file, reason) in [
            (FIRST_PEM.replace("-----END", "----END"), "no END"),
            (
                format!("{}{SECOND_PEM}", FIRST_PEM.replace("-----END CERTIFICATE-----", "")),
                "no END",
            ),
            (FIRST_PEM.replace("-----BEGIN", "----BEGIN"), "no BEGIN"),
            (format!("{SECOND_PEM}{}", FIRST_PEM.replace("-----BEGIN", "BEGIN")), "no BEGIN"),
            (
                FIRST_PEM.replace("CERTIFICATE-----\nM", "CERTIFICATE--\nM"),
                "BEGIN line is malformed",
            ),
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
