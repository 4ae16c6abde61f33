//! Validation of `sticky`, of a rule or a route.

use crate::balance::Policy;
use crate::config::error::quote;
use crate::config::file::{Balance, SameSite, Sticky, StickyBy};
use crate::config::validate::Diagnostics;
use crate::config::validate::context::RuleContext;
use crate::proxy::http_plan::{CookiePlan, StickyPlan};
use crate::upstream::PoolPlan;

/// Keys that configure the cookie.
const OF_COOKIE: [&str; 6] = ["name", "ttl", "path", "domain", "secure", "same_site"];

/// Returns `None` if sticky sessions are off. `balance` is the setting in the same rule or route,
/// and `hosts` are the matched hosts.
pub(super) fn plan(
    written: &Sticky,
    balance: Option<Balance>,
    hosts: &[String],
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> Option<StickyPlan> {
    let at = context.field("sticky");
    if written.by == StickyBy::Cookie {
        return Some(StickyPlan::Cookie(cookie(written, hosts, &at, diagnostics)));
    }
    for key in OF_COOKIE {
        let field = format!("{at}.{key}");
        if diagnostics.positions.has(&field) {
            let message = "is used only with `by: cookie`";
            diagnostics.warn(&field, message, "write `by: cookie`, or remove it");
        }
    }
    let plan = match &written.by {
        StickyBy::Header(name) => StickyPlan::Header(name.clone()),
        StickyBy::Client | StickyBy::Cookie => StickyPlan::Client,
        StickyBy::None => return None,
    };
    let field = context.field("balance");
    let other = balance.is_some_and(|balance| !matches!(balance, Balance::ConsistentHash));
    if other && diagnostics.positions.has(&field) {
        let message = "has no effect, because `sticky` selects the backend by consistent hashing";
        diagnostics.warn(&field, message, "remove it, or write `sticky: { by: cookie }`");
    }
    Some(plan)
}

fn cookie(
    written: &Sticky,
    hosts: &[String],
    at: &str,
    diagnostics: &mut Diagnostics<'_>,
) -> CookiePlan {
    let domain = written.domain.as_ref().map(|domain| domain.0.trim_start_matches('.').to_owned());
    // RFC 6265bis, section 4.1.3: browsers drop such a cookie unless it is secure.
    let name = written.name.to_ascii_lowercase();
    let prefixes = ["__secure-", "__host-", "__http-"];
    let must_be_secure = prefixes.iter().any(|prefix| name.starts_with(prefix));
    let secure = written.secure.or(must_be_secure.then_some(true));
    if must_be_secure && secure == Some(false) {
        let message =
            format!("browsers reject the cookie {} unless it is secure", quote(&written.name));
        diagnostics.error(&format!("{at}.secure"), message, "remove it, or rename the cookie");
    }
    if written.same_site == SameSite::None && secure == Some(false) {
        let message = "browsers accept `same_site: none` only on a secure cookie";
        diagnostics.error(&format!("{at}.secure"), message, "remove it, or write `same_site: lax`");
    }
    if name.starts_with("__host-") && (written.path != "/" || domain.is_some()) {
        let message = "browsers accept a `__Host-…` cookie only with path `/` and no domain";
        diagnostics.error(
            &format!("{at}.name"),
            message,
            "remove `path` and `domain`, or rename the cookie",
        );
    }
    if let Some(domain) = &domain {
        let bare = hosts.iter().map(|host| host.trim_start_matches("*."));
        let mut bare = bare.map(|host| host.rsplit_once(':').map_or(host, |(host, _)| host));
        let outside = bare.find(|host| {
            let below = host.strip_suffix(domain.as_str());
            !below.is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
        });
        if let Some(host) = outside {
            let message = format!(
                "{} is outside this domain, so browsers would reject the cookie",
                quote(host)
            );
            diagnostics.error(
                &format!("{at}.domain"),
                message,
                "write the route's host or one of its parent domains",
            );
        }
    }
    CookiePlan {
        name: written.name.clone(),
        ttl: written.ttl.0,
        path: written.path.clone(),
        domain,
        secure,
        same_site: written.same_site.into(),
    }
}

/// Switches `pool` to consistent hashing if sticky sessions are hash-based.
pub(in crate::config::validate) fn settle(sticky: Option<&StickyPlan>, pool: &mut PoolPlan) {
    if sticky.is_some_and(StickyPlan::is_by_hash) {
        pool.policy = Policy::ConsistentHash;
    }
}
