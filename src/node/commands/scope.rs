//! Resolves `--rule` and `--route` to the pools that a command applies to.
//!
//! | `--rule` | `--route` | Selects |
//! | --- | --- | --- |
//! | – | – | every pool |
//! | `web` | – | the rule and its routes |
//! | `web` | `api` | that route, all its groups |
//! | `web` | `api#2` | the second group of that route |
//! | `web` | empty | the rule's own backends |
//! | `web/api` | – | the same as `--rule web --route api`, in the form that `status` prints |

use crate::admin::commands::{BackendSelector, CommandError};
use crate::base::{Endpoint, RuleName};
use crate::cluster::overrides::BackendRef;
use crate::config::Plan;
use crate::node::overlay;
use crate::proxy::RulePlan;
use crate::proxy::http_plan::RoutePlan;
use crate::upstream::{BackendPlan, PoolPlan};

/// Maximum number of names listed in a message.
const MAX_LISTED: usize = 20;

/// A configured pool with its rule and route.
#[derive(Clone, Copy)]
pub(super) struct NamedPool<'a> {
    pub(super) rule: &'a RulePlan,
    /// `None` for the rule's own backends.
    route: Option<&'a RoutePlan>,
    /// The one-based index of the group within the route.
    group: usize,
    pub(super) plan: &'a PoolPlan,
}

/// The rule and route that a command selects.
#[derive(Clone, Copy)]
pub(super) struct Scope<'a> {
    file: &'a Plan,
    rule: Option<&'a str>,
    route: Option<&'a str>,
}

impl<'a> NamedPool<'a> {
    pub(super) fn configured(&self, backend: &Endpoint) -> Option<&'a BackendPlan> {
        overlay::configured(self.plan, backend)
    }

    /// The key that identifies the backend in overrides.
    pub(super) fn target(&self, backend: &Endpoint) -> BackendRef {
        BackendRef { rule: self.plan.rule.clone(), backend: backend.clone() }
    }

    /// The command-line options that select this pool.
    pub(super) fn options(&self) -> String {
        match self.route_option() {
            Some(route) => format!("--rule {} --route {route}", self.rule.name),
            None => format!("--rule {}", self.rule.name),
        }
    }

    /// The value for `--route`, with the group number if the route has several groups.
    fn route_option(&self) -> Option<String> {
        let route = self.route?;
        Some(match route.action.groups().len() {
            1 => route.name.clone(),
            _ => format!("{}#{}", route.name, self.group),
        })
    }

    fn route_name(&self) -> &'a str {
        self.route.map_or("", |route| route.name.as_str())
    }
}

impl<'a> Scope<'a> {
    pub(super) fn by(selector: &'a BackendSelector, file: &'a Plan) -> Self {
        let (rule, route) = (selector.rule.as_deref(), selector.route.as_deref());
        let known = |name: &str| file.rules.iter().any(|rule| *rule.name.0 == *name);
        let full = rule.filter(|rule| route.is_none() && !known(rule));
        match full.and_then(|full| full.rsplit_once('/')) {
            Some((rule, route)) => Scope { file, rule: Some(rule), route: Some(route) },
            None => Scope { file, rule, route },
        }
    }

    /// The configured pools in this scope.
    ///
    /// # Errors
    /// There is no such rule or route.
    pub(super) fn pools(&self) -> Result<Vec<NamedPool<'a>>, CommandError> {
        let of_rules: Vec<_> =
            all(self.file).filter(|pool| self.has_rule(&pool.rule.name.0)).collect();
        if let (Some(name), true) = (self.rule, of_rules.is_empty()) {
            let known = list(self.file.rules.iter().map(|rule| rule.name.to_string()));
            let problem = format!("unknown rule `{name}`; available: {known}");
            return Err(CommandError::NotFound(problem));
        }
        let in_scope = |pool: &&NamedPool<'_>| self.has_route(pool.route_name(), pool.group);
        let scope: Vec<_> = of_rules.iter().filter(in_scope).copied().collect();
        match self.route {
            Some(name) if scope.is_empty() => Err(self.unknown_route(name, &of_rules)),
            _ => Ok(scope),
        }
    }

    /// The single pool to add a backend to. Without a route, it is the rule's own pool.
    ///
    /// # Errors
    /// The scope matches no pool, or more than one.
    pub(super) fn pool_to_add_to(&self) -> Result<NamedPool<'a>, CommandError> {
        let pools = Scope { route: self.route.or(Some("")), ..*self }.pools()?;
        let mut rules: Vec<_> = pools.iter().map(|pool| pool.rule.name.to_string()).collect();
        rules.dedup();
        if rules.len() > 1 {
            let rules = list(rules.into_iter());
            let problem = format!("select a rule with `--rule`; available: {rules}");
            return Err(CommandError::Invalid(problem));
        }
        match &pools[..] {
            [pool] if self.route.is_none() && serves_by_routes_alone(pool.rule) => {
                let of_rule = all(self.file).filter(|other| other.rule.name == pool.rule.name);
                Err(CommandError::Invalid(format!(
                    "{} has backends only in its routes; select one with `--route`: {}",
                    pool.rule.name,
                    routes(of_rule)
                )))
            }
            [pool] => Ok(*pool),
            groups => Err(CommandError::Invalid(format!(
                "the route has several groups; select one with `--route`: {}",
                routes(groups.iter().copied())
            ))),
        }
    }

    /// Whether the pool called `name` is in this scope, even if it is no longer configured.
    pub(super) fn includes(&self, name: &RuleName) -> bool {
        if let Some(pool) = all(self.file).find(|pool| pool.plan.rule == *name) {
            return self.has_rule(&pool.rule.name.0)
                && self.has_route(pool.route_name(), pool.group);
        }
        let (rule, route) = name.0.rsplit_once('/').unwrap_or((&*name.0, ""));
        let (route, group) = route.split_once('#').unwrap_or((route, "1"));
        self.has_rule(rule) && self.has_route(route, group.parse().unwrap_or(1))
    }

    fn has_rule(&self, name: &str) -> bool {
        self.rule.is_none_or(|scope| scope == name)
    }

    fn has_route(&self, name: &str, group: usize) -> bool {
        self.route.is_none_or(|scope| match scope.split_once('#') {
            Some((scope, number)) => scope == name && number.parse() == Ok(group),
            None => scope == name,
        })
    }

    fn unknown_route(&self, name: &str, of_rules: &[NamedPool<'_>]) -> CommandError {
        let rules = self.file.rules.iter().filter(|rule| self.has_rule(&rule.name.0));
        let mut known = rules.flat_map(|rule| &rule.http).flat_map(|http| &http.routes);
        let what = match known.any(|route| route.name == name) {
            true => format!("the route `{name}` has no backends"),
            false => format!("unknown route `{name}`"),
        };
        CommandError::NotFound(match &*routes(of_rules.iter().copied()) {
            "" => format!("{what}; no route has backends"),
            known => format!("{what}; available: {known}"),
        })
    }
}

/// All pools of `file`, each rule's own first.
fn all(file: &Plan) -> impl Iterator<Item = NamedPool<'_>> {
    file.rules.iter().flat_map(|rule| {
        let own = NamedPool { rule, route: None, group: 1, plan: &rule.pool };
        let routes = rule.http.iter().flat_map(|http| &http.routes);
        let of_routes = routes.flat_map(move |route| {
            let groups = route.action.groups().iter().zip(1..);
            groups.map(move |(group, number)| NamedPool {
                rule,
                route: Some(route),
                group: number,
                plan: &group.pool,
            })
        });
        std::iter::once(own).chain(of_routes)
    })
}

/// Whether the rule has no backends of its own, so that unrouted requests get a 404.
fn serves_by_routes_alone(rule: &RulePlan) -> bool {
    rule.http.is_some() && rule.pool.backends.is_empty()
}

/// Lists the routes among `pools` as values for `--route`.
fn routes<'a>(pools: impl Iterator<Item = NamedPool<'a>>) -> String {
    list(pools.filter_map(|pool| Some(format!("{} ({})", pool.route_option()?, pool.rule.name))))
}

/// Joins `names` with commas, and truncates a long list.
pub(super) fn list(names: impl Iterator<Item = String>) -> String {
    let names: Vec<_> = names.collect();
    let (shown, more) = names.split_at(names.len().min(MAX_LISTED));
    let shown = shown.join(", ");
    if more.is_empty() { shown } else { format!("{shown} and {} more", more.len()) }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::config;

    const FILE: &str = r#"
rules:
  - name: web
    listen: "127.0.0.1:1"
    protocol: http
    backends: ["10.0.0.1:80"]
    routes:
      - { name: a, match: { path: /a }, backends: ["10.0.0.1:80"] }
      - name: b
        match: { path: /b }
        groups: [{ weight: 9, backends: ["10.0.0.1:80"] }, { weight: 1, backends: ["10.0.0.2:80"] }]
      - { name: c, match: { path: /c }, respond: 204 }
  - name: site
    listen: "127.0.0.1:2"
    protocol: http
    routes: [{ name: a, match: { path: /a }, backends: ["10.0.0.1:80"] }]
  - { name: web/x, listen: "127.0.0.1:3", backends: ["10.0.0.1:80"] }
"#;

    fn selector(rule: Option<&str>, route: Option<&str>) -> BackendSelector {
        let backend = "10.0.0.1:80".parse().unwrap();
        BackendSelector { rule: rule.map(str::to_owned), route: route.map(str::to_owned), backend }
    }

    #[test]
    fn rule_and_route_select_the_expected_pools() {
        let file = config::parse(FILE, "lb.yaml", Path::new("")).unwrap().plan;
        let all = ["web", "web/a", "web/b", "web/b#2", "site", "site/a", "web/x"];
        for (rule, route, expected) in [
            (None, None, &all[..]),
            (Some("web"), None, &all[..4]),
            (Some("web"), Some("a"), &["web/a"][..]),
            (None, Some("a"), &["web/a", "site/a"][..]),
            (Some("web"), Some("b"), &["web/b", "web/b#2"][..]),
            (Some("web"), Some("b#1"), &["web/b"][..]),
            (Some("web"), Some("b#2"), &["web/b#2"][..]),
            (Some("web"), Some(""), &["web"][..]),
            (Some("web/b"), None, &["web/b", "web/b#2"][..]),
            (Some("web/b#2"), None, &["web/b#2"][..]),
            (Some("web/x"), None, &["web/x"][..]),
        ] {
            let selector = selector(rule, route);
            let scope = Scope::by(&selector, &file);
            let pools = scope.pools().unwrap();
            let names: Vec<_> = pools.iter().map(|pool| &*pool.plan.rule.0).collect();
            assert_eq!(names, expected, "{rule:?} {route:?}");
            let included = all.iter().filter(|name| scope.includes(&RuleName::from(**name)));
            assert_eq!(included.copied().collect::<Vec<_>>(), expected, "{rule:?} {route:?}");
        }
        // A route that is no longer configured.
        let (gone, other) = (selector(Some("web"), Some("old")), selector(Some("web"), Some("a")));
        assert!(Scope::by(&gone, &file).includes(&"web/old#2".into()));
        assert!(!Scope::by(&other, &file).includes(&"web/old".into()));
    }

    #[test]
    fn unknown_rule_or_route_error_lists_the_alternatives() {
        let file = config::parse(FILE, "lb.yaml", Path::new("")).unwrap().plan;
        for (rule, route, expected) in [
            (Some("wbe"), None, "unknown rule `wbe`; available: web, site, web/x"),
            (Some("wbe/a"), None, "unknown rule `wbe`; available: web, site, web/x"),
            (Some("web"), Some("d"), "unknown route `d`; available: a (web), b#1 (web), b#2 (web)"),
            (Some("web"), Some("b#3"), "unknown route `b#3`; available: a (web), b#1 (web), b#2"),
            (Some("web"), Some("c"), "the route `c` has no backends; available: a (web), b#1"),
            (Some("web/x"), Some("a"), "unknown route `a`; no route has backends"),
        ] {
            let selector = selector(rule, route);
            let refused = Scope::by(&selector, &file).pools().err().unwrap();
            assert!(refused.text().starts_with(expected), "{refused:?}");
        }
    }

    #[test]
    fn adding_a_backend_requires_exactly_one_pool() {
        let file = config::parse(FILE, "lb.yaml", Path::new("")).unwrap().plan;
        let place = |rule, route| {
            let selector = selector(rule, route);
            let pool = Scope::by(&selector, &file).pool_to_add_to();
            pool.map(|pool| pool.options()).map_err(|refused| refused.text().into_owned())
        };
        assert_eq!(place(Some("web"), None).unwrap(), "--rule web");
        assert_eq!(place(Some("web"), Some("a")).unwrap(), "--rule web --route a");
        assert_eq!(place(None, Some("b#2")).unwrap(), "--rule web --route b#2");
        assert_eq!(place(Some("site"), Some("")).unwrap(), "--rule site");
        for (rule, route, expected) in [
            (None, None, "select a rule with `--rule`; available: web, site, web/x"),
            (None, Some("a"), "select a rule with `--rule`; available: web, site"),
            (
                Some("web"),
                Some("b"),
                "several groups; select one with `--route`: b#1 (web), b#2 (web)",
            ),
            (Some("site"), None, "only in its routes; select one with `--route`: a (site)"),
        ] {
            let refused = place(rule, route).unwrap_err();
            assert!(refused.ends_with(expected), "{refused}");
        }
    }
}
