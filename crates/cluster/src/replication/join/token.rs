//! The token of an invitation: a random secret, and a hash that identifies the cluster.

use std::str::FromStr;
use std::{fmt, io};

use aws_lc_rs::hkdf::{HKDF_SHA256, Salt};
use aws_lc_rs::hmac::{self, HMAC_SHA256};
use serde::{Deserialize, Serialize};
use tidegate_base::auth::PeerKeys;
use tidegate_base::common::hex;

use crate::transport::keyring::{Keyring, decode_hex};

const PREFIX: &str = "tgi_";
/// The size of the secret and of each hash, in bytes.
const PART_LEN: usize = 16;

/// The credential of a new host. It is a secret, and therefore does not implement `Debug`.
#[derive(Clone, Serialize, Deserialize)]
pub struct JoinToken {
    secret: [u8; PART_LEN],
    /// Depends on the keyring's salt, which a key rotation does not change.
    cluster: [u8; PART_LEN],
}

/// The text is not a token.
#[derive(Debug, thiserror::Error)]
#[error(
    "the token is malformed: expected `{PREFIX}` and 64 hex digits; copy it from the output of \
     `tidegate invite`"
)]
pub struct InvalidToken;

impl JoinToken {
    /// Creates a token for the cluster of `keyring` from a random `secret`.
    pub fn new(secret: [u8; PART_LEN], keyring: &Keyring) -> Self {
        JoinToken { secret, cluster: keyed_hash(&secret, keyring.salt_bytes()) }
    }

    /// Whether `keyring` belongs to the cluster that has issued this token.
    pub fn is_for_cluster(&self, keyring: &Keyring) -> bool {
        self.cluster == keyed_hash(&self.secret, keyring.salt_bytes())
    }

    /// Identifies the invitation in events, without revealing the token.
    pub fn id(&self) -> String {
        self.server_name()[..8].to_owned()
    }

    /// Identifies the invitation in the ClientHello, which is not encrypted.
    pub(super) fn server_name(&self) -> String {
        format!("{}.join.invalid", hex(&keyed_hash(&self.secret, &self.cluster)))
    }

    pub(super) fn tls_keys(&self, protocol: &[u8]) -> io::Result<PeerKeys> {
        let root = Salt::new(HKDF_SHA256, &self.cluster).extract(&self.secret);
        PeerKeys::new(protocol, [root], "").map_err(io::Error::other)
    }
}

impl fmt::Display for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PREFIX}{}{}", hex(&self.secret), hex(&self.cluster))
    }
}

impl FromStr for JoinToken {
    type Err = InvalidToken;

    fn from_str(text: &str) -> Result<Self, InvalidToken> {
        let text = text.trim_start_matches('\u{feff}').trim();
        let digits = text.strip_prefix(PREFIX).ok_or(InvalidToken)?;
        let (secret, cluster) = digits.split_at_checked(2 * PART_LEN).ok_or(InvalidToken)?;
        Ok(JoinToken {
            secret: decode_hex(secret).ok_or(InvalidToken)?,
            cluster: decode_hex(cluster).ok_or(InvalidToken)?,
        })
    }
}

fn keyed_hash(key: &[u8], message: &[u8]) -> [u8; PART_LEN] {
    let tag = hmac::sign(&hmac::Key::new(HMAC_SHA256, key), message);
    std::array::from_fn(|index| tag.as_ref()[index])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::keyring::{Key, KeyId};

    fn keyring(salt: u8, key: u8) -> Keyring {
        Keyring::new([salt; 16], Key::new(KeyId::MIN, [key; 32]))
    }

    #[test]
    fn token_identifies_its_cluster_across_key_rotations() {
        let token = JoinToken::new([7; 16], &keyring(1, 1));
        assert!(token.is_for_cluster(&keyring(1, 2)));
        assert!(!token.is_for_cluster(&keyring(2, 1)));
    }

    #[test]
    fn only_a_complete_token_parses() {
        let text = JoinToken::new([7; 16], &keyring(1, 1)).to_string();
        let saved = format!("\u{feff}{text} \r\n");
        assert_eq!(saved.parse::<JoinToken>().unwrap().to_string(), text);
        for length in 0..text.len() {
            assert!(text[..length].parse::<JoinToken>().is_err());
            assert!(format!("{}é", &text[..length]).parse::<JoinToken>().is_err());
        }
    }
}
