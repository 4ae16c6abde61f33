//! `POST /api/v1/cache/purge`: removes responses from the HTTP caches of all nodes.

use serde::{Deserialize, Serialize};
use tidegate_http::cache::{Purge, PurgeError, parse_purge_tag, parse_url_pattern};

use super::commands::{CommandError, parse_body};

/// Maximum size of the request body.
pub const MAX_BODY_BYTES: usize = 1 << 20;
/// Maximum number of URLs or tags in one request.
pub const MAX_PURGES: usize = 10_000;
/// Maximum length of a tag, in bytes. The cluster cannot send a longer tag to other nodes.
pub const MAX_TAG_BYTES: usize = 800;
/// Maximum size of the normalized URLs or tags in one request.
const MAX_TOTAL_BYTES: usize = 1 << 20;
/// Maximum number of characters of an invalid value that an error message repeats.
const MAX_QUOTED_CHARS: usize = 100;

/// The request body. Exactly one field other than `soft` must be set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub struct PurgeRequest {
    /// Purges exactly these URLs. A path without a host matches every host.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(test, schemars(length(max = "MAX_PURGES")))]
    pub urls: Vec<String>,
    /// Purges every URL that starts with this text.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prefix: Option<String>,
    /// Purges the responses that have any of these tags.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(test, schemars(length(max = "MAX_PURGES"), inner(length(max = "MAX_TAG_BYTES"))))]
    pub tags: Vec<String>,
    /// Purges everything.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub all: bool,
    /// Marks the responses as stale instead of removing them.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub soft: bool,
}

/// One node's confirmation of a purge.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "Purged"))]
pub struct PurgeResult {
    /// The number of stored responses that the node removed or marked as stale.
    pub removed: u64,
    /// Whether any rule of the node has a cache.
    pub has_cache: bool,
}

impl PurgeRequest {
    /// Validates the request, and returns at least one purge.
    ///
    /// # Errors
    /// The request does not select exactly one kind of purge, or a value is invalid.
    pub fn to_purges(&self) -> Result<Vec<Purge>, CommandError> {
        let PurgeRequest { urls, prefix, tags, all, soft } = self;
        let selected = [!urls.is_empty(), prefix.is_some(), !tags.is_empty(), *all];
        if selected.into_iter().filter(|is_selected| *is_selected).count() != 1 {
            let message =
                "select what to purge with exactly one of `urls`, `prefix`, `tags` and `all`";
            return Err(CommandError::Invalid(message.to_owned()));
        }
        if urls.len().max(tags.len()) > MAX_PURGES {
            return Err(CommandError::Invalid(format!(
                "a request can purge at most {MAX_PURGES} URLs or tags; send several requests"
            )));
        }
        if let Some(tag) = tags.iter().find(|tag| tag.len() > MAX_TAG_BYTES) {
            let reason = format!("a tag must not be longer than {MAX_TAG_BYTES} bytes");
            return Err(invalid_value(tag, &reason));
        }
        let invalid = |text: &str, error: PurgeError| invalid_value(text, &error.to_string());
        let mut purges = Vec::new();
        for url in urls {
            purges.push(Purge::Url(parse_url_pattern(url).map_err(|error| invalid(url, error))?));
        }
        if let Some(url) = prefix {
            let pattern = parse_url_pattern(url).map_err(|error| invalid(url, error))?;
            purges.push(Purge::Prefix(pattern));
        }
        for tag in tags {
            purges.push(parse_purge_tag(tag).map_err(|error| invalid(tag, error))?);
        }
        if *all {
            purges.push(Purge::All);
        }
        // Percent-encoding can make the URLs longer than the request, and than the cluster's purge log.
        if purges.iter().map(|purge| purge.to_string().len()).sum::<usize>() > MAX_TOTAL_BYTES {
            let message =
                "the URLs exceed 1 MiB when they are percent-encoded; send several requests";
            return Err(CommandError::Invalid(message.to_owned()));
        }
        Ok(purges.into_iter().map(|purge| purge.soft_if(*soft)).collect())
    }
}

/// Parses and validates a request body.
pub(crate) fn parse_purges(body: &[u8]) -> Result<Vec<Purge>, CommandError> {
    parse_body::<PurgeRequest>(body)?.to_purges()
}

fn invalid_value(text: &str, reason: &str) -> CommandError {
    let quoted: String = text.chars().take(MAX_QUOTED_CHARS).collect();
    let ellipsis = if quoted.len() < text.len() { "..." } else { "" };
    CommandError::Invalid(format!("cannot purge `{}{ellipsis}`: {reason}", quoted.escape_debug()))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn parse(body: Value) -> Result<Vec<String>, String> {
        let describe = |purge: &Purge| format!("{} {purge}", purge.kind().label());
        let purges = parse_purges(body.to_string().as_bytes());
        Ok(purges.map_err(|error| error.message().into_owned())?.iter().map(describe).collect())
    }

    #[test]
    fn each_selector_produces_its_purges() {
        let urls = json!({ "urls": ["https://Example.com:8443/a/../b?c", "/d"] });
        assert_eq!(parse(urls).unwrap(), ["url example.com/b?c", "url /d"]);
        assert_eq!(parse(json!({ "prefix": "/img/", "all": false })).unwrap(), ["prefix /img/"]);
        assert_eq!(parse(json!({ "tags": ["a", "b"] })).unwrap(), ["tag a", "tag b"]);
        assert_eq!(parse(json!({ "all": true })).unwrap(), ["all *"]);
    }

    #[test]
    fn invalid_requests_are_explained() {
        for (body, expected) in [
            (json!({}), "exactly one of"),
            (json!({ "urls": [], "all": false }), "exactly one of"),
            (json!({ "urls": ["/a"], "all": true }), "exactly one of"),
            (json!({ "url": "/a" }), "unknown field `url`"),
            (json!({ "prefix": "" }), "expected a URL"),
            (json!({ "urls": ["/a", "/b\n"] }), "cannot purge `/b\\n`"),
            (json!({ "tags": ["a,b"] }), "a tag must not"),
            (json!({ "tags": ["t".repeat(801)] }), "...`: a tag must not be longer than 800 bytes"),
            (json!({ "urls": vec!["/a"; MAX_PURGES + 1] }), "at most 10000"),
        ] {
            let error = parse(body).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
