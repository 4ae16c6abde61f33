//! Words the warnings about keys that gain or lose access.

use tidegate_base::auth::api_keys::KeyHash;
use tidegate_base::common::text::phrases::list_up_to;
use tidegate_credentials::Outcome;

/// Maximum number of keys that one warning names.
const MAX_LISTED_KEYS: usize = 20;

/// Describes the effects that the caller of a command may not expect.
pub(super) fn side_effects(outcome: &Outcome) -> Vec<String> {
    let mut warnings = Vec::new();
    if !outcome.inherited_claims.is_empty() {
        let claims = outcome.inherited_claims.iter();
        let claims = Vec::from_iter(claims.map(|(name, value)| format!("{name}={value:?}")));
        warnings.push(format!("the key inherits claims of its user: {}", claims.join(", ")));
    }
    for (effect, keys) in [
        ("expired keys are valid again", &outcome.revived),
        ("the import revoked keys that were in the store", &outcome.dropped),
        ("imported keys get their users' claims from the store", &outcome.with_other_claims),
        ("removed users regain access with the imported claims", &outcome.reopened),
    ] {
        warnings.extend(key_warning(effect, keys));
    }
    warnings
}

/// Returns `effect` followed by the IDs and users of `keys`, if there are any.
pub(super) fn key_warning(effect: &str, keys: &[(KeyHash, String)]) -> Option<String> {
    let names = keys.iter().map(|(hash, user)| format!("{} ({user})", hash.id()));
    (!keys.is_empty()).then(|| format!("{effect}: {}", list_up_to(MAX_LISTED_KEYS, names)))
}
