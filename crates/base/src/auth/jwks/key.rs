//! One JSON Web Key, and the algorithms that it allows.

use aws_lc_rs::digest::{Context, SHA256};
use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_FIXED, ECDSA_P384_SHA384_FIXED, ECDSA_P521_SHA512_FIXED, ParsedPublicKey,
    UnparsedPublicKey,
};
use base64ct::{Base64UrlUnpadded, Encoding as _};
use jsonwebtoken::{AlgorithmFamily, DecodingKey, DecodingKeyKind};
use serde_json::Value;

use super::algorithm::Algorithm::{self, *};

/// The minimum for HS256 (RFC 7518, section 3.2).
const MIN_SECRET_BYTES: usize = 32;

/// A digest of a key's ID, algorithms and material.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct KeyFingerprint([u8; 16]);

/// The reason why a key is unusable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// `use` or `key_ops` names another purpose.
    #[error("it is not a signature key")]
    NotForSignatures,
    /// The named parameter has an unsupported value.
    #[error("unsupported `{0}`")]
    Unsupported(&'static str),
    /// The named parameter is missing or malformed.
    #[error("missing or invalid `{0}`")]
    Invalid(&'static str),
    /// The RSA modulus has this number of bits.
    #[error("the RSA key has {0} bits, but 2048 to 8192 are required")]
    RsaSize(usize),
    /// The HMAC key has this number of bytes.
    #[error("the secret has {0} bytes, but at least {MIN_SECRET_BYTES} are required")]
    ShortSecret(usize),
    /// A fetched set contains an HMAC key.
    #[error("shared secrets are accepted only from files")]
    PublishedSecret,
}

#[derive(Clone)]
pub(super) struct Key {
    id: Option<Box<str>>,
    algorithms: &'static [Algorithm],
    material: DecodingKey,
    fingerprint: KeyFingerprint,
}

/// Key material, and the algorithms that suit its type.
type TypedMaterial = (DecodingKey, &'static [Algorithm]);

impl Key {
    /// Parses a JSON Web Key for verifying signatures. The key allows every algorithm that suits
    /// its type, unless its `alg` parameter names a single one.
    pub(super) fn parse(jwk: &Value) -> Result<Key, KeyError> {
        let operations = jwk["key_ops"].as_array().filter(|list| !list.is_empty());
        if text(jwk, "use")?.is_some_and(|purpose| purpose != "sig")
            || operations.is_some_and(|list| !list.iter().any(|name| name == "verify"))
        {
            return Err(KeyError::NotForSignatures);
        }
        let (material, mut algorithms) = match text(jwk, "kty")?.ok_or(KeyError::Invalid("kty"))? {
            "RSA" => rsa(jwk)?,
            "EC" => ecdsa(jwk)?,
            "OKP" => eddsa(jwk)?,
            "oct" => hmac(&bytes(jwk, "k")?)?,
            _ => return Err(KeyError::Unsupported("kty")),
        };
        if let Some(named) = text(jwk, "alg")?.map(Algorithm::from_name) {
            let only = algorithms.iter().find(|algorithm| Some(**algorithm) == named);
            algorithms = std::slice::from_ref(only.ok_or(KeyError::Unsupported("alg"))?);
        }
        Ok(Key::new(text(jwk, "kid")?, (material, algorithms)))
    }

    pub(super) fn from_secret(secret: &[u8]) -> Result<Key, KeyError> {
        Ok(Key::new(None, hmac(secret)?))
    }

    pub(super) fn id(&self) -> Option<&str> {
        self.id.as_deref()
    }

    pub(super) fn fingerprint(&self) -> KeyFingerprint {
        self.fingerprint
    }

    pub(super) fn is_secret(&self) -> bool {
        self.material.family() == AlgorithmFamily::Hmac
    }

    pub(super) fn allows(&self, algorithm: Algorithm) -> bool {
        self.algorithms.contains(&algorithm)
    }

    /// Whether the base64url `signature` of `message` is valid. The caller must have checked that
    /// the key allows `algorithm`.
    pub(super) fn verify(&self, algorithm: Algorithm, message: &[u8], signature: &str) -> bool {
        // jsonwebtoken does not implement ES512.
        if algorithm == Es512 {
            let point = self.material.try_get_as_bytes().unwrap_or_default();
            let key = UnparsedPublicKey::new(&ECDSA_P521_SHA512_FIXED, point);
            let signature = Base64UrlUnpadded::decode_vec(signature);
            return signature.is_ok_and(|signature| key.verify(message, &signature).is_ok());
        }
        let verify = |name| jsonwebtoken::crypto::verify(signature, message, &self.material, name);
        algorithm.name().parse().and_then(verify).unwrap_or(false)
    }

    /// Creates a key, and computes its fingerprint from the ID, the algorithms and the material.
    fn new(id: Option<&str>, (material, algorithms): TypedMaterial) -> Key {
        let mut digest = Context::new(&SHA256);
        let mut add = |part: &[u8]| {
            // The length prefix keeps the boundaries between the parts unambiguous.
            digest.update(&part.len().to_be_bytes());
            digest.update(part);
        };
        add(id.unwrap_or_default().as_bytes());
        algorithms.iter().for_each(|algorithm| add(algorithm.name().as_bytes()));
        match material.kind() {
            DecodingKeyKind::SecretOrDer(bytes) => add(bytes),
            DecodingKeyKind::RsaModulusExponent { n, e } => {
                add(n);
                add(e);
            }
        }
        let digest = digest.finish();
        let fingerprint = KeyFingerprint(std::array::from_fn(|i| digest.as_ref()[i]));
        Key { id: id.map(Box::from), algorithms, material, fingerprint }
    }
}

fn rsa(jwk: &Value) -> Result<TypedMaterial, KeyError> {
    let (modulus, exponent) = (integer(jwk, "n")?, integer(jwk, "e")?);
    let bits = modulus.first().map_or(0, |top| modulus.len() * 8 - top.leading_zeros() as usize);
    if !(2048..=8192).contains(&bits) {
        return Err(KeyError::RsaSize(bits));
    }
    // A usable public exponent is small, odd and greater than 1.
    if exponent.len() > 5 || exponent == [1] || exponent.last().is_none_or(|low| low & 1 == 0) {
        return Err(KeyError::Invalid("e"));
    }
    let material = DecodingKey::from_rsa_raw_components(&modulus, &exponent);
    Ok((material, &[Rs256, Rs384, Rs512, Ps256, Ps384, Ps512]))
}

fn ecdsa(jwk: &Value) -> Result<TypedMaterial, KeyError> {
    let (algorithms, curve, size) = match text(jwk, "crv")? {
        Some("P-256") => (&[Es256], &ECDSA_P256_SHA256_FIXED, 32_usize),
        Some("P-384") => (&[Es384], &ECDSA_P384_SHA384_FIXED, 48),
        Some("P-521") => (&[Es512], &ECDSA_P521_SHA512_FIXED, 66),
        _ => return Err(KeyError::Unsupported("crv")),
    };
    // The uncompressed form of SEC 1.
    let mut point = vec![4];
    for name in ["x", "y"] {
        let coordinate = integer(jwk, name)?;
        let padding = size.checked_sub(coordinate.len()).ok_or(KeyError::Invalid(name))?;
        point.extend(std::iter::repeat_n(0_u8, padding).chain(coordinate));
    }
    // Parsing the key checks that the point is on the curve.
    ParsedPublicKey::new(curve, &point).map_err(|_| KeyError::Invalid("y"))?;
    Ok((DecodingKey::from_ec_der(&point), algorithms))
}

fn eddsa(jwk: &Value) -> Result<TypedMaterial, KeyError> {
    if jwk["crv"] != "Ed25519" {
        return Err(KeyError::Unsupported("crv"));
    }
    let point: [u8; 32] = bytes(jwk, "x")?.try_into().map_err(|_| KeyError::Invalid("x"))?;
    Ok((DecodingKey::from_ed_der(&point), &[EdDsa]))
}

fn hmac(secret: &[u8]) -> Result<TypedMaterial, KeyError> {
    match DecodingKey::from_secret(secret) {
        Ok(key) if secret.len() >= MIN_SECRET_BYTES => Ok((key, &[Hs256, Hs384, Hs512])),
        _ => Err(KeyError::ShortSecret(secret.len())),
    }
}

/// Reads an optional string. Some issuers write an absent parameter as `null` or `""`.
fn text<'a>(jwk: &'a Value, name: &'static str) -> Result<Option<&'a str>, KeyError> {
    match &jwk[name] {
        Value::Null => Ok(None),
        Value::String(text) => Ok((!text.is_empty()).then_some(text.as_str())),
        _ => Err(KeyError::Invalid(name)),
    }
}

/// Decodes base64url. Some issuers add padding or use the standard alphabet.
fn bytes(jwk: &Value, name: &'static str) -> Result<Vec<u8>, KeyError> {
    let encoded = text(jwk, name)?.ok_or(KeyError::Invalid(name))?;
    let encoded = encoded.trim_end_matches('=').replace('+', "-").replace('/', "_");
    Base64UrlUnpadded::decode_vec(&encoded).map_err(|_| KeyError::Invalid(name))
}

/// Decodes a big-endian integer and removes its leading zeros, which issuers both add and omit.
fn integer(jwk: &Value, name: &'static str) -> Result<Vec<u8>, KeyError> {
    Ok(bytes(jwk, name)?.into_iter().skip_while(|byte| *byte == 0).collect())
}
