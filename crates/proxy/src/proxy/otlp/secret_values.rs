//! Masks the values of the configuration's secret variables.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::fmt;
use std::sync::Arc;

use crate::base::percent::percent_decode;
use crate::base::redact::MASK;

/// A shorter value would match parts of ordinary words.
const MIN_SECRET_LEN: usize = 4;
/// This many leading characters identify a secret that was truncated.
const PREFIX_LEN: usize = 16;

/// Text that must not appear in spans or export errors, longest value first.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct SecretValues(Arc<[Secret]>);

#[derive(PartialEq, Eq)]
struct Secret {
    value: String,
    normalized_prefix: String,
}

impl SecretValues {
    /// Ignores values that are too short to be recognized.
    pub fn new(mut values: Vec<String>) -> Self {
        values.retain(|value| value.len() >= MIN_SECRET_LEN);
        values.sort_by_key(|value| Reverse(value.len()));
        let secret = |value: String| {
            let normalized_prefix = normalize(&value).chars().take(PREFIX_LEN).collect();
            Secret { value, normalized_prefix }
        };
        SecretValues(values.into_iter().map(secret).collect())
    }

    /// Masks each secret in `text`. All of `text` is masked if it contains a secret that is
    /// percent-encoded, truncated or in another case.
    pub(in crate::proxy) fn mask<'t>(&self, text: &'t str) -> Cow<'t, str> {
        let mut text = Cow::Borrowed(text);
        if self.0.is_empty() {
            return text;
        }
        for Secret { value, .. } in self.0.iter() {
            if text.contains(value.as_str()) {
                text = text.replace(value.as_str(), MASK).into();
            }
        }
        let normalized = normalize(&text);
        let remains = |secret: &Secret| normalized.contains(&secret.normalized_prefix);
        if self.0.iter().any(remains) { MASK.into() } else { text }
    }
}

impl fmt::Debug for SecretValues {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(MASK)
    }
}

fn normalize(text: &str) -> String {
    String::from_utf8_lossy(&percent_decode(text.as_bytes())).to_ascii_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_masked_in_any_spelling() {
        let values = ["", "v1", "hunter2", "hunter2+x", "0123456789abcdefghij"];
        let secrets = SecretValues::new(values.map(str::to_owned).into());
        for (text, expected) in [
            ("/v1/hunter2/hunter2+x", "/v1/***/***"),
            ("/v1/hunter%32", "***"),
            ("HUNTER2.example.com", "***"),
            ("hook-0123456789abcdefg", "***"),
            ("/v1/a%20b", "/v1/a%20b"),
        ] {
            assert_eq!(secrets.mask(text), expected);
        }
    }
}
