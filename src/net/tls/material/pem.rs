//! Files of certificates, keys and revocation lists as people save them: PEM joined without a newline
//! between, with a byte order mark, in UTF-16, or DER.
//!
//! A reader that goes line by line passes over what it does not know, and an authority is missing
//! without a word. Here every block counts, or is a fault.

use std::borrow::Cow;

use rustls::pki_types::pem::{PemObject as _, SectionKind};
use x509_cert::der::{AnyRef, Decode as _};

use super::FileRole;

const BEGIN: &[u8] = b"-----BEGIN ";
const END: &[u8] = b"-----END ";
const DASHES: &[u8] = b"-----";

/// Why a file is not as it should be, and how to mend it.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct PemFault {
    pub(super) what: String,
    pub(super) remedy: &'static str,
}

/// What the file holds of that for which it was named, each in DER.
pub(super) fn read(bytes: &[u8], which: FileRole) -> Result<Vec<Vec<u8>>, PemFault> {
    let text = text(bytes);
    if is_der(bytes) {
        return Ok(vec![bytes.to_vec()]);
    }
    let mut wanted = Vec::new();
    let mut rest = &*text;
    while let Some(block) = next_block(&mut rest)? {
        if counts(block.label, which)? {
            wanted.push(block.der()?);
        }
    }
    Ok(wanted)
}

/// Whether the file holds a private key, of whatever kind.
pub(super) fn has_key(bytes: &[u8]) -> bool {
    find(&text(bytes), b"PRIVATE KEY-----").is_some()
}

/// Whether it is a sequence, as all of them are. A long one is it by its length already, which no
/// text has, so that what is broken in it is found by who reads it.
fn is_der(bytes: &[u8]) -> bool {
    matches!(bytes, [0x30, length, ..] if !length.is_ascii()) || AnyRef::from_der(bytes).is_ok()
}

/// The content as UTF-8 without any byte-order marks. UTF-16 is recognized by its leading mark.
pub(super) fn text(bytes: &[u8]) -> Cow<'_, [u8]> {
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

/// The next block, which is taken off `text`.
fn next_block<'a>(text: &mut &'a [u8]) -> Result<Option<Block<'a>>, PemFault> {
    let begin = find(text, BEGIN);
    if find(&text[..begin.unwrap_or(text.len())], END).is_some() {
        return Err(torn("an END line has no BEGIN"));
    }
    let Some(begin) = begin else { return Ok(None) };
    let rest = &text[begin + BEGIN.len()..];
    let label = find(rest, DASHES).and_then(|end| std::str::from_utf8(&rest[..end]).ok());
    let label = label.filter(|label| !label.contains(['\r', '\n']));
    let Some(label) = label else { return Err(torn("a BEGIN line is malformed")) };
    let rest = &rest[label.len() + DASHES.len()..];
    let end = [END, label.as_bytes(), DASHES].concat();
    let body = find(rest, &end).map(|end| &rest[..end]);
    let Some(body) = body.filter(|body| find(body, BEGIN).is_none()) else {
        return Err(torn("a BEGIN line has no END"));
    };
    *text = &rest[body.len() + end.len()..];
    Ok(Some(Block { label, body }))
}

impl Block<'_> {
    fn der(&self) -> Result<Vec<u8>, PemFault> {
        // As the library wants it, which decodes keys in constant time.
        let label = if self.label.ends_with("KEY") { "PRIVATE KEY" } else { "CERTIFICATE" };
        let body: Vec<u8> =
            self.body.iter().copied().filter(|byte| !byte.is_ascii_whitespace()).collect();
        let head = format!("-----BEGIN {label}-----\n");
        let foot = format!("\n-----END {label}-----\n");
        let whole = [head.as_bytes(), &body, foot.as_bytes()].concat();
        let (_, mut der) = <(SectionKind, Vec<u8>)>::from_pem_slice(&whole)
            .map_err(|error| torn(&error.to_string()))?;
        if self.label == "TRUSTED CERTIFICATE" {
            // OpenSSL puts behind the certificate what it is trusted for.
            let rest = AnyRef::from_der_partial(&der).map_or(0, |(_, rest)| rest.len());
            der.truncate(der.len() - rest);
        }
        Ok(der)
    }
}

/// Whether a block is what the file was named for. Keys, parameters and requests may stand beside
/// it: many keep them in one file.
fn counts(label: &str, which: FileRole) -> Result<bool, PemFault> {
    let certificates = matches!(which, FileRole::Cert | FileRole::Ca);
    match label {
        "CERTIFICATE" | "X509 CERTIFICATE" | "TRUSTED CERTIFICATE" => Ok(certificates),
        "PRIVATE KEY" | "RSA PRIVATE KEY" | "EC PRIVATE KEY" => Ok(which == FileRole::Key),
        "X509 CRL" if which == FileRole::Ca => Err(PemFault {
            what: "contains a revocation list, which would be ignored in a CA file".to_owned(),
            remedy: "move it to a separate file, and specify that file as the CRL",
        }),
        "X509 CRL" => Ok(which == FileRole::Crl),
        other if other.ends_with("KEY") || other.ends_with("PARAMETERS") => Ok(false),
        other if other.ends_with("CERTIFICATE REQUEST") => Ok(false),
        other => Err(PemFault {
            what: format!("contains an unsupported PEM block `{other}`"),
            remedy: "remove the block, or extract its certificates; for PKCS#7, use \
                     `openssl pkcs7 -print_certs`",
        }),
    }
}

fn torn(why: &str) -> PemFault {
    PemFault {
        what: format!("is not a valid PEM file: {why}"),
        remedy: "copy the complete file again",
    }
}

fn find(text: &[u8], wanted: &[u8]) -> Option<usize> {
    text.windows(wanted.len()).position(|window| window == wanted)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What stands for a certificate: a sequence of one number.
    fn der(number: u8) -> Vec<u8> {
        vec![0x30, 0x03, 0x02, 0x01, number]
    }

    const ONE: &str = "-----BEGIN CERTIFICATE-----\nMAMC\nAQE=\n-----END CERTIFICATE-----";
    const TWO: &str = "-----BEGIN CERTIFICATE-----\r\nMAMCAQI=\r\n-----END CERTIFICATE-----\r\n";

    fn certificates(text: &[u8]) -> Vec<Vec<u8>> {
        read(text, FileRole::Ca).unwrap_or_else(|fault| panic!("{fault:?}"))
    }

    #[test]
    fn every_certificate_counts_however_the_file_was_made() {
        let both = [der(1), der(2)];
        let joined = format!("{ONE}{TWO}");
        assert_eq!(certificates(joined.as_bytes()), both, "joined without a newline");
        let marked = format!("\u{feff}{ONE}\n\u{feff}{TWO}");
        assert_eq!(certificates(marked.as_bytes()), both, "with byte order marks");
        let indented = format!("# ours\n  {}\n  {TWO}", ONE.replace('\n', "\n  "));
        assert_eq!(certificates(indented.as_bytes()), both, "pasted out of YAML");
        let wide = |bytes: fn(u16) -> [u8; 2]| {
            format!("\u{feff}{joined}").encode_utf16().flat_map(bytes).collect::<Vec<u8>>()
        };
        assert_eq!(certificates(&wide(u16::to_le_bytes)), both, "saved by PowerShell");
        assert_eq!(certificates(&wide(u16::to_be_bytes)), both);
        assert_eq!(certificates(&der(1)), [der(1)], "DER");
        let x509 = ONE.replace(" CERTIFICATE", " X509 CERTIFICATE");
        assert_eq!(certificates(x509.as_bytes()), [der(1)]);
        // Behind the certificate: an empty sequence.
        let trusted =
            "-----BEGIN TRUSTED CERTIFICATE-----\nMAMCAQEwAA==\n-----END TRUSTED CERTIFICATE-----";
        assert_eq!(certificates(trusted.as_bytes()), [der(1)]);
    }

    #[test]
    fn a_certificate_and_its_key_may_share_a_file() {
        let key = "-----BEGIN EC PARAMETERS-----\nBggqhkjOPQMBBw==\n-----END EC PARAMETERS-----\n\
                   -----BEGIN EC PRIVATE KEY-----\nMAMCAQM=\n-----END EC PRIVATE KEY-----\n";
        let file = format!("{key}{ONE}");
        assert_eq!(read(file.as_bytes(), FileRole::Cert), Ok(vec![der(1)]));
        assert_eq!(read(file.as_bytes(), FileRole::Key), Ok(vec![der(3)]));
        assert_eq!(read(file.as_bytes(), FileRole::Crl), Ok(vec![]));
        assert!(has_key(file.as_bytes()) && !has_key(ONE.as_bytes()));
    }

    #[test]
    fn a_block_that_would_vanish_is_a_fault() {
        let list = ONE.replace("CERTIFICATE", "X509 CRL");
        for (file, why) in [
            (ONE.replace("-----END", "----END"), "no END"),
            (format!("{}{TWO}", ONE.replace("-----END CERTIFICATE-----", "")), "no END"),
            (ONE.replace("-----BEGIN", "----BEGIN"), "no BEGIN"),
            (format!("{TWO}{}", ONE.replace("-----BEGIN", "BEGIN")), "no BEGIN"),
            (ONE.replace("CERTIFICATE-----\nM", "CERTIFICATE--\nM"), "BEGIN line is malformed"),
            (ONE.replace("MAMC", "M*MC"), "base64"),
            (ONE.replace("CERTIFICATE", "PKCS7"), "`PKCS7`"),
            (format!("{ONE}\n{list}"), "revocation list"),
        ] {
            let fault = read(file.as_bytes(), FileRole::Ca).expect_err(&file);
            assert!(fault.what.contains(why), "{why}: {fault:?}");
        }
        assert_eq!(read(format!("{ONE}\n{list}").as_bytes(), FileRole::Crl), Ok(vec![der(1)]));
        assert_eq!(read(b"0 s:CN=nothing", FileRole::Ca), Ok(vec![]));
    }
}
