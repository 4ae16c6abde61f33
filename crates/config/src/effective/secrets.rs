//! Redacts possible secrets: health check passwords, ACME keys, and credentials in headers and URLs.
//!
//! Each secret is replaced by a placeholder that is valid in the same position. Equal secrets get
//! the same placeholder, so settings that differ only in a secret remain distinct. Any environment
//! value may be a secret, so only variable names are shown.

use std::cell::RefCell;
use std::collections::{HashMap, HashSet};
use std::ops::Range;

use tidegate_base::common::redact::{
    Mask, Scanner, SecretNames, Syntax, looks_secret, names_scheme, userinfo_ranges,
};
use tidegate_base::common::text::percent::percent_decode;
use tidegate_proxy::plan::http_plan::HttpPlan;

use crate::file::Yaml;
use crate::plan::Plan;
use crate::schema::walk::for_each_text;
use crate::syntax::variables::{self, Environment};
use crate::syntax::yaml::{Position, SpannedNode, Value};

/// Words that suggest that a payload sent to a backend contains credentials.
const CREDENTIAL_WORDS: &[&str] = &["auth", "login", "pass", "secret", "token", "user"];

/// Values that reference set variables, unexpanded and keyed by position.
type UnexpandedValues = HashMap<(usize, u64, u64), String>;

/// Replaces secrets with numbered placeholders.
#[derive(Default)]
pub(super) struct Secrets {
    unexpanded: UnexpandedValues,
    /// Disables redaction.
    reveal_secrets: bool,
    placeholder_numbers: RefCell<HashMap<String, usize>>,
    /// The names from `access_log` and from the rules.
    names: [SecretNames; 2],
    required_values: HashSet<String>,
    /// The request that is explained. Its random-looking values are IDs, as they are in the log.
    request: String,
}

/// Collects the values in `tree` that reference variables. Call it before substitution.
pub(super) fn collect_unexpanded(
    tree: &SpannedNode,
    environment: Environment<'_>,
) -> UnexpandedValues {
    fn visit(node: &SpannedNode, environment: Environment<'_>, found: &mut UnexpandedValues) {
        match &node.value {
            Value::List(items) => items.iter().for_each(|item| visit(item, environment, found)),
            Value::Map(pairs) => {
                pairs.iter().for_each(|(_, value)| visit(value, environment, found));
            }
            Value::Scalar { text, .. } if text.contains("${") => {
                let unexpanded = variables::substitute_defaults_only(text, environment);
                // If no referenced variable is set, the value comes entirely from the file.
                if unexpanded.contains("${") {
                    found.insert(position_key(node.position), unexpanded);
                }
            }
            _ => {}
        }
    }
    let mut found = UnexpandedValues::new();
    visit(tree, environment, &mut found);
    found
}

fn position_key(position: Position) -> (usize, u64, u64) {
    (position.file_index, position.line, position.column)
}

impl Secrets {
    pub(super) fn new(unexpanded: UnexpandedValues, reveal_secrets: bool) -> Self {
        Secrets { unexpanded, reveal_secrets, ..Secrets::default() }
    }

    /// Applies the limit keys, `redact_query` and `unmask` of `plan`.
    pub(super) fn with_names(self, plan: &Plan) -> Self {
        let rules = plan.rules.iter().filter_map(|rule| rule.http.as_ref());
        let mut rule_secrets = HttpPlan::all_secret_names(rules);
        // Every output shows the host, even if it is a limit key.
        rule_secrets.headers.retain(|name| !name.eq_ignore_ascii_case("host"));
        Secrets { names: [plan.access_log_options.secrets.clone(), rule_secrets], ..self }
    }

    /// Sets the request that is being explained, so that its random-looking values are not mistaken
    /// for configured secrets.
    pub(super) fn with_request(self, request: &str) -> Self {
        // Parameters are also examined in their decoded form.
        let decoded = percent_decode(request.as_bytes());
        Secrets { request: [request, &String::from_utf8_lossy(&decoded)].concat(), ..self }
    }

    /// Also redacts the `require` secrets of `file` in other headers, queries and payloads.
    pub(super) fn with_required_headers(mut self, file: &Yaml) -> Self {
        for_each_text(file, |value| {
            if value.field.contains(".require.headers.") {
                self.required_values.insert(value.text.to_owned());
            }
        });
        self
    }

    fn mask(&self) -> Mask<'_> {
        Mask(self.names.each_ref())
    }

    /// Whether the header `name` with this `value` may be a credential.
    pub(super) fn is_secret(&self, name: &str, value: &str) -> bool {
        let mask = self.mask();
        // `redact_urls` would not find the parameters of a value that is not a URL.
        mask.hides_header(name, value)
            || self.is_configured_secret(name, value)
            || !may_be_url(value) && mask.header_value(value) != value
    }

    /// Whether `text` contains a `require` value, or a random token from the configuration.
    fn is_configured_secret(&self, name: &str, text: &str) -> bool {
        if looks_secret(text) && !self.mask().is_public(name) && !self.request.contains(text) {
            return true;
        }
        // A `require` value can be a word, the value in `name=value`, or the entire text.
        let words = text.split([' ', ',', ';', '"', '\\', '\r', '\n']);
        let values = words.clone().filter_map(|word| Some(word.split_once('=')?.1));
        words.chain(values).chain([text]).any(|part| self.required_values.contains(part))
    }

    /// The placeholder for `secret`. Variable names are preserved.
    pub(super) fn redact(&self, secret: &str) -> String {
        if self.reveal_secrets {
            return secret.to_owned();
        }
        let Some(mut variable) = variables::find_first(secret) else {
            return self.placeholder(secret);
        };
        let redact_literal = |text: &str| match is_framing(text) {
            true => text.to_owned(),
            false => self.placeholder(text),
        };
        let mut redacted = String::new();
        loop {
            redacted += &format!("{}${{{}}}", redact_literal(variable.before), variable.name);
            match variables::find_first(variable.after) {
                Some(next) => variable = next,
                None => return redacted + &redact_literal(variable.after),
            }
        }
    }

    /// Returns `(hidden N)`. Equal secrets get the same number.
    fn placeholder(&self, secret: &str) -> String {
        format!("(hidden {})", self.placeholder_number(secret))
    }

    /// Like `redact`, but the placeholder is valid Base64.
    pub(super) fn redact_base64(&self, secret: &str) -> String {
        match self.reveal_secrets || variables::find_first(secret).is_some() {
            true => self.redact(secret),
            false => format!("hidden-{:05}", self.placeholder_number(secret)),
        }
    }

    /// Returns the number of `secret`. Secrets are numbered from 1 in order of first appearance.
    fn placeholder_number(&self, secret: &str) -> usize {
        let mut placeholder_numbers = self.placeholder_numbers.borrow_mut();
        let next = placeholder_numbers.len() + 1;
        *placeholder_numbers.entry(secret.to_owned()).or_insert(next)
    }

    /// The unexpanded text of the value at `position`, if it uses variables.
    pub(super) fn unexpanded_at(&self, position: Position) -> Option<&str> {
        self.unexpanded.get(&position_key(position)).map(String::as_str)
    }

    /// Redacts the value of the header or query parameter `name`.
    pub(super) fn redact_header(&self, name: &str, value: &str) -> String {
        match self.is_secret(name, value) || self.mask().lists_parameter(name) {
            true => self.redact(value),
            false => self.redact_urls(value),
        }
    }

    /// Redacts a payload that is sent to backends if it contains a word that suggests credentials,
    /// or is a configured secret. Any other payload is returned unchanged.
    pub(super) fn redact_payload(&self, text: &str) -> String {
        let lower = text.to_ascii_lowercase();
        match CREDENTIAL_WORDS.iter().any(|word| lower.contains(word))
            || self.is_configured_secret("", text)
        {
            true => self.redact(text),
            false => text.to_owned(),
        }
    }

    /// Redacts passwords and secret query parameters from the URLs and paths in `text`.
    pub(super) fn redact_urls(&self, text: &str) -> String {
        // If the whole value may be one URL, its secrets may contain spaces and other delimiters.
        if starts_with_scheme(text) || text.starts_with('/') || text.contains("${") {
            return self.redact_query(&self.redact_userinfo(text));
        }
        let mut redacted = String::with_capacity(text.len());
        for part in text.split_inclusive(is_url_delimiter) {
            let (word, delimiter) = part.split_at(part.trim_end_matches(is_url_delimiter).len());
            redacted.push_str(&self.redact_query(&self.redact_userinfo(word)));
            redacted.push_str(delimiter);
        }
        redacted
    }

    /// Hides the userinfo of each URL in `word`; a query may contain further URLs.
    fn redact_userinfo(&self, word: &str) -> String {
        self.redact_ranges(word, userinfo_ranges(word, Syntax::Valid))
    }

    /// Redacts the secret parameters of `word`, if it is a URL or a path.
    fn redact_query(&self, word: &str) -> String {
        if !may_be_url(word) {
            return word.to_owned();
        }
        let is_secret = |name: &str, value: &str| self.is_configured_secret(name, value);
        let scanner = Scanner { mask: self.mask(), is_secret: &is_secret };
        self.redact_ranges(word, scanner.scan_url(word))
    }

    /// Redacts the byte ranges `secrets` of `url`. The ranges must be sorted and must not overlap.
    fn redact_ranges(&self, url: &str, secrets: Vec<Range<usize>>) -> String {
        let (mut redacted, mut copied) = (String::new(), 0);
        for range in secrets {
            redacted += &url[copied..range.start];
            copied = range.end;
            redacted += &self.redact_url_part(&url[range]);
        }
        redacted + &url[copied..]
    }

    /// Like `redact`, but uses only characters that are valid in a URL.
    fn redact_url_part(&self, secret: &str) -> String {
        if self.reveal_secrets {
            return secret.to_owned();
        }
        self.redact(secret).replace(['(', ')'], "").replace(' ', "-")
    }
}

/// Whether `text` may contain a URL or a path. Any variable counts, because its value may be the
/// start of a URL.
fn may_be_url(text: &str) -> bool {
    text.contains("://") || text.starts_with('/') || text.contains("${")
}

/// Whether `text`, which is adjacent to a variable, is only framing such as `Bearer `, `AUTH ` or a
/// line ending.
fn is_framing(text: &str) -> bool {
    let text = text.replace("\\r", "").replace("\\n", "");
    let word = text.trim_matches(|character: char| !character.is_alphanumeric());
    word.is_empty() || names_scheme(word) || CREDENTIAL_WORDS.contains(&&*word.to_ascii_lowercase())
}

fn starts_with_scheme(text: &str) -> bool {
    let Some((scheme, _)) = text.split_once("://") else { return false };
    !scheme.is_empty() && scheme.chars().all(|c| c.is_ascii_alphanumeric() || "+-.".contains(c))
}

/// Whether `c` separates a URL from the text around it.
fn is_url_delimiter(c: char) -> bool {
    c.is_whitespace() || "<>\"".contains(c)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redacts_only_secrets_in_urls_and_headers() {
        let secrets = Secrets::new(UnexpandedValues::new(), false);
        for (text, expected) in [
            ("https://{host}{path}", "https://{host}{path}"),
            ("https://a:b@c/d@e?f=g", "https://hidden-1@c/d@e?f=g"),
            ("/check?access_token=7&a=b&c", "/check?access_token=hidden-2&a=b&c"),
            ("/check?access_token=7", "/check?access_token=hidden-2"),
            ("/", "/"),
        ] {
            assert_eq!(secrets.redact_urls(text), expected);
        }
        assert_eq!(secrets.redact_header("X-Api-Key", "b"), "(hidden 3)");
        assert_eq!(secrets.redact_header("X-Stage", "production"), "production");
        assert_eq!(secrets.redact_header("X-Stage", "Bearer b"), "(hidden 4)");
        assert_eq!(secrets.redact_payload("PING\\r\\n"), "PING\\r\\n");
        assert_eq!(secrets.redact_payload("AUTH b\\r\\n"), "(hidden 5)");
    }

    #[test]
    fn redacts_passwords_in_embedded_urls() {
        let secrets = Secrets::new(UnexpandedValues::new(), false);
        for (text, expected) in [
            ("<https://a:b@c/>; rel=next", "<https://hidden-1@c/>; rel=next"),
            ("use s3+tls://a:b@c today", "use s3+tls://hidden-1@c today"),
            ("/login?next=https://a:b@c/", "/login?next=https://hidden-1@c/"),
            ("https://a:b/c?d@e/", "https://hidden-2@e/"),
            ("https://a:8443/@b", "https://a:8443/@b"),
        ] {
            assert_eq!(secrets.redact_urls(text), expected);
        }
    }

    #[test]
    fn redacts_literal_secrets_next_to_variables() {
        let secrets = Secrets::new(UnexpandedValues::new(), false);
        for (text, expected) in [
            ("https://${HOST}/?token=${T}&key=b", "https://${HOST}/?token=${T}&key=hidden-1"),
            ("${SITE}/?token=b", "${SITE}/?token=hidden-1"),
            ("https://c:${PASS}@d/", "https://hidden-2${PASS}@d/"),
        ] {
            assert_eq!(secrets.redact_urls(text), expected);
        }
        assert_eq!(secrets.redact_header("Authorization", "Bearer ${T}"), "Bearer ${T}");
        assert_eq!(secrets.redact_header("Cookie", "b${T}b"), "(hidden 1)${T}(hidden 1)");
        assert_eq!(secrets.redact_payload("AUTH ${T}\\r\\n"), "AUTH ${T}\\r\\n");
    }

    #[test]
    fn fully_redacts_secrets_that_contain_delimiters() {
        for (text, expected) in [
            ("https://app:open sesame@db/", "https://hidden-1@db/"),
            ("https://app:p<w@db/", "https://hidden-1@db/"),
            ("/a?token=ab cd", "/a?token=hidden-1"),
            ("/a?b=c https://d/?token=e", "/a?b=c https://d/?token=hidden-1"),
        ] {
            assert_eq!(Secrets::new(UnexpandedValues::new(), false).redact_urls(text), expected);
        }
    }
}
