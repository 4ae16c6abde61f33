//! Redacts possible secrets: health check passwords, and credentials in headers and URLs.
//!
//! Each secret is replaced by a placeholder that is valid in the same position. Equal secrets get
//! the same placeholder, so settings that differ only in a secret remain distinct. Any environment
//! value may be a secret, so only variable names are shown.

use std::cell::RefCell;
use std::collections::HashMap;

use crate::base::redact::{Syntax, secret_parameters, userinfo_ranges};
use crate::base::secrecy::{looks_secret, names_scheme, names_secret};
use crate::config::variables::{self, Environment};
use crate::config::yaml::{Position, SpannedNode, Value};

/// Words that suggest that a payload sent to a backend contains credentials.
const LOGINS: &[&str] = &["auth", "login", "pass", "secret", "token", "user"];

/// Values that reference set variables, unexpanded and keyed by position.
type Named = HashMap<(usize, u64, u64), String>;

/// The secrets that were found.
pub(super) struct Secrets {
    named: Named,
    /// Disables redaction.
    revealed: bool,
    numbers: RefCell<HashMap<String, usize>>,
}

/// Collects the values in `tree` that reference variables. Call it before substitution.
pub(super) fn with_variables(tree: &SpannedNode, environment: Environment<'_>) -> Named {
    fn below(node: &SpannedNode, environment: Environment<'_>, found: &mut Named) {
        match &node.value {
            Value::List(items) => items.iter().for_each(|item| below(item, environment, found)),
            Value::Map(pairs) => {
                pairs.iter().for_each(|(_, value)| below(value, environment, found));
            }
            Value::Scalar { text, .. } if text.contains("${") => {
                let named = variables::named(text, environment);
                // If no referenced variable is set, the value comes entirely from the file.
                if named.contains("${") {
                    found.insert(place(node.position), named);
                }
            }
            _ => {}
        }
    }
    let mut found = Named::new();
    below(tree, environment, &mut found);
    found
}

fn place(position: Position) -> (usize, u64, u64) {
    (position.part, position.line, position.column)
}

impl Secrets {
    pub(super) fn new(named: Named, revealed: bool) -> Self {
        Secrets { named, revealed, numbers: RefCell::default() }
    }

    /// The placeholder for `secret`. Variable names are preserved.
    pub(super) fn hide(&self, secret: &str) -> String {
        if self.revealed {
            return secret.to_owned();
        }
        let Some(mut variable) = variables::first(secret) else { return self.number(secret) };
        let around = |text: &str| match leads_to_secret(text) {
            true => text.to_owned(),
            false => self.number(text),
        };
        let mut shown = String::new();
        loop {
            shown += &format!("{}${{{}}}", around(variable.before), variable.name);
            match variables::first(variable.after) {
                Some(next) => variable = next,
                None => return shown + &around(variable.after),
            }
        }
    }

    fn number(&self, secret: &str) -> String {
        let mut numbers = self.numbers.borrow_mut();
        let next = numbers.len() + 1;
        format!("(hidden {})", numbers.entry(secret.to_owned()).or_insert(next))
    }

    /// The unexpanded text of the value at `position`, if it uses variables.
    pub(super) fn named(&self, position: Position) -> Option<&str> {
        self.named.get(&place(position)).map(String::as_str)
    }

    /// Redacts the value of the header `name`.
    pub(super) fn header(&self, name: &str, value: &str) -> String {
        match names_secret(name) || looks_secret(value) {
            true => self.hide(value),
            false => self.in_url(value),
        }
    }

    /// Redacts a payload that is sent to backends.
    pub(super) fn sent(&self, text: &str) -> String {
        let lower = text.to_ascii_lowercase();
        match LOGINS.iter().any(|word| lower.contains(word)) || looks_secret(text) {
            true => self.hide(text),
            false => text.to_owned(),
        }
    }

    /// Redacts passwords and secret query parameters from the URLs and paths in `text`.
    pub(super) fn in_url(&self, text: &str) -> String {
        let is_scheme = |name: &str| {
            !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "+-.".contains(c))
        };
        let is_url = text.split_once("://").is_some_and(|(scheme, _)| is_scheme(scheme));
        // If the whole value may be one URL, its secrets may contain spaces and other delimiters.
        if is_url || text.starts_with('/') || text.contains("${") {
            return self.in_query(&self.in_userinfo(text));
        }
        let is_delimiter = |c: char| c.is_whitespace() || "<>\"".contains(c);
        let words = text.split_inclusive(is_delimiter).map(|part| {
            let (word, delimiter) = part.split_at(part.trim_end_matches(is_delimiter).len());
            self.in_query(&self.in_userinfo(word)) + delimiter
        });
        words.collect()
    }

    /// Hides the userinfo of each URL in `word`; a query may contain further URLs.
    fn in_userinfo(&self, word: &str) -> String {
        let (mut shown, mut copied) = (String::new(), 0);
        for range in userinfo_ranges(word, Syntax::Valid) {
            shown += &word[copied..range.start];
            copied = range.end;
            shown += &self.hide_word(&word[range]);
        }
        shown + &word[copied..]
    }

    fn in_query(&self, word: &str) -> String {
        // A variable may hold the beginning of a URL.
        let is_url = word.contains("://") || word.starts_with('/') || word.contains("${");
        let Some((before, query)) = word.split_once('?').filter(|_| is_url) else {
            return word.to_owned();
        };
        let mut shown = before.to_owned();
        for (count, part) in query.split('&').enumerate() {
            shown.push(if count == 0 { '?' } else { '&' });
            let secret = match part.split_once('=') {
                Some((name, value)) if names_secret(name) || looks_secret(value) => {
                    Some(name.len() + 1)
                }
                // The parameter may contain another URL, or be followed by one.
                _ => secret_parameters(part).first().map(|(_, secret)| secret.start),
            };
            match secret {
                Some(start) => shown.extend([&part[..start], &*self.hide_word(&part[start..])]),
                None => shown += part,
            }
        }
        shown
    }

    /// Like `hide`, but uses only characters that are valid in a URL.
    fn hide_word(&self, secret: &str) -> String {
        if self.revealed {
            return secret.to_owned();
        }
        self.hide(secret).replace(['(', ')'], "").replace(' ', "-")
    }
}

/// Whether `text`, which is adjacent to a variable, is only framing such as `Bearer `, `AUTH ` or a
/// line ending.
fn leads_to_secret(text: &str) -> bool {
    let text = text.replace("\\r", "").replace("\\n", "");
    let word = text.trim_matches(|sign: char| !sign.is_alphanumeric());
    word.is_empty() || names_scheme(word) || LOGINS.contains(&&*word.to_ascii_lowercase())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_and_headers_keep_all_but_their_secrets() {
        let hidden = Secrets::new(Named::new(), false);
        for (text, shown) in [
            ("https://{host}{path}", "https://{host}{path}"),
            ("https://a:b@c/d@e?f=g", "https://hidden-1@c/d@e?f=g"),
            ("/check?access_token=7&a=b&c", "/check?access_token=hidden-2&a=b&c"),
            ("/check?access_token=7", "/check?access_token=hidden-2"),
            ("/", "/"),
        ] {
            assert_eq!(hidden.in_url(text), shown);
        }
        assert_eq!(hidden.header("X-Api-Key", "b"), "(hidden 3)");
        assert_eq!(hidden.header("X-Stage", "production"), "production");
        assert_eq!(hidden.header("X-Stage", "Bearer b"), "(hidden 4)");
        assert_eq!(hidden.sent("PING\\r\\n"), "PING\\r\\n");
        assert_eq!(hidden.sent("AUTH b\\r\\n"), "(hidden 5)");
    }

    #[test]
    fn passwords_are_hidden_wherever_a_url_appears_in_a_value() {
        let hidden = Secrets::new(Named::new(), false);
        for (text, shown) in [
            ("<https://a:b@c/>; rel=next", "<https://hidden-1@c/>; rel=next"),
            ("use s3+tls://a:b@c today", "use s3+tls://hidden-1@c today"),
            ("/login?next=https://a:b@c/", "/login?next=https://hidden-1@c/"),
            ("https://a:b/c?d@e/", "https://hidden-2@e/"),
            ("https://a:8443/@b", "https://a:8443/@b"),
        ] {
            assert_eq!(hidden.in_url(text), shown);
        }
    }

    #[test]
    fn beside_variables_the_files_own_secrets_stay_hidden() {
        let hidden = Secrets::new(Named::new(), false);
        for (text, shown) in [
            ("https://${HOST}/?token=${T}&key=b", "https://${HOST}/?token=${T}&key=hidden-1"),
            ("${SITE}/?token=b", "${SITE}/?token=hidden-1"),
            ("https://c:${PASS}@d/", "https://hidden-2${PASS}@d/"),
        ] {
            assert_eq!(hidden.in_url(text), shown);
        }
        assert_eq!(hidden.header("Authorization", "Bearer ${T}"), "Bearer ${T}");
        assert_eq!(hidden.header("Cookie", "b${T}b"), "(hidden 1)${T}(hidden 1)");
        assert_eq!(hidden.sent("AUTH ${T}\\r\\n"), "AUTH ${T}\\r\\n");
    }

    #[test]
    fn secrets_that_contain_delimiters_are_hidden_completely() {
        for (text, shown) in [
            ("https://app:open sesame@db/", "https://hidden-1@db/"),
            ("https://app:p<w@db/", "https://hidden-1@db/"),
            ("/a?token=ab cd", "/a?token=hidden-1"),
            ("/a?b=c https://d/?token=e", "/a?b=c https://d/?token=hidden-1"),
        ] {
            assert_eq!(Secrets::new(Named::new(), false).in_url(text), shown);
        }
    }
}
