//! Builds the [`HttpOptions`] of a rule and of its routes.

use std::sync::Arc;

use tidegate_http::forward::ForwardedHeaders;
use tidegate_proxy::plan::http_plan::{HeaderEdits, HttpOptions};
use tidegate_proxy::upstream::PoolPlan;

use super::{auth, compression, http3, jwt, pages, retries, status_headers, sticky};
use crate::file::{self, BackendReuse, PathForm};
use crate::validate::Diagnostics;
use crate::validate::context::{FileContext, RuleContext};
use crate::validate::filters::{FilterInputs, FilterPlanner};
use crate::validate::route_context::RouteContext;

/// Builds the options within one rule. It holds the values that are the same for all routes.
pub(super) struct OptionsPlanner {
    user_sources: jwt::UserSources,
    hides_oidc_cookies: bool,
    pub(super) filters: FilterPlanner,
}

impl OptionsPlanner {
    pub(super) fn new(
        file: &FileContext<'_>,
        context: RuleContext<'_>,
        diagnostics: &mut Diagnostics<'_>,
    ) -> Self {
        OptionsPlanner {
            user_sources: jwt::UserSources::of(context.rule),
            hides_oidc_cookies: file.has_oidc,
            filters: FilterPlanner::new(file, context, diagnostics),
        }
    }

    /// Builds the options of the rule. `pools` has its default backends.
    pub(super) fn for_rule(
        &self,
        pools: &[&PoolPlan],
        response_headers: &HeaderEdits,
        context: RuleContext<'_>,
        diagnostics: &mut Diagnostics<'_>,
    ) -> HttpOptions {
        let rule = context.rule;
        jwt::check_required_claims(
            &rule.require_claims,
            rule.auth.as_deref(),
            context,
            diagnostics,
        );
        let mut options = merge_options(&rule.http, &HttpOptions::default());
        options.path_matching = rule.http.path_matching();
        options.hides_oidc_cookies = self.hides_oidc_cookies;
        options.geoip = diagnostics.geoip.clone();
        options.error_pages = pages::plan(&rule.error_pages, &Arc::default(), context, diagnostics);
        if let Some(section) = &rule.sticky {
            options.sticky = sticky::plan(section, Some(rule.balance), &[], context, diagnostics);
        }
        options.auth =
            auth::plan(rule.auth.as_deref(), None, self.user_sources, context, diagnostics);
        options.http3 = http3::plan(context, diagnostics);
        options.headers_by_status = status_headers::plan(
            &rule.response_headers,
            &[],
            response_headers,
            context,
            diagnostics,
        );
        options.resends_after_reset = rule.retries.is_none();
        options.retries = retries::plan(rule.retries.as_ref(), &options, context, diagnostics);
        options.compression =
            compression::plan(rule.compression.as_ref(), &options, context, diagnostics);
        self.filters.for_rule(options, pools, response_headers, context, diagnostics)
    }

    /// Builds the options of a route on top of the inherited options.
    pub(super) fn for_route(
        &self,
        inputs: &FilterInputs<'_>,
        route: RouteContext<'_>,
        diagnostics: &mut Diagnostics<'_>,
    ) -> Arc<HttpOptions> {
        let RouteContext { config, position: context, inherited, .. } = route;
        let base = &inherited.http.options;
        let mut options = merge_options(&config.http, base);
        if let Some(section) = &config.sticky {
            options.sticky =
                sticky::plan(section, config.balance, &inputs.matches.hosts, context, diagnostics);
        }
        let mut auth = auth::plan(
            config.auth.as_deref(),
            base.auth.as_ref(),
            self.user_sources,
            context,
            diagnostics,
        );
        // Inherited authentication already requires the parent's claims.
        if config.auth.is_some()
            && let Some(parent) = inherited.parent
        {
            auth = auth.map(|auth| jwt::require_claims(auth, &parent.config.require_claims));
        }
        options.auth = auth.map(|auth| jwt::require_claims(auth, &config.require_claims));
        jwt::check_required_claims(&config.require_claims, route.auth(), context, diagnostics);
        check_inherited_exemption(route, diagnostics);
        check_dropped_claims(route, diagnostics);
        auth::check_headers(&config.request_headers, options.auth.as_ref(), context, diagnostics);
        options.error_pages =
            pages::plan(&config.error_pages, &base.error_pages, context, diagnostics);
        options.headers_by_status = status_headers::plan(
            &config.response_headers,
            &base.headers_by_status,
            inputs.response_headers,
            context,
            diagnostics,
        );
        options.resends_after_reset &= config.retries.is_none();
        options.retries = retries::plan(config.retries.as_ref(), &options, context, diagnostics);
        options.compression =
            compression::plan(config.compression.as_ref(), &options, context, diagnostics);
        share_options(self.filters.for_route(options, inputs, route, diagnostics), base)
    }
}

/// Warns if a route requires claims, but inherits an `auth.exempt` that admits clients without any.
fn check_inherited_exemption(route: RouteContext<'_>, diagnostics: &mut Diagnostics<'_>) {
    if route.config.auth.is_none()
        && !route.config.require_claims.is_empty()
        && route.auth().is_some_and(|auth| !auth.exempt.is_empty())
    {
        let message = "does not apply to the clients in the inherited `auth.exempt`";
        let hint = "give this route its own `auth`, with `exempt` only if they need no token here";
        diagnostics.warn(&route.position.field("require_claims"), message, hint);
    }
}

/// Warns if a route replaces authentication that requires claims with a method that has none.
/// `auth: { enabled: false }` is not reported, because it opens the route explicitly.
fn check_dropped_claims(route: RouteContext<'_>, diagnostics: &mut Diagnostics<'_>) {
    let inherited = route.inherited.http.options.auth.as_ref().and_then(|auth| auth.jwt());
    if inherited.is_some_and(|plan| !plan.required_claims.is_empty())
        && route.config.auth.as_ref().is_some_and(|auth| auth.enabled && !auth.has_claims())
    {
        let message = "has no claims, so the inherited `require_claims` does not apply here";
        let hint = "use `jwt` or `api_keys`, or move `require_claims` to the routes that need it";
        diagnostics.warn(&route.position.field("auth"), message, hint);
    }
}

/// Returns the `rule`'s options if a route's `options` only repeat them, because a rule can have
/// thousands of routes.
fn share_options(options: HttpOptions, rule: &Arc<HttpOptions>) -> Arc<HttpOptions> {
    // Equal pages or certificates can come from different files.
    let has_same_files = Arc::ptr_eq(&options.error_pages, &rule.error_pages)
        && options.auth.as_ref().map(Arc::as_ptr) == rule.auth.as_ref().map(Arc::as_ptr);
    if has_same_files && options == **rule { Arc::clone(rule) } else { Arc::new(options) }
}

/// Applies the settings in `http` on top of `base`.
fn merge_options(http: &file::Http, base: &HttpOptions) -> HttpOptions {
    let mut options = base.clone();
    if let Some(form) = http.path {
        options.normalize_path = form == PathForm::Normalize;
    }
    if let Some(rejects) = http.reject_ambiguous {
        options.rejects_ambiguous = rejects;
    }
    if let Some(reuse) = http.backend_reuse {
        options.reuse_backends = reuse == BackendReuse::Idle;
    }
    if let Some(size) = &http.max_body {
        // A size of 0 removes the limit.
        options.max_body = if size.0.0 == 0 { None } else { Some(size.0.0) };
    }
    if let Some(size) = &http.max_header {
        options.max_header = size.0.0 as usize;
    }
    if let Some(size) = &http.request_buffer {
        options.request_buffer = size.0.0 as usize;
    }
    if let Some(size) = &http.response_buffer {
        options.response_buffer = size.0.0 as usize;
    }
    if let Some(time) = &http.header_timeout {
        options.header_timeout = time.0;
    }
    if let Some(time) = &http.request_timeout {
        options.request_timeout = time.0;
    }
    if let Some(time) = &http.first_byte_timeout {
        options.first_byte_timeout = time.0;
    }
    if let Some(time) = &http.idle_timeout {
        options.idle_timeout = Some(time.0);
    }
    if let Some(time) = &http.keep_alive {
        options.keep_alive = time.0;
    }
    if let Some(count) = http.max_streams {
        options.max_streams = count;
    }
    if let Some(methods) = &http.allow_methods {
        options.allow_methods = methods.iter().flatten().cloned().collect();
    }
    if let Some(names) = &http.forwarded_headers {
        options.disclosure = ForwardedHeaders::NONE;
        for name in names.iter().flatten() {
            // The schema check has rejected unknown names.
            _ = options.disclosure.enable(name);
        }
    }
    options
}
