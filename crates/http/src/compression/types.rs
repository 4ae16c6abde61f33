//! The media types to compress.

use std::fmt;

use crate::message::field_name::is_token;

/// The default types: text, and formats that compress as well as text. `*+xml` covers SVG.
const DEFAULT_TYPES: &[&str] = &[
    "text/*",
    "application/json",
    "application/javascript",
    "application/xml",
    "*+json",
    "*+xml",
    "*+text",
    "*+yaml",
    "application/ecmascript",
    "application/graphql",
    "application/json-seq",
    "application/jsonl",
    "application/rtf",
    "application/sql",
    "application/toml",
    "application/vnd.apple.mpegurl",
    "application/vnd.ms-fontobject",
    "application/wasm",
    "application/x-javascript",
    "application/x-mpegurl",
    "application/x-ndjson",
    "application/x-sh",
    "application/x-www-form-urlencoded",
    "application/x-yaml",
    "application/yaml",
    "font/collection",
    "font/otf",
    "font/ttf",
    "image/bmp",
    "image/vnd.microsoft.icon",
    "image/x-icon",
    "image/x-ms-bmp",
];

/// Types that are already compressed. Wildcard patterns do not match them.
const ALREADY_COMPRESSED: &[&str] = &[
    "audio/*",
    "video/*",
    "image/apng",
    "image/avif",
    "image/gif",
    "image/hei*",
    "image/jp*",
    "image/jxl",
    "image/png",
    "image/webp",
    "font/woff*",
    "application/font-woff*",
    "*zip",
    "*zip2",
    "*zstd",
    "*-compressed",
    "application/java-archive",
    "application/pdf",
    "application/vnd.android.package-archive",
    "application/vnd.oasis.opendocument.*",
    "application/vnd.openxmlformats-officedocument.*",
    "application/vnd.rar",
    "application/x-brotli",
    "application/x-debian-package",
    "application/x-rpm",
    "application/x-xz",
];

/// The `Accept` spelling for all types, treated as `*`.
const ANY: &str = "*/*";

/// Whether `pattern` matches `media_type`. A `*` matches any text.
fn matches_pattern(pattern: &str, media_type: &[u8]) -> bool {
    let Some((start, end)) = pattern.split_once('*') else {
        return media_type.eq_ignore_ascii_case(pattern.as_bytes());
    };
    media_type.len() >= start.len() + end.len()
        && media_type[..start.len()].eq_ignore_ascii_case(start.as_bytes())
        && media_type[media_type.len() - end.len()..].eq_ignore_ascii_case(end.as_bytes())
}

/// A set of media type patterns.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MediaTypes {
    /// Empty means the default types.
    patterns: Vec<String>,
}

/// An invalid media type pattern.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MediaTypeError;

impl fmt::Display for MediaTypeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("is not a valid media type")
    }
}

impl std::error::Error for MediaTypeError {}

impl MediaTypes {
    /// The types that match any of `patterns`.
    pub fn from_patterns(mut patterns: Vec<String>) -> Self {
        // Matching supports only one wildcard, so `*/*` becomes `*`.
        patterns.iter_mut().filter(|pattern| *pattern == ANY).for_each(|any| any.truncate(1));
        Self { patterns }
    }

    /// Validates a pattern: a media type without parameters, with at most one `*` wildcard.
    ///
    /// # Errors
    /// The pattern is invalid.
    pub fn validate_pattern(pattern: &str) -> Result<(), MediaTypeError> {
        let stars = pattern.bytes().filter(|byte| *byte == b'*').count();
        let valid = match pattern.split_once('/') {
            Some((main_type, subtype)) => is_token(main_type) && is_token(subtype),
            None => stars == 1 && is_token(pattern),
        };
        if valid && (stars <= 1 || pattern == ANY) { Ok(()) } else { Err(MediaTypeError) }
    }

    /// Whether a response with this `Content-Type` should be compressed. An already compressed format
    /// matches only a pattern that names it exactly, not a wildcard.
    pub(super) fn should_compress(&self, content_type: &[u8]) -> bool {
        let media_type =
            content_type.split(|byte| *byte == b';').next().unwrap_or_default().trim_ascii();
        // gRPC has its own compression, and each message must be delivered without delay.
        if media_type.is_empty() || matches_pattern("application/grpc*", media_type) {
            return false;
        }
        let is_one_of =
            |patterns: &[&str]| patterns.iter().any(|pattern| matches_pattern(pattern, media_type));
        if self.patterns.is_empty() {
            return is_one_of(DEFAULT_TYPES);
        }
        let mut matches_wildcard = false;
        for pattern in self.patterns.iter().filter(|pattern| matches_pattern(pattern, media_type)) {
            if !pattern.contains('*') {
                return true;
            }
            matches_wildcard = true;
        }
        matches_wildcard && (!is_one_of(ALREADY_COMPRESSED) || is_one_of(DEFAULT_TYPES))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn compresses(patterns: &[&str], media_type: &str) -> bool {
        let patterns = patterns.iter().map(|pattern| (*pattern).to_owned());
        MediaTypes::from_patterns(patterns.collect()).should_compress(media_type.as_bytes())
    }

    #[test]
    fn defaults_include_text_and_exclude_compressed_formats() {
        for media_type in [
            "text/html",
            "Text/HTML; charset=utf-8",
            "text/event-stream",
            "application/json ;charset=utf-8",
            "application/problem+json",
            "application/atom+xml",
            "image/svg+xml",
            "application/wasm",
        ] {
            assert!(compresses(&[], media_type), "{media_type}");
        }
        for media_type in [
            "",
            "text",
            "image/png",
            "video/mp4",
            "application/zip",
            "font/woff2",
            "application/octet-stream",
            "application/grpc",
            "application/grpc-web+json",
            "application/grpc+proto",
            "application/json2",
        ] {
            assert!(!compresses(&[], media_type), "{media_type}");
        }
    }

    #[test]
    fn custom_types_replace_defaults() {
        let custom = ["application/x-own", "*+xml", "model/*"];
        for (media_type, expected) in [
            ("application/X-Own", true),
            ("application/x-own2", false),
            ("text/xml", false),
            ("image/svg+xml", true),
            ("model/obj", true),
            ("text/html", false),
        ] {
            assert_eq!(compresses(&custom, media_type), expected, "{media_type}");
        }
    }

    #[test]
    fn wildcard_skips_compressed_formats_unless_listed() {
        for media_type in ["image/png", "application/gzip", "application/x-bzip2", "video/webm"] {
            assert!(
                !compresses(&["*"], media_type) && !compresses(&["image/*", "*/*"], media_type),
                "{media_type}"
            );
            assert!(compresses(&["*", media_type], media_type), "{media_type}");
        }
        assert!(
            compresses(&["*"], "application/octet-stream")
                && compresses(&["image/*"], "image/svg+xml")
        );
        assert!(
            !compresses(&["*", "application/grpc"], "application/grpc"),
            "gRPC is never compressed"
        );
    }

    #[test]
    fn validates_patterns() {
        for pattern in ["text/html", "text/*", "*+json", "*", "*/*", "application/vnd.a.b+xml"] {
            assert_eq!(MediaTypes::validate_pattern(pattern), Ok(()), "{pattern}");
        }
        for pattern in
            ["", "html", "text/", "/html", "text/html; charset=utf-8", "*/*x", "a b/c", "a/b/c"]
        {
            assert_eq!(MediaTypes::validate_pattern(pattern), Err(MediaTypeError), "{pattern}");
        }
        for pattern in DEFAULT_TYPES.iter().chain(ALREADY_COMPRESSED) {
            assert_eq!(MediaTypes::validate_pattern(pattern), Ok(()), "{pattern}");
        }
    }
}
