//! Rejects an upstream that defaults to plaintext although its rule or route has `backend_tls`. In a
//! stored configuration, that rule or route sends nothing to the upstream.

use std::collections::HashSet;
use std::sync::Arc;

use tidegate_base::common::PoolKey;
use tidegate_proxy::RuleSpec;
use tidegate_proxy::plan::http_plan::RouteAction;
use tidegate_proxy::upstream::PoolPlan;

use crate::file::{self, File};
use crate::validate::Diagnostics;
use crate::validate::route_context::{RouteRecord, RoutesByRule, families};

/// The fix for an upstream that [`defaults_to_plaintext`].
pub(in crate::validate) const HINT: &str =
    "add `backend_tls` to the upstream, with `enabled: false` to keep plaintext";

/// Checks `rules`, each of which is paired with its index in the file.
pub(in crate::validate) fn check(
    file: &File,
    rules: &mut [(usize, RuleSpec)],
    routes: &RoutesByRule<'_>,
    diagnostics: &mut Diagnostics<'_>,
) {
    let mut reported = HashSet::new();
    let mut is_rejected = |pool: &PoolPlan, user: &str| {
        let Some(name) = &pool.upstream else { return false };
        if !defaults_to_plaintext(name, file, diagnostics) {
            return false;
        }
        if reported.insert(Arc::clone(name)) {
            let message = format!("uses plaintext, and does not inherit `backend_tls` from {user}");
            let field = diagnostics.upstreams[name].path.clone();
            diagnostics.unsafe_setting(&field, message, HINT);
        }
        true
    };
    for (i, rule) in rules {
        let Some(config) = &file.rules[*i] else { continue };
        let (path, rule_tls) = (format!("rules[{i}]"), config.backend_tls.as_ref());
        if rule_tls.is_some_and(|tls| tls.enabled) {
            // The pool of the first group then stands alone, and is checked below.
            rule.groups.retain(|_, shared| {
                shared.groups.iter().filter(|group| is_rejected(&group.pool, &path)).count() == 0
            });
            if is_rejected(&rule.pool, &path) {
                rule.pool = PoolPlan::new(rule.name.clone());
            }
            for pool in rule.tls_pools.iter_mut().flatten() {
                if is_rejected(pool, &path) {
                    // `None` would select the rule's own backends.
                    let key = PoolKey::route(&rule.name.0, "#plaintext").to_name();
                    *pool = Arc::new(PoolPlan::new(key));
                }
            }
        }
        let Some(http) = &mut rule.http else { continue };
        let users = tls_users(&routes[&*i], rule_tls.map(|tls| (tls, path.as_str())));
        for (route, user) in http.routes.iter_mut().zip(users) {
            let (RouteAction::Forward(groups), Some(user)) = (&mut route.action, user) else {
                continue;
            };
            let count = groups.len();
            groups.retain(|group| !is_rejected(&group.pool, user));
            if groups.len() < count && groups.iter().all(|group| group.weight == 0) {
                let (body, content_type) = (String::new(), "text/plain".to_owned());
                route.action = RouteAction::Respond { status: 503, body, content_type };
                http.mirrors.remove(&route.name);
            }
        }
    }
}

/// Whether the upstream `name` has a backend that uses plaintext, although the file does not say so.
pub(in crate::validate) fn defaults_to_plaintext(
    name: &str,
    file: &File,
    diagnostics: &Diagnostics<'_>,
) -> bool {
    let Some(upstream) = diagnostics.upstreams.get(name) else { return false };
    if diagnostics.positions.has(&format!("{}.backend_tls", upstream.path)) {
        return false;
    }
    let Some(config) = &file.upstreams[upstream.index] else { return false };
    // An address can state plaintext with its scheme.
    config.backends.iter().flatten().enumerate().any(|(i, backend)| {
        let Some(backend) = backend else { return false };
        !diagnostics.positions.has(&format!("{}.backends[{i}].tls", upstream.path))
            && backend.address.as_ref().is_none_or(|address| address.0.tls.is_none())
    })
}

/// For each of the `routes`, the field path of the route or rule whose `backend_tls` enables TLS
/// for it.
fn tls_users<'a>(
    routes: &'a [RouteRecord<'_>],
    of_rule: Option<(&'a file::BackendTls, &'a str)>,
) -> Vec<Option<&'a str>> {
    let mut users = Vec::with_capacity(routes.len());
    for (parent, nested) in families(routes) {
        for route in nested.iter().chain([parent]) {
            let nearest = [route, parent]
                .into_iter()
                .find_map(|level| Some((level.config.backend_tls.as_ref()?, level.path.as_str())));
            users.push(nearest.or(of_rule).filter(|(tls, _)| tls.enabled).map(|(_, path)| path));
        }
    }
    users
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::stored;

    const ON: &str = "backend_tls: {},";
    const OFF: &str = "backend_tls: { enabled: false },";
    const PLAIN: &str = "backends: ['b:1']";

    /// Loads a rule with `keys`, and returns it with the number of unsafe settings.
    fn load(upstream: &str, keys: &str) -> (RuleSpec, usize) {
        let text = format!(
            "upstreams: [{{ name: app, {upstream} }}]\nrules: [{{ listen: '127.0.0.1:1', {keys} }}]"
        );
        let plan = stored(&text).plan;
        (RuleSpec::clone(&plan.rules[0]), plan.written.unsafe_settings().len())
    }

    fn uses_upstream(rule: &RuleSpec) -> bool {
        rule.pool_uses().any(|pool| pool.upstream.is_some())
    }

    #[test]
    fn plaintext_must_be_stated_if_the_nearest_backend_tls_is_enabled() {
        for (upstream, rule, parent, nested, is_unsafe) in [
            (PLAIN, ON, "", "", true),
            (PLAIN, "", ON, "", true),
            (PLAIN, OFF, "", ON, true),
            ("backends: [{ address: 'b:1', tls: {} }, 'b:2']", ON, "", "", true),
            (PLAIN, "", "", "", false),
            (PLAIN, ON, OFF, "", false),
            (PLAIN, "", ON, OFF, false),
            ("backends: ['b:1'], backend_tls: { enabled: false }", ON, "", "", false),
            ("backends: [{ address: 'b:1', tls: { enabled: false } }]", ON, "", "", false),
            ("backends: ['http://b:1']", ON, "", "", false),
        ] {
            let keys = format!(
                "protocol: http, {rule} routes: [{{ {parent} backends: ['c:1'], routes: [{{ {nested} \
                 match: {{ path: /a }}, groups: [{{ upstream: app }}, {{ backends: ['c:2'] }}] }}] }}]"
            );
            let (rule, count) = load(upstream, &keys);
            assert_eq!(
                (count, uses_upstream(&rule)),
                (usize::from(is_unsafe), !is_unsafe),
                "{keys}"
            );
        }
    }

    #[test]
    fn stored_rule_sends_nothing_to_the_upstream() {
        for keys in [
            "protocol: http, backends: ['c:1'], routes: [{ match: { path: /a }, upstream: app }]",
            "protocol: http, upstream: app, routes: [{ match: { path: /a }, backends: ['c:1'] }]",
            "protocol: http, backends: ['c:1'], mirror: { upstream: app }",
        ] {
            let (rule, count) = load(PLAIN, &format!("{ON} {keys}"));
            assert!(count == 1 && !uses_upstream(&rule), "{keys}");
            assert_eq!(rule.pools().flat_map(|pool| &pool.backends).count(), 1, "{keys}");
        }
    }
}
