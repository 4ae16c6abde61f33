//! Validates `mirror:`, and builds the mirrors of an HTTP rule.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use tidegate_base::common::PoolKey;
use tidegate_base::common::redact::SecretNames;
use tidegate_net::tls::OriginatePlan;
use tidegate_proxy::RuleSpec;
use tidegate_proxy::plan::http_plan::{HttpPlan, MirrorPlan};
use tidegate_proxy::upstream::PoolPlan;

use crate::error::quote;
use crate::file::{self, File, Protocol};
use crate::validate::context::{FileContext, RuleContext};
use crate::validate::pool::backends::{self, DefaultTls};
use crate::validate::pool::plaintext_upstreams::{self, defaults_to_plaintext};
use crate::validate::pool::upstreams;
use crate::validate::route_context::{RouteRecord, families};
use crate::validate::{Diagnostics, listeners};

const PLAINTEXT_COPIES: &str = "receives copies in plaintext, although a primary backend uses TLS";

/// Builds the mirrors of a rule, by route name. `pools` has the rule's default backends. The routes
/// must be finished, because the rule's mirror takes its TLS settings from all pools that it copies.
pub(in crate::validate) fn plans(
    pools: &[&PoolPlan],
    routes: &[RouteRecord<'_>],
    file: &FileContext<'_>,
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> BTreeMap<String, MirrorPlan> {
    let has_default_backends = pools.iter().any(|pool| !pool.backends.is_empty());
    // The rule's mirror covers the routes that have no `mirror` section and inherit none from a
    // parent.
    let mut mirrored = Vec::new();
    for route in routes {
        if route.config.mirror.is_none()
            && route.parent.is_none_or(|parent| parent.mirror.is_none())
        {
            mirrored.extend(route.pools());
        }
    }
    if has_default_backends {
        mirrored.extend_from_slice(pools);
    }
    let rule_site = Site {
        file,
        rule: context.rule,
        path: context.path,
        rule_name: context.rule_name,
        route_name: "",
        primary: pools[0],
        mirrored,
    };
    let inherited = match &context.rule.mirror {
        Some(config) => plan(config, &rule_site, diagnostics),
        None => None,
    };

    let mut mirrors = BTreeMap::new();
    if has_default_backends && let Some(mirror) = &inherited {
        mirrors.insert(String::new(), mirror.clone());
    }
    for (parent, nested) in families(routes) {
        let of_parent = route_mirror(parent, nested, inherited.as_ref(), &rule_site, diagnostics);
        for route in nested {
            let mirror = route_mirror(route, &[], of_parent.as_ref(), &rule_site, diagnostics);
            add_mirror(route, mirror, &mut mirrors);
        }
        add_mirror(parent, of_parent, &mut mirrors);
    }
    mirrors
}

/// Builds the mirror of `route`, or returns the `inherited` one if the route has no such section. A
/// route's own mirror also covers the `nested` routes that have none, and is `None` if none of the
/// covered routes has backends.
fn route_mirror(
    route: &RouteRecord<'_>,
    nested: &[RouteRecord<'_>],
    inherited: Option<&MirrorPlan>,
    rule_site: &Site<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> Option<MirrorPlan> {
    let Some(config) = &route.config.mirror else { return inherited.cloned() };
    let mut mirrored = Vec::from_iter(route.pools());
    for route in nested.iter().filter(|route| route.config.mirror.is_none()) {
        mirrored.extend(route.pools());
    }
    let primary = *mirrored.first()?;
    let site = Site { path: &route.path, route_name: &route.name, primary, mirrored, ..*rule_site };
    plan(config, &site, diagnostics)
}

/// Adds `mirror` to `mirrors` under the name of `route`, unless the route has no backends.
fn add_mirror(
    route: &RouteRecord<'_>,
    mirror: Option<MirrorPlan>,
    mirrors: &mut BTreeMap<String, MirrorPlan>,
) {
    let (Some(primary), Some(mut mirror)) = (route.pools().next(), mirror) else { return };
    // A copy uses the same HTTP version as its original.
    if mirror.pool.protocol != primary.protocol {
        Arc::make_mut(&mut mirror.pool).protocol = primary.protocol;
    }
    mirrors.insert(route.name.clone(), mirror);
}

/// The names of the upstreams that serve clients, which a mirror therefore cannot use.
pub(in crate::validate) fn serving_upstreams(file: &File) -> HashSet<&str> {
    let mut names = HashSet::new();
    for rule in file.rules.iter().flatten() {
        names.extend(rule.upstream.as_deref());
        for route in rule.tls.iter().flat_map(|tls| &tls.routes).flatten() {
            names.extend(route.upstream.as_deref());
        }
        for route in rule.all_routes() {
            // Such a route forwards nothing. If it names an upstream, it has its own error.
            if rule.protocol != Protocol::Http
                || route.redirect.is_some()
                || route.respond.is_some()
            {
                continue;
            }
            names.extend(route.upstream.as_deref());
            for group in route.groups.iter().flatten().flatten() {
                names.extend(group.upstream.as_deref());
            }
        }
    }
    file.add_grouped_upstreams(&mut names);
    names
}

/// Makes each mirror without `credentials` withhold the secret headers of all rules, because CDNs
/// and clients also send their secrets to the rules that do not use them.
pub(in crate::validate) fn withhold_secrets(rules: &mut [(usize, RuleSpec)]) {
    let plans = rules.iter().filter_map(|(_, rule)| rule.http.as_ref());
    let names =
        Arc::new(SecretNames { parameters: Vec::new(), ..HttpPlan::all_secret_names(plans) });
    for (_, rule) in rules {
        let Some(http) = &mut rule.http else { continue };
        for mirror in http.mirrors.values_mut() {
            if let Some(withheld) = &mut mirror.withheld {
                *withheld = Arc::clone(&names);
            }
        }
    }
}

/// The rule or route that has a `mirror` section.
struct Site<'a> {
    file: &'a FileContext<'a>,
    rule: &'a file::Rule,
    path: &'a str,
    rule_name: &'a str,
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
        if let [first, others @ ..] = &self.mirrored[..]
            && first.tls.is_some()
            && others.iter().all(|pool| pool.tls == first.tls)
        {
            return first.tls.clone();
        }
        self.primary.tls.clone()
    }

    /// Whether any backend whose requests are copied uses TLS.
    fn mirrors_tls(&self) -> bool {
        self.mirrored.iter().copied().any(uses_tls)
    }
}

/// Builds the mirror of the rule or route at `site`. Returns `None` if it is disabled, or after an
/// error has been reported.
fn plan(
    config: &file::Mirror,
    site: &Site<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> Option<MirrorPlan> {
    if !config.enabled {
        return None;
    }
    let path = format!("{}.mirror", site.path);
    let pool = match (&config.upstream, &config.backends) {
        (Some(name), _) => upstream_pool(name, &path, site, diagnostics)?,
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
        // The names are known only after the last rule; see `withhold_secrets`.
        withheld: if config.credentials { None } else { Some(Arc::default()) },
        max_body: config.max_body.0.0 as usize,
        max_in_flight: config.max_in_flight as usize,
        timeout: config.timeout.0,
    })
}

/// Marks the upstream `name` as a mirror, and returns its pool. Reports an error and returns `None`
/// if the upstream is unknown, also serves clients, or would get encrypted requests in plaintext.
fn upstream_pool(
    name: &str,
    path: &str,
    site: &Site<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> Option<Arc<PoolPlan>> {
    if upstreams::has_groups(name, diagnostics) {
        let message = format!("{} has `groups`, which a mirror cannot use", quote(name));
        diagnostics.error(&format!("{path}.upstream"), message, "name an upstream with `backends`");
        return None;
    }
    // `upstreams::resolve` reports an unknown name.
    if site.file.serving_upstreams.contains(name) && diagnostics.upstreams.contains_key(name) {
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
    }
    let pool = upstreams::resolve(name, path, site.primary, false, diagnostics);
    if site.mirrors_tls() && defaults_to_plaintext(name, site.file.file, diagnostics) {
        let field = format!("{path}.upstream");
        diagnostics.unsafe_setting(&field, PLAINTEXT_COPIES, plaintext_upstreams::HINT);
        return None;
    }
    pool
}

/// Builds the pool of a mirror that lists its own backends. It takes its connection settings from
/// the pool whose requests it copies.
fn inline_pool(
    list: &file::Items<file::Backend>,
    path: &str,
    site: &Site<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> PoolPlan {
    let (list_path, primary) = (format!("{path}.backends"), site.primary);
    listeners::check_own_listeners(site.rule, list, &list_path, diagnostics);
    let tls = DefaultTls::from_plan(site.inherited_tls());
    let backends = backends::plans(list, &tls, &list_path, diagnostics);
    let mut added_backend_tls = tls.plan;
    // Copies of encrypted requests must not be sent in plaintext by default.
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
        dns_refresh: primary.dns_refresh,
        dns_expire_after: primary.dns_expire_after,
        ..PoolPlan::new(PoolKey::Mirror { rule: site.rule_name, route: site.route_name }.to_name())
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

fn uses_tls(pool: &PoolPlan) -> bool {
    pool.backends.iter().any(|backend| backend.tls.is_some())
}

#[cfg(test)]
mod tests {
    use std::path::Path;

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
        let plan = crate::parse(&text, "lb.yaml", Path::new("")).unwrap().plan;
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
            let errors = format!("{:?}", crate::parse(&text, "lb.yaml", Path::new("")).err());
            assert!(errors.contains(expected), "{section}: {errors}");
        }
    }

    #[test]
    fn limit_keys_of_other_rules_are_withheld() {
        let other = "{ listen: '127.0.0.1:2', protocol: http, upstream: app, \
                     rate_limit: { key: 'header:x-license', limit: 9, window: 1h } }";
        let text = file_with("mirror: { backends: ['m:1'] }")
            .replace("rules: [", &format!("rules: [{other}, "));
        let plan = crate::parse(&text, "lb.yaml", Path::new("")).unwrap().plan;
        let mirror = &plan.rules[1].http.as_ref().unwrap().mirrors[""];
        assert_eq!(mirror.withheld.as_ref().unwrap().headers, ["x-license".into()]);
    }
}
