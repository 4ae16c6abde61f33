//! Validation of `sticky:` on a rule or route.

use std::time::Duration;

use tidegate_base::balance::Policy;
use tidegate_proxy::plan::http_plan::{CookiePlan, StickyPlan};
use tidegate_proxy::upstream::PoolPlan;

use crate::error::quote;
use crate::file::{Balance, PlaintextMode, SameSite, Sticky, StickyBy};
use crate::validate::Diagnostics;
use crate::validate::context::RuleContext;

/// Keys that configure the cookie.
const COOKIE_KEYS: [&str; 6] = ["name", "ttl", "path", "domain", "secure", "same_site"];

/// Builds the sticky session plan, or returns `None` if sticky sessions are off. `balance` is
/// the setting in the same rule or route, and `hosts` are the hosts that the route matches.
pub(super) fn plan(
    config: &Sticky,
    balance: Option<Balance>,
    hosts: &[String],
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> Option<StickyPlan> {
    let field_path = context.field("sticky");
    let field = context.field("balance");
    let is_other_policy =
        balance.is_some_and(|balance| !matches!(balance, Balance::ConsistentHash));
    if uses_hashing(config) && is_other_policy && diagnostics.positions.has(&field) {
        let message = "has no effect, because `sticky` selects the backend by consistent hashing";
        diagnostics.warn(&field, message, "remove it, or write `sticky: { by: cookie }`");
    }
    let plan = match &config.by {
        StickyBy::Cookie | StickyBy::SessionCookie(_) => {
            let cookie = cookie_plan(config, hosts, &field_path, diagnostics);
            check_both_schemes(&cookie, context, diagnostics);
            return Some(StickyPlan::Cookie(cookie));
        }
        StickyBy::Header(name) => Some(StickyPlan::Header(name.clone())),
        StickyBy::Client => Some(StickyPlan::Client),
        StickyBy::None => None,
    };
    for key in COOKIE_KEYS {
        let field = format!("{field_path}.{key}");
        if diagnostics.positions.has(&field) {
            let message = "is used only with `by: cookie`";
            diagnostics.warn(&field, message, "write `by: cookie`, or remove it");
        }
    }
    plan
}

/// Whether consistent hashing replaces `balance`.
pub(in crate::validate) fn uses_hashing(config: &Sticky) -> bool {
    !matches!(config.by, StickyBy::Cookie | StickyBy::None)
}

/// Builds the sticky cookie's settings, and reports combinations that browsers would reject.
/// `hosts` are the hosts that the route matches.
fn cookie_plan(
    config: &Sticky,
    hosts: &[String],
    field_path: &str,
    diagnostics: &mut Diagnostics<'_>,
) -> CookiePlan {
    let domain = config.domain.as_ref().map(|domain| domain.0.trim_start_matches('.').to_owned());
    // RFC 6265bis, section 4.1.3: browsers drop such a cookie unless it is secure.
    let name = config.name.to_ascii_lowercase();
    let prefixes = ["__secure-", "__host-", "__http-"];
    let must_be_secure = prefixes.iter().any(|prefix| name.starts_with(prefix));
    let secure = config.secure.or(must_be_secure.then_some(true));
    if must_be_secure && secure == Some(false) {
        let message =
            format!("browsers reject the cookie {} unless it is secure", quote(&config.name));
        diagnostics.error(
            &format!("{field_path}.secure"),
            message,
            "remove it, or rename the cookie",
        );
    }
    if config.same_site == SameSite::None && secure == Some(false) {
        let message = "browsers accept `same_site: none` only on a secure cookie";
        diagnostics.error(
            &format!("{field_path}.secure"),
            message,
            "remove it, or write `same_site: lax`",
        );
    }
    if name.starts_with("__host-") && (config.path != "/" || domain.is_some()) {
        let message = "browsers accept a `__Host-…` cookie only with path `/` and no domain";
        diagnostics.error(
            &format!("{field_path}.name"),
            message,
            "remove `path` and `domain`, or rename the cookie",
        );
    }
    if let Some(domain) = &domain {
        let host_names = hosts.iter().map(|host| host.trim_start_matches("*."));
        let mut host_names =
            host_names.map(|host| host.rsplit_once(':').map_or(host, |(host, _)| host));
        let outside = host_names.find(|host| {
            let subdomain = host.strip_suffix(domain.as_str());
            !subdomain.is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
        });
        if let Some(host) = outside {
            let message = format!(
                "{} is outside this domain, so browsers would reject the cookie",
                quote(host)
            );
            diagnostics.error(
                &format!("{field_path}.domain"),
                message,
                "write the route's host or one of its parent domains",
            );
        }
    }
    CookiePlan {
        name: config.name.clone(),
        ttl: config.ttl.as_ref().map_or(Duration::ZERO, |ttl| ttl.0),
        path: config.path.clone(),
        domain,
        secure,
        same_site: config.same_site.into(),
    }
}

/// Warns if the rule also serves plain HTTP, and the scheme decides whether `cookie` is secure.
/// Browsers neither send nor replace a secure cookie over HTTP (RFC 6265bis, section 5.7).
fn check_both_schemes(
    cookie: &CookiePlan,
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) {
    let plaintext = context.rule.tls.as_ref().and_then(|tls| tls.plaintext.as_ref());
    let serves_http = plaintext.is_some_and(|config| matches!(config.action, PlaintextMode::Serve));
    let field = context.field("sticky");
    if serves_http && cookie.secure.is_none() && diagnostics.positions.has(&field) {
        let message = "a client that gets this cookie over HTTPS is no longer sticky over HTTP, \
                       because the cookie is `Secure`";
        let hint = "write `secure: false` in `sticky`, or `secure: true` if only HTTPS needs it";
        diagnostics.warn(&field, message, hint);
    }
}

/// Switches `pool` to consistent hashing if sticky sessions are hash-based.
pub(in crate::validate) fn apply_sticky_policy(sticky: Option<&Sticky>, pool: &mut PoolPlan) {
    if sticky.is_some_and(uses_hashing) {
        pool.policy = Policy::ConsistentHash;
        // A tight load bound would move sessions.
        pool.hash_factor = None;
    }
}
