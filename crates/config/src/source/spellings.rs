//! Decides which variables are secret, and lists the forms that their values take in a plan.

use tidegate_base::common::redact::{looks_secret, names_secret_or_key};
use tidegate_http::uri::path;

/// A shorter value would match parts of ordinary words.
pub(crate) const MIN_EMBEDDED_LEN: usize = 4;

/// The length at which a generated route name is truncated. Explicit names have the same limit.
pub(crate) const MAX_ROUTE_NAME_LEN: usize = 128;

/// Variables whose names end like this locate a secret rather than contain it.
const LOCATION_SUFFIXES: [&str; 8] = ["FILE", "PATH", "DIR", "URL", "URI", "HOST", "PORT", "ADDR"];

/// The last words of names that describe a setting, such as `AUTH_SERVICE` and `SESSION_TTL`.
const SETTING_WORDS: &str = "ADDRESS AUDIENCE BACKEND DOMAIN ENABLED ENDPOINT ISSUER LIMIT METHOD \
    MODE NAME PREFIX PROVIDER REALM ROUTE SCHEME SERVER SERVICE TIMEOUT TTL TYPE UPSTREAM VERSION";

/// Words that indicate a credential even before one of [`SETTING_WORDS`], as in `API_KEY_BACKEND`.
const CREDENTIAL_WORDS: &str = "CREDENTIAL CREDENTIALS KEY PASS PASSWD PASSWORD PWD SECRET TOKEN";

/// Whether the `name` of an environment variable suggests that it contains a secret.
pub(crate) fn is_secret_variable(name: &str) -> bool {
    let upper = name.to_ascii_uppercase();
    names_secret_or_key(name) && !LOCATION_SUFFIXES.iter().any(|suffix| upper.ends_with(suffix))
}

/// Like [`is_secret_variable`], but excludes a name that describes a setting, such as `AUTH_SERVICE`.
pub(crate) fn names_credential(name: &str) -> bool {
    is_secret_variable(name) && !is_setting(name)
}

/// The forms of `value` as a host, path, regular expression, rewrite or template. Callers must also
/// ignore case and percent-encoding.
pub(crate) fn spellings(value: &str) -> Vec<String> {
    let value = value.trim();
    let mut forms = template_literals(value);
    forms.extend([value.trim_end_matches(['/', '.']).to_owned(), value.replace('\\', "")]);
    let root = if value.starts_with('/') { "" } else { "/" };
    let as_path = format!("{root}{value}");
    forms.extend(path::normalize(&as_path).ok().map(|path| path[root.len()..].to_owned()));
    forms.retain(|form| form.len() >= MIN_EMBEDDED_LEN);
    forms.push(value.to_owned());
    forms.sort();
    forms.dedup();
    forms
}

/// The spellings of the secrets in a variable: its random tokens, and its value if its `name`
/// suggests a secret. They include the forms in generated `route_names`.
pub(crate) fn secret_spellings(name: &str, value: &str, route_names: &[&str]) -> Vec<String> {
    let value = value.trim().trim_matches('/');
    let is_secret = names_credential(name) || looks_secret(value);
    let tokens = value.split(['/', '?', '&', '=', ':', '.']).filter(|part| looks_secret(part));
    let mut forms = Vec::new();
    for secret in tokens.chain(is_secret.then_some(value)) {
        let in_name = name_spelling(secret);
        forms.extend(route_names.iter().filter_map(|route| truncated_prefix(&in_name, route)));
        forms.extend(spellings(secret));
        forms.push(in_name);
    }
    forms.retain(|form| form.len() >= MIN_EMBEDDED_LEN);
    forms
}

/// Spells `text` as in a generated route name. The result is ASCII.
pub(crate) fn name_spelling(text: &str) -> String {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && !"._*-".contains(c));
    Vec::from_iter(words.filter(|word| !word.is_empty())).join("-")
}

/// Whether the variable `name` describes a setting, as `AUTH_SERVICE` does, and mentions no
/// credential.
fn is_setting(name: &str) -> bool {
    let upper = name.to_ascii_uppercase();
    let Some((subject, last)) = upper.rsplit_once('_') else { return false };
    let is_credential = |word: &str| CREDENTIAL_WORDS.split(' ').any(|known| word.ends_with(known));
    SETTING_WORDS.split(' ').any(|word| word == last) && !subject.split('_').any(is_credential)
}

/// The start of the ASCII text `secret`, if `route_name` was truncated within it.
fn truncated_prefix(secret: &str, route_name: &str) -> Option<String> {
    if route_name.len() != MAX_ROUTE_NAME_LEN {
        return None;
    }
    let name = route_name.to_ascii_lowercase();
    let mut prefixes = (1..=secret.len().min(name.len())).rev().map(|len| &secret[..len]);
    prefixes.find(|prefix| name.ends_with(&prefix.to_ascii_lowercase())).map(str::to_owned)
}

/// The unescaped text around the placeholders in `value`, except a URL scheme. A path and its query
/// are listed separately, because a rewrite can insert text between them.
fn template_literals(value: &str) -> Vec<String> {
    // Templates cannot contain control characters, so these can stand for the escaped braces.
    let marked = value.replace("{{", "\x01").replace("}}", "\x02");
    let literals = marked.split(['{', '}']).step_by(2).filter(|text| !text.ends_with("://"));
    let parts = literals.flat_map(|text| text.splitn(2, '?').chain([text]));
    parts.map(|text| text.replace('\x01', "{").replace('\x02', "}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_secret_only_if_their_value_looks_random() {
        for name in ["AUTH_SERVICE", "SESSION_COOKIE_NAME", "KEYCLOAK_REALM", "TOKEN_FILE"] {
            assert!(secret_spellings(name, "login", &[]).is_empty(), "{name}");
            assert!(!secret_spellings(name, "9f86d081884c7d659a2feaa0", &[]).is_empty(), "{name}");
        }
        for name in ["AUTH", "SERVICE_AUTH", "AUTH_HEADER", "API_KEY_BACKEND", "PGPASSWORD"] {
            assert!(!secret_spellings(name, "login", &[]).is_empty(), "{name}");
        }
    }
}
