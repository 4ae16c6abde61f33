//! Adds the settings of HTTP filters, whose validation needs the rest of the rule's plan.

mod ambiguity;
mod auth_loops;
mod auto_ban;
mod cache;
mod cdn;
mod client_cert;
mod cors;
mod hash_by;
mod header_rewrites;
mod rewrites;
mod shadowing;

use std::sync::Arc;

use super::context::RuleContext;
use super::{Diagnostics, conditions, quotas};
use crate::config::file::{self, File};
use crate::internal::proxy::RuleSpec;
use crate::internal::proxy::http::filter::sign_in::SignInUrl;
use crate::internal::proxy::http_plan::{HttpOptions, RoutePlan};
use cache::CacheContext;

/// Completes each HTTP rule. `rules` has each rule's plan with its index in the file.
pub(super) fn apply(
    file: &File,
    rules: &mut [(usize, RuleSpec)],
    diagnostics: &mut Diagnostics<'_>,
) {
    let exemptions = auto_ban::exemptions(file);
    for (i, plan) in rules {
        let (Some(rule), Some(http)) = (&file.rules[*i], &plan.http) else { continue };
        let (path, clustered) = (format!("rules[{i}]"), file.cluster.is_some());
        let context =
            RuleContext { rule, rule_path: &path, name: &plan.name, path: &path, clustered };
        let cache = CacheContext::new(file, plan, context, diagnostics);
        let shared_limits = quotas::shared_limits(context, diagnostics);
        let mut base = for_rule(&http.options, &cache, context, diagnostics);
        let rule_quotas = quotas::for_rule(context, diagnostics);
        base.auto_bans = auto_ban::plans(&rule.auto_ban, &exemptions, context, diagnostics);
        warn_if_session_ignored(&base, context, diagnostics);
        let base = Arc::new(base);
        let mut routes = Vec::with_capacity(rule.routes.len());
        // The plan also omits rejected routes, so the indexes agree.
        let route_configs = rule.routes.iter().enumerate();
        let route_configs = route_configs.filter_map(|(j, route)| Some((j, route.as_ref()?)));
        for ((j, route), route_plan) in route_configs.zip(&http.routes) {
            let name = super::http::full_name(&plan.name, &route_plan.name);
            let context =
                RuleContext { name: &name, path: &format!("{path}.routes[{j}]"), ..context };
            let mut options = for_route((route, route_plan), (&base, &cache), context, diagnostics);
            if ignored_session_cookie(&options) != ignored_session_cookie(&base) {
                warn_if_session_ignored(&options, context, diagnostics);
            }
            let rewrite = rewrites::rewrite(route, route_plan, context, diagnostics);
            let limits = (&http.rate_limits[..], &shared_limits[..]);
            let quotas = quotas::for_route((route, route_plan), limits, context, diagnostics);
            options.auto_bans.extend(auto_ban::plans(
                &route.auto_ban,
                &exemptions,
                context,
                diagnostics,
            ));
            let options = super::http::share_options(options, &base);
            routes.push((options, quotas, conditions::plan(&route.matches), rewrite));
        }
        let max_size = cache.max_size;
        let Some(http) = &mut plan.http else { continue };
        (http.options, http.quotas, http.shared_limits) = (base, rule_quotas, shared_limits);
        for (route, values) in http.routes.iter_mut().zip(routes) {
            (route.options, route.quotas, route.conditions, route.rewrite) = values;
        }
        let is_cached = http.all_options().any(|options| options.cache.is_some());
        http.cache_size = is_cached.then_some(max_size);
        hash_by::apply(http, &plan.pool, context, diagnostics);
        shadowing::check(http, context, diagnostics);
        auth_loops::check(http, context, diagnostics);
        ambiguity::check(http, &plan.pool, context, diagnostics);
    }
}

/// Builds the HTTP filter settings of a rule.
fn for_rule(
    options: &HttpOptions,
    cache: &CacheContext<'_>,
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> HttpOptions {
    let rule = context.rule;
    let cors = cors::plan(rule.cors.as_ref(), None, &rule.response_headers, context, diagnostics);
    HttpOptions {
        cors,
        cache: cache.for_rule(context, diagnostics),
        forwards_client_cert: client_cert::plan(
            &rule.request_headers,
            rule.auth.as_deref(),
            context,
            diagnostics,
        ),
        session_cookie: session_cookie(rule.sticky.as_ref()),
        sign_in: sign_in(rule.auth.as_deref()),
        rewrites_responses: rewrites::responses_for_rule(context, diagnostics),
        required_headers: cdn::required_headers(context, diagnostics),
        client_ip_header: cdn::client_ip_header(context, diagnostics),
        header_rewrites: header_rewrites::plan(&rule.response_headers, None, context, diagnostics),
        ..options.clone()
    }
}

/// Builds the HTTP filter settings of a route, which inherits the rule's settings in `base`.
fn for_route(
    (route, plan): (&file::Route, &RoutePlan),
    (base, cache): (&HttpOptions, &CacheContext<'_>),
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> HttpOptions {
    let (config, edits) = (route.cors.as_ref(), &route.response_headers);
    let cors = cors::plan(config, base.cors.as_ref(), edits, context, diagnostics);
    HttpOptions {
        cors,
        cache: cache.for_route(route, plan, context, diagnostics),
        auto_bans: base.auto_bans.clone(),
        forwards_client_cert: client_cert::plan(
            &route.request_headers,
            route.auth.as_deref(),
            context,
            diagnostics,
        ),
        session_cookie: session_cookie(route.sticky.as_ref().or(context.rule.sticky.as_ref())),
        sign_in: sign_in(route.auth.as_deref().or(context.rule.auth.as_deref())),
        rewrites_responses: rewrites::responses_for_route(route, plan, context, diagnostics),
        required_headers: Arc::clone(&base.required_headers),
        client_ip_header: base.client_ip_header.clone(),
        header_rewrites: header_rewrites::plan(
            edits,
            base.header_rewrites.as_ref(),
            context,
            diagnostics,
        ),
        ..HttpOptions::clone(&plan.options)
    }
}

fn session_cookie(sticky: Option<&file::Sticky>) -> Option<Arc<str>> {
    let file::StickyBy::SessionCookie(name) = &sticky?.by else { return None };
    Some(name.as_str().into())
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

    use crate::config;

    #[test]
    fn ignored_session_cookie_causes_one_warning() {
        for (rule, route, expected) in [("S*", "SID", 1), ("a", "S*", 1), ("a", "b", 0)] {
            let text = format!(
                "rules: [{{ listen: '127.0.0.1:1', protocol: http, backends: ['b:1'], \
                 sticky: 'cookie:SID', cache: {{ ignore_cookies: ['{rule}'] }}, \
                 routes: [{{ match: {{ path: /a }}, backends: ['b:2'], \
                 cache: {{ ignore_cookies: ['{route}'] }} }}] }}]"
            );
            let warnings = config::parse(&text, "lb.yaml", Path::new("")).unwrap().warnings;
            let matching = warnings.iter().filter(|warning| warning.message.contains("`SID`"));
            assert_eq!(matching.count(), expected, "{rule} {route}");
        }
    }
}
