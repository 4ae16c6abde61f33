//! Masks the credentials in queries and URLs.

use std::borrow::Cow;
use std::collections::HashSet;

use crate::base::percent::percent_decode;
use crate::base::redact::{MASK, redact_embedded_userinfo};
use crate::base::secrecy::looks_secret;
use crate::http::log_options::{LogMask, SecretNames, has_jwt_segment};
use crate::http::message::RequestHead;

/// Maximum number of layers of URL encoding in which credentials are recognized.
const MAX_ENCODING_LAYERS: usize = 4;
/// Authentication schemes that also start ordinary phrases. Any word after `Bearer` is a token.
const AMBIGUOUS_SCHEMES: [&str; 4] = ["basic", "digest", "negotiate", "token"];
/// A longer word after an authentication scheme is treated as a token.
const MAX_WORD_LEN: usize = 14;
/// Up to this length, a word may mix capitals and digits, as in `XL` or `101`.
const MAX_ABBREVIATION_LEN: usize = 3;

/// Masks the random-looking values that a rewrite of the `original` request has added to `query`.
pub(super) fn mask_added_tokens(query: &mut String, original: &RequestHead<'_>) {
    if original.query == Some(query.as_str()) {
        return;
    }
    let from_client: HashSet<_> = original.query.unwrap_or_default().split('&').collect();
    *query = mask_parameters(query, |parameter| {
        let value = parameter.split_once('=').map_or(parameter, |(_, value)| value);
        !from_client.contains(parameter) && looks_secret(value) && !original.path.contains(value)
    });
}

pub(super) fn mask_query(query: &str, mask: LogMask<'_>) -> String {
    let parameters = query.split('&').map(|parameter| {
        let masked = mask.query_credentials(parameter);
        let is_false_positive = masked != parameter && is_public_phrase(parameter, mask);
        if is_false_positive { parameter.to_owned() } else { masked }
    });
    mask_parameters(
        &redact_embedded_userinfo(&Vec::from_iter(parameters).join("&")),
        encodes_credential,
    )
}

/// Masks the credentials in the value of a header such as `Referer`.
pub(super) fn mask_url<'t>(text: &'t str, mask: LogMask<'_>) -> Cow<'t, str> {
    if !text.contains(['/', '?', '%', '+']) {
        return text.into();
    }
    let url = redact_embedded_userinfo(text);
    // In a URL, `;` starts a path parameter such as `jsessionid`.
    let is_url = url.contains("://") || url.trim_start_matches(['<', '.']).starts_with('/');
    let separators: &[char] = if is_url { &['?', '#', ';'] } else { &['?', '#'] };
    let (start, query) = url.split_at(url.find(separators).map_or(url.len(), |index| index + 1));
    let has_encoded_secret = start.contains('%') && mask_query(start, mask) != start;
    match has_encoded_secret || encodes_credential(start) || has_jwt_segment(start) {
        true => MASK.into(),
        false => format!("{start}{}", mask_query(query, mask)).into(),
    }
}

/// Masks the value of each `name=value` pair for which `is_secret` is true.
fn mask_parameters(query: &str, is_secret: impl Fn(&str) -> bool) -> String {
    let masked = query.split('&').map(|parameter| match parameter.split_once('=') {
        _ if !is_secret(parameter) => Cow::Borrowed(parameter),
        Some((name, _)) if !is_secret(name) => format!("{name}={MASK}").into(),
        _ => MASK.into(),
    });
    Vec::from_iter(masked).join("&")
}

/// Whether `text` contains a token or URL userinfo once it is decoded like a form field.
fn encodes_credential(text: &str) -> bool {
    let mask = LogMask([SecretNames::NONE; 2]);
    let is_token =
        |value: &str| mask.hides_header("", value.trim_end_matches('=')) && !is_phrase(value);
    let layers = std::iter::successors(form_decode(text), |layer| form_decode(layer));
    layers.take(MAX_ENCODING_LAYERS).any(|layer| {
        // `Digest username=a` must not be mistaken for the phrase `Digest username`.
        layer.split(['?', '&']).flat_map(|pair| pair.split_inclusive('=')).any(is_token)
            || redact_embedded_userinfo(&layer) != layer
    })
}

/// Whether the value of `parameter` is an ordinary phrase, and its name does not make it a secret.
fn is_public_phrase(parameter: &str, mask: LogMask<'_>) -> bool {
    let Some((name, value)) = parameter.split_once('=') else { return false };
    let with_neutral_value = format!("{name}=a");
    form_decode(value).is_some_and(|value| is_phrase(&value))
        && mask.query_credentials(&with_neutral_value) == with_neutral_value
}

/// Whether `text` is an authentication scheme followed only by ordinary words, as in `token ring`.
fn is_phrase(text: &str) -> bool {
    text.split_once(' ').is_some_and(|(first, rest)| {
        AMBIGUOUS_SCHEMES.iter().any(|scheme| first.eq_ignore_ascii_case(scheme))
            && rest.split(' ').all(is_ordinary_word)
    })
}

fn is_ordinary_word(word: &str) -> bool {
    let word = word.trim_end_matches([',', '.', '?']);
    let length = word.chars().count();
    if length <= MAX_ABBREVIATION_LEN && word.chars().all(char::is_alphanumeric) {
        return true;
    }
    length <= MAX_WORD_LEN
        && word.split(['-', '\'']).all(|part| {
            part.chars().all(char::is_alphabetic) && !part.chars().skip(1).any(char::is_uppercase)
        })
}

/// Returns `None` if `text` has nothing to decode.
fn form_decode(text: &str) -> Option<String> {
    text.contains(['%', '+']).then(|| {
        String::from_utf8_lossy(&percent_decode(text.replace('+', " ").as_bytes())).into_owned()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_in_the_path_of_a_url_are_masked() {
        for (value, expected) in [
            ("https://a.test/reset/eyJh.e30.c2ln", "***"),
            ("https://a.test/p;jsessionid=s3cr3t", "https://a.test/p;jsessionid=***"),
            ("/p;jsessionid=s3cr3t", "/p;jsessionid=***"),
            ("../p;jsessionid=s3cr3t", "../p;jsessionid=***"),
            ("https%3A%2F%2Fa.test%2Fp%3Fpassword%3Ds3cr3t", "***"),
            ("https://a.test/login/%2Fp%3Fpassword%3Ds3cr3t?a=b", "***"),
            ("https://a.test/keys/a%20b?a=b", "https://a.test/keys/a%20b?a=b"),
            ("https://a.test/a;b/keys?page=2", "https://a.test/a;b/keys?page=2"),
            ("https://a.test/p;v=1?a=b", "https://a.test/p;v=1?a=b"),
            ("text/plain;key=value", "text/plain;key=value"),
        ] {
            assert_eq!(mask_url(value, LogMask([SecretNames::NONE; 2])), expected);
        }
    }
}
