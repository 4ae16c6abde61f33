//! Headers, cookies and query parameters that identify a client, such as an API key.
//!
//! Backends disagree on which of several values applies, on how names are compared, and on what
//! separates two values. These functions find every value that a common backend could read.

mod padding;

use tidegate_base::common::text::percent::percent_decode;

use self::padding::trim_unicode_spaces;
use crate::forward::listed_in_connection;
use crate::headers::cookie::{is_cookie_header, split_cookie};
use crate::message::Field;
use crate::message::field_name::{Role, fold_alias, is_alias};

/// The different values that a request has for one name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyValues<'v> {
    /// The name does not appear.
    Absent,
    /// Every occurrence has this value.
    One(&'v [u8]),
    /// A backend may read either value. Browsers send two cookies with one name if they were set for
    /// different paths or domains, and backends disagree on where some values end. An empty value
    /// counts as no key.
    Two([&'v [u8]; 2]),
    /// The values conflict in any other way.
    Ambiguous,
}

impl KeyValues<'_> {
    /// Adds an empty value if the request has the name only in another spelling, because a strict
    /// backend then finds no key.
    fn or_absent(self, has_exact_name: bool) -> Self {
        match self {
            KeyValues::One(value) if !has_exact_name => KeyValues::Two([value, b""]),
            KeyValues::Two(_) if !has_exact_name => KeyValues::Ambiguous,
            values => values,
        }
    }
}

/// The values of the header `name` that are forwarded, under any spelling of the name.
pub fn header_values<'f>(fields: &[Field<'f>], name: &str) -> KeyValues<'f> {
    let hop_by_hop = listed_in_connection(fields);
    let is_forwarded = |index, field: &Field<'_>| match Role::of(field.name) {
        Role::EndToEnd => !hop_by_hop.contains(index),
        Role::Alias => field.name.eq_ignore_ascii_case(name),
        _ => true,
    };
    let named = fields
        .iter()
        .enumerate()
        .filter(|(index, field)| is_alias(field.name, name) && is_forwarded(*index, field));
    let mut has_exact_name = false;
    let values = only_value(named.map(|(_, field)| {
        has_exact_name |= field.name.eq_ignore_ascii_case(name);
        trim_unicode_spaces(field.value)
    }));
    match values {
        KeyValues::One(value) if name == "authorization" && has_inner_padding(value) => {
            KeyValues::Ambiguous
        }
        _ => values.or_absent(has_exact_name),
    }
}

/// Returns the distinct values that backends may read for the cookie `name`, because their parsers
/// differ. More than two values count as ambiguous.
pub fn cookie_values<'f>(fields: &[Field<'f>], name: &str) -> KeyValues<'f> {
    let headers = fields.iter().copied().filter(is_cookie_header);
    let cookies = headers.flat_map(|field| field.value.split(|byte| *byte == b';'));
    let mut has_exact_name = false;
    let mut values = cookies.flat_map(|cookie| {
        let after_name = cookie.trim_ascii_start().strip_prefix(name.as_bytes());
        has_exact_name |= after_name.is_some_and(|rest| rest.starts_with(b"="));
        cookie_readings(cookie, name)
    });
    let Some(first) = values.next() else { return KeyValues::Absent };
    let values = match only_value(values.filter(|value| *value != first)) {
        KeyValues::Absent => KeyValues::One(first),
        KeyValues::One(second) => KeyValues::Two([first, second]),
        _ => KeyValues::Ambiguous,
    };
    values.or_absent(has_exact_name)
}

/// Every value that a backend could read for `name` in `cookie`, the text between two semicolons.
fn cookie_readings<'c>(cookie: &'c [u8], name: &str) -> impl Iterator<Item = &'c [u8]> {
    // Some backends start a new cookie after a comma. Many real values contain commas, so the text
    // before the first comma is not a cookie by itself.
    let after_commas = cookie.split(|byte| *byte == b',').skip(1);
    std::iter::once(cookie)
        .chain(after_commas)
        .filter_map(move |pair| value_if_named(pair, name))
        .chain(space_separated_values(cookie, name))
        .flat_map(|value| [value, trim_cookie_value(value)])
}

/// The value of the cookie `pair`, if a backend could take its name for `name`.
fn value_if_named<'c>(pair: &'c [u8], name: &str) -> Option<&'c [u8]> {
    let (spelling, value) = split_cookie(pair)?;
    is_spelling(spelling, name).then_some(value)
}

/// The values of the parameter `name`, still percent-encoded. Some backends also split at `;`.
pub fn query_values<'q>(query: &'q str, name: &str) -> KeyValues<'q> {
    let standard = parameter_values(query, &['&'], name);
    let with_semicolons = if query.contains(';') {
        parameter_values(query, &['&', ';'], name)
    } else {
        KeyValues::Absent
    };
    let values = match (standard, with_semicolons) {
        // In `key=a;b`, the value is either `a;b` or `a`.
        (KeyValues::One(long), KeyValues::One(short)) if long != short => {
            KeyValues::Two([long, short])
        }
        (KeyValues::Ambiguous, _) => KeyValues::Ambiguous,
        (_, KeyValues::Absent) => standard,
        _ => with_semicolons,
    };
    let has_exact_name = query.split('&').any(|parameter| is_named_exactly(parameter, name));
    values.or_absent(has_exact_name)
}

/// The values of the parameter `name` for a backend that splits `query` at `separators`.
fn parameter_values<'q>(query: &'q str, separators: &[char], name: &str) -> KeyValues<'q> {
    only_value(query.split(separators).filter_map(|parameter| parameter_value(parameter, name)))
}

fn is_named_exactly(parameter: &str, name: &str) -> bool {
    let (encoded, _) = parameter.split_once('=').unwrap_or((parameter, ""));
    *percent_decode(encoded.as_bytes()) == *name.as_bytes()
}

/// Whether `Basic` credentials continue after a `=`. Some base64 decoders stop there, and others
/// skip the character.
fn has_inner_padding(value: &[u8]) -> bool {
    value.get(..5).is_some_and(|scheme| scheme.eq_ignore_ascii_case(b"basic"))
        && value.get(5).is_some_and(|byte| !byte.is_ascii_graphic())
        && value.iter().skip_while(|byte| **byte != b'=').any(|byte| *byte != b'=')
}

/// Removes Unicode spaces, and the quotes that they enclose.
fn trim_cookie_value(value: &[u8]) -> &[u8] {
    match trim_unicode_spaces(value) {
        [b'"', content @ .., b'"'] if content.len() + 2 < value.len() => content,
        trimmed => trimmed,
    }
}

/// The value of the query `parameter`, if a backend could take its name for `name`.
fn parameter_value<'q>(parameter: &'q str, name: &str) -> Option<&'q [u8]> {
    let (other, value) = parameter.split_once('=').unwrap_or((parameter, ""));
    is_spelling(other.as_bytes(), name).then_some(value.as_bytes())
}

/// The values of `name` for a backend that also ends a cookie at whitespace, and allows whitespace
/// around `=`, as Python's `http.cookies` does.
fn space_separated_values<'c>(cookie: &'c [u8], name: &str) -> impl Iterator<Item = &'c [u8]> {
    let cookie = cookie.trim_ascii();
    let mut value_start = 0;
    // The last word before each `=` is a possible name: `a=1 b=2` has the parts `a=`, `1 b=` and `2`.
    cookie.split_inclusive(|byte| *byte == b'=').filter_map(move |part| {
        let is_first_part = value_start == 0;
        value_start += part.len();
        let before_equals = part.strip_suffix(b"=")?.trim_ascii_end();
        let mut words = before_equals.rsplit(u8::is_ascii_whitespace);
        let last_word = words.next()?;
        let follows_space = words.next().is_some();
        // In `a=b=c`, the word `b` belongs to the value of `a`.
        let is_name = is_first_part || follows_space;
        if !is_name || !is_spelling(last_word, name) {
            return None;
        }
        space_terminated_value(cookie[value_start..].trim_ascii_start(), follows_space)
    })
}

/// The value at the start of `text` for a backend that ends a cookie at whitespace. `is_embedded`
/// means that the cookie's name follows another word rather than a semicolon.
fn space_terminated_value(text: &[u8], is_embedded: bool) -> Option<&[u8]> {
    if let Some(content) = quoted_prefix(text) {
        return Some(content);
    }
    let word = text.split(u8::is_ascii_whitespace).next()?;
    // A word with quotes inside, as in JSON, is not a value for such a backend.
    if !is_embedded && (word.contains(&b'"') || !ends_value(&text[word.len()..])) {
        return None;
    }
    Some(word.strip_suffix(b",").unwrap_or(word))
}

/// The content of the quoted string at the start of `text`, still escaped.
fn quoted_prefix(text: &[u8]) -> Option<&[u8]> {
    let (content, mut end) = (text.strip_prefix(b"\"")?, 0);
    loop {
        match content.get(end)? {
            b'"' => return Some(&content[..end]),
            b'\\' => end += 2,
            _ => end += 1,
        }
    }
}

/// Whether a backend could take the word before `rest` for the complete value. None does so before
/// a plain word, so values such as `Bearer abc` do not share the quota of their first word.
fn ends_value(rest: &[u8]) -> bool {
    const FLAGS: [&[u8]; 3] = [b"secure", b"httponly", b"partitioned"];
    let next = rest.trim_ascii_start().split(u8::is_ascii_whitespace).next().unwrap_or_default();
    FLAGS.iter().any(|flag| next.eq_ignore_ascii_case(flag))
        || rest.iter().any(|byte| !byte.is_ascii() || b"=$\"\\[]".contains(byte))
}

/// Whether a backend could take `encoded` for `name`. Some ignore letter case, leading spaces or
/// the text after a NUL, convert punctuation to `_`, or read `name[]` as `name`.
fn is_spelling(encoded: &[u8], name: &str) -> bool {
    let decoded = percent_decode(trim_unicode_spaces(encoded));
    let start = decoded.iter().take_while(|byte| b" +".contains(byte)).count();
    let Some((stem, suffix)) = decoded[start..].split_at_checked(name.len()) else { return false };
    let fold = |byte| fold_alias(if byte == b' ' { b'_' } else { byte });
    matches!(suffix, [] | [0, ..] | b"[]" | [b'[', b'0'..=b'9', ..])
        && stem.iter().copied().map(fold).eq(name.bytes().map(fold))
}

/// Returns `One` if all `values` are equal, `Ambiguous` if they differ, and `Absent` if there are
/// none.
fn only_value<'v>(mut values: impl Iterator<Item = &'v [u8]>) -> KeyValues<'v> {
    let Some(first) = values.next() else { return KeyValues::Absent };
    if values.all(|value| value == first) { KeyValues::One(first) } else { KeyValues::Ambiguous }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameter_conflicts_with_every_spelling_of_its_name() {
        assert_eq!(query_values("a=1&k%65y=b&key=b&monkey=c&keys=d", "key"), KeyValues::One(b"b"));
        assert_eq!(query_values("key=a;b", "key"), KeyValues::Two([b"a;b", b"a"]));
        for other in [
            "&a_k=2",
            "&a_k",
            "&A_K=2",
            "&a.k=2",
            "&+a%20k=2",
            "&a_k[]=2",
            "&x=1;a_k=2",
            ";x&a_k=1;y",
        ] {
            assert_eq!(
                query_values(&format!("a_k=1{other}"), "a_k"),
                KeyValues::Ambiguous,
                "{other}"
            );
        }
    }

    #[test]
    fn cookie_is_found_under_other_spellings_and_separators() {
        let values = |text: &'static str| {
            cookie_values(&[Field { name: "Cookie", value: text.as_bytes() }], "k")
        };
        for text in ["k=a; k=b; k=a", "k=a; K=b", "k=a; %6b=b", "k=a; x=1 k=b", "k=a; x=1,k=b"] {
            assert_eq!(values(text), KeyValues::Two([b"a", b"b"]), "{text}");
        }
        assert_eq!(values("k=a x=1"), KeyValues::Two([b"a x=1", b"a"]));
        assert_eq!(values("x=1; k=v=1,u=a b"), KeyValues::One(b"v=1,u=a b"));
        for text in ["k=a Secure", "k= a x=1", "k=a $x", "k=a [1", "k=d; x=1 k =a", "k=\"a\" x=1"] {
            assert!(matches!(values(text), KeyValues::Two([_, b"a"])), "{text}");
        }
        assert_eq!(values(r#"x=1 k = "a\" b" y=2"#), KeyValues::Two([br#"a\" b"#, b""]));
        assert_eq!(values(r#"k={"id": "a"}"#), KeyValues::One(br#"{"id": "a"}"#));
        assert_eq!(values("k=a; k=b; k=c"), KeyValues::Ambiguous);
    }
}
