//! The requests and responses that show or reset the usage of one rate limit key.
//!
//! A key may be a credential. Both requests therefore use POST with the key in the body, and no
//! response or error contains it.

use serde::{Deserialize, Serialize};

use super::commands::CommandError;
use crate::api_types::MissingNode;

/// Maximum length of a key in bytes.
pub const MAX_KEY_BYTES: usize = 16 << 10;
/// Maximum size of a request body. It leaves room for escapes in the key.
pub const MAX_BODY_BYTES: usize = 4 * MAX_KEY_BYTES;

/// What to do with a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyAction {
    /// Reports the key's usage.
    Show,
    /// Reports the key's usage, and then restores its full quota.
    Reset,
}

/// The buckets that a request may select.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyScope {
    /// Any bucket.
    Any,
    /// No bucket that a whole rule, country or autonomous system shares.
    OneClient,
}

/// The body of a request. It does not implement `Debug`, so that it cannot be logged.
#[derive(Clone, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct KeyRequest {
    /// An API key, user name, identity or IP address, of up to 16 KiB. `|` separates the values of
    /// a combined key.
    #[cfg_attr(test, schemars(length(min = 1)))]
    pub key: String,
    /// Selects the limits of one rule and its routes, of one route, or a single limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rule: Option<String>,
}

/// The usage of a key. After a reset, it is the usage that was cleared.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct KeyUsage {
    /// The key's buckets.
    pub limits: Vec<BucketUsage>,
    /// The nodes that did not respond.
    pub missing: Vec<MissingNode>,
}

/// The usage of a key in one limit.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct BucketUsage {
    /// The limit's name.
    pub limit: String,
    /// What the bucket counts, such as `address` or a header's name.
    pub by: String,
    /// The key, masked if it may be a credential.
    pub key: String,
    /// The node whose usage this is, or `None` if the limit is cluster-wide.
    pub node: Option<String>,
    /// The key's rate as it is configured, such as "10 per day".
    pub rate_text: String,
    /// Whether that rate comes from an override.
    pub overridden: bool,
    /// Whether the key is neither limited nor counted.
    pub exempt: bool,
    /// The plan that has this rate. A key has one bucket for each plan.
    #[serde(default)]
    pub plan: Option<String>,
    /// Whether the user's API keys select this quota, in a limit that has plans.
    #[serde(default)]
    pub current: bool,
    /// Whether responses determine the cost, so that `used` can exceed `quota`.
    #[serde(default)]
    pub metered: bool,
    /// The tokens in a full bucket or window.
    pub quota: u64,
    /// The tokens used.
    pub used: u64,
    /// The tokens left.
    pub remaining: u64,
    /// Seconds until the bucket is full or the window ends.
    pub reset_s: f64,
}

impl KeyRequest {
    /// Parses a request body.
    ///
    /// # Errors
    /// The body is malformed, or the key is empty or too long.
    pub fn from_body(body: &[u8]) -> Result<KeyRequest, CommandError> {
        // The parser's message is dropped, because it can quote the key.
        let request: KeyRequest = serde_json::from_slice(body).map_err(|_| {
            let message =
                "the body must be a JSON object with the string `key`, and optionally `rule`";
            CommandError::Invalid(message.to_owned())
        })?;
        if request.key.is_empty() || request.key.len() > MAX_KEY_BYTES {
            return Err(CommandError::Invalid(format!(
                "the key must have 1 to {MAX_KEY_BYTES} bytes"
            )));
        }
        Ok(request)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_do_not_quote_the_body() {
        for body in [r#""s3cret""#, r#"{"s3cret": 1}"#, r#"{"key": "", "rule": "s3cret"}"#] {
            let error = KeyRequest::from_body(body.as_bytes()).err().unwrap();
            assert!(!error.message().contains("s3cret"), "{}", error.message());
        }
    }
}
