//! Converts PEM public keys and certificates to JSON Web Keys, so that the same checks apply.

use base64ct::{Base64UrlUnpadded, Encoding as _};
use der::Decode as _;
use der::asn1::{ObjectIdentifier, UintRef};
use serde_json::{Value, json};
use x509_cert::Certificate;
use x509_cert::spki::SubjectPublicKeyInfoOwned;

use super::KeySetError;
use crate::common::file::pem::{self, Pem};

const RSA: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.1.1");
const EC: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.10045.2.1");
const ED25519: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.101.112");

/// Converts each PEM block of `text`.
pub(super) fn to_jwks(text: &str) -> Result<Vec<Value>, KeySetError> {
    // A key that was copied from JSON has escaped line breaks.
    let text = text.replace("\\n", "\n");
    let blocks = (1..).zip(pem::parse(&text).map_err(KeySetError::InvalidPem)?);
    blocks.map(|(number, block)| convert_block(&block).ok_or(KeySetError::Pem(number))).collect()
}

fn convert_block(block: &Pem) -> Option<Value> {
    let der = block.contents();
    match block.tag() {
        "PUBLIC KEY" => convert_key(&SubjectPublicKeyInfoOwned::from_der(der).ok()?),
        "RSA PUBLIC KEY" => convert_rsa(der),
        "CERTIFICATE" => convert_key(
            Certificate::from_der(der).ok()?.tbs_certificate().subject_public_key_info(),
        ),
        _ => None,
    }
}

fn convert_key(key: &SubjectPublicKeyInfoOwned) -> Option<Value> {
    let (algorithm, bytes) = (key.algorithm.oid, key.subject_public_key.as_bytes()?);
    if algorithm == RSA {
        convert_rsa(bytes)
    } else if algorithm == EC {
        convert_point(bytes)
    } else if algorithm == ED25519 {
        Some(json!({ "kty": "OKP", "crv": "Ed25519", "x": encode(bytes) }))
    } else {
        None
    }
}

fn convert_rsa(der: &[u8]) -> Option<Value> {
    let integers = Vec::<UintRef<'_>>::from_der(der).ok()?;
    let [modulus, exponent] = integers.as_slice() else { return None };
    Some(json!({ "kty": "RSA", "n": encode(modulus.as_bytes()), "e": encode(exponent.as_bytes()) }))
}

/// Converts an uncompressed point. A point on another curve of the same size fails validation later.
fn convert_point(point: &[u8]) -> Option<Value> {
    let coordinates = point.strip_prefix(&[4])?;
    let curve = match coordinates.len() {
        64 => "P-256",
        96 => "P-384",
        132 => "P-521",
        _ => return None,
    };
    let (x, y) = coordinates.split_at(coordinates.len() / 2);
    Some(json!({ "kty": "EC", "crv": curve, "x": encode(x), "y": encode(y) }))
}

fn encode(bytes: &[u8]) -> String {
    Base64UrlUnpadded::encode_string(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_with_escaped_line_breaks_is_converted() {
        let data = format!("MCowBQYDK2VwAyEA{}=", "A".repeat(43));
        let text = format!(r"-----BEGIN PUBLIC KEY-----\n{data}\n-----END PUBLIC KEY-----\n");
        let expected = json!({ "kty": "OKP", "crv": "Ed25519", "x": "A".repeat(43) });
        assert_eq!(to_jwks(&text).unwrap(), [expected]);
    }
}
