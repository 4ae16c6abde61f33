//! Finds credentials in URLs and connection strings, including malformed ones.
//!
//! Values are usually quoted in errors because they failed to parse, so nothing here relies on valid
//! syntax. In particular, a password may contain an unescaped `@`, `/`, `?` or space.

use std::borrow::Cow;
use std::ops::Range;

use super::secrecy::{looks_secret, names_secret};

/// Replaces a credential in a message.
pub const MASK: &str = "***";

/// `value` with its userinfo and its secret parameters masked.
pub fn redact(value: &str) -> Cow<'_, str> {
    let value = mask(value.into(), userinfo(value));
    let parameters = secret_parameters(&value);
    mask(value, parameters.into_iter().map(|(_, secret)| secret))
}

/// `value` with its userinfo masked.
pub fn redact_userinfo(value: &str) -> Cow<'_, str> {
    mask(value.into(), userinfo(value))
}

/// The position of `user:password` or `token` in a URL, or of `user:password` in an address without
/// a scheme. The range excludes the `@`.
pub fn userinfo(value: &str) -> Option<Range<usize>> {
    let end = value.rfind('@')?;
    let before = &value[..end];
    // A URL that was normalized as a file path has only one slash left.
    let in_path = || before.find(":/").filter(|_| before.starts_with('/'));
    let start = match before.find("://").or_else(in_path) {
        Some(colon) => end - before[colon + 1..].trim_start_matches('/').len(),
        None => 0,
    };
    let info = &before[start..];
    let first_part = info.split(['/', '?', '#']).next().unwrap_or_default();
    let is_token = start > 0 && !info.is_empty() && first_part == info;
    (is_token || first_part.contains(':')).then_some(start..end)
}

/// The start of the name and the position of the value of each `name=value` pair that may be a
/// credential. Pairs are separated as in a query or in a database connection string.
pub fn secret_parameters(value: &str) -> Vec<(usize, Range<usize>)> {
    let (mut found, mut start) = (Vec::new(), 0);
    for pair in value.split(['?', '&', ';', ' ']) {
        if let Some((name, secret)) = pair.split_once('=')
            && !secret.is_empty()
            && (names_secret(name) || looks_secret(secret))
        {
            found.push((start, start + name.len() + 1..start + pair.len()));
        }
        start += pair.len() + 1;
    }
    found
}

/// Whether `text` contains `secret` or a part of it. A server that echoes its input may truncate it,
/// escape some characters or change their case.
pub fn echoes(text: &[u8], secret: &[u8]) -> bool {
    const MIN_PART: usize = 4;
    let length = secret.len().clamp(1, MIN_PART);
    secret.windows(length).any(|part| text.windows(length).any(|at| at.eq_ignore_ascii_case(part)))
}

/// Masks `secrets`, which must be in ascending order.
fn mask(value: Cow<'_, str>, secrets: impl IntoIterator<Item = Range<usize>>) -> Cow<'_, str> {
    let (mut masked, mut copied) = (String::new(), 0);
    for secret in secrets {
        masked.extend([&value[copied..secret.start], MASK]);
        copied = secret.end;
    }
    if masked.is_empty() { value } else { (masked + &value[copied..]).into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_masked_even_in_malformed_urls() {
        for (value, masked) in [
            ("postgres://app:pw@db:5432/app", "postgres://***@db:5432/app"),
            ("redis://:p@s/s?w #d@db", "redis://***@db"),
            ("https://token@host/", "https://***@host/"),
            ("jdbc:mysql://app:pw@db", "jdbc:mysql://***@db"),
            ("app:pw@tcp(db:3306)/app", "***@tcp(db:3306)/app"),
            ("/etc/https:/app:pw@logs", "/etc/https:/***@logs"),
            ("pg://db/app?user=a&password=p@w&x=1", "pg://db/app?user=a&password=***&x=1"),
            ("host=db password=pw", "host=db password=***"),
            ("Server=db;Pwd=pw;", "Server=db;Pwd=***;"),
        ] {
            assert_eq!(redact(value), masked);
        }
        for value in ["", "@", "db:5432", "alice@example.com", "https://a/@b?c=d", "/a:b@c"] {
            assert_eq!(redact(value), value);
        }
    }
}
