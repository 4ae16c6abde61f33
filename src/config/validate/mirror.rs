//! Validates `mirror:`, and adds the mirrors to the plans of HTTP rules.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use super::backends::{self, DefaultTls};
use super::{Diagnostics, http, upstreams};
use crate::base::RuleName;
use crate::base::redact::SecretNames;
use crate::config::error::quote;
use crate::config::file::{self, File};
use crate::internal::proxy::RuleSpec;
use crate::internal::proxy::http_plan::{HttpPlan, MirrorPlan, RoutePlan};
use crate::internal::upstream::PoolPlan;
use crate::net::tls::OriginatePlan;

const PLAINTEXT_COPIES: &str = "receives copies in plaintext, although a primary backend uses TLS";

/// Adds the mirrors to `rules`, each of which is paired with its index in the file.
pub(super) fn apply(
    file: &File,
    rules: &mut [(usize, RuleSpec)],
    diagnostics: &mut Diagnostics<'_>,
) {
    let pools = rules.iter().flat_map(|(_, rule)| rule.pool_uses());
    let planner = MirrorPlanner {
        serving_upstreams: pools.filter_map(|pool| pool.upstream.clone()).collect(),
        withheld: Arc::new(withheld_names(rules)),
    };
    for (i, plan) in rules {
        let (Some(rule), Some(http)) = (&file.rules[*i], &mut plan.http) else { continue };
        let path = format!("rules[{i}]");
        let routes = rule.routes.iter().flatten().zip(&http.routes);
        let inheriting = routes.filter(|(route, _)| route.mirror.is_none());
        let own_pool = Some(&plan.pool).filter(|pool| !pool.backends.is_empty());
        let mirrored =
            inheriting.flat_map(|(_, route)| group_pools(route)).chain(own_pool).collect();
        let site = Site {
            rule,
            path,
            rule_name: &plan.name,
            route_name: "",
            primary: &plan.pool,
            mirrored,
        };
        http.mirrors = planner.for_rule(http, &site, diagnostics);
    }
}

struct MirrorPlanner {
    /// The upstreams that receive requests or connections from clients.
    serving_upstreams: HashSet<Arc<str>>,
    withheld: Arc<SecretNames>,
}

/// The rule or route that has a `mirror` section.
struct Site<'a> {
    rule: &'a file::Rule,
    path: String,
    rule_name: &'a RuleName,
    /// Empty for a rule.
    route_name: &'a str,
    /// The pool whose HTTP version and PROXY header the mirror takes.
    primary: &'a PoolPlan,
    /// All pools whose requests the mirror copies.
    mirrored: Vec<&'a PoolPlan>,
}

impl Site<'_> {
    /// The TLS settings that all mirrored pools share, or else the settings of `primary`.
    fn inherited_tls(&self) -> Option<Arc<OriginatePlan>> {
        let first = self.mirrored.first().and_then(|pool| pool.tls.as_ref());
        let shared = first.filter(|_| self.mirrored.iter().all(|pool| pool.tls.as_ref() == first));
        shared.or(self.primary.tls.as_ref()).cloned()
    }

    fn mirrors_tls(&self) -> bool {
        self.mirrored.iter().copied().any(uses_tls)
    }
}

impl MirrorPlanner {
    /// The mirrors of the rule at `site`, by route name.
    fn for_rule(
        &self,
        http: &HttpPlan,
        site: &Site<'_>,
        diagnostics: &mut Diagnostics<'_>,
    ) -> BTreeMap<String, MirrorPlan> {
        let (rule, mut mirrors) = (site.rule, BTreeMap::new());
        let inherited =
            rule.mirror.as_ref().and_then(|config| self.plan(config, site, diagnostics));
        if let Some(mirror) = inherited.as_ref().filter(|_| !site.primary.backends.is_empty()) {
            mirrors.insert(String::new(), mirror.clone());
        }
        // The plan also omits rejected routes, so the orders agree.
        let routes = rule.routes.iter().enumerate();
        let routes = routes.filter_map(|(j, route)| Some((j, route.as_ref()?)));
        for ((j, route), route_plan) in routes.zip(&http.routes) {
            let Some(group) = route_plan.action.groups().first() else { continue };
            let mirror = match &route.mirror {
                Some(config) => {
                    let path = format!("{}.routes[{j}]", site.path);
                    let (route_name, primary) = (route_plan.name.as_str(), &*group.pool);
                    let mirrored = group_pools(route_plan).collect();
                    let site = Site { path, route_name, primary, mirrored, ..*site };
                    self.plan(config, &site, diagnostics)
                }
                None => inherited.clone(),
            };
            let Some(mut mirror) = mirror else { continue };
            if mirror.pool.protocol != group.pool.protocol {
                Arc::make_mut(&mut mirror.pool).protocol = group.pool.protocol;
            }
            mirrors.insert(route_plan.name.clone(), mirror);
        }
        mirrors
    }

    fn plan(
        &self,
        config: &file::Mirror,
        site: &Site<'_>,
        diagnostics: &mut Diagnostics<'_>,
    ) -> Option<MirrorPlan> {
        if !config.enabled {
            return None;
        }
        let path = format!("{}.mirror", site.path);
        let pool = match (&config.upstream, &config.backends) {
            (Some(name), _) => self.upstream_pool(name, &path, site, diagnostics)?,
            (None, Some(list)) => Arc::new(inline_pool(list, &path, site, diagnostics)),
            (None, None) => {
                let is_rejected = |key| diagnostics.positions.is_rejected(&format!("{path}.{key}"));
                if !["upstream", "backends"].into_iter().any(is_rejected) {
                    diagnostics.error(&path, "has no backends", "add `upstream:` or `backends:`");
                }
                return None;
            }
        };
        Some(MirrorPlan {
            pool,
            sample: config.sample.0,
            methods: config.methods.iter().flatten().cloned().collect(),
            withheld: (!config.credentials).then(|| Arc::clone(&self.withheld)),
            max_body: config.max_body.0.0 as usize,
            max_in_flight: config.max_in_flight as usize,
            timeout: config.timeout.0,
        })
    }

    fn upstream_pool(
        &self,
        name: &str,
        path: &str,
        site: &Site<'_>,
        diagnostics: &mut Diagnostics<'_>,
    ) -> Option<Arc<PoolPlan>> {
        if self.serving_upstreams.contains(name) {
            let message = format!(
                "{} also serves clients, so copies could fill its queue or eject its backends",
                quote(name)
            );
            let hint = "give the mirror a separate upstream, which may list the same backends";
            diagnostics.error(&format!("{path}.upstream"), message, hint);
            return None;
        }
        if let Some(upstream) = diagnostics.upstreams.get_mut(name) {
            upstream.plan.is_mirror = true;
            // `upstream_uses` already warns if the rule has `backend_tls`.
            if site.mirrors_tls()
                && site.rule.backend_tls.is_none()
                && !uses_tls(&upstream.plan)
                && !diagnostics.positions.has(&format!("{}.backend_tls", upstream.path))
            {
                let hint =
                    "add `backend_tls` to the upstream, with `enabled: false` to keep plaintext";
                diagnostics.warn(&format!("{path}.upstream"), PLAINTEXT_COPIES, hint);
            }
        }
        upstreams::resolve(name, path, site.primary, false, diagnostics)
    }
}

fn inline_pool(
    list: &file::Items<file::Backend>,
    path: &str,
    site: &Site<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> PoolPlan {
    let (list_path, primary) = (format!("{path}.backends"), site.primary);
    http::check_loops(site.rule, list, &list_path, diagnostics);
    let tls = DefaultTls::from_plan(site.inherited_tls());
    let backends = backends::plans(list, &tls, &list_path, diagnostics);
    let mut added_backend_tls = tls.plan;
    if added_backend_tls.is_none() && site.mirrors_tls() {
        require_explicit_tls(list, &list_path, diagnostics);
        added_backend_tls = backends.iter().find_map(|backend| backend.tls.clone());
    }
    PoolPlan {
        is_mirror: true,
        backends,
        check_ports: backends::check_ports(Some(list)),
        tls: added_backend_tls,
        send_proxy: primary.send_proxy,
        protocol: primary.protocol,
        tcp: primary.tcp,
        dns_expire_after: primary.dns_expire_after,
        ..PoolPlan::new(MirrorPlan::pool_key(site.rule_name, site.route_name))
    }
}

/// Rejects the backends that would use plaintext only because they have no TLS settings to inherit.
fn require_explicit_tls(
    list: &file::Items<file::Backend>,
    list_path: &str,
    diagnostics: &mut Diagnostics<'_>,
) {
    for (i, backend) in list.iter().enumerate() {
        if backend.as_ref().is_some_and(|backend| backend.tls.is_none()) {
            let hint = "add `tls` to this backend, with `enabled: false` to keep plaintext";
            diagnostics.error(&format!("{list_path}[{i}]"), PLAINTEXT_COPIES, hint);
        }
    }
}

fn group_pools(route: &RoutePlan) -> impl Iterator<Item = &PoolPlan> {
    route.action.groups().iter().map(|group| &*group.pool)
}

fn uses_tls(pool: &PoolPlan) -> bool {
    pool.backends.iter().any(|backend| backend.tls.is_some())
}

/// The headers that all mirrors withhold. CDNs and clients also send their secrets to the rules that
/// do not use them.
fn withheld_names(rules: &[(usize, RuleSpec)]) -> SecretNames {
    let plans = rules.iter().filter_map(|(_, rule)| rule.http.as_ref());
    SecretNames { parameters: Vec::new(), ..HttpPlan::all_secret_names(plans) }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use crate::config;

    fn file_with(keys: &str) -> String {
        format!(
            "upstreams: [{{ name: app, backends: ['a:1'] }}]\n\
             rules: [{{ name: web, listen: '127.0.0.1:1', protocol: http, upstream: app, {keys} }}]"
        )
    }

    #[test]
    fn forwarding_routes_inherit_replace_or_disable_the_mirror() {
        let text = file_with(
            "mirror: { backends: ['m:1'] }, routes: [\
             { name: a, match: { path: /a }, upstream: app }, \
             { name: b, match: { path: /b }, upstream: app, mirror: { backends: ['m:2'] } }, \
             { name: c, match: { path: /c }, upstream: app, mirror: false }, \
             { name: d, match: { path: /d }, respond: 200 }]",
        );
        let plan = config::parse(&text, "lb.yaml", Path::new("")).unwrap().plan;
        let mirrors = plan.rules[0].http.as_ref().unwrap().mirrors.iter();
        let pools = Vec::from_iter(mirrors.map(|(route, plan)| (&**route, &*plan.pool.rule.0)));
        assert_eq!(pools, [("", "web/#mirror"), ("a", "web/#mirror"), ("b", "web/b#mirror")]);
    }

    #[test]
    fn rejects_invalid_mirrors() {
        for (section, expected) in [
            ("true", "has no backends"),
            ("{ upstream: app }", "also serves clients"),
            ("{ upstream: next }", "there is no upstream named"),
            ("{ upstream: next, backends: ['m:1'] }", "cannot be combined"),
            ("{ backends: ['127.0.0.1:1'] }", "would cause a loop"),
            ("{ backends: ['m:1'], max_body: 1GiB }", "out of range"),
        ] {
            let text = file_with(&format!("mirror: {section}"));
            let errors = format!("{:?}", config::parse(&text, "lb.yaml", Path::new("")).err());
            assert!(errors.contains(expected), "{section}: {errors}");
        }
    }

    #[test]
    fn limit_keys_of_other_rules_are_withheld() {
        let other = "{ listen: '127.0.0.1:2', protocol: http, upstream: app, \
                     rate_limit: { key: 'header:x-license', limit: 9, window: 1h } }";
        let text = file_with("mirror: { backends: ['m:1'] }")
            .replace("rules: [", &format!("rules: [{other}, "));
        let plan = config::parse(&text, "lb.yaml", Path::new("")).unwrap().plan;
        let mirror = &plan.rules[1].http.as_ref().unwrap().mirrors[""];
        assert_eq!(mirror.withheld.as_ref().unwrap().headers, ["x-license".into()]);
    }
}
