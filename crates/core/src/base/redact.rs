//! Finds credentials in URLs and connection strings, including malformed ones.
//!
//! Values are usually quoted in errors because they failed to parse, so nothing here relies on valid
//! syntax. In particular, a password may contain an unescaped `@`, `/`, `?` or space.

use std::borrow::Cow;
use std::ops::Range;
use std::path::Path;

use super::secrecy::{looks_secret, names_secret};

/// Replaces a credential in a message.
pub const MASK: &str = "***";

/// The assumption about a value that decides where its userinfo ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Syntax {
    /// URLs are probably valid. An `@` after a plausible authority belongs to the path or query.
    Valid,
    /// The scheme may be missing, and a password extends to the last `@`.
    Malformed,
}

/// Returns `value` with its userinfo and its secret parameters masked.
pub fn redact(value: &str) -> Cow<'_, str> {
    let value = redact_userinfo(value, Syntax::Malformed);
    let parameters = secret_parameters(&value);
    mask(value, parameters.into_iter().map(|(_, secret)| secret))
}

/// Returns `value` with the userinfo of each URL masked.
pub fn redact_userinfo(value: &str, syntax: Syntax) -> Cow<'_, str> {
    // Nearly all values in the access log take this shortcut.
    if !value.as_bytes().contains(&b'@') {
        return value.into();
    }
    mask(value.into(), userinfo_ranges(value, syntax))
}

/// Masks the userinfo of each URL in `text`. A space or `&` ends a URL only after a host name, because
/// a password may contain both characters.
pub fn redact_embedded_userinfo(text: &str) -> Cow<'_, str> {
    if !text.as_bytes().contains(&b'@') {
        return text.into();
    }
    let (mut masked, mut start, mut end) = (String::new(), 0, 0);
    for word in text.split_inclusive([' ', '&']) {
        end += word.len();
        if end == text.len() || ends_with_url_host(word) {
            masked.push_str(&redact_userinfo(&text[start..end], Syntax::Valid));
            start = end;
        }
    }
    masked.into()
}

/// Formats `path` for a message. If a URL was written in place of a file name, its userinfo is
/// masked.
pub fn redact_path(path: &Path) -> String {
    let path = path.to_string_lossy();
    let (directory, url) = path.split_at(path.find(":/").unwrap_or(path.len()));
    // The leading slash selects the rule for a URL that was normalized as a path.
    format!("{directory}{}", &redact_userinfo(&format!("/{url}"), Syntax::Malformed)[1..])
}

/// The positions of `user:password` or `token` in each URL of `value`, including URLs in a query. The
/// ranges are in ascending order, do not overlap and exclude the `@`.
pub fn userinfo_ranges(value: &str, syntax: Syntax) -> Vec<Range<usize>> {
    let mut ranges: Vec<Range<usize>> = Vec::new();
    let Some((first_at, last_at)) = value.find('@').zip(value.rfind('@')) else { return ranges };
    let (before_first_at, before_last_at) = (&value[..first_at], &value[..last_at]);
    let after_slashes =
        |colon: usize| last_at - before_last_at[colon + 1..].trim_start_matches('/').len();
    let without_scheme =
        (syntax == Syntax::Malformed && !before_first_at.contains("://")).then(|| {
            // A URL that was normalized as a file path has only one slash left.
            before_last_at
                .find(":/")
                .filter(|_| before_last_at.starts_with('/'))
                .map_or(0, after_slashes)
        });
    let with_scheme = before_last_at.match_indices("://").map(|(colon, _)| after_slashes(colon));
    for start in without_scheme.into_iter().chain(with_scheme) {
        if ranges.last().is_some_and(|previous| start <= previous.end) {
            continue;
        }
        let length = userinfo_length(&before_last_at[start..], start > 0, syntax);
        ranges.extend(length.filter(|length| *length > 0).map(|length| start..start + length));
    }
    ranges
}

/// Finds the `name=value` pairs that may be credentials in a query or a database connection
/// string. For each pair, returns the byte offset of the name and the byte range of the value.
pub fn secret_parameters(value: &str) -> Vec<(usize, Range<usize>)> {
    let (mut parameters, mut start) = (Vec::new(), 0);
    for pair in value.split(['?', '&', ';', ' ']) {
        if let Some((name, secret)) = pair.split_once('=')
            && !secret.is_empty()
            && (names_secret(name) || looks_secret(secret))
        {
            parameters.push((start, start + name.len() + 1..start + pair.len()));
        }
        start += pair.len() + 1;
    }
    parameters
}

/// Whether `text` contains `secret` or a part of it. A server that echoes its input may truncate it,
/// escape some characters or change their case.
pub fn contains_secret_part(text: &[u8], secret: &[u8]) -> bool {
    const MIN_PART_LEN: usize = 4;
    let length = secret.len().clamp(1, MIN_PART_LEN);
    secret
        .windows(length)
        .any(|part| text.windows(length).any(|window| window.eq_ignore_ascii_case(part)))
}

/// Returns the length of the `user:password` part at the start of `text`, or `None` if there is
/// none. `text` is the part of a URL from after `scheme://` up to the last `@`.
fn userinfo_length(text: &str, has_scheme: bool, syntax: Syntax) -> Option<usize> {
    let authority = text.split(['/', '?', '#']).next().unwrap_or_default();
    if syntax == Syntax::Malformed && authority.contains(':') {
        return Some(text.len());
    }
    // Without a scheme, `name@host` is an email address.
    if !has_scheme {
        return None;
    }
    if authority.len() == text.len() {
        return Some(text.len());
    }
    // An unescaped delimiter in a password leaves something that is not a port.
    let is_port = |port: &str| port.parse::<u16>().is_ok() || port.ends_with([']', '}']);
    let has_invalid_port = authority.rsplit_once(':').is_some_and(|(_, port)| !is_port(port));
    authority.rfind('@').or(has_invalid_port.then_some(text.len()))
}

/// Whether `word` ends with `://`, a host name and optional punctuation.
fn ends_with_url_host(word: &str) -> bool {
    let word = word.trim_end_matches([' ', '&', ';', ',', ')', '>']);
    word.split_once("://").is_some_and(|(_, host)| {
        host.contains('.')
            && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-".contains(&byte))
    })
}

/// Replaces each byte range in `secrets` with `***`. The ranges must be in ascending order.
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

    #[test]
    fn userinfo_of_every_url_is_masked() {
        for (value, masked) in [
            ("https://sso/login?next=https://app:pw@db", "https://sso/login?next=https://***@db"),
            ("https://token@sso/?next=https://app:pw@db", "https://***@sso/?next=https://***@db"),
            ("https://token@host/a@b", "https://***@host/a@b"),
            ("https://app:p/w@db", "https://***@db"),
        ] {
            for syntax in [Syntax::Valid, Syntax::Malformed] {
                assert_eq!(redact_userinfo(value, syntax), masked, "{syntax:?}");
            }
        }
    }
}
