//! Client credentials, htpasswd files, PEM files, and the detection of secrets in URLs.

use tidegate_base::auth::{Credentials, Users};
use tidegate_base::common::file::pem;
use tidegate_base::common::redact::{MASK, Mask, Syntax, redact, redact_userinfo};

/// Parses `bytes` as an `Authorization` header value, a key file, text to redact and an htpasswd
/// file, and checks the invariants of each result.
pub fn fuzz(bytes: &[u8]) {
    if let Some(credentials) = Credentials::parse(bytes) {
        assert!(
            !credentials.user().contains(':')
                && !credentials.user().chars().any(|character| character.is_ascii_control())
        );
        assert!(credentials.password().len() < bytes.len());
    }
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    if let Ok(blocks) = pem::parse(text) {
        assert_eq!(blocks.len(), text.matches("-----BEGIN ").count());
    }
    let masked = redact(text);
    assert!(masked == text || masked.contains(MASK));
    let masked = redact_userinfo(text, Syntax::Valid);
    assert!(masked == text || masked.contains(MASK));
    let mask = Mask::DEFAULT;
    for masked in [mask.url(text), mask.query(text), mask.header_value(text).into()] {
        assert!(masked == text || masked.contains(MASK));
    }
    assert!(mask.query(&format!("{text}&token=a")).ends_with(MASK));
    match Users::parse(text) {
        Ok(users) => {
            assert!(users.get("").is_none());
            assert_eq!(users.decoy_hash(usize::MAX).is_some(), users.count() > 0);
            assert!(users.without_revoked(text).is_none_or(|rest| rest.count() <= users.count()));
        }
        Err(errors) => {
            let lines = text.split(['\n', '\r']).count() as u64;
            assert!(!errors.is_empty() && errors.iter().all(|error| error.line <= lines));
        }
    }
}
