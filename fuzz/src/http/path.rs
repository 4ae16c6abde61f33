//! Equivalent request paths have the same normal form and match the same route. A path cannot
//! escape a rewritten prefix.

use std::sync::LazyLock;

use tidegate_http::message::{Field, Framing, RequestHead, Version};
use tidegate_http::rewriting::reverse_prefix::{ReversePrefix, UrlOwner};
use tidegate_http::rewriting::rewrite::Rewrite;
use tidegate_http::route::{MatchPlan, PathPattern, Router, overrides};
use tidegate_http::template::captures::CapturePatterns;
use tidegate_http::uri::path::{
    PathMatching, decode_prefix, decode_slashes, interpretations, normalize, replace_prefix,
};
use tidegate_http::uri::query::{decode_component, parameters};

static ROUTER: LazyLock<Router> = LazyLock::new(|| {
    let paths = [
        PathPattern::exact("/api/"),
        PathPattern::prefix("/api"),
        PathPattern::prefix("/api/v1"),
        PathPattern::prefix("/@admin"),
        PathPattern::regex("^/a[^/]*;"),
        PathPattern::regex("%20"),
    ];
    let plan = |path: Result<_, _>| MatchPlan { path: path.unwrap(), ..MatchPlan::default() };
    Router::new(paths.map(plan).into()).unwrap()
});

/// Treats `bytes` as a raw request path, and checks normalization, routing and prefix rewrites.
pub fn fuzz(bytes: &[u8]) {
    let Ok(raw_path) = std::str::from_utf8(bytes) else { return };
    check_overrides(raw_path);
    check_query_and_location(raw_path);
    let normalized = normalize(raw_path);
    let is_unreserved = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte);
    assert_eq!(
        normalize(&percent_encode(raw_path, is_unreserved)),
        normalized,
        "unreserved bytes equal their escapes"
    );
    let Ok(normalized) = normalized else {
        assert_eq!(replace_prefix(raw_path, "/", ""), None);
        return;
    };
    assert_eq!(normalize(&normalized).as_deref(), Ok(&*normalized), "normalization is idempotent");
    if raw_path == "*" {
        return;
    }
    assert!(is_unambiguous(&normalized), "{normalized:?}");

    check_interpretations(raw_path, &normalized);
    check_rewrite(&normalized);
    if PathMatching::Decoded.accepts(raw_path) {
        check_decoding(raw_path, &normalized);
    }

    let route = |path: &str| ROUTER.find(&get_request(raw_path), path);
    // None of these separates segments.
    let is_pchar = |byte: u8| is_unreserved(byte) || b"!$&'()*+,;=:@".contains(&byte);
    let respelled =
        normalize(&percent_encode(raw_path, is_pchar)).expect("the same path").into_owned();
    assert_eq!(route(&respelled), route(&normalized), "{respelled:?} and {normalized:?}");

    for (prefix, replacement) in
        [("/", ""), ("/", "/v2"), ("/api", ""), ("/api/", "/v2/"), ("/a/b", "/")]
    {
        check_replace_prefix(raw_path, &normalized, prefix, replacement);
    }
}

/// Checks the ways in which a backend might interpret the path. They must be bounded in number,
/// include `normalized`, and stay below a stripped prefix.
fn check_interpretations(raw_path: &str, normalized: &str) {
    let all = interpretations(raw_path, None).unwrap_or_default();
    assert!(all.len() <= 48, "{raw_path:?}");
    assert!(
        all.is_empty() || all.iter().any(|interpretation| interpretation.path == normalized),
        "{all:?}"
    );
    assert!(
        all.iter().all(|interpretation| interpretation.keeps_dot_segments
            || is_unambiguous(&interpretation.path))
    );
    if normalized.starts_with("/api/") {
        let below = interpretations(raw_path, Some(("/api", ""))).unwrap_or_default();
        assert!(
            below.iter().all(|interpretation| interpretation.path.starts_with("/api/")),
            "{below:?}"
        );
    }
}

/// With `http.match_path: decoded`, encoding a slash changes nothing. Captures are encoded again, and
/// a prefix that matches is removed.
fn check_decoding(raw_path: &str, normalized: &str) {
    static PATTERNS: LazyLock<Option<CapturePatterns>> = LazyLock::new(|| {
        let pattern = PathPattern::regex_for("(?s)^(.*)$", PathMatching::Decoded).unwrap();
        PathPattern::capture_patterns([&pattern])
    });
    let decoded = decode_slashes(normalized);
    assert!(is_unambiguous(&decoded) && !decoded.contains("%2F"), "{decoded:?}");
    // The normal form rejects `..` after `//`, which the decoded slashes can produce.
    if let Ok(expected) = normalize(&raw_path.replace("%2F", "/").replace("%2f", "/")) {
        assert_eq!(decoded, expected, "{raw_path:?}");
    }
    let captures = PATTERNS.as_ref().unwrap().capture(normalized).expect("any path matches");
    assert_eq!(captures.get(1), PathMatching::Normalized.comparable(&decoded), "{raw_path:?}");
    let respelled = decode_prefix(raw_path, "/api");
    let is_below = decoded == "/api" || decoded.starts_with("/api/");
    assert_eq!(replace_prefix(&respelled, "/api", "").is_some(), is_below, "{raw_path:?}");
}

/// Uses `text` as an `X-Original-URL` header and as a `_method` query parameter. The extracted
/// paths and methods must not be longer than `text`.
fn check_overrides(text: &str) {
    let fields = [Field { name: "X-Original-URL", value: text.as_bytes() }];
    assert!(overrides::paths(&fields).all(|path| text.starts_with(path) && !path.contains('?')));
    let query = format!("_method={text}");
    let post = RequestHead { method: "POST", query: Some(&query), ..get_request("/") };
    let lengths: Vec<_> = overrides::methods(&post).map(|method| method.len()).collect();
    assert!(!lengths.is_empty() && lengths.iter().sum::<usize>() <= text.len(), "{text:?}");
}

/// Replaces `prefix`, and checks that the rest of the normal form follows the `replacement`.
fn check_replace_prefix(raw_path: &str, normalized: &str, prefix: &str, replacement: &str) {
    let [start, replacement_start] = [prefix, replacement].map(|text| text.trim_end_matches('/'));
    let below =
        normalized.strip_prefix(start).filter(|rest| rest.is_empty() || rest.starts_with('/'));
    let expected = below.map(|rest| match [replacement_start, rest].concat() {
        all if all.is_empty() => "/".to_owned(),
        all => all,
    });
    let result = replace_prefix(raw_path, prefix, replacement);
    if let Some(result) = &result {
        assert!(result.starts_with('/') && !result.starts_with("//"), "{result:?}");
    }
    let actual = result.map(|result| normalize(&result).map(|normalized| normalized.into_owned()));
    assert_eq!(actual, expected.map(Ok), "{raw_path:?} with {replacement:?} for {prefix:?}");
}

/// A rewrite stays below its literal prefix, wherever its captures start and end.
fn check_rewrite(normalized: &str) {
    static PATTERNS: LazyLock<Option<CapturePatterns>> = LazyLock::new(|| {
        PathPattern::capture_patterns([&PathPattern::regex("^/.?(.{0,2}).?(.*)").unwrap()])
    });
    let captures = PATTERNS.as_ref().unwrap().capture(normalized).expect("any path matches");
    let rewrite = Rewrite::parse("/base/{1}{2}?a={2}").unwrap();
    let Some(target) = rewrite.apply(normalized, None, Some(&captures)) else { return };
    assert!(target.path.starts_with("/base/") && is_unambiguous(&target.path), "{target:?}");
    assert_eq!(parameters(&target.query.unwrap(), &['&', ';']).count(), 1);
}

/// Decoding a query never lengthens it, and mapping a response never makes a path name a host.
fn check_query_and_location(text: &str) {
    for parameter in parameters(text, &['&']) {
        assert!(decode_component(parameter.value).len() <= parameter.value.len());
    }
    let reverse = ReversePrefix::new("/", "/api");
    if let Some(url) = reverse.map_url(text.as_bytes(), |_, _| UrlOwner::Backend) {
        assert!(url[0] == b'/' && !matches!(url.get(1), Some(b'/' | b'\\' | b'\t')), "{text:?}");
    }
    if let Some(cookie) = reverse.map_cookie(text.as_bytes()) {
        assert_eq!(cookie.split(|byte| *byte == b';').count(), text.split(';').count());
    }
}

/// Whether `path` is absolute, printable ASCII without `//`, dot segments, `?`, `#` or `\`.
fn is_unambiguous(path: &str) -> bool {
    path.starts_with('/')
        && !path.contains("//")
        && path.bytes().all(|byte| byte.is_ascii_graphic() && !b"?#\\".contains(&byte))
        && !path.split('/').any(|segment| matches!(segment, "." | ".."))
}

/// Percent-encodes the bytes of the path that `should_encode` selects.
fn percent_encode(path: &str, should_encode: impl Fn(u8) -> bool) -> String {
    let (mut bytes, mut out) = (path.as_bytes(), Vec::new());
    while let Some((&byte, rest)) = bytes.split_first() {
        if let [b'%', high, low, after @ ..] = bytes
            && high.is_ascii_hexdigit()
            && low.is_ascii_hexdigit()
        {
            out.extend_from_slice(&bytes[..3]);
            bytes = after;
            continue;
        }
        match should_encode(byte) {
            true => out.extend_from_slice(format!("%{byte:02x}").as_bytes()),
            false => out.push(byte),
        }
        bytes = rest;
    }
    String::from_utf8(out).expect("only ASCII was replaced")
}

fn get_request(path: &str) -> RequestHead<'_> {
    RequestHead {
        method: "GET",
        path,
        query: None,
        host: "a",
        version: Version::Http11,
        fields: &[],
        body: Framing::None,
        keep_alive: true,
        expects_continue: false,
        upgrade: None,
        is_grpc: false,
        length: 0,
    }
}
