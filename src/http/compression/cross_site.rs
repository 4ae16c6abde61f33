//! Detects cross-site requests.
//!
//! A page on another site can make a browser send repeated requests with the user's cookies and
//! chosen text in the path. If responses reflect that text, their compressed length reveals how
//! closely it matches a secret in the body (BREACH). Such responses are therefore not compressed.

use crate::http::authority::Authority;
use crate::http::field_name::same;
use crate::http::message::Field;

/// Whether a request to `host` with these `fields` is cross-site.
pub(super) fn is_cross_site(fields: &[Field<'_>], host: &str) -> bool {
    let value = |name| fields.iter().find(|field| same(field.name, name)).map(|field| field.value);
    // Browsers set this header, and pages cannot override it.
    if let Some(site) = value("sec-fetch-site") {
        let own = [&b"same-origin"[..], b"same-site", b"none"];
        return !own.iter().any(|own| site.eq_ignore_ascii_case(own));
    }
    // Site boundaries are not known here, so any other host counts as cross-site.
    let source = value("origin").or_else(|| value("referer")).filter(|source| !source.is_empty());
    source.is_some_and(|source| {
        let from = host_of(source);
        let own = Authority::parse(host.as_bytes());
        !own.zip(from).is_some_and(|(own, from)| own.host.eq_ignore_ascii_case(from.host))
    })
}

/// The host of an absolute URL, or `None` for values such as `null` and `about:blank`.
fn host_of(url: &[u8]) -> Option<Authority<'_>> {
    let start = url.windows(3).position(|part| part == b"://")? + 3;
    let rest = &url[start..];
    let end = rest.iter().position(|byte| b"/?#".contains(byte)).unwrap_or(rest.len());
    Authority::parse(&rest[..end])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cross(fields: &[(&str, &str)]) -> bool {
        let fields = fields.iter().map(|(name, value)| Field { name, value: value.as_bytes() });
        let fields: Vec<_> = fields.collect();
        is_cross_site(&fields, "Shop.example:8443")
    }

    #[test]
    fn the_browsers_word_counts_before_all_others() {
        for (site, is) in [
            ("cross-site", true),
            ("Cross-Site", true),
            ("same-site", false),
            ("same-origin", false),
            ("none", false),
            ("", true),
            ("something-new", true),
        ] {
            assert_eq!(cross(&[("Sec-Fetch-Site", site)]), is, "{site:?}");
            let origin = ("Origin", "https://evil.example");
            assert_eq!(cross(&[origin, ("sec-fetch-site", site)]), is, "{site:?}");
        }
    }

    #[test]
    fn without_it_the_page_before_is_looked_at() {
        for (source, is) in [
            ("https://shop.example", false),
            ("https://SHOP.example:9000/a?b#c", false),
            ("https://shop.example?q", false),
            ("https://evil.example", true),
            ("https://evil.example/https://shop.example/", true),
            ("https://shop.example.evil.example/", true),
            ("https://shop.example@evil.example/", true),
            ("null", true),
            ("about:blank", true),
            ("", false),
        ] {
            assert_eq!(cross(&[("Origin", source)]), is, "{source:?}");
            assert_eq!(cross(&[("Referer", source)]), is, "{source:?}");
        }
        assert!(!cross(&[]), "a program, or an address that was typed in");
        assert!(cross(&[("Referer", "https://shop.example/"), ("Origin", "null")]));
    }
}
