//! Equivalent request paths have the same normal form and match the same route. A path cannot
//! escape a rewritten prefix.

use std::sync::LazyLock;

use tidegate::http::message::{Field, Framing, RequestHead, Version};
use tidegate::http::overrides;
use tidegate::http::path::{normalize, readings, replace_prefix};
use tidegate::http::route::{MatchPlan, PathPattern, Router};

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

/// The input is a path before normalization.
pub fn take(bytes: &[u8]) {
    let Ok(written) = std::str::from_utf8(bytes) else { return };
    check_overrides(written);
    let normal = normalize(written);
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte);
    assert_eq!(normalize(&encoded(written, plain)), normal, "letters and their codes are one");
    let Ok(normal) = normal else {
        assert_eq!(replace_prefix(written, "/", ""), None);
        return;
    };
    assert_eq!(normalize(&normal).as_deref(), Ok(&*normal), "a normal form is its own");
    if written == "*" {
        return;
    }
    assert!(is_clean(&normal), "{normal:?}");

    check_readings(written, &normal);

    let route = |path: &str| ROUTER.find(&head(written), path);
    // None of these separates segments.
    let sign = |byte: u8| plain(byte) || b"!$&'()*+,;=:@".contains(&byte);
    let spelled = normalize(&encoded(written, sign)).expect("the same path").into_owned();
    assert_eq!(route(&spelled), route(&normal), "{spelled:?} and {normal:?}");

    for (prefix, with) in [("/", ""), ("/", "/v2"), ("/api", ""), ("/api/", "/v2/"), ("/a/b", "/")]
    {
        replaced(written, &normal, prefix, with);
    }
}

/// The readings include the normal form, are bounded, and stay below a stripped prefix.
fn check_readings(written: &str, normal: &str) {
    let all = readings(written, None).unwrap_or_default();
    assert!(all.len() <= 48, "{written:?}");
    assert!(all.is_empty() || all.iter().any(|reading| reading.path == normal), "{all:?}");
    assert!(all.iter().all(|reading| reading.keeps_dot_segments || is_clean(&reading.path)));
    if normal.starts_with("/api/") {
        let below = readings(written, Some(("/api", ""))).unwrap_or_default();
        assert!(below.iter().all(|reading| reading.path.starts_with("/api/")), "{below:?}");
    }
}

/// Uses `text` as a query and as override headers, which cannot yield more than they contain.
fn check_overrides(text: &str) {
    let fields = [Field { name: "X-Original-URL", value: text.as_bytes() }];
    assert!(overrides::paths(&fields).all(|path| text.starts_with(path) && !path.contains('?')));
    let query = format!("_method={text}");
    let post = RequestHead { method: "POST", query: Some(&query), ..head("/") };
    let lengths: Vec<_> = overrides::methods(&post).map(|method| method.len()).collect();
    assert!(!lengths.is_empty() && lengths.iter().sum::<usize>() <= text.len(), "{text:?}");
}

/// Replaces `prefix` with `with`, and checks that the rest of the normal form follows it.
fn replaced(written: &str, normal: &str, prefix: &str, with: &str) {
    let [start, with_start] = [prefix, with].map(|text| text.trim_end_matches('/'));
    let below = normal.strip_prefix(start).filter(|rest| rest.is_empty() || rest.starts_with('/'));
    let expected = below.map(|rest| match [with_start, rest].concat() {
        all if all.is_empty() => "/".to_owned(),
        all => all,
    });
    let result = replace_prefix(written, prefix, with);
    if let Some(result) = &result {
        assert!(result.starts_with('/') && !result.starts_with("//"), "{result:?}");
    }
    let read = result.map(|result| normalize(&result).map(|normal| normal.into_owned()));
    assert_eq!(read, expected.map(Ok), "{written:?} with {with:?} for {prefix:?}");
}

/// Whether a path is unambiguous.
fn is_clean(path: &str) -> bool {
    path.starts_with('/')
        && !path.contains("//")
        && path.bytes().all(|byte| byte.is_ascii_graphic() && !b"?#\\".contains(&byte))
        && !path.split('/').any(|segment| matches!(segment, "." | ".."))
}

/// Percent-encodes the bytes of the path that `which` selects.
fn encoded(path: &str, which: impl Fn(u8) -> bool) -> String {
    let (mut bytes, mut out) = (path.as_bytes(), Vec::new());
    while let Some((&byte, rest)) = bytes.split_first() {
        if let [b'%', high, low, behind @ ..] = bytes
            && high.is_ascii_hexdigit()
            && low.is_ascii_hexdigit()
        {
            out.extend_from_slice(&bytes[..3]);
            bytes = behind;
            continue;
        }
        match which(byte) {
            true => out.extend_from_slice(format!("%{byte:02x}").as_bytes()),
            false => out.push(byte),
        }
        bytes = rest;
    }
    String::from_utf8(out).expect("only ASCII was replaced")
}

fn head(path: &str) -> RequestHead<'_> {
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
