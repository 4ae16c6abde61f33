//! Derives a keyring from one secret, for nodes that have no key file.
//!
//! Nodes of all versions must derive the same keyring, so the HKDF inputs must not change.

use aws_lc_rs::hkdf::{HKDF_SHA256, Salt};

use super::{Key, KeyId, Keyring, expand};

/// HKDF does not slow down guessing, so the secret itself must be too long to guess.
const MIN_SECRET_CHARS: usize = 32;

/// Why a text cannot be the secret of a cluster. No message quotes the text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SecretError {
    /// The secret could be guessed.
    #[error("has fewer than {MIN_SECRET_CHARS} characters")]
    TooShort,
    /// The text is a command substitution, which only a shell expands.
    #[error("contains a shell command instead of its output")]
    UnexpandedCommand,
}

impl SecretError {
    /// How to create a valid secret.
    pub const HINT: &str = "use the output of `openssl rand -hex 32`, the same on every node";
}

impl Keyring {
    /// Derives the salt and key 1 from `secret`. Surrounding white space is ignored, because some
    /// tools keep the line ending of a secret and others remove it.
    ///
    /// # Errors
    /// The secret could be guessed.
    pub fn from_secret(secret: &str) -> Result<Keyring, SecretError> {
        let secret = secret.trim();
        if secret.starts_with("$(") {
            return Err(SecretError::UnexpandedCommand);
        }
        if secret.chars().count() < MIN_SECRET_CHARS {
            return Err(SecretError::TooShort);
        }
        let root = Salt::new(HKDF_SHA256, b"tidegate cluster secret").extract(secret.as_bytes());
        Ok(Keyring::new(expand(&root, b"salt"), Key::new(KeyId::MIN, expand(&root, b"key 1"))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: &str = "0123456789abcdef0123456789abcdef";

    /// The expected values were computed with Python's `hmac` module.
    #[test]
    fn derivation_is_stable() {
        let expected = "salt 4cb99d05adf57e68062b074803825574\n\
                        key 1 b22fe4bd4ae5a5f173b320c2f333244d99bdfac9009faf1ea4ed737f03c8a40f";
        assert_eq!(Keyring::from_secret(SECRET), Ok(Keyring::parse(expected).unwrap()));
    }

    #[test]
    fn only_surrounding_white_space_is_ignored() {
        let keyring = Keyring::from_secret(SECRET).unwrap();
        assert_eq!(Keyring::from_secret(&format!(" {SECRET}\r\n")), Ok(keyring.clone()));
        let other = Keyring::from_secret(&SECRET.to_uppercase()).unwrap();
        assert!(!other.is_same_cluster(&keyring) && other.primary() != keyring.primary());
    }

    #[test]
    fn guessable_secrets_are_rejected() {
        for short in [format!("{}\n", &SECRET[1..]), "é".repeat(31)] {
            assert_eq!(Keyring::from_secret(&short), Err(SecretError::TooShort));
        }
        let command = "$(head -c 32 /dev/urandom | base64)";
        assert_eq!(Keyring::from_secret(command), Err(SecretError::UnexpandedCommand));
    }
}
