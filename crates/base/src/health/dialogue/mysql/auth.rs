//! The password exchanges of `mysql_native_password` and `caching_sha2_password`.

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA256, digest};
use aws_lc_rs::rsa::{OAEP_SHA1_MGF1SHA1, OaepPublicEncryptingKey, PublicEncryptingKey};
use rustls::pki_types::SubjectPublicKeyInfoDer;
use rustls::pki_types::pem::PemObject as _;

use crate::health::dialogue::{shown, split_at_nul};
use crate::health::plan::Password;

pub(super) const NATIVE: &[u8] = b"mysql_native_password\0";
const CACHING_SHA2: &[u8] = b"caching_sha2_password\0";
const NONCE_LEN: usize = 20;

// The messages of `caching_sha2_password` that follow the first response.
const REQUEST_PUBLIC_KEY: u8 = 2;
const FAST_AUTH_SUCCESS: u8 = 3;
const PERFORM_FULL_AUTH: u8 = 4;

/// The client's side of one authentication.
pub(super) struct PasswordAuth {
    password: Password,
    /// The name of the method, with its terminating NUL.
    pub(super) plugin: &'static [u8],
    nonce: Vec<u8>,
}

impl PasswordAuth {
    pub(super) fn new(password: &Password) -> Self {
        PasswordAuth { password: password.clone(), plugin: NATIVE, nonce: Vec::new() }
    }

    /// Takes the nonce and the server's default method from its greeting.
    pub(super) fn read_greeting(&mut self, greeting: &[u8]) {
        let (_, fields) = split_at_nul(greeting).unwrap_or_default();
        // The nonce has two parts, with capability and status flags between them.
        self.nonce = [4..12, 31..43].map(|part| fields.get(part).unwrap_or_default()).concat();
        if fields.ends_with(CACHING_SHA2) {
            self.plugin = CACHING_SHA2;
        }
    }

    /// Changes to the account's method, and returns the response to the `AuthSwitchRequest`.
    pub(super) fn switch(&mut self, request: &[u8]) -> Result<Vec<u8>, String> {
        for plugin in [NATIVE, CACHING_SHA2] {
            if let Some(nonce) = request.strip_prefix(plugin) {
                self.plugin = plugin;
                self.nonce = nonce[..nonce.len().min(NONCE_LEN)].to_vec();
                return Ok(self.scramble());
            }
        }
        let (name, _) = split_at_nul(request).unwrap_or_default();
        Err(format!(
            "unsupported authentication method `{}`; use an account with `caching_sha2_password` \
             or `mysql_native_password`",
            shown(name)
        ))
    }

    /// The proof that the client knows the password.
    pub(super) fn scramble(&self) -> Vec<u8> {
        let is_native = self.plugin == NATIVE;
        let algorithm = if is_native { &SHA1_FOR_LEGACY_USE_ONLY } else { &SHA256 };
        let hash = |data: &[u8]| digest(algorithm, data).as_ref().to_vec();
        let hashed = hash(self.password.as_str().as_bytes());
        let (stored, nonce) = (hash(&hashed), self.nonce.clone());
        let salted = if is_native { [nonce, stored] } else { [stored, nonce] };
        xor(&hashed, &hash(&salted.concat()))
    }

    /// The response to an `AuthMoreData` packet, if it needs one. A server that has not cached the
    /// account needs the password itself, either over TLS or encrypted with its RSA key.
    pub(super) fn respond(&self, data: &[u8], uses_tls: bool) -> Result<Option<Vec<u8>>, String> {
        if self.plugin != CACHING_SHA2 {
            return Err("unexpected authentication request".to_owned());
        }
        let mut password = self.password.as_str().as_bytes().to_vec();
        password.push(0);
        match data {
            [FAST_AUTH_SUCCESS] => Ok(None),
            [PERFORM_FULL_AUTH] if uses_tls => Ok(Some(password)),
            [PERFORM_FULL_AUTH] => Ok(Some(vec![REQUEST_PUBLIC_KEY])),
            pem => match encrypt(pem, &xor(&password, &self.nonce)) {
                Some(ciphertext) => Ok(Some(ciphertext)),
                None => Err("cannot encrypt the password with the server's RSA key".to_owned()),
            },
        }
    }
}

fn xor(data: &[u8], mask: &[u8]) -> Vec<u8> {
    data.iter().zip(mask.iter().cycle()).map(|(a, b)| a ^ b).collect()
}

fn encrypt(pem: &[u8], plaintext: &[u8]) -> Option<Vec<u8>> {
    let der = SubjectPublicKeyInfoDer::from_pem_slice(pem).ok()?;
    let key = PublicEncryptingKey::from_der(der.as_ref()).ok()?;
    let key = OaepPublicEncryptingKey::new(key).ok()?;
    let mut buffer = vec![0; key.ciphertext_size()];
    let ciphertext = key.encrypt(&OAEP_SHA1_MGF1SHA1, plaintext, &mut buffer, None).ok()?;
    Some(ciphertext.to_vec())
}

#[cfg(test)]
mod tests {
    use aws_lc_rs::encoding::AsDer as _;
    use aws_lc_rs::rsa::{KeySize, OaepPrivateDecryptingKey, PrivateDecryptingKey};
    use base64ct::{Base64, Encoding as _};

    use super::*;

    const NONCE: &[u8] = b"abcdefghijklmnopqrst\0";

    fn switched_to(plugin: &[u8]) -> Result<PasswordAuth, String> {
        let mut auth = PasswordAuth::new(&Password::new("secret"));
        auth.switch(&[plugin, NONCE].concat())?;
        Ok(auth)
    }

    /// The expected values come from PyMySQL.
    #[test]
    fn scrambles_match_another_client() {
        for (plugin, expected) in [
            (NATIVE, "iBfFD6d52u8BDudXeCWwhH35hC4="),
            (CACHING_SHA2, "x24omGEqTPBCx3+oxHAsTGTAwsVXxTxNdVlaqmq66Ak="),
        ] {
            assert_eq!(Base64::encode_string(&switched_to(plugin).unwrap().scramble()), expected);
            let mut auth = PasswordAuth::new(&Password::new("secret"));
            let parts: [&[u8]; 5] =
                [b"8.4.0\0\x01\0\0\0", &NONCE[..8], &[0; 19], &NONCE[8..], plugin];
            auth.read_greeting(&parts.concat());
            assert_eq!(Base64::encode_string(&auth.scramble()), expected);
        }
    }

    #[test]
    fn password_is_sent_only_over_tls_or_encrypted() {
        assert!(switched_to(b"mysql_clear_password\0").is_err());
        let auth = switched_to(CACHING_SHA2).unwrap();
        assert_eq!(auth.respond(&[PERFORM_FULL_AUTH], true), Ok(Some(b"secret\0".to_vec())));
        assert_eq!(auth.respond(&[PERFORM_FULL_AUTH], false), Ok(Some(vec![REQUEST_PUBLIC_KEY])));
        assert!(auth.respond(b"not a key", false).is_err());

        let key = PrivateDecryptingKey::generate(KeySize::Rsa2048).unwrap();
        let public = Base64::encode_string(key.public_key().as_der().unwrap().as_ref());
        let pem = format!("-----BEGIN PUBLIC KEY-----\n{public}\n-----END PUBLIC KEY-----\n");
        let ciphertext = auth.respond(pem.as_bytes(), false).unwrap().unwrap();
        let (key, mut buffer) = (OaepPrivateDecryptingKey::new(key).unwrap(), [0; 256]);
        let masked = key.decrypt(&OAEP_SHA1_MGF1SHA1, &ciphertext, &mut buffer, None).unwrap();
        assert_eq!(xor(masked, NONCE), b"secret\0");
    }
}
