//! JSON Web Tokens, their claims and claim paths.

use tidegate_base::auth::jwks::KeySet;
use tidegate_base::auth::jwt::{ClaimPath, Claims, UnverifiedToken};

/// Parses the input as a token, and as a claim path with JSON claims on the next line.
pub fn fuzz(bytes: &[u8]) {
    if let Ok(token) = UnverifiedToken::parse(bytes) {
        let keys = KeySet::from_secret(&[b'k'; 64]).unwrap();
        assert!(token.verify(&keys).is_err(), "no seed is signed with this key");
    }
    let text = String::from_utf8_lossy(bytes);
    let Some((path, json)) = text.split_once('\n') else { return };
    let _ = ClaimPath::parse(path);
    let Ok(claims) = Claims::parse(json.as_bytes()) else { return };
    assert_eq!(claims.text(path).is_some(), claims.values(path).next().is_some());
    for value in claims.header_value(path).into_iter().chain(claims.subject()) {
        assert!(!value.is_empty() && !value.contains(['\r', '\n', '\0']));
    }
}

/// Well-formed inputs of both forms.
pub fn seeds() -> Vec<Vec<u8>> {
    let claims = r#"{"exp":1.5,"nbf":0,"iss":"a","sub":7,"a.b":{"c":[{"d":true},"e,f"]}}"#;
    let token = "eyJhbGciOiJIUzI1NiIsImtpZCI6ImEifQ.eyJleHAiOjEsInN1YiI6ImEifQ.AAAA";
    let lookups = ["a.b.c", "a.b.c.0.d"].map(|path| format!("{path}\n{claims}").into_bytes());
    lookups.into_iter().chain([token.into()]).collect()
}
