//! Detects requests that would evade the protection of a route through another spelling.
//!
//! A request is ambiguous if its backend may interpret it as a request for another route, and that
//! route enforces something that the matched route does not.

use std::net::IpAddr;
use std::sync::Arc;

use crate::http::client::Origin;
use crate::http::message::RequestHead;
use crate::http::path::readings;
use crate::http::route::{Alternative, Routed};
use crate::proxy::auth_plan::{AuthMethod, AuthPlan};
use crate::traffic::request_limits::RequestLimit;

use super::rule::{Action, HttpRule, Route};

/// Whether a request that matched `route` could reach a resource that is protected more strictly.
/// `normal` is its path in normal form, and `forwarded` is the path before `strip_prefix` applies.
pub(super) fn is_ambiguous(
    rule: &HttpRule,
    route: &Route,
    (head, origin): (&RequestHead<'_>, &Origin<'_>),
    (normal, forwarded): (&str, &str),
) -> bool {
    if rule.routes.is_empty() && route.prefix.is_none() {
        return false;
    }
    let prefix = route.prefix.as_ref().map(|prefix| (&*prefix.strip, &*prefix.with));
    let Some(readings) = readings(forwarded, prefix) else { return true };
    let edits = &*route.request_edits.edits;
    let request = Routed { head, origin, normal, readings: &readings, edits };
    let Some(alternatives) = rule.alternatives.find(&rule.router, &request) else { return true };
    alternatives.into_iter().any(|alternative| match (alternative, &rule.fallback) {
        (Alternative::Route(index), _) => is_stricter(&rule.routes[index], route, origin.client),
        (_, Some(fallback)) => is_stricter(fallback, route, origin.client),
        // Without default backends, the routes are an allowlist.
        (Alternative::Unrouted, None) => !route.matches_delimiter,
        (Alternative::UnroutedDots, None) => false,
    })
}

/// Whether `other` enforces something on `client` that `matched` does not. A protection that is
/// added here must also be added to `rule::is_protected`.
fn is_stricter(other: &Route, matched: &Route, client: IpAddr) -> bool {
    if std::ptr::eq(other, matched) {
        return false;
    }
    let is_skipped = |limit: &Arc<RequestLimit>| {
        !limit.plan().limit.shadow
            && !matched.parts.limits.iter().any(|own| Arc::ptr_eq(own, limit))
    };
    matches!(other.action, Action::Respond { status: 400.., .. })
        || !other.access.allows(client)
        || other.options.auth.as_deref().is_some_and(|auth| !is_enforced_by(auth, matched))
        || other.authorization_plan.is_some()
            && other.authorization_plan != matched.authorization_plan
        || other.parts.limits.iter().any(is_skipped)
}

/// Whether `route` admits only requests that `auth` admits. The realm and `hide_credentials` do not
/// affect that.
fn is_enforced_by(auth: &AuthPlan, route: &Route) -> bool {
    let Some(own) = route.options.auth.as_deref() else { return false };
    let has_same_users = match (&auth.by, &own.by) {
        (AuthMethod::Basic { file, .. }, AuthMethod::Basic { file: own_file, .. }) => {
            file.path == own_file.path
        }
        (method, own_method) => method == own_method,
    };
    has_same_users && (auth.allow_preflight || !own.allow_preflight)
}
