//! Masks the credentials in queries and URLs.

use std::borrow::Cow;
use std::collections::HashSet;

use crate::base::percent::percent_decode;
use crate::base::redact::{MASK, Syntax, redact_userinfo};
use crate::base::secrecy::looks_secret;
use crate::http::log_options::{LogMask, SecretNames};
use crate::http::message::RequestHead;

/// Maximum number of layers of URL encoding in which credentials are recognized.
const MAX_ENCODING_LAYERS: usize = 4;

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
    let query = mask.query_credentials(query);
    mask_parameters(&redact_userinfo(&query, Syntax::Valid), encodes_credential)
}

/// Masks the credentials in the value of a header such as `Referer`.
pub(super) fn mask_url<'t>(text: &'t str, mask: LogMask<'_>) -> Cow<'t, str> {
    if !text.contains(['/', '?', '%', '+']) {
        return text.into();
    }
    let url = redact_userinfo(text, Syntax::Valid);
    let (start, query) = url.split_at(url.find(['?', '#']).map_or(url.len(), |index| index + 1));
    match encodes_credential(start) {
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
    let is_token = |value: &str| LogMask([SecretNames::NONE; 2]).hides_header("", value);
    let layers = std::iter::successors(form_decode(text), |layer| form_decode(layer));
    layers.take(MAX_ENCODING_LAYERS).any(|layer| {
        layer.split(['?', '&', '=']).any(is_token)
            || redact_userinfo(&layer, Syntax::Valid) != layer
    })
}

/// Returns `None` if `text` has nothing to decode.
fn form_decode(text: &str) -> Option<String> {
    text.contains(['%', '+']).then(|| {
        String::from_utf8_lossy(&percent_decode(text.replace('+', " ").as_bytes())).into_owned()
    })
}
