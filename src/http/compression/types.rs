//! The media types to compress.

use std::fmt;

use crate::http::field_name::is_token;

/// The default types: text, and formats that compress as well as text. `*+xml` covers SVG.
const WORTH_IT: &[&str] = &[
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
const COMPRESSED: &[&str] = &[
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

/// Whether the pattern or type `text` matches `kind`. A `*` matches any text.
fn fits(text: &str, kind: &[u8]) -> bool {
    let Some((start, end)) = text.split_once('*') else {
        return kind.eq_ignore_ascii_case(text.as_bytes());
    };
    kind.len() >= start.len() + end.len()
        && kind[..start.len()].eq_ignore_ascii_case(start.as_bytes())
        && kind[kind.len() - end.len()..].eq_ignore_ascii_case(end.as_bytes())
}

/// A set of media type patterns.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Types {
    /// Empty means the default types.
    patterns: Vec<String>,
}

/// An invalid media type pattern.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TypeFault;

impl fmt::Display for TypeFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("is not a valid media type")
    }
}

impl std::error::Error for TypeFault {}

impl Types {
    /// The types that match any of `patterns`.
    pub fn of(mut patterns: Vec<String>) -> Self {
        patterns.iter_mut().filter(|pattern| *pattern == ANY).for_each(|any| any.truncate(1));
        Self { patterns }
    }

    /// Validates a pattern: a media type without parameters, with at most one `*` wildcard.
    ///
    /// # Errors
    /// The pattern is invalid.
    pub fn check(pattern: &str) -> Result<(), TypeFault> {
        let stars = pattern.bytes().filter(|byte| *byte == b'*').count();
        let valid = match pattern.split_once('/') {
            Some((family, kind)) => is_token(family) && is_token(kind),
            None => stars == 1 && is_token(pattern),
        };
        if valid && (stars <= 1 || pattern == ANY) { Ok(()) } else { Err(TypeFault) }
    }

    /// Whether a response with this `Content-Type` should be compressed.
    pub(super) fn have(&self, content_type: &[u8]) -> bool {
        let kind = content_type.split(|byte| *byte == b';').next().unwrap_or_default().trim_ascii();
        // gRPC has its own compression, and each message must be delivered without delay.
        if kind.is_empty() || fits("application/grpc*", kind) {
            return false;
        }
        let is_one_of = |patterns: &[&str]| patterns.iter().any(|pattern| fits(pattern, kind));
        if self.patterns.is_empty() {
            return is_one_of(WORTH_IT);
        }
        let mut fitting = self.patterns.iter().filter(|pattern| fits(pattern, kind)).peekable();
        fitting.peek().is_some()
            && (fitting.any(|pattern| !pattern.contains('*'))
                || !is_one_of(COMPRESSED)
                || is_one_of(WORTH_IT))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn have(patterns: &[&str], kind: &str) -> bool {
        let patterns = patterns.iter().map(|pattern| (*pattern).to_owned());
        Types::of(patterns.collect()).have(kind.as_bytes())
    }

    #[test]
    fn text_is_worth_it_and_what_is_compressed_is_not() {
        for kind in [
            "text/html",
            "Text/HTML; charset=utf-8",
            "text/event-stream",
            "application/json ;charset=utf-8",
            "application/problem+json",
            "application/atom+xml",
            "image/svg+xml",
            "application/wasm",
        ] {
            assert!(have(&[], kind), "{kind}");
        }
        for kind in [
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
            assert!(!have(&[], kind), "{kind}");
        }
    }

    #[test]
    fn own_types_take_the_place_of_these() {
        let own = ["application/x-own", "*+xml", "model/*"];
        for (kind, fits) in [
            ("application/X-Own", true),
            ("application/x-own2", false),
            ("text/xml", false),
            ("image/svg+xml", true),
            ("model/obj", true),
            ("text/html", false),
        ] {
            assert_eq!(have(&own, kind), fits, "{kind}");
        }
    }

    #[test]
    fn a_wide_pattern_leaves_out_what_is_compressed_unless_it_is_named() {
        for kind in ["image/png", "application/gzip", "application/x-bzip2", "video/webm"] {
            assert!(!have(&["*"], kind) && !have(&["image/*", "*/*"], kind), "{kind}");
            assert!(have(&["*", kind], kind), "{kind}");
        }
        assert!(have(&["*"], "application/octet-stream") && have(&["image/*"], "image/svg+xml"));
        assert!(!have(&["*", "application/grpc"], "application/grpc"), "never");
    }

    #[test]
    fn patterns_are_checked() {
        for pattern in ["text/html", "text/*", "*+json", "*", "*/*", "application/vnd.a.b+xml"] {
            assert_eq!(Types::check(pattern), Ok(()), "{pattern}");
        }
        for pattern in
            ["", "html", "text/", "/html", "text/html; charset=utf-8", "*/*x", "a b/c", "a/b/c"]
        {
            assert_eq!(Types::check(pattern), Err(TypeFault), "{pattern}");
        }
        for pattern in WORTH_IT.iter().chain(COMPRESSED) {
            assert_eq!(Types::check(pattern), Ok(()), "{pattern}");
        }
    }
}
