//! Validation of `rewrite` and `rewrite_responses`.

use tidegate_http::rewriting::rewrite::Rewrite;
use tidegate_proxy::http::capture_patterns;
use tidegate_proxy::plan::http_plan::{RouteAction, RouteMatch};

use crate::file;
use crate::validate::Diagnostics;
use crate::validate::context::RuleContext;
use crate::validate::route_context::RouteContext;

/// Parses the route's `rewrite`, and checks that its `path_regex` has the groups that it uses.
pub(in crate::validate) fn rewrite(
    route: &file::Route,
    matches: &RouteMatch,
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> Option<Rewrite> {
    let (text, field) = (route.rewrite.as_ref()?, context.field("rewrite"));
    if route.strip_prefix.is_some() || route.rewrite_prefix.is_some() {
        let message = "cannot be combined with `strip_prefix` or `rewrite_prefix`";
        diagnostics.error(&field, message, "keep one; `rewrite` replaces the whole path");
    }
    let checked = Rewrite::parse(text).and_then(|rewrite| {
        capture_patterns(matches, rewrite.max_group(), context.rule.http.path_matching())?;
        Ok(rewrite)
    });
    let hint = "see docs/reference/routes.md for the syntax";
    checked.map_err(|error| diagnostics.error(&field, error.to_string(), hint)).ok()
}

/// Whether the rule's `rewrite_responses` is on. Warns if no request has a prefix to restore.
pub(super) fn responses_for_rule(
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> bool {
    let rule = context.rule;
    let has_prefix =
        |route: &file::Route| route.strip_prefix.is_some() || route.rewrite_prefix.is_some();
    let is_on = rule.rewrite_responses == Some(true);
    if is_on && rule.strip_prefix.is_none() && !rule.all_routes().any(has_prefix) {
        let message = "has no effect, because neither the rule nor its routes change a prefix";
        diagnostics.warn(&context.field("rewrite_responses"), message, PREFIX_HINT);
    }
    is_on
}

/// Whether `rewrite_responses` is on for a route, which inherits the rule's value.
pub(super) fn responses_for_route(
    action: &RouteAction,
    strips_prefix: bool,
    route: RouteContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> bool {
    let RouteContext { config: route, position: context, inherited, .. } = route;
    let is_forwarding = matches!(action, RouteAction::Forward(_));
    if route.rewrite_responses == Some(true) && is_forwarding && !strips_prefix {
        let (message, hint) = match route.rewrite {
            Some(_) => (
                "a `rewrite` template cannot be reversed",
                "use `strip_prefix` and `rewrite_prefix` instead of `rewrite`, or remove this key",
            ),
            None => ("there is no prefix to restore", PREFIX_HINT),
        };
        diagnostics.error(&context.field("rewrite_responses"), message, hint);
    }
    route.rewrite_responses.unwrap_or(inherited.http.options.rewrites_responses)
}

const PREFIX_HINT: &str = "add `strip_prefix:` or `rewrite_prefix:`, or remove this key";
