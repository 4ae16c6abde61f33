//! Validation of a route's match and action.

use std::collections::HashSet;
use std::iter;
use std::sync::Arc;

use super::{RuleDefaults, auth, compression, headers, jwt, pages, retries, sticky};
use crate::base::{LimitId, RuleName};
use crate::config::file::{self, Items};
use crate::config::validate::backends;
use crate::config::validate::context::RuleContext;
use crate::config::validate::{Diagnostics, authorization, limits, listeners, pool, upstreams};
use crate::http::path::replace_prefix;
use crate::internal::proxy::http_plan::{
    Group, HttpOptions, PathMatch, RouteAction, RouteMatch, RoutePlan,
};
use crate::internal::upstream::PoolPlan;
use crate::traffic::{AccessPlan, BandwidthPlan, Rates};

/// Builds the plan of one route. Settings that the route omits come from its rule, in `base`.
pub(super) fn plan(
    route: &file::Route,
    name: String,
    base: &RuleDefaults<'_>,
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> RoutePlan {
    let bandwidth = limits::bandwidth(route.bandwidth_limit.as_ref(), context, diagnostics);
    let action = route_action(route, base, bandwidth, context, diagnostics);
    let matches = route_match(&route.matches, &context.field("match"), diagnostics);
    let sticky = match &route.sticky {
        Some(config) => sticky::plan(config, route.balance, &matches.hosts, context, diagnostics),
        None => base.rule.options.sticky.clone(),
    };
    let (mut strip_prefix, mut rewrite_prefix) = prefixes(route, context, diagnostics);
    let has_path_conflict = !route.matches.path.is_empty() && !route.matches.path_prefix.is_empty();
    if let Some(prefix) = strip_prefix.as_ref().filter(|_| !has_path_conflict)
        && !can_start_with(&matches.paths, prefix)
    {
        let message = "none of the route's paths start with this prefix";
        diagnostics.error(
            &context.field("strip_prefix"),
            message,
            "write a prefix of the paths in `match`",
        );
    }
    if strip_prefix.is_none() && rewrite_prefix.is_none() && route.rewrite.is_none() {
        strip_prefix.clone_from(&base.rule.strip_prefix);
        rewrite_prefix.clone_from(&base.rule.rewrite_prefix);
    }
    let authorization = route.authorization.as_ref().map(|config| {
        authorization::require_identity(context, "authorization", diagnostics);
        authorization::check_default(config, context, diagnostics);
        let groups = action.groups().iter();
        let backends: Vec<_> = groups.flat_map(|group| group.pool.backends.clone()).collect();
        authorization::plan(config, &backends, &[], &context.field("authorization"), diagnostics)
    });
    let auth = auth::plan(
        route.auth.as_deref(),
        base.rule.options.auth.as_ref(),
        base.user_sources,
        context,
        diagnostics,
    )
    .map(|auth| jwt::require_claims(auth, &route.require_claims));
    let auth_section = route.auth.as_deref().or(context.rule.auth.as_deref());
    jwt::check_required_claims(&route.require_claims, auth_section, context, diagnostics);
    auth::check_headers(&route.request_headers, auth.as_ref(), context, diagnostics);
    let request_headers =
        headers::plan(&route.request_headers, "request_headers", context, diagnostics);
    let response_headers =
        headers::plan(&route.response_headers, "response_headers", context, diagnostics);
    let mut options = HttpOptions {
        error_pages: pages::plan(
            &route.error_pages,
            &base.rule.options.error_pages,
            context,
            diagnostics,
        ),
        sticky,
        auth,
        ..super::merge_options(&route.http, &base.rule.options)
    };
    options.retries = retries::plan(route.retries.as_ref(), &options, context, diagnostics);
    options.compression =
        compression::plan(route.compression.as_ref(), &options, context, diagnostics);
    RoutePlan {
        name,
        matches,
        action,
        strip_prefix,
        rewrite_prefix,
        request_headers: headers::merge(&base.rule.request_headers, &request_headers),
        response_headers: headers::merge(&base.rule.response_headers, &response_headers),
        rate_limits: limits::rate_limits(&route.rate_limit, context, diagnostics),
        caps: limits::connection_limits(&route.connection_limit, context, diagnostics),
        queue: limits::queue(&route.connection_limit, context, diagnostics),
        bandwidth,
        access: AccessPlan {
            allow: file::values(&route.access.allow),
            deny: file::values(&route.access.deny),
        },
        authorization,
        options: super::share_options(options, &base.rule.options),
        // `filters::apply` sets these.
        conditions: Vec::new(),
        rewrite: None,
        quotas: Default::default(),
    }
}

/// Whether a request that matches `paths` can have a path that starts with `prefix`.
fn can_start_with(paths: &[PathMatch], prefix: &str) -> bool {
    let can_match = |path: &PathMatch| match path {
        PathMatch::Regex(_) => true,
        PathMatch::Exact(path) => replace_prefix(path, prefix, "").is_some(),
        PathMatch::Prefix(path) => {
            replace_prefix(path, prefix, "").is_some() || replace_prefix(prefix, path, "").is_some()
        }
    };
    paths.is_empty() || paths.iter().any(can_match)
}

/// Maximum number of host and path combinations per route. The router stores each combination.
const MAX_MATCHES: usize = 10_000;

/// Builds a route's match conditions. Reports conflicting path keys, and too many combinations
/// of host and path.
pub(in crate::config::validate) fn route_match(
    config: &file::Match,
    field: &str,
    diagnostics: &mut Diagnostics<'_>,
) -> RouteMatch {
    let to_matches = |paths: &Items<String>, kind: fn(String) -> PathMatch| -> Vec<_> {
        paths.iter().flatten().cloned().map(kind).collect()
    };
    let paths = [
        ("path", to_matches(&config.path, PathMatch::Exact)),
        ("path_prefix", to_matches(&config.path_prefix, PathMatch::Prefix)),
        ("path_regex", to_matches(&config.path_regex, PathMatch::Regex)),
    ];
    let mut found = paths.into_iter().filter(|(_, paths)| !paths.is_empty());
    let first = found.next();
    if let (Some((first, _)), Some((other, _))) = (&first, found.next()) {
        let message = format!("cannot be combined with `{first}`");
        let hint = "keep one of `path`, `path_prefix` and `path_regex`, or write two routes";
        diagnostics.error(&format!("{field}.{other}"), message, hint);
    }
    let mut methods: Vec<String> = config.method.iter().flatten().cloned().collect();
    methods.sort();
    methods.dedup();
    if methods.iter().any(|method| method == "CONNECT") {
        let message = "CONNECT never matches, because such requests are rejected before routing";
        diagnostics.warn(&format!("{field}.method"), message, "remove it");
    }
    let mut hosts: Vec<_> = config.host.iter().flatten().map(|host| host.0.clone()).collect();
    let mut paths = first.map_or(Vec::new(), |(_, paths)| paths);
    if hosts.len().saturating_mul(paths.len()) > MAX_MATCHES {
        let message = format!("{} hosts with {} paths each are too many", hosts.len(), paths.len());
        let hint = format!("keep at most {MAX_MATCHES} combinations, or write several routes");
        diagnostics.error(field, message, &hint);
        hosts.truncate(1);
        paths.truncate(1);
    }
    let headers = config.headers.iter();
    let headers =
        headers.filter_map(|(name, values)| Some((name.to_ascii_lowercase(), values.exact()?)));
    RouteMatch { hosts, paths, methods, headers: headers.collect() }
}

/// Builds a route's action: forward, redirect or respond. Reports an error unless exactly one
/// action key is set.
fn route_action(
    route: &file::Route,
    base: &RuleDefaults<'_>,
    bandwidth: BandwidthPlan,
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> RouteAction {
    const ACTION_KEYS: &[&str] = &["backends", "upstream", "groups", "redirect", "respond"];
    let present: Vec<_> =
        ACTION_KEYS.iter().filter(|key| diagnostics.positions.has(&context.field(key))).collect();
    match &*present {
        [] => {
            let hint = "add `backends:`, `upstream:`, `groups:`, `redirect:` or `respond:`";
            diagnostics.error(context.path, "has no action", hint);
        }
        // `upstreams::resolve` reports that pair.
        [_] | &[&"backends", &"upstream"] => {}
        [first, .., other] => {
            let message = format!("cannot be combined with `{first}`");
            let hint = "keep one of `backends`, `upstream`, `groups`, `redirect` and `respond`";
            diagnostics.error(&context.field(other), message, hint);
        }
    }
    if let Some(redirect) = &route.redirect {
        warn_unused_backend_keys(context, diagnostics);
        if matches!(redirect.status, 304..=306) {
            let message = format!("{} is not a redirect status", redirect.status);
            diagnostics.error(&context.field("redirect.status"), message, REDIRECT_STATUS_HINT);
        }
        let to = redirect.to.clone().unwrap_or_default();
        return RouteAction::Redirect { to, status: redirect.status };
    }
    if let Some(respond) = &route.respond {
        warn_unused_backend_keys(context, diagnostics);
        if matches!(respond.status, 204 | 205 | 304) && respond.body.is_some() {
            let message = format!("a {} response cannot have a body", respond.status);
            diagnostics.error(&context.field("respond.body"), message, "remove it");
        }
        return RouteAction::Respond {
            status: respond.status,
            body: respond.body.clone().unwrap_or_default(),
            content_type: respond.content_type.clone(),
        };
    }
    RouteAction::Forward(backend_groups(route, base, bandwidth, context, diagnostics))
}

const REDIRECT_STATUS_HINT: &str = "write 301, 302, 303, 307 or 308";

/// Warns about backend settings on a route that does not forward requests.
fn warn_unused_backend_keys(context: RuleContext<'_>, diagnostics: &mut Diagnostics<'_>) {
    let forwarding_keys = [
        "strip_prefix",
        "rewrite_prefix",
        "rewrite",
        "rewrite_responses",
        "request_headers",
        "bandwidth_limit",
        "mirror",
    ];
    for key in forwarding_keys.iter().chain(file::INHERITED) {
        let field = context.field(key);
        if diagnostics.positions.has(&field) {
            let message = "has no effect, because this route has no backends";
            diagnostics.warn(&field, message, "remove it");
        }
    }
}

/// Builds the weighted backend pools of a route: one for `backends` or `upstream`, or one per item
/// of `groups`. Each inline pool starts from the rule's pool settings.
fn backend_groups(
    route: &file::Route,
    base: &RuleDefaults<'_>,
    bandwidth: BandwidthPlan,
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> Vec<Group> {
    let tls = match &route.backend_tls {
        Some(config) => backends::default_tls(config, &context.field("backend_tls"), diagnostics),
        None => base.tls.clone(),
    };
    let mut pool = PoolPlan { tls: tls.plan.clone(), ..base.pool.clone() };
    if bandwidth.backend != Rates::default() {
        (pool.bandwidth, pool.shared_bandwidth) = (bandwidth.backend, bandwidth.shared);
    }
    pool::apply(route.into(), &mut pool, context, diagnostics);
    if let Some(protocol) = route.http.backend_protocol {
        pool.protocol = protocol.into();
    }
    let sticky = route.sticky.as_ref().or(context.rule.sticky.as_ref());
    sticky::apply_sticky_policy(sticky, &mut pool);
    let uses_hashing = sticky.is_some_and(sticky::uses_hashing);
    let mut groups = Vec::with_capacity(route.groups.as_ref().map_or(1, Vec::len));
    let single = (1, &route.upstream, &route.backends, context.path.to_owned());
    let listed = route.groups.iter().flatten().enumerate().filter_map(|(i, group)| {
        let file::Group { weight, backends, upstream } = group.as_ref()?;
        Some((*weight, upstream, backends, context.field(&format!("groups[{i}]"))))
    });
    let mut upstream_names = HashSet::new();
    for (weight, upstream, backends, path) in iter::once(single).chain(listed) {
        if let Some(name) = upstream {
            if !upstream_names.insert(name) {
                let message = format!("`{name}` appears twice in this route");
                diagnostics.error(
                    &format!("{path}.upstream"),
                    message,
                    "keep one, and add the weights",
                );
            }
            let pool = upstreams::resolve(name, &path, &pool, uses_hashing, diagnostics);
            groups.extend(pool.map(|pool| Group { weight, pool }));
        } else if let Some(backends) = backends {
            let template = (&pool, &tls);
            let pool = inline_pool(backends, (groups.len(), &path), template, context, diagnostics);
            groups.push(Group { weight, pool: Arc::new(pool) });
        }
    }
    if route.groups.as_ref().is_some_and(Vec::is_empty) {
        diagnostics.error(&context.field("groups"), "the list is empty", "add at least one item");
    }
    if !groups.is_empty() && groups.iter().all(|group| group.weight == 0) {
        let message = "every weight is 0, so no group receives requests";
        diagnostics.error(&context.field("groups"), message, "set at least one weight above 0");
    }
    let inline = || groups.iter().filter(|group| group.pool.upstream.is_none());
    // Skip an inherited circuit breaker, which may be useful for the rule's backends.
    if route.circuit_breaker.is_some() {
        inline().for_each(|group| pool::check_breaker(&group.pool, context, diagnostics));
    }
    if let (Some(_), Some(group)) = (&route.health_check, inline().next()) {
        pool::check_grpc_protocol(&group.pool, context, diagnostics);
    }
    if let (Some(_), Some(group)) = (&route.backend_queue, inline().next()) {
        pool::check_queue(&group.pool, context, diagnostics);
    }
    groups
}

/// Builds the pool of the group with `index` and `path` from its `backends` and the route's settings.
fn inline_pool(
    backends: &Items<file::Backend>,
    (index, path): (usize, &str),
    (template, tls): (&PoolPlan, &backends::DefaultTls),
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> PoolPlan {
    let list_path = format!("{path}.backends");
    if backends.is_empty() {
        diagnostics.error(&list_path, "the list is empty", "add at least one item");
    }
    check_loops(context.rule, backends, &list_path, diagnostics);
    let name = match index {
        0 => context.name.clone(),
        _ => RuleName::from(format!("{}#{}", context.name, index + 1).as_str()),
    };
    // Nodes share each group's state under the group's name.
    let id = LimitId::of_rule(&name);
    PoolPlan {
        rule: name,
        backends: backends::plans(backends, tls, &list_path, diagnostics),
        shared_caps: template.shared_caps.map(|_| id),
        shared_bandwidth: template.shared_bandwidth.map(|_| id),
        ..template.clone()
    }
}

/// Reports backends that point to the rule's own listeners.
pub(in crate::config::validate) fn check_loops(
    rule: &file::Rule,
    backends: &Items<file::Backend>,
    list_path: &str,
    diagnostics: &mut Diagnostics<'_>,
) {
    for (i, backend) in backends.iter().enumerate() {
        let address =
            backend.as_ref().and_then(|backend| backend.address.as_ref()?.0.endpoint.literal());
        let Some(address) = address else { continue };
        for listen in file::values(&rule.listen) {
            if listeners::is_loop(listen, address) {
                let message = format!(
                    "{address} is the rule's own listener {listen}, which would cause a loop"
                );
                let field = format!("{list_path}[{i}].address");
                diagnostics.error(&field, message, "write the address of the backend server");
                break;
            }
        }
    }
}

/// Returns the route's own `strip_prefix` and `rewrite_prefix`. If only `rewrite_prefix` is
/// set, the matched `path_prefix` is stripped.
fn prefixes(
    route: &file::Route,
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> (Option<String>, Option<String>) {
    let matched = match &*route.matches.path_prefix {
        [prefix] if route.rewrite_prefix.is_some() => prefix.as_ref(),
        _ => None,
    };
    let strip = route.strip_prefix.as_ref().or(matched).cloned();
    if route.rewrite_prefix.is_some() && strip.is_none() {
        let (message, hint) = match route.matches.path_prefix.len() {
            0 | 1 => (
                "there is no prefix to replace",
                "add `strip_prefix:`, or `path_prefix:` to the `match:`",
            ),
            _ => (
                "the route matches several prefixes, but only one can be replaced",
                "add `strip_prefix:`, or write one route per prefix",
            ),
        };
        diagnostics.error(&context.field("rewrite_prefix"), message, hint);
    }
    (strip, route.rewrite_prefix.clone())
}
