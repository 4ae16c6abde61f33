//! JSON Web Key Sets.

use tidegate_base::auth::jwks::{Algorithm, KeySet};

/// A published set never yields a secret, and no key accepts an empty signature.
pub fn fuzz(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    assert!(!KeySet::parse_pem(&text).is_ok_and(|set| set.has_secret()));
    let Ok(set) = KeySet::parse(&text) else { return };
    match KeySet::parse_published(&text) {
        Ok(published) => assert!(!published.has_secret() && (set.has_secret() || published == set)),
        Err(_) => assert!(set.has_secret()),
    }
    for name in ["HS256", "RS256", "PS512", "ES256", "ES384", "ES512", "EdDSA"] {
        let algorithm = Algorithm::from_name(name).unwrap();
        for kid in [None, Some("a")] {
            assert!(set.verify(kid, algorithm, b"message", "").is_err());
            let _ = set.verify(kid, algorithm, b"message", &"Q".repeat(86));
        }
    }
}

/// One set for each key type.
pub fn seeds() -> Vec<Vec<u8>> {
    // The generator of P-256.
    let x = "axfR8uEsQkf4vOblY6RA8ncDfYEt6zOg9KE5RdiYwpY";
    let y = "T-NC4v4af5uO5-tKfA-eFivOM1drMV7Oy7ZAaDe_UfU";
    let keys = [
        format!(r#""kty":"RSA","alg":"RS256","e":"AQAB","n":"{}""#, "_".repeat(344)),
        format!(r#""kty":"EC","use":"sig","crv":"P-256","x":"{x}","y":"{y}""#),
        format!(r#""kty":"OKP","key_ops":["verify"],"crv":"Ed25519","x":"{x}""#),
        format!(r#""kty":"oct","k":"{x}""#),
    ];
    keys.map(|key| format!(r#"{{"keys":[{{"kid":"a",{key}}},null]}}"#).into_bytes()).to_vec()
}
