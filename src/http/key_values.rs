//! Cookies and query parameters that identify a client, such as an API key.
//!
//! Backends disagree on whether the first or the last of several values applies. A request with
//! different values for one name therefore has none.

use std::borrow::Cow;

use super::cookie::{is_cookie_header, split_cookie};
use super::message::Field;
use crate::base::percent::percent_decode;
use crate::base::redact::MASK;

/// The value of the cookie `name`.
pub(crate) fn cookie_value<'f>(
    fields: impl Iterator<Item = Field<'f>>,
    name: &str,
) -> Option<&'f [u8]> {
    let cookies =
        fields.filter(is_cookie_header).flat_map(|field| field.value.split(|byte| *byte == b';'));
    let named = cookies.filter_map(split_cookie).filter(|(other, _)| *other == name.as_bytes());
    only_value(named.map(|(_, value)| value))
}

/// The value of the parameter `name`, still percent-encoded.
pub(crate) fn query_value<'q>(query: &'q str, name: &str) -> Option<&'q [u8]> {
    let parameters = query.split('&').map(|part| part.split_once('=').unwrap_or((part, "")));
    let named = parameters.filter(|(other, _)| is_parameter(other, name));
    only_value(named.map(|(_, value)| value.as_bytes()))
}

/// Masks the values of the parameters with one of `names` in `query`.
pub(crate) fn mask_query<'q>(query: &'q str, names: &[Box<str>]) -> Cow<'q, str> {
    if names.is_empty() {
        return query.into();
    }
    let mask = |part: &'q str| match part.split_once('=') {
        Some((name, _)) if names.iter().any(|secret| is_parameter(name, secret)) => {
            Cow::Owned(format!("{name}={MASK}"))
        }
        _ => Cow::Borrowed(part),
    };
    query.split('&').map(mask).collect::<Vec<_>>().join("&").into()
}

fn is_parameter(encoded: &str, name: &str) -> bool {
    *percent_decode(encoded.as_bytes()) == *name.as_bytes()
}

fn only_value<'v>(mut values: impl Iterator<Item = &'v [u8]>) -> Option<&'v [u8]> {
    let first = values.next()?;
    values.all(|value| value == first).then_some(first)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameter_with_conflicting_values_has_none() {
        let value = |query| query_value(query, "key");
        assert_eq!(value("a=1&k%65y=b&key=b&monkey=c"), Some(&b"b"[..]));
        assert_eq!([value("key=a&key=b"), value("key=a&key"), value("Key=a")], [None; 3]);
    }

    #[test]
    fn every_occurrence_of_a_parameter_is_masked() {
        let masked = mask_query("key=a&b=c&k%65y=d=e&key&", &["key".into()]);
        assert_eq!(masked, format!("key={MASK}&b=c&k%65y={MASK}&key&"));
    }
}
