//! Parses `Cookie` and writes `Set-Cookie` headers (RFC 6265, and RFC 6265bis for `SameSite`).
//!
//! Servers disagree about malformed cookies. This module treats any text between semicolons as one
//! cookie, and either forwards it unchanged or removes it.

use crate::message::head::elements;
use crate::message::sink::FieldSink;
use crate::message::{Field, encode};

/// Selects cookies by name.
pub type CookieFilter<'a> = &'a dyn Fn(&[u8]) -> bool;

/// Whether `field` is a `Cookie` header.
pub fn is_cookie_header(field: &Field<'_>) -> bool {
    field.name.eq_ignore_ascii_case("cookie")
}

/// The names and values of all cookies, in order. A name can repeat, because a client sends every
/// cookie that matches the host and path.
pub fn cookies<'b>(fields: &'b [Field<'b>]) -> impl Iterator<Item = (&'b [u8], &'b [u8])> {
    let values = fields.iter().filter(|field| is_cookie_header(field)).map(|field| field.value);
    values.flat_map(|value| value.split(|byte| *byte == b';')).filter_map(split_cookie)
}

/// The cookie value and the complete header value of each `Set-Cookie` for the cookie `name`.
pub fn set_cookies<'b>(
    fields: &'b [Field<'b>],
    name: &'b str,
) -> impl Iterator<Item = (&'b [u8], &'b [u8])> {
    let headers = fields.iter().filter(|field| field.name.eq_ignore_ascii_case("set-cookie"));
    headers.filter_map(move |field| {
        let (found, value) = split_cookie(field.value.split(|byte| *byte == b';').next()?)?;
        (found == name.as_bytes()).then_some((value, field.value))
    })
}

/// The value of the attribute `name` in a `Set-Cookie` value. The last one counts.
pub fn attribute<'b>(set_cookie: &'b [u8], name: &str) -> Option<&'b [u8]> {
    let attributes = set_cookie.split(|byte| *byte == b';').skip(1).filter_map(split_cookie);
    let named = attributes.filter(|(found, _)| found.eq_ignore_ascii_case(name.as_bytes()));
    named.last().map(|(_, value)| value)
}

/// Splits a cookie into name and value, trimming whitespace and quotes around the value.
pub fn split_cookie(cookie: &[u8]) -> Option<(&[u8], &[u8])> {
    let equals = cookie.iter().position(|byte| *byte == b'=')?;
    let (name, value) = (cookie[..equals].trim_ascii(), cookie[equals + 1..].trim_ascii());
    let quoted = value.strip_prefix(b"\"").and_then(|value| value.strip_suffix(b"\""));
    Some((name, quoted.unwrap_or(value)))
}

/// Writes a `Cookie` header without the cookies that `is_hidden` selects by name. Writes nothing
/// if no cookies remain.
pub fn write_filtered(
    out: &mut impl FieldSink,
    field: &Field<'_>,
    is_hidden: impl Fn(&[u8]) -> bool,
) {
    out.add_if(field.name, |out| {
        let start = out.len();
        for (index, cookie) in remaining_cookies(field.value, &is_hidden).enumerate() {
            if index > 0 {
                out.push(b';');
            }
            out.extend_from_slice(if index > 0 { cookie } else { cookie.trim_ascii_start() });
        }
        out[start..].iter().any(|byte| !b" \t;".contains(byte))
    });
}

/// Whether [`write_filtered`] would write anything.
pub fn forwards_any_cookie(field: &Field<'_>, is_hidden: impl Fn(&[u8]) -> bool) -> bool {
    remaining_cookies(field.value, is_hidden).any(|cookie| !cookie.trim_ascii().is_empty())
}

/// The parts of a `Cookie` value without the cookies that `is_hidden` selects by name.
fn remaining_cookies(
    value: &[u8],
    is_hidden: impl Fn(&[u8]) -> bool,
) -> impl Iterator<Item = &[u8]> {
    let cookies = value.split(|byte| *byte == b';');
    cookies.filter(move |cookie| !split_cookie(cookie).is_some_and(|(name, _)| is_hidden(name)))
}

/// Which cross-site requests include a cookie.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SameSite {
    /// No cross-site requests.
    Strict,
    /// Top-level navigations, such as following a link.
    #[default]
    Lax,
    /// All requests. Clients accept this only for secure cookies.
    None,
}

/// The attributes of a `Set-Cookie` header.
#[derive(Clone, Copy, Debug)]
pub struct Attributes<'a> {
    /// The cookie is sent for this path and paths below it.
    pub path: &'a str,
    /// The cookie is sent to this domain and its subdomains. `None` makes it host-only.
    pub domain: Option<&'a str>,
    /// The lifetime in seconds. `None` makes it a session cookie.
    pub max_age: Option<u64>,
    /// Whether the cookie is only sent over TLS.
    pub secure: bool,
    /// The policy for cross-site requests.
    pub same_site: SameSite,
}

/// Writes a `Set-Cookie` header for an `HttpOnly` cookie. `value` writes the cookie value.
pub fn write_set_cookie(
    out: &mut impl FieldSink,
    name: &str,
    value: impl FnOnce(&mut Vec<u8>),
    attributes: &Attributes<'_>,
) {
    out.add_with("Set-Cookie", |out| {
        out.extend_from_slice(name.as_bytes());
        out.push(b'=');
        value(out);
        write_attributes(out, attributes);
    });
}

fn write_attributes(out: &mut Vec<u8>, attributes: &Attributes<'_>) {
    out.extend_from_slice(b"; Path=");
    out.extend_from_slice(attributes.path.as_bytes());
    if let Some(domain) = attributes.domain {
        out.extend_from_slice(b"; Domain=");
        out.extend_from_slice(domain.as_bytes());
    }
    if let Some(seconds) = attributes.max_age {
        out.extend_from_slice(b"; Max-Age=");
        encode::number(out, seconds);
    }
    out.extend_from_slice(b"; HttpOnly");
    if attributes.secure {
        out.extend_from_slice(b"; Secure");
    }
    out.extend_from_slice(match (attributes.same_site, attributes.secure) {
        (SameSite::Strict, _) => b"; SameSite=Strict",
        (SameSite::Lax, _) => b"; SameSite=Lax",
        (SameSite::None, true) => b"; SameSite=None",
        // Clients reject a cookie that has `SameSite=None` without `Secure`.
        (SameSite::None, false) => b"",
    });
}

/// Whether `Cache-Control` forbids shared caches to store the response (RFC 9111, section 5.2.2).
/// `Set-Cookie` alone does not.
pub fn is_private(fields: &[Field<'_>]) -> bool {
    let controls = fields.iter().filter(|field| field.name.eq_ignore_ascii_case("cache-control"));
    controls.flat_map(|field| elements(field.value)).any(|directive| {
        [&b"private"[..], b"no-store"].iter().any(|known| directive.eq_ignore_ascii_case(known))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn field<'b>(name: &'b str, value: &'b str) -> Field<'b> {
        Field { name, value: value.as_bytes() }
    }

    fn parse(fields: &[Field<'_>]) -> Vec<String> {
        let format_pair = |(name, value)| {
            format!("{} {}", String::from_utf8_lossy(name), String::from_utf8_lossy(value))
        };
        cookies(fields).map(format_pair).collect()
    }

    #[test]
    fn parses_cookies_from_all_headers_despite_malformed_pairs() {
        let fields = [
            field("Cookie", "a=1; tg=x;b=\"2\"; ;=;c; tg=y"),
            field("X-Cookie", "tg=no"),
            field("cookie", "  tg = \"z\"  ; d=e=f;"),
        ];
        assert_eq!(parse(&fields), ["a 1", "tg x", "b 2", " ", "tg y", "tg z", "d e=f"]);
        assert_eq!(parse(&[field("Cookie", "\"; x=\"; \"=\"")]), ["x \"", "\" \""]);
    }

    #[test]
    fn hiding_a_cookie_leaves_others_unchanged() {
        for (value, expected) in [
            ("tg=1", ""),
            ("tg=1; ", ""),
            ("tg=1; tg=2", ""),
            ("tg=1; a=b", "Cookie: a=b\r\n"),
            ("a=b; tg=1", "Cookie: a=b\r\n"),
            ("a=b; tg=1;c=d; TG=5", "Cookie: a=b;c=d; TG=5\r\n"),
            ("a=\"b;c\"; tga=1; xtg=2", "Cookie: a=\"b;c\"; tga=1; xtg=2\r\n"),
            (";a; =; b", "Cookie: ;a; =; b\r\n"),
        ] {
            let mut out = b"|".to_vec();
            write_filtered(&mut out, &field("Cookie", value), |name| name == b"tg");
            assert_eq!(String::from_utf8(out).unwrap(), format!("|{expected}"), "{value}");
        }
    }

    #[test]
    fn set_cookie_writes_attributes_that_browsers_accept() {
        let set = |attributes: &Attributes<'_>| {
            let mut out = Vec::new();
            write_set_cookie(&mut out, "tg", |out| out.push(b'1'), attributes);
            String::from_utf8(out).unwrap()
        };
        let (domain, max_age) = (Some("example.com"), Some(3600));
        let attributes =
            Attributes { path: "/", domain, max_age, secure: true, same_site: SameSite::None };
        assert_eq!(
            set(&attributes),
            "Set-Cookie: tg=1; Path=/; Domain=example.com; Max-Age=3600; HttpOnly; Secure; \
             SameSite=None\r\n"
        );
        let attributes = Attributes { domain: None, max_age: None, secure: false, ..attributes };
        assert_eq!(set(&attributes), "Set-Cookie: tg=1; Path=/; HttpOnly\r\n");
        let attributes = Attributes { same_site: SameSite::default(), ..attributes };
        assert_eq!(set(&attributes), "Set-Cookie: tg=1; Path=/; HttpOnly; SameSite=Lax\r\n");
    }

    #[test]
    fn only_unqualified_private_or_no_store_is_private() {
        for (value, private) in [
            ("max-age=5, Private", true),
            ("NO-STORE", true),
            ("public, max-age=5", false),
            ("private=\"set-cookie\"", false),
            ("no-cache", false),
        ] {
            assert_eq!(is_private(&[field("Cache-Control", value)]), private, "{value}");
        }
        assert!(!is_private(&[field("Pragma", "private")]));
    }
}
