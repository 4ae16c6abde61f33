//! `hash_by`: the values of a request that consistent hashing uses instead of the client address.

use std::borrow::Cow;
use std::net::IpAddr;
use std::num::NonZeroU64;

use tidegate_base::common::id::stable_hash;

use crate::headers::cookie::cookies;
use crate::message::RequestHead;
use crate::message::field_name::is_token;
use crate::route::split_port;
use crate::template::captures::Captures;
use crate::uri::query::{decode_component, parameters};

/// The values to hash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HashBy(Vec<Part>);

/// The request that supplies the values.
#[derive(Clone, Copy)]
pub struct HashInput<'r> {
    /// The head as received.
    pub head: &'r RequestHead<'r>,
    /// The normalized path, before any rewrite.
    pub path: &'r str,
    /// The groups of the route's `path_regex`.
    pub captures: Option<&'r Captures>,
    /// The client address.
    pub client: IpAddr,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Part {
    Client,
    Host,
    Path,
    Query,
    Parameter(String),
    Header(String),
    Cookie(String),
    Capture(usize),
}

impl HashBy {
    /// Parses one name, such as `query:id`, or a template, such as `{host}/{1}`. The text between
    /// placeholders is the same for all requests, so it is not hashed.
    pub fn parse(text: &str) -> Option<HashBy> {
        let Some((prefix, rest)) = text.split_once('{') else {
            return Some(HashBy(vec![Part::parse(text)?]));
        };
        // A `$` is most likely an nginx variable, which must not pass as constant text.
        let is_literal = |text: &str| !text.contains(['}', '$']);
        if !is_literal(prefix) {
            return None;
        }
        let mut parts = Vec::new();
        for piece in rest.split('{') {
            let (placeholder, following_text) = piece.split_once('}')?;
            if !is_literal(following_text) {
                return None;
            }
            parts.push(Part::parse(placeholder)?);
        }
        Some(HashBy(parts))
    }

    /// Whether the values can identify a user, whose session may exist on only one backend.
    pub fn identifies_client(&self) -> bool {
        self.0.iter().any(|part| {
            matches!(part, Part::Client | Part::Parameter(_) | Part::Header(_) | Part::Cookie(_))
        })
    }

    /// The highest `path_regex` group in use, or 0.
    pub fn max_group(&self) -> usize {
        let group = |part: &Part| if let Part::Capture(group) = part { *group } else { 0 };
        self.0.iter().map(group).max().unwrap_or(0)
    }

    /// The names of the query parameters that are hashed individually.
    pub fn parameters(&self) -> impl Iterator<Item = &str> {
        self.0.iter().filter_map(|part| match part {
            Part::Parameter(name) => Some(name.as_str()),
            _ => None,
        })
    }

    /// The names of the hashed headers.
    pub fn headers(&self) -> impl Iterator<Item = &str> {
        self.0.iter().filter_map(|part| match part {
            Part::Header(name) => Some(name.as_str()),
            _ => None,
        })
    }

    /// The names of the hashed cookies.
    pub fn cookies(&self) -> impl Iterator<Item = &str> {
        self.0.iter().filter_map(|part| match part {
            Part::Cookie(name) => Some(name.as_str()),
            _ => None,
        })
    }

    /// Returns a hash that is the same on every node, or `None` if the client address applies
    /// because the request has none of the other values.
    pub fn key(&self, input: HashInput<'_>) -> Option<NonZeroU64> {
        let (mut hash, mut has_value) = (0, false);
        for part in &self.0 {
            let value = part.value(input).unwrap_or_default();
            has_value |= !value.is_empty() && *part != Part::Client;
            hash = stable_hash(hash, &value);
        }
        if has_value { NonZeroU64::new(hash) } else { None }
    }
}

impl Part {
    fn parse(text: &str) -> Option<Part> {
        let is_parameter =
            |name: &str| !name.is_empty() && !name.contains([' ', '&', '=', ',', '}']);
        Some(match (text, text.split_once(':')) {
            ("client", _) => Part::Client,
            ("host", _) => Part::Host,
            ("path", _) => Part::Path,
            ("query", _) => Part::Query,
            (_, Some(("query", name))) if is_parameter(name) => Part::Parameter(name.to_owned()),
            // HTTP/2 requests have no `Host` header.
            (_, Some(("header", name))) if name.eq_ignore_ascii_case("host") => Part::Host,
            (_, Some(("header", name))) if is_token(name) => Part::Header(name.to_owned()),
            (_, Some(("cookie", name))) if is_token(name) => Part::Cookie(name.to_owned()),
            _ => match text.as_bytes() {
                [digit @ b'1'..=b'9'] => Part::Capture(usize::from(digit - b'0')),
                _ => return None,
            },
        })
    }

    /// The part's first value in the request.
    fn value<'r>(&self, input: HashInput<'r>) -> Option<Cow<'r, [u8]>> {
        let head = input.head;
        Some(match self {
            Part::Client => input.client.to_canonical().to_string().into_bytes().into(),
            Part::Host => {
                split_port(head.host).0.trim_end_matches('.').as_bytes().to_ascii_lowercase().into()
            }
            Part::Path => input.path.as_bytes().into(),
            Part::Query => head.query?.as_bytes().into(),
            Part::Parameter(name) => parameters(head.query?, &['&'])
                .find(|parameter| *decode_component(parameter.name) == *name.as_bytes())
                .map(|parameter| decode_component(parameter.value))?,
            Part::Header(name) => {
                head.fields.iter().find(|field| field.name.eq_ignore_ascii_case(name))?.value.into()
            }
            Part::Cookie(name) => {
                cookies(head.fields).find(|(found, _)| *found == name.as_bytes())?.1.into()
            }
            Part::Capture(group) => input.captures?.get(*group).as_bytes().into(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::h1::partial::minimal_head;

    fn key(hash_by: &str, query: &str) -> Option<NonZeroU64> {
        let (head, client) = (&minimal_head("GET", "/", Some(query)), [10, 0, 0, 1].into());
        HashBy::parse(hash_by).unwrap().key(HashInput { head, path: "/", captures: None, client })
    }

    #[test]
    fn first_decoded_value_is_hashed() {
        assert_eq!(key("query:id", "id=a+b"), key("{query:id}", "x=1&%69d=a%20b&id=c"));
        assert_ne!(key("query:id", "id=a"), key("query:id", "id=b"));
        assert_ne!(key("{query:a}{query:b}", "a=1&b=23"), key("{query:a}{query:b}", "a=12&b=3"));
    }

    #[test]
    fn missing_value_falls_back_to_the_client_address() {
        for hash_by in ["client", "query:id", "query:other", "header:X-Id", "cookie:id", "a/{1}"] {
            assert_eq!(key(hash_by, "id="), None, "{hash_by}");
        }
    }

    #[test]
    fn invalid_keys_are_rejected() {
        for text in ["", "uri", "query:", "header:a b", "{0}", "{path", "{path}}", "$host{path}"] {
            assert_eq!(HashBy::parse(text), None, "{text}");
        }
    }

    #[test]
    fn host_is_hashed_as_it_is_routed() {
        let [plain, respelled] = ["a.test", "A.test.:8080"].map(|host| {
            let head = &RequestHead { host, ..minimal_head("GET", "/", None) };
            let input = HashInput { head, path: "/", captures: None, client: [10, 0, 0, 1].into() };
            HashBy::parse("{host}").unwrap().key(input)
        });
        assert_eq!(plain, respelled);
    }
}
