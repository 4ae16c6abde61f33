//! Resolves `--rule`, `--route` and `--upstream` to the pools that a command applies to.
//!
//! | `--rule` | `--route` | Selects |
//! | --- | --- | --- |
//! | – | – | every pool |
//! | `web` | – | the rule and its routes |
//! | `web` | `api` | that route, all its groups |
//! | `web` | `api#2` | the second group of that route |
//! | `web` | empty | the rule's own backends |
//! | `web/api` | – | the same as `--rule web --route api`, in the form that `status` prints |
//! | `upstream:app` | – or empty | the same as `--upstream app`, in the form that `status` prints |

use std::collections::{HashMap, HashSet};

use tidegate_admin::api::commands::{BackendSelector, CommandError};
use tidegate_base::common::text::phrases::list_up_to;
use tidegate_base::common::{Endpoint, PoolKey, RuleName};
use tidegate_cluster::overrides::BackendRef;
use tidegate_config::Plan;
use tidegate_proxy::plan::http_plan::RoutePlan;
use tidegate_proxy::upstream::{BackendPlan, PoolPlan};
use tidegate_proxy::{PoolRole, RuleSpec};

use crate::overrides::backend_overrides;

/// Maximum number of names listed in a message.
const MAX_LISTED: usize = 20;
/// The group number that stands for `#mirror`.
const MIRROR_GROUP: usize = 0;

/// A configured pool with its rule and route. For an upstream, these are one of its users.
#[derive(Clone, Copy)]
pub(super) struct NamedPool<'a> {
    pub(super) rule: &'a RuleSpec,
    /// `None` for the rule's own backends.
    route: Option<&'a RoutePlan>,
    /// The one-based index of the group within the route, or [`MIRROR_GROUP`].
    group: usize,
    /// Whether this is the upstream of a TLS route. `--route` cannot select such a route.
    is_tls_upstream: bool,
    pub(super) plan: &'a PoolPlan,
}

/// The rule and route, or the upstream, that a command selects.
#[derive(Clone, Copy)]
pub(super) struct Scope<'a> {
    file_plan: &'a Plan,
    rule: Option<&'a str>,
    route: Option<&'a str>,
    upstream: Option<&'a str>,
}

impl<'a> NamedPool<'a> {
    pub(super) fn configured_backend(&self, backend: &Endpoint) -> Option<&'a BackendPlan> {
        backend_overrides::find_backend(self.plan, backend)
    }

    /// The key that identifies the backend in overrides.
    pub(super) fn backend_ref(&self, backend: &Endpoint) -> BackendRef {
        BackendRef { rule: self.plan.rule.clone(), backend: backend.clone() }
    }

    /// The command-line options that select this pool.
    pub(super) fn cli_options(&self) -> String {
        if let Some(upstream) = &self.plan.upstream {
            return format!("--upstream {upstream}");
        }
        if self.group == MIRROR_GROUP {
            return format!("--rule {}", self.plan.rule);
        }
        match self.route_option() {
            Some(route) => format!("--rule {} --route {route}", self.rule.name),
            None => format!("--rule {}", self.rule.name),
        }
    }

    /// The value for `--route`, with the group number if the route has several groups.
    fn route_option(&self) -> Option<String> {
        if self.group == MIRROR_GROUP {
            return Some(format!("{}#mirror", self.route_name()));
        }
        let route = self.route?;
        Some(match route.action.groups().len() {
            1 => route.name.clone(),
            _ => format!("{}#{}", route.name, self.group),
        })
    }

    /// The rule or `rule/route` that uses the pool.
    fn user_name(&self) -> String {
        match self.route {
            Some(route) => PoolKey::route(&self.rule.name.0, &route.name).to_string(),
            None => self.rule.name.to_string(),
        }
    }

    fn route_name(&self) -> &'a str {
        self.route.map_or("", |route| route.name.as_str())
    }
}

impl<'a> Scope<'a> {
    /// Reads `--rule` and `--route` from `selector`. `--rule web/api` is split into a rule and a
    /// route, unless a route is given or a rule has that exact name.
    pub(super) fn from_selector<B>(selector: &'a BackendSelector<B>, file_plan: &'a Plan) -> Self {
        let (mut rule, mut route) = (selector.rule.as_deref(), selector.route.as_deref());
        let mut upstream = selector.upstream.as_deref();
        if let Some(name) = rule
            && route.is_none_or(str::is_empty)
            && !has_rule(file_plan, name)
        {
            upstream = upstream.or(PoolKey::parse(name).upstream_name());
        }
        if upstream.is_some() {
            return Scope { file_plan, rule: None, route: None, upstream };
        }
        if let (Some(name), None) = (rule, route) {
            let (name, rest) = PoolKey::split_rule(name, |name| has_rule(file_plan, name));
            (rule, route) = (Some(name), rest);
        }
        Scope { file_plan, rule, route, upstream }
    }

    /// The configured pools in this scope. An upstream appears once.
    ///
    /// # Errors
    /// There is no such rule, route or upstream.
    pub(super) fn pools(&self) -> Result<Vec<NamedPool<'a>>, CommandError> {
        let rule_pools: Vec<_> =
            all_pools(self.file_plan).filter(|pool| self.matches_rule(&pool.rule.name.0)).collect();
        if let (Some(name), true) = (self.rule, rule_pools.is_empty()) {
            let available =
                join_truncated(self.file_plan.rules.iter().map(|rule| rule.name.to_string()));
            let problem = format!("unknown rule `{name}`; available: {available}");
            return Err(CommandError::NotFound(problem));
        }
        let scope = distinct(rule_pools.iter().copied().filter(|pool| self.selects(pool)));
        if let (Some(name), true) = (self.upstream, scope.is_empty()) {
            let hint = upstream_hint(rule_pools.into_iter());
            return Err(CommandError::NotFound(format!("no rule uses an upstream `{name}`{hint}")));
        }
        match self.route {
            Some(name) if scope.is_empty() => Err(self.unknown_route_error(name, &rule_pools)),
            _ => Ok(scope),
        }
    }

    /// The single pool to add a backend to. Without a route, it is the rule's own pool.
    ///
    /// # Errors
    /// The scope matches no pool, or more than one.
    pub(super) fn pool_to_add_to(&self) -> Result<NamedPool<'a>, CommandError> {
        // The empty route name selects the rule's own backends.
        let pools = Scope { route: self.route.or(Some("")), ..*self }.pools()?;
        let mut rules: Vec<_> = pools.iter().map(|pool| pool.rule.name.to_string()).collect();
        rules.dedup();
        if rules.len() > 1 {
            let rules = join_truncated(rules.into_iter());
            let problem = format!("select a rule with `--rule`; available: {rules}");
            let problem = problem + &upstream_hint(all_pools(self.file_plan));
            return Err(CommandError::Invalid(problem));
        }
        match &pools[..] {
            [pool, _, ..] if pool.route.is_none() && pool.rule.groups.contains_key(&None) => {
                let hint = upstream_hint(pools.iter().copied());
                Err(CommandError::Invalid(format!("{} has several groups{hint}", pool.rule.name)))
            }
            // A rule's upstream can be followed by the inline backends of its TLS routes.
            [pool, rest @ ..]
                if pool.plan.upstream.is_some() && (rest.is_empty() || pool.route.is_none()) =>
            {
                self.check_covers_upstreams(&pools).map(|()| *pool)
            }
            [pool] if self.route.is_none() && has_only_route_backends(pool.rule) => {
                let rule_pools =
                    all_pools(self.file_plan).filter(|other| other.rule.name == pool.rule.name);
                Err(CommandError::Invalid(format!(
                    "{} has backends only in its routes; select one with `--route`: {}{}",
                    pool.rule.name,
                    list_routes(rule_pools),
                    upstream_hint(all_pools(self.file_plan))
                )))
            }
            [pool] => Ok(*pool),
            groups => Err(CommandError::Invalid(format!(
                "the route has several groups; select one with `--route`: {}{}",
                list_routes(groups.iter().copied()),
                upstream_hint(groups.iter().copied())
            ))),
        }
    }

    /// Checks that a change to `pools` affects only the selected rules and routes.
    ///
    /// # Errors
    /// One of the pools is an upstream that is also used outside this scope.
    pub(super) fn check_covers_upstreams(
        &self,
        pools: &[NamedPool<'_>],
    ) -> Result<(), CommandError> {
        let changed: HashSet<&RuleName> = pools.iter().map(|pool| &pool.plan.rule).collect();
        let outside: Vec<_> = all_pools(self.file_plan)
            .filter(|pool| pool.plan.upstream.is_some() && changed.contains(&pool.plan.rule))
            .filter(|pool| !self.selects(pool))
            .collect();
        let Some(first) = outside.first() else { return Ok(()) };
        let users = outside.iter().filter(|pool| pool.plan.rule == first.plan.rule);
        Err(CommandError::Conflict(format!(
            "{} is shared with {}, so nothing was changed; to change it everywhere, use `{}` \
             instead of `--rule` and `--route`",
            first.plan.rule,
            join_truncated(users.map(NamedPool::user_name)),
            first.cli_options()
        )))
    }

    /// Returns a test of whether a pool is in this scope, even if it is no longer configured.
    pub(super) fn name_filter(self) -> impl Fn(&RuleName) -> bool {
        let mut configured: HashMap<&RuleName, bool> = HashMap::new();
        for pool in all_pools(self.file_plan) {
            *configured.entry(&pool.plan.rule).or_default() |= self.selects(&pool);
        }
        move |name: &RuleName| match configured.get(name) {
            Some(is_selected) => *is_selected,
            None => self.includes_removed(name),
        }
    }

    /// Whether the pool called `name`, which is no longer configured, was in this scope.
    fn includes_removed(&self, name: &RuleName) -> bool {
        if let Some(upstream) = self.upstream {
            return PoolKey::parse(&name.0) == PoolKey::Upstream(upstream);
        }
        // The selected rule may have been removed along with the pool.
        let key = PoolKey::parse_with_rules(&name.0, |rule| {
            self.rule == Some(rule) || has_rule(self.file_plan, rule)
        });
        let group = match key {
            PoolKey::Group { index, .. } => index + 1,
            PoolKey::Mirror { .. } => MIRROR_GROUP,
            PoolKey::Rule(_) | PoolKey::Auth(_) | PoolKey::Upstream(_) => 1,
        };
        self.matches_rule(key.rule_name().unwrap_or(&name.0))
            && self.matches_route(key.route_name().unwrap_or_default(), group)
    }

    /// Whether `pool` matches the command's `--upstream`, or else its `--rule` and `--route`. An
    /// option that is not set matches every pool.
    fn selects(&self, pool: &NamedPool<'_>) -> bool {
        if self.upstream.is_some() {
            return pool.plan.upstream.as_deref() == self.upstream;
        }
        let matches_route = match pool.is_tls_upstream {
            true => self.route.is_none(),
            false => self.matches_route(pool.route_name(), pool.group),
        };
        matches_route && self.matches_rule(&pool.rule.name.0)
    }

    fn matches_rule(&self, name: &str) -> bool {
        self.rule.is_none_or(|scope| scope == name)
    }

    /// Whether `--route` is unset or selects this backend group (one-based) of the route `name`.
    /// `api` selects all groups of a route, and `api#2` only the second.
    fn matches_route(&self, name: &str, group: usize) -> bool {
        self.route.is_none_or(|scope| match scope.split_once('#') {
            Some((scope, number)) => scope == name && parse_group(number) == Some(group),
            None => scope == name && group != MIRROR_GROUP,
        })
    }

    fn unknown_route_error(&self, name: &str, rule_pools: &[NamedPool<'_>]) -> CommandError {
        let rules = self.file_plan.rules.iter().filter(|rule| self.matches_rule(&rule.name.0));
        let mut configured_routes = rules.flat_map(|rule| &rule.http).flat_map(|http| &http.routes);
        let problem = match configured_routes.find(|route| route.name == name) {
            Some(route) if route.inherits_action() && !route.action.groups().is_empty() => {
                format!("the route `{name}` uses the backends of `{}`", route.action_owner())
            }
            Some(_) => format!("the route `{name}` has no backends"),
            None => format!("unknown route `{name}`"),
        };
        CommandError::NotFound(match &*list_routes(rule_pools.iter().copied()) {
            "" => format!("{problem}; no route has backends"),
            available => format!("{problem}; available: {available}"),
        })
    }
}

/// All pools of `file_plan`. Each rule's own pool precedes the pools of its routes. An upstream
/// appears once for each use.
pub(super) fn all_pools(file_plan: &Plan) -> impl Iterator<Item = NamedPool<'_>> {
    file_plan.rules.iter().flat_map(pools_of_rule)
}

fn pools_of_rule(rule: &RuleSpec) -> Vec<NamedPool<'_>> {
    let mut pools = Vec::new();
    for (plan, role) in rule.pools_with_roles() {
        let pool = NamedPool { rule, route: None, group: 1, is_tls_upstream: false, plan };
        pools.push(match role {
            PoolRole::Default => pool,
            PoolRole::TlsRoute => NamedPool { is_tls_upstream: plan.upstream.is_some(), ..pool },
            PoolRole::UpstreamGroup { is_tls_route, .. } => {
                NamedPool { is_tls_upstream: is_tls_route, ..pool }
            }
            // Commands select these pools through the parent route.
            PoolRole::Group { route, .. } if route.inherits_action() => continue,
            PoolRole::Group { route, index, .. } => {
                NamedPool { route: Some(route), group: index + 1, ..pool }
            }
            // The plan sorts mirrors by name, but messages list them in file order.
            PoolRole::Mirror => continue,
        });
    }
    pools.extend(mirror_pools(rule));
    pools
}

/// The pools of the mirrors of `rule`. Inline backends that routes inherit belong to the rule.
fn mirror_pools(rule: &RuleSpec) -> Vec<NamedPool<'_>> {
    let Some(http) = &rule.http else { return Vec::new() };
    let inherited_key = PoolKey::Mirror { rule: &rule.name.0, route: "" }.to_name();
    let pools = http.routes.iter().map(Some).chain([None]).filter_map(|route| {
        let plan = &*http.mirrors.get(route.map_or("", |route| route.name.as_str()))?.pool;
        let route = if plan.rule == inherited_key { None } else { route };
        Some(NamedPool { rule, route, group: MIRROR_GROUP, is_tls_upstream: false, plan })
    });
    pools.collect()
}

fn has_rule(file_plan: &Plan, name: &str) -> bool {
    file_plan.rules.iter().any(|rule| *rule.name.0 == *name)
}

/// Parses the text after the `#` in `--route`.
fn parse_group(text: &str) -> Option<usize> {
    match text {
        "mirror" => Some(MIRROR_GROUP),
        number => number.parse().ok().filter(|group| *group != MIRROR_GROUP),
    }
}

/// Keeps the first use of each pool.
fn distinct<'a>(pools: impl Iterator<Item = NamedPool<'a>>) -> Vec<NamedPool<'a>> {
    let mut seen = HashSet::new();
    pools.filter(|pool| seen.insert(&pool.plan.rule)).collect()
}

/// The end of an error message, which lists the upstreams among `pools`. Empty if there are none.
pub(super) fn upstream_hint<'a>(pools: impl Iterator<Item = NamedPool<'a>>) -> String {
    let pools = distinct(pools);
    let names = pools.iter().filter_map(|pool| pool.plan.upstream.as_deref());
    match &*join_truncated(names.map(str::to_owned)) {
        "" => String::new(),
        names => format!("; available for `--upstream`: {names}"),
    }
}

/// Whether the rule has no backends of its own, so that unrouted requests get a 404.
fn has_only_route_backends(rule: &RuleSpec) -> bool {
    rule.http.is_some() && rule.pool.backends.is_empty()
}

/// Lists the routes among `pools` as values for `--route`.
fn list_routes<'a>(pools: impl Iterator<Item = NamedPool<'a>>) -> String {
    join_truncated(
        pools.filter_map(|pool| Some(format!("{} ({})", pool.route_option()?, pool.rule.name))),
    )
}

/// Joins `names` with commas, and truncates a long list.
pub(super) fn join_truncated(names: impl Iterator<Item = String>) -> String {
    list_up_to(MAX_LISTED, names)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    const CONFIG: &str = r#"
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
        BackendSelector {
            rule: rule.map(str::to_owned),
            route: route.map(str::to_owned),
            upstream: None,
            backend,
        }
    }

    #[test]
    fn rule_and_route_select_the_expected_pools() {
        let file = tidegate_config::parse(CONFIG, "lb.yaml", Path::new("")).unwrap().plan;
        let all_names = ["web", "web/a", "web/b", "web/b#2", "site", "site/a", "web/x"];
        for (rule, route, expected) in [
            (None, None, &all_names[..]),
            (Some("web"), None, &all_names[..4]),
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
            let scope = Scope::from_selector(&selector, &file);
            let pools = scope.pools().unwrap();
            let names: Vec<_> = pools.iter().map(|pool| &*pool.plan.rule.0).collect();
            assert_eq!(names, expected, "{rule:?} {route:?}");
            let included =
                all_names.iter().filter(|name| scope.name_filter()(&RuleName::from(**name)));
            assert_eq!(included.copied().collect::<Vec<_>>(), expected, "{rule:?} {route:?}");
        }
        // A route that is no longer configured.
        let (removed, other) =
            (selector(Some("web"), Some("old")), selector(Some("web"), Some("a")));
        assert!(Scope::from_selector(&removed, &file).name_filter()(&"web/old#2".into()));
        assert!(!Scope::from_selector(&other, &file).name_filter()(&"web/old".into()));
        // Rules whose names contain a slash, of which only `web/x` is still configured.
        for (rule, route, pool, expected) in [
            ("web", None, "web/x/old", false),
            ("web/x", None, "web/x/old", true),
            ("eu/web", Some("old"), "eu/web/old", true),
            ("eu/web/old", None, "eu/web/old#2", true),
        ] {
            let selector = selector(Some(rule), route);
            let scope = Scope::from_selector(&selector, &file);
            assert_eq!(scope.name_filter()(&pool.into()), expected, "{rule} {pool}");
        }
    }

    #[test]
    fn unknown_rule_or_route_error_lists_the_alternatives() {
        let file = tidegate_config::parse(CONFIG, "lb.yaml", Path::new("")).unwrap().plan;
        for (rule, route, expected) in [
            (Some("wbe"), None, "unknown rule `wbe`; available: web, site, web/x"),
            (Some("wbe/a"), None, "unknown rule `wbe`; available: web, site, web/x"),
            (Some("web"), Some("d"), "unknown route `d`; available: a (web), b#1 (web), b#2 (web)"),
            (Some("web"), Some("b#3"), "unknown route `b#3`; available: a (web), b#1 (web), b#2"),
            (Some("web"), Some("c"), "the route `c` has no backends; available: a (web), b#1"),
            (Some("web/x"), Some("a"), "unknown route `a`; no route has backends"),
        ] {
            let selector = selector(rule, route);
            let error = Scope::from_selector(&selector, &file).pools().err().unwrap();
            assert!(error.message().starts_with(expected), "{error:?}");
        }
    }

    #[test]
    fn adding_a_backend_requires_exactly_one_pool() {
        let file = tidegate_config::parse(CONFIG, "lb.yaml", Path::new("")).unwrap().plan;
        let add_target = |rule, route| {
            let selector = selector(rule, route);
            let pool = Scope::from_selector(&selector, &file).pool_to_add_to();
            pool.map(|pool| pool.cli_options()).map_err(|error| error.message().into_owned())
        };
        assert_eq!(add_target(Some("web"), None).unwrap(), "--rule web");
        assert_eq!(add_target(Some("web"), Some("a")).unwrap(), "--rule web --route a");
        assert_eq!(add_target(None, Some("b#2")).unwrap(), "--rule web --route b#2");
        assert_eq!(add_target(Some("site"), Some("")).unwrap(), "--rule site");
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
            let error = add_target(rule, route).unwrap_err();
            assert!(error.ends_with(expected), "{error}");
        }
    }
}
