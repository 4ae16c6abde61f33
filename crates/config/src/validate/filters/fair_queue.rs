//! Validation of `fair_by` and `queue_priority`.

use std::sync::Arc;

use tidegate_limits::fair_order::Priority;
use tidegate_proxy::plan::fair_by::{FairBy, FairKey};
use tidegate_proxy::plan::http_plan::HttpOptions;
use tidegate_proxy::upstream::PoolPlan;

use crate::file::{Items, LimitKey, QueuePriority};
use crate::validate::Diagnostics;
use crate::validate::context::RuleContext;
use crate::validate::route_context::{RouteRecord, families};

/// Returns `None` if `fair_by` is not set.
pub(super) fn key(written: &Items<String>) -> Option<Arc<FairBy>> {
    let words: Vec<&str> = written.iter().flatten().map(String::as_str).collect();
    let parts: Vec<FairKey> = words.iter().copied().map(key_part).collect();
    let name = match &*parts {
        [] => return None,
        [FairKey::Value(name)] => name.clone(),
        _ => words.join(","),
    };
    Some(Arc::new(FairBy { name: name.into(), parts }))
}

pub(super) fn priority(written: Option<QueuePriority>, inherited: Priority) -> Priority {
    match written {
        Some(QueuePriority::High) => Priority::High,
        Some(QueuePriority::Normal) => Priority::Normal,
        Some(QueuePriority::Low) => Priority::Low,
        None => inherited,
    }
}

/// Reports the keys that have no effect. `options` and `pools` belong to the rule's default backends.
pub(super) fn check(
    options: &HttpOptions,
    pools: &[&PoolPlan],
    routes: &[RouteRecord<'_>],
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) {
    let has_fair_queue = pools.iter().any(|pool| pool.has_fair_queue);
    let mut in_rule = Coverage { has_fair_queue, has_auth: options.auth.is_some() };
    for (parent, nested) in families(routes) {
        let mut in_family = Coverage::of(parent);
        for route in nested {
            Coverage::of(route).check_route(route, diagnostics);
            in_family.add(Coverage::of(route));
        }
        in_family.check_route(parent, diagnostics);
        in_rule.add(in_family);
    }
    in_rule.check(&context.rule.fair_by, context.rule.queue_priority, context.path, diagnostics);
}

/// The features of the routes that a key applies to.
#[derive(Clone, Copy)]
struct Coverage {
    has_fair_queue: bool,
    has_auth: bool,
}

impl Coverage {
    fn of(route: &RouteRecord<'_>) -> Self {
        let has_fair_queue = route.pools().any(|pool| pool.has_fair_queue);
        Coverage { has_fair_queue, has_auth: route.options.auth.is_some() }
    }

    fn add(&mut self, other: Coverage) {
        self.has_fair_queue |= other.has_fair_queue;
        self.has_auth |= other.has_auth;
    }

    fn check_route(self, route: &RouteRecord<'_>, diagnostics: &mut Diagnostics<'_>) {
        self.check(&route.config.fair_by, route.config.queue_priority, &route.path, diagnostics);
    }

    fn check(
        self,
        fair_by: &Items<String>,
        priority: Option<QueuePriority>,
        path: &str,
        diagnostics: &mut Diagnostics<'_>,
    ) {
        for (key, is_set) in
            [("fair_by", !fair_by.is_empty()), ("queue_priority", priority.is_some())]
        {
            if is_set && !self.has_fair_queue {
                let hint = "give the backends a `backend_connection_limit` \
                            and `backend_queue: { order: fair }`";
                diagnostics.error(&format!("{path}.{key}"), "requires a fair queue", hint);
            }
        }
        for word in fair_by.iter().flatten() {
            if !self.has_auth && matches!(key_part(word), FairKey::User | FairKey::Claim(_)) {
                let message = format!("`{word}` requires authentication");
                diagnostics.error(
                    &format!("{path}.fair_by"),
                    message,
                    "add `auth`, or use another key",
                );
            }
        }
    }
}

fn key_part(word: &str) -> FairKey {
    if word == "subnet" {
        return FairKey::Subnet;
    }
    match LimitKey::parse(word) {
        LimitKey::Rule => FairKey::Rule,
        LimitKey::Geo(attribute) => FairKey::Geo(attribute),
        LimitKey::Identity => FairKey::Identity,
        LimitKey::User => FairKey::User,
        LimitKey::Claim(path) => FairKey::Claim(path),
        LimitKey::Header(name) => FairKey::Value(name),
        key @ (LimitKey::Cookie(_) | LimitKey::Query(_)) => FairKey::Value(key.to_string()),
        LimitKey::Client | LimitKey::Combination(_) => FairKey::Client,
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use tidegate_proxy::RuleSpec;

    use super::*;

    const AUTO: &str = "protocol: http, backend_connection_limit: auto";
    const FIXED: &str = "protocol: http, backend_connection_limit: 4";

    fn load(keys: &str) -> Result<RuleSpec, String> {
        let text = format!("rules: [{{ listen: ':8080', backends: ['a:1'], {keys} }}]");
        let loaded =
            crate::parse(&text, "lb.yaml", Path::new("")).map_err(|error| error.to_string())?;
        Ok(loaded.plan.rules[0].clone())
    }

    #[test]
    fn auto_implies_the_settings_that_are_not_written() {
        for (limit, keys, expected) in [
            (AUTO, "", (1000, 2, true, 30)),
            (AUTO, "backend_queue: { timeout: 9s }, hold_abandoned_for: 0", (1000, 9, true, 0)),
            (AUTO, "backend_queue: { size: 5, order: fifo }", (5, 2, false, 30)),
            (AUTO, "backend_queue: { size: 0 }", (0, 1, false, 30)),
            (FIXED, "backend_queue: { size: 5 }", (5, 1, false, 0)),
            (FIXED, "backend_queue: { order: fair }, hold_abandoned_for: 7s", (1000, 1, true, 7)),
        ] {
            let pool = load(&format!("{limit}, {keys}")).unwrap().pool;
            let (timeout, hold) = (pool.queue.timeout.as_secs(), pool.abandoned_hold().as_secs());
            assert_eq!((pool.queue.size, timeout, pool.has_fair_queue, hold), expected, "{keys}");
            assert_eq!(pool.adaptive, limit == AUTO);
        }
    }

    #[test]
    fn routes_inherit_the_key_and_the_priority() {
        let rule = load(&format!(
            "{AUTO}, fair_by: [subnet, 'header:X-Team'], queue_priority: low, routes: [\
             {{ match: {{ path: /a }}, backends: ['b:1'], queue_priority: high }}, \
             {{ match: {{ path: /b }}, backends: ['c:1'], fair_by: client }}]"
        ));
        let http = rule.unwrap().http.unwrap();
        let settings = |index: usize| {
            let options = &http.routes[index].options;
            (options.fair_by.as_ref().unwrap().parts.clone(), options.queue_priority)
        };
        let inherited = vec![FairKey::Subnet, FairKey::Value("x-team".into())];
        assert_eq!(settings(0), (inherited, Priority::High));
        assert_eq!(settings(1), (vec![FairKey::Client], Priority::Low));
    }

    #[test]
    fn settings_without_effect_are_errors() {
        for (base, keys, expected) in [
            (FIXED, "queue_priority: low", "queue_priority: requires a fair queue"),
            (FIXED, "fair_by: subnet", "a `backend_connection_limit` and `backend_queue"),
            (
                FIXED,
                "routes: [{ backends: ['b:1'], fair_by: subnet }]",
                "routes[0].fair_by: requires",
            ),
            (AUTO, "fair_by: user", "`user` requires authentication"),
            (
                "protocol: http",
                "backend_connection_limit: { limit: auto, scope: cluster }",
                "per node",
            ),
            ("protocol: http", "backend_connection_limit: automatic", "or `auto`"),
            ("protocol: tcp", "backend_connection_limit: auto", "requires response latency"),
            ("protocol: udp", "backend_connection_limit: auto", "response latency"),
            ("protocol: tcp", "backend_queue: { order: fair }", "backend_queue.order"),
        ] {
            let error = load(&format!("{base}, {keys}")).unwrap_err();
            assert!(error.contains(expected), "{keys}: {error}");
        }
    }
}
