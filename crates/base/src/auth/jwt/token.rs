//! The compact serialization of a signed token (RFC 7515, section 7.1).
//!
//! The types contain credentials, so they do not implement `Debug`.

use std::sync::Arc;

use base64ct::{Base64UrlUnpadded, Encoding as _};
use serde_json::{Map, Value};

use super::{Claims, TokenError};
use crate::auth::jwks::{Algorithm, KeyFingerprint, KeySet, VerifyError};

/// Maximum length of a token. A token with 200 group UUIDs has about 12 KiB.
pub const MAX_TOKEN_LEN: usize = 16 * 1024;

/// A well-formed token whose signature has not been checked.
pub struct UnverifiedToken {
    text: Arc<str>,
    /// The length of the part that the signature covers.
    message_len: usize,
    algorithm: Algorithm,
    key_id: Option<String>,
    claims: Arc<Claims>,
}

/// A token with a valid signature. Its claims must still be checked.
pub struct VerifiedToken {
    pub(super) text: Arc<str>,
    key: KeyFingerprint,
    claims: Arc<Claims>,
    subject: Option<Box<str>>,
}

impl UnverifiedToken {
    /// Parses a token. Keys that it supplies itself (`jwk`, `jku`, `x5c`, `x5u`) are ignored.
    ///
    /// # Errors
    /// The token is too large, malformed or unsigned, or it requires an extension.
    pub fn parse(bytes: &[u8]) -> Result<Self, TokenError> {
        if bytes.len() > MAX_TOKEN_LEN {
            return Err(TokenError::TooLarge);
        }
        let text = str::from_utf8(bytes).map_err(|_| TokenError::Malformed)?;
        let mut parts = text.split('.');
        let [Some(header), Some(payload), Some(signature), None] = [(); 4].map(|()| parts.next())
        else {
            return Err(TokenError::Malformed);
        };
        let (algorithm, key_id) = parse_header(&decode(header)?)?;
        if decode(signature)?.is_empty() {
            return Err(TokenError::Malformed);
        }
        let claims = Arc::new(Claims::parse(&decode(payload)?)?);
        let message_len = header.len() + 1 + payload.len();
        Ok(UnverifiedToken { text: text.into(), message_len, algorithm, key_id, claims })
    }

    /// The claims, which anyone could have written. They can only justify a rejection.
    pub fn untrusted_claims(&self) -> &Claims {
        &self.claims
    }

    /// Verifies the signature.
    ///
    /// # Errors
    /// None of `keys` signed the token.
    pub fn verify(&self, keys: &KeySet) -> Result<VerifiedToken, TokenError> {
        let (message, rest) = self.text.split_at(self.message_len);
        match keys.verify(self.key_id.as_deref(), self.algorithm, message.as_bytes(), &rest[1..]) {
            Ok(key) => Ok(VerifiedToken {
                text: Arc::clone(&self.text),
                key,
                claims: Arc::clone(&self.claims),
                subject: self.claims.subject().map(Box::from),
            }),
            Err(VerifyError::UnknownKey) => Err(TokenError::UnknownKey),
            Err(VerifyError::WrongAlgorithm) => Err(TokenError::Unsupported),
            Err(VerifyError::BadSignature) => Err(TokenError::BadSignature),
        }
    }
}

impl VerifiedToken {
    /// The signed claims.
    pub fn claims(&self) -> &Claims {
        &self.claims
    }

    /// The `sub` claim.
    pub fn subject(&self) -> Option<&str> {
        self.subject.as_deref()
    }

    /// Whether `keys` contain the key that verified the token.
    pub fn is_signed_by(&self, keys: &KeySet) -> bool {
        keys.contains(self.key)
    }
}

/// Returns the algorithm and the key ID.
fn parse_header(json: &[u8]) -> Result<(Algorithm, Option<String>), TokenError> {
    let mut header: Map<String, Value> =
        serde_json::from_slice(json).map_err(|_| TokenError::Malformed)?;
    let name = header.get("alg").and_then(Value::as_str).ok_or(TokenError::Malformed)?;
    let algorithm = Algorithm::from_name(name).ok_or(TokenError::Unsupported)?;
    // No extension is implemented, so every critical one is unknown.
    if header.contains_key("crit") {
        return Err(TokenError::Unsupported);
    }
    match header.remove("kid") {
        None | Some(Value::Null) => Ok((algorithm, None)),
        Some(Value::String(key_id)) => Ok((algorithm, Some(key_id))),
        Some(_) => Err(TokenError::Malformed),
    }
}

fn decode(part: &str) -> Result<Vec<u8>, TokenError> {
    Base64UrlUnpadded::decode_vec(part).map_err(|_| TokenError::Malformed)
}
