//! The values that make up a request's key, and their canonical spelling.
//!
//! A client must not get a new quota by spelling the same value differently, so each value is
//! decoded as a backend would decode it.

use std::borrow::Cow;

use super::authorization_header;
use crate::geoip::GeoAttribute;
use crate::limiter::table::TableKey;
use crate::{LimitSubject, Limiter};
use tidegate_base::common::id::stable_hash;
use tidegate_base::common::text::percent::percent_decode;

/// Separates the values of a combined key in overrides and commands.
pub const COMBINATION_SEPARATOR: char = '|';

/// The parts of a limit's key. There are none if the limiter computes the key by itself.
#[derive(Clone, Debug)]
pub(super) struct KeyParts(Box<[Part]>);

#[derive(Clone, Debug)]
enum Part {
    Client,
    Identity,
    Geo(GeoAttribute),
    /// A header, cookie or query parameter, with the name by which it is looked up.
    Value(Box<str>, Encoding),
}

#[derive(Clone, Copy, Debug)]
enum Encoding {
    Verbatim,
    Authorization,
    Cookie,
    Query,
}

impl KeyParts {
    /// Parses the comma-separated parts of a key, such as `cookie:id` or `header:x-tenant,client`.
    /// A name without a prefix is a header if it stands alone. In a combination, it means the
    /// client's address, autonomous system, country or identity.
    pub(super) fn parse(names: &str) -> Self {
        let header = |name: &str| match name {
            "authorization" => Part::Value(name.into(), Encoding::Authorization),
            _ => Part::Value(name.into(), Encoding::Verbatim),
        };
        let is_combination = names.contains(',');
        let part = |name: &str| match name.split_once(':') {
            Some(("cookie", _)) => Part::Value(name.into(), Encoding::Cookie),
            Some(("query", _)) => Part::Value(name.into(), Encoding::Query),
            Some((_, name)) => header(name),
            None if is_combination && name == "client" => Part::Client,
            None if is_combination && name == "asn" => Part::Geo(GeoAttribute::Asn),
            None if is_combination && name == "country" => Part::Geo(GeoAttribute::Country),
            None if is_combination => Part::Identity,
            None => header(name),
        };
        KeyParts(names.split_terminator(',').map(part).collect())
    }

    pub(super) fn is_combination(&self) -> bool {
        self.0.len() > 1
    }

    /// The names by which the headers, cookies and query parameters among the parts are looked up.
    pub(super) fn value_names(&self) -> impl Iterator<Item = &str> {
        self.0.iter().filter_map(|part| match part {
            Part::Value(name, _) => Some(&**name),
            Part::Client | Part::Identity | Part::Geo(_) => None,
        })
    }

    /// The canonical spelling of `value`, if the key consists of that value alone.
    pub(super) fn canonicalize<'v>(&self, value: &'v [u8]) -> Cow<'v, [u8]> {
        match &*self.0 {
            [Part::Value(_, encoding)] => encoding.canonicalize(value),
            _ => Cow::Borrowed(value),
        }
    }

    /// The key of a request, or `None` if there are no parts or the request lacks one.
    pub(super) fn hash_request<'h>(
        &self,
        client: LimitSubject<'_>,
        lookup: impl Fn(&str) -> Option<&'h [u8]>,
        salt: u64,
        limiter: &Limiter,
    ) -> Option<TableKey> {
        if self.0.is_empty() {
            return None;
        }
        // Each part salts the next one, so that no value can spill into its neighbor.
        let hash = self.0.iter().try_fold(salt, |salt, part| match part {
            Part::Client => Some(hash_address(salt, client, limiter)),
            Part::Identity => Some(stable_hash(salt, client.identity?.as_bytes())),
            Part::Geo(attribute) => {
                Some(limiter.clients().geoip.lookup(*attribute, client.address)?.key_hash(salt))
            }
            Part::Value(name, encoding) => encoding.hash(salt, lookup(name)?),
        });
        hash.map(TableKey::new)
    }

    /// The key of requests with the values in `text`, or `None` if a value is missing or invalid.
    pub(super) fn hash_text(&self, text: &str, salt: u64, limiter: &Limiter) -> Option<TableKey> {
        let mut values = text.splitn(self.0.len(), COMBINATION_SEPARATOR);
        let hash = self.0.iter().try_fold(salt, |salt, part| {
            let value = values.next()?;
            match part {
                Part::Client => {
                    Some(hash_address(salt, limiter.parse_address(value)?.into(), limiter))
                }
                Part::Identity => Some(stable_hash(salt, value.as_bytes())),
                Part::Geo(attribute) => Some(attribute.parse_value(value)?.key_hash(salt)),
                Part::Value(_, encoding) => encoding.hash(salt, value.as_bytes()),
            }
        });
        hash.map(TableKey::new)
    }
}

impl Encoding {
    /// Hashes `value`, unless it is empty.
    fn hash(self, salt: u64, value: &[u8]) -> Option<u64> {
        (!value.is_empty()).then(|| stable_hash(salt, &self.canonicalize(value)))
    }

    fn canonicalize(self, value: &[u8]) -> Cow<'_, [u8]> {
        match self {
            Encoding::Verbatim => Cow::Borrowed(value),
            Encoding::Authorization => authorization_header::canonicalize(value),
            Encoding::Cookie if value.contains(&b'\\') => {
                form_decode(&unescape(value)).into_owned().into()
            }
            Encoding::Cookie | Encoding::Query => form_decode(value),
        }
    }
}

/// Percent-decodes `value`. Backends disagree on whether `+` means a space, so both count as the same.
fn form_decode(value: &[u8]) -> Cow<'_, [u8]> {
    let mut value = percent_decode(value);
    if value.contains(&b' ') {
        value.to_mut().iter_mut().filter(|byte| **byte == b' ').for_each(|byte| *byte = b'+');
    }
    value
}

/// Resolves the backslash and octal escapes that Python backends accept in a quoted cookie.
fn unescape(mut value: &[u8]) -> Vec<u8> {
    let mut unescaped = Vec::with_capacity(value.len());
    loop {
        let (byte, rest) = match value {
            [b'\\', a @ b'0'..=b'3', b @ b'0'..=b'7', c @ b'0'..=b'7', rest @ ..] => {
                ((a - b'0') * 64 + (b - b'0') * 8 + (c - b'0'), rest)
            }
            [b'\\', byte, rest @ ..] | [byte, rest @ ..] => (*byte, rest),
            [] => return unescaped,
        };
        unescaped.push(byte);
        value = rest;
    }
}

fn hash_address(salt: u64, client: LimitSubject<'_>, limiter: &Limiter) -> u64 {
    stable_hash(salt, &limiter.table_key(client.address.into()).hash().to_be_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spellings_of_a_query_value_are_equal() {
        for spelling in ["a+b/", "a%20b%2f", "%61%2Bb%2F", "a b/"] {
            assert_eq!(*Encoding::Query.canonicalize(spelling.as_bytes()), *b"a+b/", "{spelling}");
        }
    }
}
