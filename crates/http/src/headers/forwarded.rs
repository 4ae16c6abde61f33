//! Parses the `Forwarded` header (RFC 7239), in which each proxy describes its peer.
//!
//! ```text
//!   Forwarded: for=203.0.113.9;proto=https;host=a.example, for="[2001:db8::7]:4711"
//! ```
//!
//! The list is parsed from the right, where the trusted proxies' elements are. Text further left
//! may come from a client and contain an unclosed quote.

use crate::message::Field;
use crate::message::field_name::Role;

/// The element added by one proxy. Values are as received, without quotes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Element<'b> {
    /// An address with optional port, `unknown` or an obfuscated identifier. Empty if absent.
    pub(crate) node: &'b str,
    /// The `proto` parameter.
    pub(crate) scheme: Option<&'b str>,
    /// The `host` parameter.
    pub(crate) host: Option<&'b str>,
}

/// The elements of all `Forwarded` headers, from right to left. Malformed elements yield `None`.
pub(crate) fn elements_from_right<'b>(
    fields: &[Field<'b>],
) -> impl Iterator<Item = Option<Element<'b>>> {
    let fields = fields.iter().rev().filter(|field| Role::of(field.name) == Role::Forwarded);
    let elements = fields.flat_map(|field| {
        let mut quoted = false;
        field.value.rsplit(move |byte| {
            quoted ^= *byte == b'"';
            *byte == b',' && !quoted
        })
    });
    elements.filter(|element| !element.trim_ascii().is_empty()).map(Element::parse)
}

/// Whether an element can be appended to `value`, which is not the case after an unclosed quote.
pub(crate) fn can_append_to(value: &[u8]) -> bool {
    let (mut quoted, mut escaped) = (false, false);
    for byte in value {
        let is_escaped = std::mem::take(&mut escaped);
        match byte {
            _ if is_escaped => {}
            b'\\' => escaped = quoted,
            b'"' => quoted = !quoted,
            _ => {}
        }
    }
    !quoted
}

impl<'b> Element<'b> {
    /// Parses the `name=value` pairs of one element, which semicolons outside quotes separate.
    /// Unknown names are ignored. Returns `None` if a pair is malformed.
    fn parse(text: &'b [u8]) -> Option<Self> {
        let (mut element, mut quoted) = (Self::default(), false);
        let pairs = std::str::from_utf8(text).ok()?.split(|character: char| {
            quoted ^= character == '"';
            character == ';' && !quoted
        });
        for pair in pairs.map(str::trim).filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=')?;
            let value = unquote(value)?;
            if name.eq_ignore_ascii_case("for") {
                element.node = value;
            } else if name.eq_ignore_ascii_case("proto") {
                element.scheme = Some(value);
            } else if name.eq_ignore_ascii_case("host") {
                element.host = Some(value);
            }
        }
        Some(element)
    }
}

/// The token or quoted string in `value`. Escapes are rejected, because no valid value needs them.
fn unquote(value: &str) -> Option<&str> {
    let inner = match value.strip_prefix('"') {
        Some(rest) => rest.strip_suffix('"')?,
        None => value,
    };
    (!inner.contains(['"', '\\'])).then_some(inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_all(values: &[&'static str]) -> Vec<Option<Element<'static>>> {
        let field = |value: &&'static str| Field { name: "forwarded", value: value.as_bytes() };
        elements_from_right(&values.iter().map(field).collect::<Vec<_>>()).collect()
    }

    fn node(node: &str) -> Option<Element<'_>> {
        Some(Element { node, ..Element::default() })
    }

    #[test]
    fn parses_elements_right_to_left() {
        assert_eq!(
            parse_all(&[
                "for=_a, For=\"[2001:db8::7]:4711\" ;by=x",
                "FOR=b;;Proto=https;host=\"c:80\""
            ]),
            [
                Some(Element { node: "b", scheme: Some("https"), host: Some("c:80") }),
                node("[2001:db8::7]:4711"),
                node("_a"),
            ]
        );
        assert_eq!(parse_all(&["for=\"a,b;c\", , by=x"]), [node(""), node("a,b;c")]);
        assert_eq!(parse_all(&[""]), []);
    }

    #[test]
    fn malformed_element_does_not_affect_later_elements() {
        for garbage in ["for=\"x", "for", "for=a\"b\"", "for=\"a\\\"\"", "for=\"a\"b"] {
            let list = format!("{garbage}, for=b").leak();
            assert_eq!(parse_all(&[list])[..2], [node("b"), None], "{garbage}");
        }
    }

    #[test]
    fn cannot_append_after_unclosed_quote() {
        for value in ["", "for=a", "for=\"a\"", "for=\"a\\\"\"", "for=a\\"] {
            assert!(can_append_to(value.as_bytes()), "{value}");
        }
        for value in ["for=\"a", "for=\"a\\\"", "for=\"a\", for=\""] {
            assert!(!can_append_to(value.as_bytes()), "{value}");
        }
    }
}
