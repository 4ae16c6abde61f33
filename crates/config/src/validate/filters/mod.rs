//! Builds the settings of the HTTP filters of a rule and of its routes.

mod ambiguity;
mod auth_loops;
mod auto_ban;
mod barriers;
mod blanket_exceptions;
mod block;
mod blocked_backends;
mod cache;
mod cache_privacy;
mod cdn;
mod client_cert;
mod cors;
mod fair_queue;
mod hash_by;
mod header_rewrites;
mod inherited_access;
mod lost_barriers;
mod outranked_limits;
mod rewrites;
mod shadowing;
mod site_overlaps;

pub(super) use self::cache::warn_if_cache_mixes;
use std::sync::Arc;

use tidegate_http::balancing::hash_by::HashBy;
use tidegate_limits::NetworkSet;
use tidegate_proxy::plan::http_plan::{
    HeaderEdits, HttpOptions, HttpPlan, RouteAction, RouteMatch,
};
use tidegate_proxy::plan::sign_in::SignInUrl;
use tidegate_proxy::upstream::PoolPlan;

pub(super) use self::auto_ban::exemptions as ban_exemptions;
pub(super) use self::barriers::is_barrier;
use self::cache::{CacheContext, Restrictions};
use self::cache_privacy::ResponseChanges;
pub(super) use self::rewrites::rewrite;
use super::Diagnostics;
use super::context::{FileContext, RuleContext};
use super::route_context::{RouteContext, RouteRecord};
use crate::file;

/// Builds the filter settings within one rule.
pub(super) struct FilterPlanner {
    cache: CacheContext,
    ban_exemptions: NetworkSet,
    /// The rule's `hash_by`, whether or not its default backends use it.
    pub(super) hash_by: Option<Arc<HashBy>>,
}

/// The parts of a route's plan on which its filters depend.
pub(super) struct FilterInputs<'a> {
    pub(super) matches: &'a RouteMatch,
    pub(super) action: &'a RouteAction,
    /// The route's edits together with the inherited edits.
    pub(super) response_headers: &'a HeaderEdits,
    pub(super) strips_prefix: bool,
}

impl FilterPlanner {
    pub(super) fn new(
        file: &FileContext<'_>,
        context: RuleContext<'_>,
        diagnostics: &mut Diagnostics<'_>,
    ) -> Self {
        FilterPlanner {
            cache: CacheContext::new(file.file, context, diagnostics),
            ban_exemptions: file.ban_exemptions.clone(),
            hash_by: hash_by::rule_key(context, diagnostics),
        }
    }

    /// Adds the rule's filter settings to its `options`. `pools` has its default backends.
    pub(super) fn for_rule(
        &self,
        options: HttpOptions,
        pools: &[&PoolPlan],
        response_headers: &HeaderEdits,
        context: RuleContext<'_>,
        diagnostics: &mut Diagnostics<'_>,
    ) -> HttpOptions {
        let rule = context.rule;
        let header_rewrites =
            header_rewrites::plan(&rule.response_headers, None, context, diagnostics);
        let restrictions = Restrictions {
            response_changes: ResponseChanges {
                edits: response_headers,
                by_status: &options.headers_by_status,
                rewrites: header_rewrites.as_deref(),
            },
            has_authorization: rule.authorization.is_some(),
            is_sticky: options.sticky.is_some(),
            sends_proxy_header: pools.iter().any(|pool| pool.send_proxy.is_some()),
        };
        let options = HttpOptions {
            cors: cors::plan(
                rule.cors.as_ref(),
                None,
                &rule.response_headers,
                context,
                diagnostics,
            ),
            cache: self.cache.for_rule(pools[0], &restrictions, context, diagnostics),
            forwards_client_cert: client_cert::plan(
                &rule.request_headers,
                rule.auth.as_deref(),
                context,
                diagnostics,
            ),
            session_cookie: session_cookie(rule.sticky.as_ref()),
            has_sticky_drain_timeout: has_sticky_drain_timeout(rule.sticky.as_ref()),
            sign_in: sign_in(rule.auth.as_deref()),
            rewrites_responses: rewrites::responses_for_rule(context, diagnostics),
            required_headers: cdn::required_headers(context, diagnostics),
            client_ip_header: cdn::client_ip_header(context, diagnostics),
            header_rewrites,
            auto_bans: auto_ban::plans(&rule.auto_ban, &self.ban_exemptions, context, diagnostics),
            fair_by: fair_queue::key(&rule.fair_by),
            queue_priority: fair_queue::priority(rule.queue_priority, options.queue_priority),
            hash_by: match hash_by::rule_conflict(&options, pools, context, diagnostics) {
                Some(_) => None,
                None => self.hash_by.clone(),
            },
            ..options
        };
        warn_if_session_ignored(&options, context, diagnostics);
        hash_by::warn_if_ignored(&options, context, diagnostics);
        options
    }

    /// Adds a route's filter settings to its `options`, which start with the inherited values.
    pub(super) fn for_route(
        &self,
        options: HttpOptions,
        inputs: &FilterInputs<'_>,
        route: RouteContext<'_>,
        diagnostics: &mut Diagnostics<'_>,
    ) -> HttpOptions {
        let RouteContext { config, position: context, inherited, .. } = route;
        let base = &inherited.http.options;
        let groups = inputs.action.groups();
        let edits = &config.response_headers;
        let header_rewrites =
            header_rewrites::plan(edits, base.header_rewrites.as_ref(), context, diagnostics);
        let restrictions = Restrictions {
            response_changes: ResponseChanges {
                edits: inputs.response_headers,
                by_status: &options.headers_by_status,
                rewrites: header_rewrites.as_deref(),
            },
            has_authorization: config.authorization.is_some()
                || inherited.parent.is_some_and(|parent| parent.config.authorization.is_some())
                || context.rule.authorization.is_some(),
            is_sticky: options.sticky.is_some(),
            sends_proxy_header: groups.iter().any(|group| group.pool.send_proxy.is_some()),
        };
        let mut auto_bans = base.auto_bans.clone();
        auto_bans.extend(auto_ban::plans(
            &config.auto_ban,
            &self.ban_exemptions,
            context,
            diagnostics,
        ));
        let options = HttpOptions {
            cors: cors::plan(config.cors.as_ref(), base.cors.as_ref(), edits, context, diagnostics),
            cache: self.cache.for_route(groups, &restrictions, route, diagnostics),
            forwards_client_cert: client_cert::plan(
                &config.request_headers,
                config.auth.as_deref(),
                context,
                diagnostics,
            ),
            session_cookie: session_cookie(route.sticky()),
            has_sticky_drain_timeout: has_sticky_drain_timeout(route.sticky()),
            sign_in: sign_in(route.auth()),
            rewrites_responses: rewrites::responses_for_route(
                inputs.action,
                inputs.strips_prefix,
                route,
                diagnostics,
            ),
            header_rewrites,
            auto_bans,
            fair_by: fair_queue::key(&config.fair_by).or_else(|| base.fair_by.clone()),
            queue_priority: fair_queue::priority(config.queue_priority, base.queue_priority),
            hash_by: hash_by::for_route(&options, inputs.matches, groups, route, diagnostics),
            ..options
        };
        // An inherited problem already has a warning.
        if ignored_session_cookie(&options) != ignored_session_cookie(base) {
            warn_if_session_ignored(&options, context, diagnostics);
        }
        if hash_by::ignored_input(&options) != hash_by::ignored_input(base) {
            hash_by::warn_if_ignored(&options, context, diagnostics);
        }
        options
    }

    /// The size of the rule's cache, or `None` if neither the rule nor a route uses it.
    pub(super) fn cache_size(&self, http: &HttpPlan) -> Option<u64> {
        let is_used = http.all_options().any(|options| options.cache.is_some());
        is_used.then_some(self.cache.max_size)
    }

    /// Runs the checks that need all routes of the rule. `pools` has its default backends.
    pub(super) fn check(
        &self,
        http: &mut HttpPlan,
        pools: &[&PoolPlan],
        routes: &[RouteRecord<'_>],
        context: RuleContext<'_>,
        diagnostics: &mut Diagnostics<'_>,
    ) {
        if self.hash_by.is_some() {
            hash_by::check_rule_key(&http.options, pools, routes, context, diagnostics);
        }
        fair_queue::check(&http.options, pools, routes, context, diagnostics);
        http.blocks = block::plans(routes, context, diagnostics);
        (http.closed_overlaps, http.outranked_limits) =
            shadowing::check(http, routes, context, diagnostics);
        blocked_backends::check(http, routes, diagnostics);
        auth_loops::check(http, routes, context, diagnostics);
        ambiguity::check(http, pools, routes, context, diagnostics);
    }
}

fn session_cookie(sticky: Option<&file::Sticky>) -> Option<Arc<str>> {
    let file::StickyBy::SessionCookie(name) = &sticky?.by else { return None };
    Some(name.as_str().into())
}

fn has_sticky_drain_timeout(sticky: Option<&file::Sticky>) -> bool {
    sticky.is_some_and(|sticky| {
        let has_cookie =
            matches!(sticky.by, file::StickyBy::Cookie | file::StickyBy::SessionCookie(_));
        has_cookie && sticky.ttl.is_none()
    })
}

fn warn_if_session_ignored(
    options: &HttpOptions,
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) {
    if let Some(name) = ignored_session_cookie(options) {
        let message = format!("the cache removes the session cookie `{name}` from GET requests");
        let hint = "remove it from `cache.ignore_cookies`, or write `sticky: none` here";
        diagnostics.warn(&context.field("sticky"), message, hint);
    }
}

/// The name of the session cookie, if `cache.ignore_cookies` covers it.
fn ignored_session_cookie(options: &HttpOptions) -> Option<&str> {
    let ignored = options.cache.as_ref()?.ignored_cookies.as_ref()?;
    options.session_cookie.as_deref().filter(|name| ignored.contains(name.as_bytes()))
}

fn sign_in(auth: Option<&file::Auth>) -> Option<Arc<SignInUrl>> {
    Some(Arc::new(auth?.sign_in.as_ref()?.0.clone()))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    #[test]
    fn ignored_session_cookie_causes_one_warning() {
        for (rule, route, expected) in [("S*", "SID", 1), ("a", "S*", 1), ("a", "b", 0)] {
            let text = format!(
                "rules: [{{ listen: '127.0.0.1:1', protocol: http, backends: ['b:1'], \
                 sticky: 'cookie:SID', cache: {{ ignore_cookies: ['{rule}'] }}, \
                 routes: [{{ match: {{ path: /a }}, backends: ['b:2'], \
                 cache: {{ ignore_cookies: ['{route}'] }} }}] }}]"
            );
            let warnings = crate::parse(&text, "lb.yaml", Path::new("")).unwrap().warnings;
            let matching = warnings.iter().filter(|warning| warning.message.contains("`SID`"));
            assert_eq!(matching.count(), expected, "{rule} {route}");
        }
    }
}
