//! Validation of `hash_by` on a rule and its routes.

use std::sync::Arc;

use crate::balance::Policy;
use crate::config::file::Mirror;
use crate::config::validate::Diagnostics;
use crate::config::validate::context::RuleContext;
use crate::http::cache::ignored::IgnoredNames;
use crate::http::hash_by::HashBy;
use crate::internal::proxy::http::capture_patterns;
use crate::internal::proxy::http_plan::{HttpOptions, HttpPlan, RouteMatch, StickyPlan};
use crate::internal::upstream::PoolPlan;

/// Sets `hash_by` wherever it selects the backend, and reports a key without effect. A route that
/// selects its backends differently does not inherit the rule's key. `pool` is the rule's own pool.
pub(super) fn apply(
    http: &mut HttpPlan,
    pool: &PoolPlan,
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) {
    let rule_field = context.field("hash_by");
    let inherited = context.rule.hash_by.as_deref();
    let inherited =
        inherited.and_then(|text| parse(text, &RouteMatch::default(), &rule_field, diagnostics));
    let rule_mirror = context.rule.mirror.as_deref();
    let mirror = mirror_upstream(rule_mirror, diagnostics).filter(|_| !pool.backends.is_empty());
    let mut rule_conflict = find_conflict(&http.options, mirror.into_iter().chain([pool]));
    if inherited.is_some() && rule_conflict.is_none() {
        Arc::make_mut(&mut http.options).hash_by.clone_from(&inherited);
        warn_if_ignored(&http.options, &rule_field, diagnostics);
    }
    let configs = context.rule.routes.iter().enumerate();
    let configs = configs.filter_map(|(index, route)| Some((index, route.as_ref()?)));
    for ((index, config), route) in configs.zip(&mut http.routes) {
        let groups = route.action.groups();
        let mirror = config.mirror.as_deref().or(rule_mirror).filter(|_| !groups.is_empty());
        let pools =
            groups.iter().map(|group| &*group.pool).chain(mirror_upstream(mirror, diagnostics));
        let field = || context.field(&format!("routes[{index}].hash_by"));
        let hash_by = match (&config.hash_by, find_conflict(&route.options, pools)) {
            (Some(text), None) => parse(text, &route.matches, &field(), diagnostics),
            (Some(_), Some((message, hint))) => {
                diagnostics.error(&field(), message, hint);
                None
            }
            (None, None) => {
                rule_conflict = None;
                inherited.clone()
            }
            (None, Some(_)) => None,
        };
        if hash_by.is_some() {
            let options = HttpOptions { hash_by, ..HttpOptions::clone(&route.options) };
            if ignored_input(&options) != ignored_input(&http.options) {
                warn_if_ignored(&options, &field(), diagnostics);
            }
            route.options = crate::config::validate::http::share_options(options, &http.options);
        }
    }
    if let (Some(_), Some((message, hint))) = (inherited, rule_conflict) {
        diagnostics.error(&rule_field, message, hint);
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

fn warn_if_ignored(options: &HttpOptions, field: &str, diagnostics: &mut Diagnostics<'_>) {
    if let Some((name, key)) = ignored_input(options) {
        let message =
            format!("the cache ignores `{name}`, so clients get cached responses from any backend");
        diagnostics.warn(
            field,
            message,
            format!("remove it from `cache.{key}`, or hash by `path`"),
        );
    }
}

/// A hashed parameter or cookie that the cache ignores, and the key that lists it.
fn ignored_input(options: &HttpOptions) -> Option<(&str, &'static str)> {
    let (hash_by, cache) = (options.hash_by.as_ref()?, options.cache.as_ref()?);
    let lists = |names: Option<&IgnoredNames>, name: &str| {
        names.is_some_and(|names| names.contains(name.as_bytes()))
    };
    let parameter = hash_by.parameters().find(|name| lists(cache.ignored_query.as_deref(), name));
    let cookie = hash_by.cookies().find(|name| lists(cache.ignored_cookies.as_deref(), name));
    parameter.zip(Some("ignore_query")).or(cookie.zip(Some("ignore_cookies")))
}

/// Parses a key whose syntax the schema has checked, and verifies that its captures exist.
fn parse(
    text: &str,
    matches: &RouteMatch,
    field: &str,
    diagnostics: &mut Diagnostics<'_>,
) -> Option<Arc<HashBy>> {
    let hash_by = HashBy::parse(text)?;
    if let Err(error) = capture_patterns(matches, hash_by.max_group()) {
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
    pools.into_iter().all(|pool| pool.policy != Policy::ConsistentHash).then_some((
        "has no effect, because no backend here is selected by consistent hashing",
        "set `balance: consistent_hash` where the backends are defined, or remove it",
    ))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use crate::config;

    /// Whether the rule and its route have a key, or else the errors.
    fn load(rule: &str, route: &str) -> Result<Vec<bool>, String> {
        let text = format!(
            "upstreams: [{{ name: hashed, balance: consistent_hash, backends: ['m:1'] }}]\n\
             rules: [{{ name: web, listen: '127.0.0.1:1', protocol: http, backends: ['b:1'], {rule}, \
             routes: [{{ match: {{ path_regex: '^/(a)' }}, backends: ['b:1'], {route} }}] }}]"
        );
        let loaded = config::parse(&text, "lb.yaml", Path::new(""));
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
            let warnings = config::parse(&text, "lb.yaml", Path::new("")).unwrap().warnings;
            let matching = warnings.iter().filter(|warning| warning.hint.contains("cache.ignore_"));
            assert_eq!(matching.count(), expected, "{key}");
        }
    }
}
