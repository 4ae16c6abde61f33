//! Which stored response a request gets: `Vary`, the cache key and conditions.

use std::net::Ipv4Addr;

use super::*;
use crate::cache_rules::conditional::{is_not_modified, satisfies_if_range};
use crate::cache_rules::request::write_url_headers;
use crate::cache_rules::vary;
use crate::forward::client::{Connection, Origin, Scheme};

const MODIFIED: &str = "Sat, 01 Jan 2000 00:00:00 GMT";

fn is_same_variant(vary: &str, one: &str, other: &str) -> bool {
    let names = vary::header_names(fields(vary).iter(), Restriction::NONE).unwrap();
    vary::selection(&names, &fields(one).iter()) == vary::selection(&names, &fields(other).iter())
}

#[test]
fn insignificant_differences_select_the_same_variant() {
    assert!(is_same_variant("Vary: A", "A: 1,2|B: 1", "a: 1|B: 2|a: 2"));
    assert!(is_same_variant(
        "Vary: Accept-Encoding",
        "Accept-Encoding: GZIP, br",
        "Accept-Encoding: gzip,br"
    ));
}

#[test]
fn any_difference_that_a_backend_can_see_selects_another_variant() {
    for (vary, one, other) in [
        ("Vary: A", "A: 1|A: 2", "A: 1|A: 3"),
        ("Vary: A|Vary: B", "A: 1|B: 1", "A: 1|B: 2"),
        ("Vary: A, B", "A: 1", "B: 1"),
        ("Vary: A", "A:", ""),
        ("Content-Encoding: gzip", "Accept-Encoding: gzip", ""),
        ("Vary: A", "A: \"1, 2\"", "A: \"1,2\""),
        ("Vary: Cookie", "Cookie: a=1, 2", "Cookie: a=1,2"),
        ("Vary: Accept-Language", "Accept-Language: de,en", "Accept-Language: en,de"),
        ("Vary: Accept-Language", "Accept_Language: de", ""),
        ("Vary: Accept-Language", "Accept_Language: de", "Accept-Language: de"),
    ] {
        assert!(!is_same_variant(vary, one, other), "{vary}: {one} and {other}");
    }
}

#[test]
fn key_has_the_headers_that_change_the_url_but_not_the_client_address() {
    let key = |trusted: bool, headers: &str| {
        let (client, scheme) = (Ipv4Addr::LOCALHOST.into(), Scheme::Http);
        let connection = Connection { peer: client, scheme, port: 80 };
        let origin = Origin {
            connection,
            trusted,
            client,
            is_client_from_cdn: false,
            scheme,
            host: None,
            port: 80,
        };
        let mut out = Vec::new();
        write_url_headers(&mut out, fields(headers).iter(), &origin);
        out
    };
    for headers in ["X-Forwarded-Prefix: /a", "X-Forwarded-Host: a, b", "Forwarded: for=a;host=b"] {
        assert!(!key(true, headers).is_empty() && key(false, headers).is_empty(), "{headers}");
    }
    for headers in ["X-Original-URL: /a", "X_HTTP_Method_Override: HEAD", "X-Host: a"] {
        assert!(!key(false, headers).is_empty(), "{headers}");
    }
    assert_ne!(key(false, "X-Host: a|Connection: x-host"), key(false, "X-Host: a"));
    assert_eq!(key(false, "X-Host: a|Connection: close"), key(false, "X-Host: a"));
    assert_eq!(key(true, "X-Forwarded-For: a|X-Real-IP: a|Forwarded: for=a;by=b|Accept: a"), b"");
}

#[test]
fn if_none_match_takes_precedence_over_the_date() {
    let stored = head(200, &format!("ETag: \"a,b\"|Last-Modified: {MODIFIED}"));
    for (request, expected) in [
        ("If-None-Match: \"x\", W/\"a,b\"", true),
        ("If-None-Match: \"x\"|If-None-Match: \"a,b\"", true),
        ("If-None-Match: *", true),
        ("If-None-Match: \"a\"", false),
        (&format!("If-Modified-Since: {MODIFIED}"), true),
        (&format!("If-None-Match: \"x\"|If-Modified-Since: {MODIFIED}"), false),
        ("If-Modified-Since: Fri, 31 Dec 1999 23:59:59 GMT", false),
        ("If-Modified-Since: tomorrow", false),
    ] {
        assert_eq!(is_not_modified(fields(request).iter(), &stored), expected, "{request}");
    }
    let not_found = StoredHead { status: 404, ..stored };
    assert!(!is_not_modified(fields("If-None-Match: *").iter(), &not_found));
}

#[test]
fn if_range_needs_a_strong_validator() {
    let satisfies = |condition: &str, response: &str| {
        satisfies_if_range(fields(&format!("If-Range: {condition}")).iter(), &head(200, response))
    };
    assert!(satisfies("\"a\"", "ETag: \"a\""));
    assert!(!satisfies("\"a\"", "ETag: W/\"a\""));
    assert!(!satisfies("W/\"a\"", "ETag: W/\"a\""));
    let sent_later = format!("Last-Modified: {MODIFIED}|Date: Sat, 01 Jan 2000 00:00:01 GMT");
    assert!(satisfies(MODIFIED, &sent_later));
    assert!(!satisfies(MODIFIED, &format!("Last-Modified: {MODIFIED}|Date: {MODIFIED}")));
}
