//! Reads `jwks_file` and `secret_file`.

use std::path::Path;

use base64ct::{Base64Unpadded, Base64UrlUnpadded, Encoding as _};
use tidegate_base::auth::jwks::{KeySet, MAX_BYTES};
use tidegate_base::common::file::FileExpiry;
use tidegate_base::common::{file, text};
use tidegate_proxy::jwt_keys::{KeyFile, KeyFileFormat};
use x509_cert::der::asn1::AnyRef;
use x509_cert::der::{Decode as _, Tag, Tagged as _};

use crate::error::Problem;

const JWKS_HINT: &str =
    "save the issuer's PEM public key or JSON Web Key Set, which has the form `{\"keys\": [...]}`";

pub(super) fn read(path: &Path, format: KeyFileFormat) -> Result<KeyFile, Problem> {
    let bytes = file::open(path).and_then(|file| file::read_bytes(file, MAX_BYTES as u64));
    let bytes = bytes.map_err(|error| {
        let hint = Problem::read_hint(&error);
        Problem::new(format!("{} cannot be read: {error}", path.display()), hint)
    })?;
    let keys = match format {
        KeyFileFormat::Jwks => parse_key_set(&bytes),
        KeyFileFormat::Secret => parse_secret(&bytes),
    };
    let keys = keys.map_err(|Problem { message, hint }| {
        Problem::new(format!("{}: {message}", path.display()), hint)
    })?;
    Ok(KeyFile { path: path.to_owned(), format, keys, expiry: FileExpiry::NEVER })
}

fn parse_key_set(bytes: &[u8]) -> Result<KeySet, Problem> {
    let text = text::decode(bytes).map_err(|error| Problem::new(error.to_string(), JWKS_HINT))?;
    // Some issuers include a PEM copy of each key in their JSON.
    if is_pem(&text) && !text.trim_start().starts_with('{') {
        let hint = "save the issuer's public key, as `openssl pkey -pubout` writes it";
        return KeySet::parse_pem(&text).map_err(|error| Problem::new(error.to_string(), hint));
    }
    KeySet::parse(&text).map_err(|error| Problem::new(error.to_string(), JWKS_HINT))
}

/// A text file loses its byte order mark and final line breaks. A binary file is used unchanged.
fn parse_secret(bytes: &[u8]) -> Result<KeySet, Problem> {
    let text = secret_text(bytes);
    // Anyone could sign tokens if a public key served as the secret (RFC 8725, section 2.1).
    if is_der_key(bytes) || text.as_deref().is_some_and(is_encoded_key) {
        let hint = "use `jwks_file` with a PEM public key or a JSON Web Key Set";
        return Err(Problem::new(
            "it contains a PEM, DER, SSH or JSON key, not a shared secret",
            hint,
        ));
    }
    let secret = text.as_ref().map_or(bytes, |text| text.trim_end_matches(['\r', '\n']).as_bytes());
    let hint = "generate a secret with `openssl rand -hex 32`, and configure the issuer with it";
    KeySet::from_secret(secret).map_err(|error| Problem::new(error.to_string(), hint))
}

/// The text of a secret file, or `None` if the file is binary.
fn secret_text(bytes: &[u8]) -> Option<String> {
    let text = text::decode(bytes).ok()?;
    // Random bytes can start with the byte order mark of UTF-16, and most of them then decode
    // without an error. Unlike a typed secret, the result has hardly any ASCII characters.
    let is_mostly_ascii =
        2 * text.matches(|c: char| c.is_ascii_graphic()).count() > text.chars().count();
    (str::from_utf8(bytes).is_ok() || is_mostly_ascii).then_some(text)
}

/// Whether `text` looks like a cryptographic key in PEM, JWK, OpenSSH or base64 form, rather than a
/// plain shared secret.
fn is_encoded_key(text: &str) -> bool {
    let base64 = text.replace(|c: char| c.is_whitespace() || c == '=', "");
    let decoded =
        Base64Unpadded::decode_vec(&base64).or_else(|_| Base64UrlUnpadded::decode_vec(&base64));
    is_pem(text)
        || text.contains("\"kty\"")
        || ["ssh-rsa ", "ssh-ed25519 ", "ecdsa-sha2-"].iter().any(|kind| text.starts_with(kind))
        || decoded.is_ok_and(|bytes| is_der_key(&bytes) || bytes.starts_with(b"-----BEGIN "))
}

/// Recognizes the structure that SPKI, PKCS #1, PKCS #8 and certificates have in common.
fn is_der_key(bytes: &[u8]) -> bool {
    let members = Vec::<AnyRef<'_>>::from_der(bytes)
        .or_else(|_| Vec::<AnyRef<'_>>::from_der(bytes.trim_ascii_end()));
    members.is_ok_and(|members| {
        members.len() > 1 && matches!(members[0].tag(), Tag::Sequence | Tag::Integer)
    })
}

fn is_pem(text: &str) -> bool {
    text.contains("-----BEGIN ")
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: &str = "0123456789abcdef0123456789abcdef";

    #[test]
    fn secret_is_independent_of_the_text_encoding() {
        let marked = format!("\u{feff}{SECRET}\r\n");
        let utf16 = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [format!("{SECRET}\n").into_bytes(), marked.into_bytes(), utf16] {
            assert_eq!(
                parse_secret(&bytes).unwrap(),
                KeySet::from_secret(SECRET.as_bytes()).unwrap()
            );
        }
        let binary = [0x80, b'\n'].repeat(16);
        assert_eq!(parse_secret(&binary).unwrap(), KeySet::from_secret(&binary).unwrap());
    }

    #[test]
    fn binary_secret_that_starts_with_a_byte_order_mark_is_used_unchanged() {
        for mark in [&b"\xff\xfe"[..], b"\xfe\xff", b"\xef\xbb\xbf"] {
            for rest in [Vec::from_iter(0x80..0x9e), Vec::from_iter((0x90..0xad).chain([b'\n']))] {
                let secret = [mark, &rest].concat();
                assert_eq!(parse_secret(&secret).unwrap(), KeySet::from_secret(&secret).unwrap());
            }
        }
    }

    #[test]
    fn public_key_is_not_a_secret() {
        for start in ["-----BEGIN PUBLIC KEY-----\n", r#"{"keys":[{"kty":"RSA","n":""#] {
            assert!(parse_secret(format!("{start}{SECRET}").as_bytes()).is_err());
        }
    }

    #[test]
    fn public_key_without_pem_labels_is_not_a_secret() {
        let ed25519 = format!("MCowBQYDK2VwAyEA{}", Base64Unpadded::encode_string(&[0xfb; 32]));
        assert!(parse_secret(&Base64Unpadded::decode_vec(&ed25519).unwrap()).is_err());
        assert!(parse_secret(format!("{ed25519}=\r\n").as_bytes()).is_err());
        assert!(parse_secret(Base64Unpadded::encode_string(SECRET.as_bytes()).as_bytes()).is_ok());
    }
}
