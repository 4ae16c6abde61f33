//! Compares the users and certificate holders that two revisions admit.
//!
//! Another method or service of authentication is a change of the rules, which a rollback may undo.

use std::collections::BTreeSet;

use tidegate_base::auth::api_keys::ListedCredential;
use tidegate_limits::{AuthorizationPlan, AuthorizationRule, Permission};
use tidegate_proxy::plan::auth_plan::{AuthMethod, AuthPlan};
use tidegate_proxy::plan::jwt_plan::{ApiKeySource, JwtPlan};

use super::clients::covers;
use crate::shared_config::request_scope::covers_list;

/// Whether the `restored` authentication admits a client that the `current` one rejects.
pub(super) fn admits_more_users(current: &AuthPlan, restored: Option<&AuthPlan>) -> bool {
    let Some(restored) = restored else { return true };
    if !covers(&current.exempt, &restored.exempt) {
        return true;
    }
    match (&current.by, &restored.by) {
        (AuthMethod::Basic { file, .. }, AuthMethod::Basic { file: other, .. }) => {
            file.path != other.path && lacks_any(file.users.listed(), other.users.listed())
        }
        (AuthMethod::Jwt(current), AuthMethod::Jwt(restored)) => {
            let (sources, restored_sources) = (token_sources(current), token_sources(restored));
            sources != restored_sources && sources.is_subset(&restored_sources)
                || has_more_keys(current, restored)
                || has_more_domains(current, restored)
                || requires_fewer_claims(current, restored)
        }
        _ => false,
    }
}

/// Whether an identity passes all `plans`, although `required` denies it.
pub(super) fn admits_more_identities(
    required: &AuthorizationPlan,
    plans: &[&AuthorizationPlan],
) -> bool {
    // Each rule stands for the clients that it names, and `None` for all others.
    let rules = plans.iter().flat_map(|plan| &plan.rules).chain(&required.rules);
    !plans.contains(&required)
        && rules.map(Some).chain([None]).any(|clients| {
            !allows(required, clients) && plans.iter().all(|plan| allows(plan, clients))
        })
}

fn allows(plan: &AuthorizationPlan, clients: Option<&AuthorizationRule>) -> bool {
    let first = clients.and_then(|clients| plan.rules.iter().find(|rule| rule.covers(clients)));
    first.map_or(plan.default, |rule| rule.action) == Permission::Allow
}

/// The kind and the name of each source of accepted tokens.
fn token_sources(plan: &JwtPlan) -> BTreeSet<(&'static str, Option<&str>)> {
    let issuers = plan.issuers.iter().map(|issuer| ("jwt", issuer.policy.issuer.as_deref()));
    let keys = plan.api_keys.iter().map(|_| ("api_keys", None));
    issuers.chain(keys).chain(plan.oidc.iter().map(|_| ("oidc", None))).collect()
}

fn has_more_keys(current: &JwtPlan, restored: &JwtPlan) -> bool {
    match [current, restored].map(|plan| plan.api_keys.as_ref().map(|keys| &keys.source)) {
        [Some(ApiKeySource::File(file)), Some(ApiKeySource::File(other))] => {
            file.path != other.path && lacks_any(file.keys.listed(), other.keys.listed())
        }
        _ => false,
    }
}

fn has_more_domains(current: &JwtPlan, restored: &JwtPlan) -> bool {
    let (Some(current), Some(restored)) = (&current.oidc, &restored.oidc) else { return false };
    !covers_list(&current.email_domains, &restored.email_domains)
}

fn requires_fewer_claims(current: &JwtPlan, restored: &JwtPlan) -> bool {
    current.required_claims.iter().any(|required| {
        let mut claims = restored.required_claims.iter();
        !claims.any(|claim| {
            claim.path == required.path && covers_list(&required.any_of, &claim.any_of)
        })
    })
}

/// Whether one of the `restored` credentials is not among the `current` ones.
fn lacks_any<'a>(
    current: impl Iterator<Item = ListedCredential<'a>>,
    mut restored: impl Iterator<Item = ListedCredential<'a>>,
) -> bool {
    let known: BTreeSet<_> = current.map(|credential| credential.id).collect();
    restored.any(|credential| !known.contains(&credential.id))
}
