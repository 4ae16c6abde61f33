//! Decides which claims a session keeps, and which of them count.

use serde_json::{Map, Value};

use crate::plan::oidc_plan::UsedClaims;

/// Claims that describe an ID token rather than its user. `aio`, `rh` and `uti` are Entra's.
const TOKEN_CLAIMS: [&str; 11] =
    ["aio", "at_hash", "c_hash", "exp", "iat", "jti", "nbf", "nonce", "rh", "s_hash", "uti"];

/// The claims that mark `email` as verified: the standard one, and Entra's.
pub(in crate::http) const VERIFICATION_CLAIMS: [&str; 2] = ["email_verified", "xms_edov"];

/// Claims up to this total size are all kept, so that a changed configuration finds them.
const MAX_UNTRIMMED_BYTES: usize = 1500;
/// Beyond that total, larger claims are reduced to the parts that routes use.
const MAX_SMALL_CLAIM_BYTES: usize = 256;

/// Adds the `newer` claims to `claims`. An address and its verification must have the same source.
pub(super) fn merge(claims: &mut Map<String, Value>, mut newer: Map<String, Value>) {
    for name in VERIFICATION_CLAIMS {
        match newer.get("email") {
            None => drop(newer.remove(name)),
            Some(email) if claims.get("email") != Some(email) => drop(claims.remove(name)),
            Some(_) => {}
        }
    }
    claims.extend(newer);
}

/// Removes the verification flags that are null, so that they cannot replace explicit ones.
pub(super) fn without_null_flags(mut claims: Map<String, Value>) -> Map<String, Value> {
    claims.retain(|name, value| !value.is_null() || !VERIFICATION_CLAIMS.contains(&name.as_str()));
    claims
}

/// Whether the issuer marks the `email` claim as verified.
pub(super) fn has_verified_email(claims: &Map<String, Value>) -> bool {
    claims.contains_key("email") && email_verification(claims) == Some(true)
}

/// Whether all of the issuer's flags mark `email` as verified, or `None` if there is no flag. Some
/// issuers write a flag as text.
pub(in crate::http) fn email_verification(claims: &Map<String, Value>) -> Option<bool> {
    let is_true = |flag: &Value| {
        let is_text = |text: &str| text.eq_ignore_ascii_case("true") || text == "1";
        *flag == true || *flag == 1 || flag.as_str().is_some_and(is_text)
    };
    let flags = VERIFICATION_CLAIMS.iter().filter_map(|name| claims.get(*name));
    flags.filter(|flag| !flag.is_null()).map(is_true).reduce(|first, second| first && second)
}

/// The lowercase domain of the user. `claims` must not have an unverified `email`.
pub(super) fn domain(claims: &Map<String, Value>, is_google: bool) -> Option<String> {
    // A private Google account can have a verified address in any domain, even after its owner
    // has left that organization.
    let domain = match is_google {
        true => claims.get("hd")?.as_str()?,
        false => claims.get("email")?.as_str()?.rsplit_once('@')?.1,
    };
    Some(domain.to_ascii_lowercase())
}

/// Whether `claims` lack a claim that routes use, so that the userinfo endpoint is worth a request.
pub(super) fn lacks_used(
    claims: &Map<String, Value>,
    used: &UsedClaims,
    trusts_email: bool,
) -> bool {
    used.paths().any(|path| match path {
        "email" if !trusts_email => !has_verified_email(claims),
        _ => !claims.keys().any(|name| is_within(path, name)),
    })
}

/// Reduces `claims` so that they fit into a cookie. Returns the names of the reduced claims.
pub(super) fn trim(claims: &mut Map<String, Value>, used: &UsedClaims) -> Vec<String> {
    let is_used = |name: &str| used.paths().any(|path| is_within(path, name));
    claims.retain(|name, _| !TOKEN_CLAIMS.contains(&name.as_str()) || is_used(name));
    let size = |value: &Value| value.to_string().len();
    if claims.iter().map(|(name, value)| name.len() + size(value)).sum::<usize>()
        <= MAX_UNTRIMMED_BYTES
    {
        return Vec::new();
    }
    let mut trimmed = Vec::new();
    claims.retain(|name, value| {
        if name == "sub" || size(value) <= MAX_SMALL_CLAIM_BYTES || must_stay_complete(name, used) {
            return true;
        }
        trimmed.push(name.clone());
        keep_used_items(value, used);
        is_used(name)
    });
    trimmed
}

/// Whether `path` selects the top-level claim `name` or a part of it.
pub(super) fn is_within(path: &str, name: &str) -> bool {
    path.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

fn must_stay_complete(name: &str, used: &UsedClaims) -> bool {
    // Removing items from a list would change the meaning of an index.
    let has_index = |path: &str| path.split('.').any(|part| part.parse::<usize>().is_ok());
    used.complete.iter().any(|path| is_within(path, name))
        || used.compared.iter().any(|path| is_within(path, name) && has_index(path))
}

/// Removes the text items that no route looks for from the lists in `value`.
fn keep_used_items(value: &mut Value, used: &UsedClaims) {
    match value {
        Value::Array(items) => items.retain(|item| match item.as_str() {
            Some(text) => {
                used.values.contains(text) || text.split(' ').any(|word| used.values.contains(word))
            }
            None => item.is_number() || item.is_boolean(),
        }),
        Value::Object(object) => object.values_mut().for_each(|item| keep_used_items(item, used)),
        _ => {}
    }
}
