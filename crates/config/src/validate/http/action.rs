//! Builds the action of a route, including its pools.

use std::collections::HashSet;
use std::sync::Arc;

use tidegate_base::balance::Policy;
use tidegate_base::common::{LimitId, PoolKey};
use tidegate_limits::{BandwidthPlan, Rates};
use tidegate_proxy::plan::http_plan::{Group, RouteAction};
use tidegate_proxy::upstream::PoolPlan;

use super::sticky;
use crate::file::{self, Items};
use crate::validate::context::RuleContext;
use crate::validate::pool::{backends, upstreams};
use crate::validate::route_context::RouteContext;
use crate::validate::{Diagnostics, listeners, pool};

const ACTION_KEYS: &[&str] = &["backends", "upstream", "groups", "redirect", "respond"];

/// The settings of a route's inline pools, which its nested routes inherit.
pub(super) struct PoolSettings {
    /// It has no backends, and no sticky policy because a nested route can turn `sticky` off.
    pub(super) template: PoolPlan,
    pub(super) tls: backends::DefaultTls,
}

impl PoolSettings {
    /// Applies the backend settings of `route` on top of the inherited ones. The result is the
    /// template for the route's pools.
    pub(super) fn new(
        bandwidth: BandwidthPlan,
        route: RouteContext<'_>,
        diagnostics: &mut Diagnostics<'_>,
    ) -> Self {
        let RouteContext { config, position: context, inherited, .. } = route;
        if !config.uses_backend_settings() {
            return PoolSettings { template: inherited.pool.clone(), tls: inherited.tls.clone() };
        }
        let tls = match &config.backend_tls {
            Some(tls) => backends::default_tls(tls, &context.field("backend_tls"), diagnostics),
            None => inherited.tls.clone(),
        };
        let mut pool = PoolPlan { tls: tls.plan.clone(), ..inherited.pool.clone() };
        if bandwidth.backend != Rates::default() {
            (pool.bandwidth, pool.shared_bandwidth) = (bandwidth.backend, bandwidth.shared);
        }
        pool::apply(config.into(), &mut pool, context, diagnostics);
        if let Some(protocol) = config.http.backend_protocol {
            pool.protocol = protocol.into();
        }
        PoolSettings { template: pool, tls }
    }
}

/// Whether the route at `context` sets an action key, even with a rejected value.
pub(super) fn has_action(context: RuleContext<'_>, diagnostics: &Diagnostics<'_>) -> bool {
    ACTION_KEYS.iter().any(|key| diagnostics.positions.has(&context.field(key)))
}

/// Returns the action of a nested route that has none of its own, and so uses the `parent` action
/// and its pools. Reports the route's settings that the shared pools cannot honor.
pub(super) fn inherited_action(
    parent: &RouteAction,
    settings: &PoolSettings,
    route: RouteContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> RouteAction {
    const SHARED_POOL: &str =
        "cannot differ from the parent route, whose backends this route shares";
    let context = route.position;
    let RouteAction::Forward(groups) = parent else {
        warn_unused_backend_keys(route, diagnostics);
        return parent.clone();
    };
    for field in file::Upstream::pool_keys().map(|key| context.field(key)) {
        if diagnostics.positions.has(&field) {
            let hint =
                "set it where the backends are listed, or give this route its own `backends`";
            diagnostics.error(&field, SHARED_POOL, hint);
        }
    }
    let (template, mut groups) = (&settings.template, groups.clone());
    let uses_hashing = route.sticky().is_some_and(sticky::uses_hashing);
    let mut conflict = None;
    for group in &mut groups {
        // Only an upstream can serve routes with different protocols or hashing.
        if let Some(name) = &group.pool.upstream {
            let variant =
                upstreams::resolve(name, context.path, template, uses_hashing, diagnostics);
            group.pool = variant.unwrap_or_else(|| Arc::clone(&group.pool));
        } else if group.pool.protocol != template.protocol {
            conflict = Some("http.backend_protocol");
        } else if uses_hashing
            && (group.pool.policy != Policy::ConsistentHash || group.pool.hash_factor.is_some())
        {
            conflict = Some("sticky");
        }
    }
    if let Some(key) = conflict {
        let hint =
            "move the parent's backends into an upstream, or give this route its own `backends`";
        diagnostics.error(&context.field(key), SHARED_POOL, hint);
    }
    RouteAction::Forward(groups)
}

/// Builds a route's action: forward, redirect or respond. Reports an error unless exactly one
/// action key is set.
pub(super) fn route_action(
    settings: &PoolSettings,
    route: RouteContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> RouteAction {
    let context = route.position;
    let present: Vec<_> =
        ACTION_KEYS.iter().filter(|key| diagnostics.positions.has(&context.field(key))).collect();
    match &*present {
        [] if !route.config.routes.is_empty() => {
            let message = "has no action for the requests that match none of its `routes`";
            diagnostics.error(
                context.path,
                message,
                "add `backends:`, `upstream:` or `respond: 404`",
            );
        }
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
    if let Some(redirect) = &route.config.redirect {
        warn_unused_backend_keys(route, diagnostics);
        if matches!(redirect.status, 304..=306) {
            let message = format!("{} is not a redirect status", redirect.status);
            diagnostics.error(&context.field("redirect.status"), message, REDIRECT_STATUS_HINT);
        }
        let to = redirect.to.clone().unwrap_or_default();
        return RouteAction::Redirect { to, status: redirect.status };
    }
    if let Some(respond) = &route.config.respond {
        warn_unused_backend_keys(route, diagnostics);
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
    RouteAction::Forward(backend_groups(settings, route, diagnostics))
}

const REDIRECT_STATUS_HINT: &str = "write 301, 302, 303, 307 or 308";

/// Warns about backend settings on a route that does not forward requests.
fn warn_unused_backend_keys(route: RouteContext<'_>, diagnostics: &mut Diagnostics<'_>) {
    // Nested routes inherit the settings.
    if !route.config.routes.is_empty() {
        return;
    }
    let context = route.position;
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
/// of `groups`. Each inline pool starts from `settings`.
fn backend_groups(
    settings: &PoolSettings,
    route: RouteContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> Vec<Group> {
    let RouteContext { config, position: context, .. } = route;
    let mut pool = settings.template.clone();
    sticky::apply_sticky_policy(route.sticky(), &mut pool);
    let uses_hashing = route.sticky().is_some_and(sticky::uses_hashing);

    // The route's own `upstream` or `backends` count as a group with weight 1.
    let mut sources = vec![(1, &config.upstream, &config.backends, context.path.to_owned())];
    for (i, group) in config.groups.iter().flatten().enumerate() {
        let Some(file::Group { weight, backends, upstream }) = group else { continue };
        sources.push((*weight, upstream, backends, context.field(&format!("groups[{i}]"))));
    }
    let mut groups = Vec::with_capacity(config.groups.as_ref().map_or(1, Vec::len));
    let mut upstream_names = HashSet::new();
    for (weight, upstream, backends, path) in sources {
        if let Some(name) = upstream
            && path == context.path
        {
            let resolved = upstreams::resolve_groups(name, &path, &pool, uses_hashing, diagnostics);
            groups.extend(resolved.into_iter().flat_map(|resolved| resolved.groups));
        } else if let Some(name) = upstream {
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
            let template = (&pool, &settings.tls);
            let pool = inline_pool(backends, (groups.len(), &path), template, route, diagnostics);
            groups.push(Group { weight, pool: Arc::new(pool) });
        }
    }
    check_groups(&groups, config, context, diagnostics);
    groups
}

/// Reports a route whose `groups` can receive no requests, and warns about settings that do not
/// work with its inline pools.
fn check_groups(
    groups: &[Group],
    route: &file::Route,
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) {
    if route.groups.as_ref().is_some_and(Vec::is_empty) {
        diagnostics.error(&context.field("groups"), "the list is empty", "add at least one item");
    }
    if route.groups.is_some() && !groups.is_empty() && groups.iter().all(|group| group.weight == 0)
    {
        let message = "every weight is 0, so no group receives requests";
        diagnostics.error(&context.field("groups"), message, "set at least one weight above 0");
    }
    let inline: Vec<_> = groups.iter().filter(|group| group.pool.upstream.is_none()).collect();
    // Skip an inherited circuit breaker, which may be useful for the rule's backends.
    if route.circuit_breaker.is_some() {
        for group in &inline {
            pool::check_breaker(&group.pool, context, diagnostics);
        }
    }
    // The groups share these keys, so one warning is enough.
    let Some(first) = inline.first() else { return };
    if route.health_check.is_some() {
        pool::check_grpc_protocol(&first.pool, context, diagnostics);
    }
    if route.backend_queue.is_some() {
        pool::check_queue(&first.pool, context, diagnostics);
    }
}

/// Builds the pool of the group with `index` and `path` from its `backends` and the route's settings.
fn inline_pool(
    backends: &Items<file::Backend>,
    (index, path): (usize, &str),
    (template, tls): (&PoolPlan, &backends::DefaultTls),
    route: RouteContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> PoolPlan {
    let list_path = format!("{path}.backends");
    if backends.is_empty() {
        diagnostics.error(&list_path, "the list is empty", "add at least one item");
    }
    listeners::check_own_listeners(route.position.rule, backends, &list_path, diagnostics);
    let name =
        PoolKey::Group { rule: route.position.rule_name, route: route.name, index }.to_name();
    // Nodes share each group's state under the group's name.
    let id = LimitId::of_rule(&name);
    PoolPlan {
        rule: name,
        backends: backends::plans(backends, tls, &list_path, diagnostics),
        shared_caps: template.shared_caps.map(|_| id),
        shared_bandwidth: template.shared_bandwidth.map(|_| id),
        check_ports: backends::check_ports(Some(backends)),
        ..template.clone()
    }
}
