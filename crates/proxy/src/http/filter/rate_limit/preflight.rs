//! Exempts CORS preflights from metered and per-user limits.
//!
//! A preflight has no credentials, so a per-user limit would count it by address under the base
//! quota. Once that quota was used up, the browser would block every call of a paying user.

use tidegate_http::key_values::{KeyValues, header_values};
use tidegate_http::message::RequestHead;
use tidegate_limits::request_limits::{RequestKeys, RequestLimit};

use super::RateLimitFilter;
use crate::plan::auth_plan::{AuthMethod, AuthPlan};
use crate::plan::cors::is_browser_preflight;

/// Headers that a browser or a proxy adds to a preflight. They do not identify a user.
const ANONYMOUS_HEADERS: [&str; 5] = ["host", "origin", "referer", "user-agent", "forwarded"];

impl RateLimitFilter {
    /// Like [`Self::exempt_preflight`], before authentication. An auth service may read credentials
    /// from any header, so a preflight that it will receive must still count as a login attempt.
    #[cold]
    pub(super) fn exempt_preflight_early(
        &self,
        head: &RequestHead<'_>,
        keys: RequestKeys,
    ) -> RequestKeys {
        let awaits_auth_service = self.is_enforced_by_auth
            && self.auth.as_ref().is_some_and(|auth| {
                matches!(auth.by, AuthMethod::Forward(_)) && !auth.allow_preflight
            });
        if awaits_auth_service { keys } else { self.exempt_preflight(head, keys) }
    }

    /// Removes the metered and per-user limits from `keys` if the request is a preflight. Browsers
    /// send neither a token nor an API key header with a preflight, so a request with either counts.
    #[cold]
    pub(in crate::http::filter) fn exempt_preflight(
        &self,
        head: &RequestHead<'_>,
        keys: RequestKeys,
    ) -> RequestKeys {
        let is_sent = |name: &str| !matches!(header_values(head.fields, name), KeyValues::Absent);
        let jwt = self.auth.as_deref().and_then(AuthPlan::jwt);
        if !is_browser_preflight(head) || jwt.is_some_and(|jwt| jwt.token_headers().any(is_sent)) {
            return keys;
        }
        self.limits.keys_without(&keys, |limit| {
            is_metered_or_per_user(limit) && !credential_names(limit).any(is_sent)
        })
    }
}

fn is_metered_or_per_user(limit: &RequestLimit) -> bool {
    let plan = limit.plan();
    // A preflight has the URL of the call that it announces, so the key would pay for both.
    let has_query_key = limit.value_names().any(|name| name.starts_with("query:"));
    plan.charge.is_some()
        || plan.needs_auth()
        || has_query_key
        || credential_names(limit).next().is_some()
}

/// The headers and cookies in the key of `limit` that a browser omits from a preflight.
fn credential_names(limit: &RequestLimit) -> impl Iterator<Item = &str> {
    limit.value_names().filter(|name| {
        let is_from_proxy = name.starts_with("x-forwarded-") || name.ends_with("-ip");
        !is_from_proxy && !name.starts_with("query:") && !ANONYMOUS_HEADERS.contains(name)
    })
}
