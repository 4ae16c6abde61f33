//! Validation of `hash_by` on a rule and its routes.

use std::sync::Arc;

use tidegate_base::balance::Policy;
use tidegate_http::balancing::hash_by::HashBy;
use tidegate_http::uri::path::PathMatching;
use tidegate_proxy::http::capture_patterns;
use tidegate_proxy::plan::http_plan::{Group, HttpOptions, RouteMatch, StickyPlan};
use tidegate_proxy::upstream::PoolPlan;

use crate::file::Mirror;
use crate::validate::Diagnostics;
use crate::validate::context::RuleContext;
use crate::validate::route_context::{RouteContext, RouteRecord};

/// Parses the rule's `hash_by`. Returns `None` if it is unset or invalid.
pub(super) fn rule_key(
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> Option<Arc<HashBy>> {
    let text = context.rule.hash_by.as_deref()?;
    let matching = context.rule.http.path_matching();
    parse(text, &RouteMatch::default(), matching, &context.field("hash_by"), diagnostics)
}

/// Returns the message and hint if `hash_by` would have no effect on the rule's default backends.
pub(super) fn rule_conflict(
    options: &HttpOptions,
    pools: &[&PoolPlan],
    context: RuleContext<'_>,
    diagnostics: &Diagnostics<'_>,
) -> Option<(&'static str, &'static str)> {
    let mut pools = pools.to_vec();
    // Without backends, there are no requests to copy.
    if pools.iter().any(|pool| !pool.backends.is_empty()) {
        pools.extend(mirror_upstream(context.rule.mirror.as_deref(), diagnostics));
    }
    find_conflict(options, pools)
}

/// Returns the `hash_by` of a route, which is its own or the inherited one. If `hash_by` would have
/// no effect on the route, the inherited one is dropped silently, and its own is an error.
pub(super) fn for_route(
    options: &HttpOptions,
    matches: &RouteMatch,
    groups: &[Group],
    route: RouteContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> Option<Arc<HashBy>> {
    let mut pools: Vec<&PoolPlan> = groups.iter().map(|group| &*group.pool).collect();
    if !groups.is_empty() {
        pools.extend(mirror_upstream(route.mirror(), diagnostics));
    }
    let field = route.position.field("hash_by");
    match (&route.config.hash_by, find_conflict(options, pools)) {
        (Some(text), None) => parse(text, matches, options.path_matching, &field, diagnostics),
        (Some(_), Some((message, hint))) => {
            diagnostics.error(&field, message, hint);
            None
        }
        (None, None) => route.inherited.hash_by.clone(),
        (None, Some(_)) => None,
    }
}

/// Reports the rule's `hash_by` if neither its default backends nor any of its `routes` use it.
pub(super) fn check_rule_key(
    options: &HttpOptions,
    pools: &[&PoolPlan],
    routes: &[RouteRecord<'_>],
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) {
    let is_inherited = routes
        .iter()
        .any(|route| route.config.hash_by.is_none() && route.options.hash_by.is_some());
    if !is_inherited
        && let Some((message, hint)) = rule_conflict(options, pools, context, diagnostics)
    {
        diagnostics.error(&context.field("hash_by"), message, hint);
    }
}

/// The upstream that receives the copies of `mirror`. Inline mirror backends never use hashing.
fn mirror_upstream<'d>(
    mirror: Option<&Mirror>,
    diagnostics: &'d Diagnostics<'_>,
) -> Option<&'d PoolPlan> {
    let name = mirror.filter(|mirror| mirror.enabled)?.upstream.as_deref()?;
    Some(&diagnostics.upstreams.get(name)?.plan)
}

/// Warns if `hash_by` uses a query parameter or cookie that the cache ignores.
pub(super) fn warn_if_ignored(
    options: &HttpOptions,
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) {
    if let Some((name, key)) = ignored_input(options) {
        let message =
            format!("the cache ignores `{name}`, so clients get cached responses from any backend");
        diagnostics.warn(
            &context.field("hash_by"),
            message,
            format!("remove it from `cache.{key}`, or hash by `path`"),
        );
    }
}

/// Finds a query parameter or cookie that `hash_by` uses but the cache ignores. Returns its name
/// and the cache setting that lists it.
pub(super) fn ignored_input(options: &HttpOptions) -> Option<(&str, &'static str)> {
    let (hash_by, cache) = (options.hash_by.as_ref()?, options.cache.as_ref()?);
    if let Some(ignored) = &cache.ignored_query
        && let Some(name) = hash_by.parameters().find(|name| ignored.contains(name.as_bytes()))
    {
        return Some((name, "ignore_query"));
    }
    let ignored = cache.ignored_cookies.as_ref()?;
    let name = hash_by.cookies().find(|name| ignored.contains(name.as_bytes()))?;
    Some((name, "ignore_cookies"))
}

/// Parses a key whose syntax the schema has checked, and verifies that its captures exist.
fn parse(
    text: &str,
    matches: &RouteMatch,
    matching: PathMatching,
    field: &str,
    diagnostics: &mut Diagnostics<'_>,
) -> Option<Arc<HashBy>> {
    let hash_by = HashBy::parse(text)?;
    if let Err(error) = capture_patterns(matches, hash_by.max_group(), matching) {
        diagnostics.error(
            field,
            error.to_string(),
            "set `hash_by` on such a route, or write `path`",
        );
        return None;
    }
    Some(Arc::new(hash_by))
}

/// Returns the message and hint if `hash_by` would have no effect on `pools`.
fn find_conflict<'p>(
    options: &HttpOptions,
    pools: impl IntoIterator<Item = &'p PoolPlan>,
) -> Option<(&'static str, &'static str)> {
    if options.sticky.as_ref().is_some_and(StickyPlan::is_by_hash) {
        let message = "has no effect, because `sticky` already sets the value to hash";
        return Some((
            message,
            "remove it, or write `sticky: none` and `balance: consistent_hash`",
        ));
    }
    if pools.into_iter().any(|pool| pool.policy == Policy::ConsistentHash) {
        return None;
    }
    Some((
        "has no effect, because no backend here is selected by consistent hashing",
        "set `balance: consistent_hash` where the backends are defined, or remove it",
    ))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    /// Whether the rule and its route have a key, or else the errors.
    fn load(rule: &str, route: &str) -> Result<Vec<bool>, String> {
        let text = format!(
            "upstreams: [{{ name: hashed, balance: consistent_hash, backends: ['m:1'] }}]\n\
             rules: [{{ name: web, listen: '127.0.0.1:1', protocol: http, backends: ['b:1'], {rule}, \
             routes: [{{ match: {{ path_regex: '^/(a)' }}, backends: ['b:1'], {route} }}] }}]"
        );
        let loaded = crate::parse(&text, "lb.yaml", Path::new(""));
        let plan = loaded.map_err(|errors| errors.to_string())?.plan;
        let options = plan.rules[0].http.as_ref().unwrap().all_options();
        Ok(options.map(|options| options.hash_by.is_some()).collect())
    }

    #[test]
    fn only_routes_that_hash_inherit_the_key() {
        let rule = "balance: consistent_hash, hash_by: path";
        assert_eq!(load(rule, "name: a").unwrap(), [true, true]);
        assert_eq!(load(rule, "balance: random").unwrap(), [true, false]);
        assert_eq!(load("hash_by: path", "balance: consistent_hash").unwrap(), [false, true]);
    }

    #[test]
    fn key_applies_if_only_the_mirror_hashes() {
        let mirror = "mirror: { upstream: hashed }";
        let both = format!("{mirror}, hash_by: path");
        assert_eq!(load(&both, "name: a").unwrap(), [true, true]);
        assert_eq!(load(&both, "mirror: false").unwrap(), [true, false]);
        assert_eq!(load("hash_by: path", mirror).unwrap(), [false, true]);
        assert_eq!(load(mirror, "hash_by: path").unwrap(), [false, true]);
        assert!(load(mirror, "hash_by: path, mirror: false").is_err());
    }

    #[test]
    fn key_without_effect_is_an_error() {
        for (rule, route, expected) in [
            ("hash_by: path", "name: a", "balance: consistent_hash"),
            ("balance: random", "hash_by: path", "balance: consistent_hash"),
            ("sticky: client", "hash_by: path", "`sticky` already"),
            ("balance: consistent_hash", "hash_by: '{2}'", "at least 2 groups"),
            ("balance: consistent_hash", "hash_by: uri", "not a valid hash key"),
        ] {
            let errors = load(rule, route).unwrap_err();
            assert!(errors.contains(expected), "{errors}");
        }
    }

    #[test]
    fn value_that_the_cache_ignores_causes_one_warning() {
        for (key, expected) in [("query:utm_id", 1), ("cookie:id", 1), ("query:id", 0)] {
            let text = format!(
                "rules: [{{ listen: '127.0.0.1:1', protocol: http, backends: ['b:1'], \
                 balance: consistent_hash, hash_by: '{key}', \
                 cache: {{ ignore_query: ['utm_*'], ignore_cookies: [id] }}, \
                 routes: [{{ match: {{ path: /a }}, backends: ['b:2'] }}] }}]"
            );
            let warnings = crate::parse(&text, "lb.yaml", Path::new("")).unwrap().warnings;
            let matching = warnings.iter().filter(|warning| warning.hint.contains("cache.ignore_"));
            assert_eq!(matching.count(), expected, "{key}");
        }
    }
}
