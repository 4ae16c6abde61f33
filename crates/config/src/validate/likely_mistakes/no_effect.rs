//! Settings that another setting makes ineffective. Default values are never reported, because the
//! output of `config show` spells them out.

use serde::Serialize;
use tidegate_proxy::plan::http_plan::HttpOptions;

use crate::file::{
    Auth, CheckType, ConnectionLimit, File, Http, InheritedSettings, Items, LimitKey, Protocol,
    RateLimit, Rule, Scope, to_json,
};
use crate::validate::Diagnostics;
use crate::validate::route_context::{RouteRecord, RoutesByRule};

/// The keys of a rule that apply only to forwarded requests. `balance` is exempt, because `init`
/// writes it before the rule has backends.
const BACKEND_KEYS: &[&str] = &[
    "backend_tls",
    "backend_connection_limit",
    "health_check",
    "circuit_breaker",
    "connect_timeout",
    "retries",
    "sticky",
    "cache",
    "request_headers",
    "strip_prefix",
];
/// The keys under `http` that apply only to forwarded requests.
const BACKEND_HTTP_KEYS: &[&str] = &["backend_protocol", "backend_reuse", "first_byte_timeout"];

pub(super) fn check(file: &File, routes: &RoutesByRule<'_>, diagnostics: &mut Diagnostics<'_>) {
    for (i, rule) in file.rules.iter().enumerate() {
        let Some(rule) = rule else { continue };
        let records = routes.get(&i).map_or(&[][..], Vec::as_slice);
        let awaits_sites =
            records.is_empty() && diagnostics.positions.sites.awaiting_rules.contains(&i);
        Level { path: &format!("rules[{i}]"), diagnostics }.check_rule(rule, records, awaits_sites);
        for record in records {
            Level { path: &record.path, diagnostics }.check_route(record);
        }
    }
}

/// The rule or route at `path`.
struct Level<'a, 'd> {
    path: &'a str,
    diagnostics: &'a mut Diagnostics<'d>,
}

impl Level<'_, '_> {
    /// A rule that `awaits_sites` may have settings for their backends.
    fn check_rule(&mut self, rule: &Rule, routes: &[RouteRecord<'_>], awaits_sites: bool) {
        self.check_backend_settings(&rule.into());
        self.check_limits(&rule.rate_limit, &rule.connection_limit);
        self.check_auth(rule.auth.as_deref());
        self.check_timeouts(&rule.http);
        for (name, limit) in &rule.shared_limits {
            if let Some(limit) = limit {
                self.check_rate_limit(limit, &format!("shared_limits.{name}."));
            }
        }
        let has_backends = rule.upstream.is_some()
            || rule.backends.iter().flatten().next().is_some()
            || routes.iter().any(|route| route.pools().next().is_some());
        if rule.protocol == Protocol::Http && !has_backends && !awaits_sites {
            let reason = "neither the rule nor its routes have backends";
            // Thousands of redirects would be expensive to serialize.
            let mut rules = [Rule { routes: Vec::new(), ..rule.clone() }, Rule::default()];
            // `config show` prints the default timeout as a number.
            rules.iter_mut().for_each(|rule| rule.health_check.resolve_timeout());
            self.warn_if_changed("", rules.each_ref(), BACKEND_KEYS, reason);
            self.warn_about_http(&rule.http, BACKEND_HTTP_KEYS, reason);
        }
    }

    fn check_route(&mut self, record: &RouteRecord<'_>) {
        let route = record.config;
        self.check_limits(&route.rate_limit, &route.connection_limit);
        self.check_auth(route.auth.as_deref());
        if route.uses_backend_settings() {
            self.check_backend_settings(&route.into());
            self.check_timeouts(&route.http);
        } else {
            self.warn_about_http(&route.http, BACKEND_HTTP_KEYS, "this route has no backends");
        }
    }

    fn check_backend_settings(&mut self, settings: &InheritedSettings<'_>) {
        if let Some(queue) = settings.backend_queue
            && queue.size == 0
        {
            self.warn("backend_queue.", queue, &["timeout"], "the queue's `size` is 0");
        }
        if let Some(retries) = settings.retries
            && retries.attempts == 1
        {
            self.warn("retries.", retries, &["on", "methods"], "`attempts: 1` allows no retry");
        }
        if let Some(outlier) = settings.outlier
            && outlier.failures.value() == Some(&0)
        {
            self.warn("outlier.", outlier, &["eject_for"], "`failures: 0` disables ejection");
        }
        if let Some(check) = settings.health_check
            && check.kind == CheckType::None
        {
            let keys = ["interval", "rise", "fall"];
            self.warn("health_check.", check, &keys, "health checks are disabled");
        }
    }

    fn check_limits(&mut self, rates: &Items<RateLimit>, connections: &ConnectionLimit) {
        for (prefix, limit) in self.items("rate_limit", rates) {
            self.check_rate_limit(limit, &prefix);
        }
        if connections.queue.is_none()
            && connections.total.is_some_and(|total| connections.per_client > Some(total))
        {
            self.warn("connection_limit.", connections, &["per_client"], "`total` is lower");
        }
    }

    fn check_rate_limit(&mut self, limit: &RateLimit, prefix: &str) {
        if limit.scope == Some(Scope::Node) {
            let keys = ["consistency", "on_partition", "on_isolated"];
            self.warn(prefix, limit, &keys, "the limit has `scope: node`");
        }
        if limit.key == LimitKey::Rule {
            self.warn(prefix, limit, &["max_keys"], "`key: rule` counts all clients together");
        }
    }

    fn check_auth(&mut self, auth: Option<&Auth>) {
        let Some(auth) = auth else { return };
        for (prefix, jwt) in self.items("auth.jwt", &auth.jwt) {
            if jwt.jwks_file.is_some() || jwt.secret_file.is_some() {
                let keys = ["jwks_refresh", "jwks_max_stale", "jwks_allow_http"];
                self.warn(&prefix, jwt, &keys, "the keys come from a file");
            }
        }
    }

    fn check_timeouts(&mut self, http: &Http) {
        if let (Some(total), Some(first_byte)) = (&http.request_timeout, &http.first_byte_timeout)
            && !total.0.is_zero()
            && total.0 < first_byte.0
        {
            self.warn_about_http(http, &["first_byte_timeout"], "`request_timeout` expires first");
        }
    }

    /// Each item of the list `key` with the prefix of its fields. A single item may lack brackets.
    fn items<'i, T>(&self, key: &str, items: &'i Items<T>) -> Vec<(String, &'i T)> {
        let is_list = self.diagnostics.positions.has(&format!("{}.{key}[0]", self.path));
        let prefix = |i| if is_list { format!("{key}[{i}].") } else { format!("{key}.") };
        items.iter().enumerate().filter_map(|(i, item)| Some((prefix(i), item.as_ref()?))).collect()
    }

    fn warn<T: Default + Serialize>(
        &mut self,
        prefix: &str,
        section: &T,
        keys: &[&str],
        reason: &str,
    ) {
        self.warn_if_changed(prefix, [section, &T::default()], keys, reason);
    }

    fn warn_about_http(&mut self, http: &Http, keys: &[&str], reason: &str) {
        self.warn_if_changed("http.", [http, &HttpOptions::default().into()], keys, reason);
    }

    /// Warns about each of the `keys` that `section` sets to another value than `default` has.
    fn warn_if_changed<T: Serialize>(
        &mut self,
        prefix: &str,
        [section, default]: [&T; 2],
        keys: &[&str],
        reason: &str,
    ) {
        for key in keys {
            let field = format!("{}.{prefix}{key}", self.path);
            if self.diagnostics.positions.has(&field)
                && value_of(section, key) != value_of(default, key)
            {
                self.diagnostics.warn(
                    &field,
                    format!("has no effect, because {reason}"),
                    "remove it",
                );
            }
        }
    }
}

fn value_of(section: &impl Serialize, key: &str) -> serde_json::Value {
    let mut json = to_json(section);
    json.get_mut(key).map(serde_json::Value::take).unwrap_or_default()
}
