//! Decides whether an existing exception for public requests hides a protection that an edit adds. It
//! compares requests, so the names and the spelling of the routes do not matter. It does no I/O.

use std::collections::HashSet;
use std::ops::Range;

use serde::{Deserialize, Serialize};
use tidegate_config::Plan;
use tidegate_config::plan::public_exceptions::{LiftedProtection, PublicSetting};
use tidegate_http::route::{MatchPlan, PathPattern, RequestSearch, outranking};
use tidegate_limits::usage_layout::RuleLayout;

use crate::change::usage_ids::{
    describe_match, describe_without_limits, router_entries, share_an_address,
};
use crate::peers::exchange::digest_of;

/// The exceptions of one rule, and the routes that they refer to. The field names are a storage format.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct RuleExceptions {
    layout: RuleLayout,
    settings: Vec<PublicSetting>,
}

/// A protection, and the setting that lifts it.
type Exposure<'a> = (&'a PublicSetting, &'a LiftedProtection);

/// Lists the rules that have exceptions for public requests.
pub(super) fn exceptions_of(plan: &Plan) -> Vec<RuleExceptions> {
    let mut rules = Vec::new();
    for rule in &plan.rules {
        let settings = plan.public_exceptions(&rule.name.0);
        if let Some(http) = &rule.http
            && !settings.is_empty()
        {
            let routes = http.routes.iter().map(|route| describe_match(&route.matches)).collect();
            let name = rule.name.to_string();
            let layout = RuleLayout { name, routes, ..describe_without_limits(rule) };
            rules.push(RuleExceptions { layout, settings: settings.to_vec() });
        }
    }
    rules
}

/// Checks that no exception of `old` lifts a protection in `new` for further requests. A rule
/// continues each old rule that has its name or one of its addresses.
pub(super) fn check(old: &[RuleExceptions], new: &[RuleExceptions]) -> Result<(), String> {
    for rule in new {
        let predecessors = old.iter().filter(|old| {
            old.layout.name == rule.layout.name || share_an_address(&old.layout, &rule.layout)
        });
        let mut edited = predecessors.filter(|old| *old != rule);
        if let Some((setting, lifted)) = edited.find_map(|old| first_hidden(old, rule)) {
            return Err(format!(
                "rule {}: the `{}` of route {} admits everyone, and after this edit it would lift a \
                 further protection, {}; add a route that has the conditions of both routes, and \
                 either the protection or the exception",
                rule.layout.name, setting.key, setting.name, lifted.description
            ));
        }
    }
    Ok(())
}

/// The first protection of `new` that an exception of `old` lifts for further requests.
fn first_hidden<'a>(old: &RuleExceptions, new: &'a RuleExceptions) -> Option<Exposure<'a>> {
    // Most edits keep both routes of every exposure, and need no search.
    let known: HashSet<_> = old.exposures().map(|(identity, _)| identity).collect();
    let mut changed = Vec::from_iter(new.exposures());
    changed.retain(|(identity, (_, lifted))| !lifted.is_specific && !known.contains(identity));
    if changed.is_empty() {
        return None;
    }
    // One search reads one form of the paths.
    let decodes_paths = new.layout.decodes_paths;
    let before = Entries::of(&RuleLayout { decodes_paths, ..old.layout.clone() });
    let after = Entries::of(&new.layout);
    let search = RequestSearch::new(after.plans.first()?.matching);
    let mut comparison = Comparison { search, before: &before, after: &after };
    changed.into_iter().map(|(_, exposure)| exposure).find(|&(setting, lifted)| {
        old.settings.iter().any(|earlier| {
            comparison.continues(earlier, setting) && comparison.exposes_more(earlier, lifted)
        })
    })
}

impl RuleExceptions {
    /// Each exposure, with a value that is equal if its key and the matches of its routes are.
    fn exposures(&self) -> impl Iterator<Item = ((&str, u64), Exposure<'_>)> {
        self.settings.iter().flat_map(move |setting| {
            setting.lifted.iter().map(move |lifted| {
                let routes = [lifted.winner, lifted.protected].map(|at| self.layout.routes.get(at));
                ((setting.key.as_str(), digest_of(&routes)), (setting, lifted))
            })
        })
    }
}

/// The entries of a rule's router. A route has one entry for each combination of its values.
struct Entries {
    plans: Vec<MatchPlan>,
    /// The route of each of the `plans`, in ascending order.
    routes: Vec<usize>,
}

impl Entries {
    fn of(layout: &RuleLayout) -> Self {
        let (plans, routes) = router_entries(layout);
        Entries { plans, routes }
    }

    fn indexes(&self, route: usize) -> Range<usize> {
        let start = self.routes.partition_point(|other| *other < route);
        start..self.routes.partition_point(|other| *other <= route)
    }

    fn of_route(&self, route: usize) -> &[MatchPlan] {
        &self.plans[self.indexes(route)]
    }
}

/// Compares the requests of one rule before and after an edit.
struct Comparison<'a> {
    search: RequestSearch<'a>,
    before: &'a Entries,
    after: &'a Entries,
}

impl Comparison<'_> {
    /// Whether `setting` is the `earlier` one. Its route must keep its name and some of its requests,
    /// or else all requests of an entry. The author of any other exception has seen the protections.
    fn continues(&mut self, earlier: &PublicSetting, setting: &PublicSetting) -> bool {
        let (before, after) = (self.before, self.after);
        let entries = after.of_route(setting.route);
        earlier.key == setting.key
            && before.of_route(earlier.route).iter().any(|old| {
                entries.iter().any(|new| self.search.exists(&[old, new], &[]))
                    && (earlier.name == setting.name
                        || !self.search.exists(&[old], &Vec::from_iter(entries)))
            })
    }

    /// Whether `lifted` has a request that the `earlier` setting has matched, but has not taken from a
    /// protected route.
    fn exposes_more(&mut self, earlier: &PublicSetting, lifted: &LiftedProtection) -> bool {
        let (before, after) = (self.before, self.after);
        let protected = Vec::from_iter(after.of_route(lifted.protected));
        let is_general =
            protected.iter().all(|plan| plan.path == PathPattern::Any && plan.methods.is_empty());
        after.indexes(lifted.winner).any(|index| {
            let winner = &after.plans[index];
            // An entry for one path names a public resource, such as `/healthz`. A route for all
            // paths and methods, such as a canary, was not written to protect that resource.
            if matches!(winner.path, PathPattern::Exact(_)) && is_general {
                return false;
            }
            // An entry within the protected route states an exception for exactly that route.
            if !self.search.exists(&[winner], &protected) {
                return false;
            }
            let known = earlier.lifted.iter().flat_map(|known| before.of_route(known.protected));
            let excluded = Vec::from_iter(known.chain(outranking(&after.plans, index)));
            before.of_route(earlier.route).iter().any(|old| {
                protected.iter().any(|&new| self.search.exists(&[winner, new, old], &excluded))
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    const EVERYONE: &str = "access: { allow: [0.0.0.0/0, '::/0'] }";
    const HALVES: &str = "access: { allow: [0.0.0.0/1, 128.0.0.0/1] }";
    const OFFICE: &str = "access: { allow: [192.0.2.0/24] }";
    const NO_AUTH: &str = "auth: { enabled: false }";
    const AUTH: &str = "auth: { forward: 'http://auth.test/' }";

    /// A rule with `keys`, in which `APP` stands for a backend.
    fn rule(keys: &str) -> Vec<RuleExceptions> {
        let keys = keys.replace("APP", "backends: ['10.0.0.1:80']");
        let text = format!("rules: [{{ name: web, listen: 8080, protocol: http, {keys} }}]");
        let loaded = tidegate_config::parse(&text, "lb.yaml", Path::new(""));
        exceptions_of(&loaded.unwrap_or_else(|errors| panic!("{text}: {errors}")).plan)
    }

    /// The keys of a rule that has a site with `exception`, followed by the `others` routes.
    fn site(exception: &str, others: &[&str]) -> String {
        let site = format!("{{ name: site, match: {{ host: a.test }}, APP, {exception} }}");
        format!("routes: [{site}, {}]", others.join(", "))
    }

    fn hidden(condition: &str) -> String {
        format!("{{ match: {{ {condition} }}, respond: 403 }}")
    }

    #[track_caller]
    fn assert_verdict(old: &str, new: &str, is_rejected: bool) {
        let result = check(&rule(old), &rule(new));
        assert_eq!(result.is_err(), is_rejected, "{old} -> {new}: {result:?}");
    }

    #[test]
    fn added_protection_is_rejected_if_an_existing_exception_would_hide_it() {
        let [admin, users, git] =
            ["/admin", "/admin/users", "/.git"].map(|path| hidden(&format!("path_prefix: {path}")));
        let bots = hidden("headers: { user-agent: { regex: badbot } }");
        let login = format!("{{ match: {{ path_prefix: /internal }}, APP, {AUTH} }}");
        for (exception, added, is_rejected) in [
            (EVERYONE, &git, true),
            (HALVES, &git, true),
            (HALVES, &bots, true),
            (OFFICE, &git, false),
            (EVERYONE, &users, false),
            (EVERYONE, &format!("{git}, {}", hidden("host: a.test, path_prefix: /.git")), false),
        ] {
            let (old, new) = (site(exception, &[&admin]), site(exception, &[&admin, added]));
            assert_verdict(&old, &new, is_rejected);
            assert_verdict(&new, &site(exception, &[&admin]), false);
        }
        let fixed = "{ respond: 200 }";
        assert_verdict(&site(NO_AUTH, &[fixed]), &site(NO_AUTH, &[fixed, &login]), true);
        // The author of a new exception knows the protections.
        assert_verdict(&site(OFFICE, &[&admin]), &site(EVERYONE, &[&admin, &git]), false);

        let [old, new] = [site(EVERYONE, &[&admin]), site(EVERYONE, &[&admin, &git])];
        let error = check(&rule(&old), &rule(&new)).unwrap_err();
        assert!(error.contains("route site") && error.contains("of routes[2]"), "{error}");
    }

    #[test]
    fn only_the_exposed_requests_decide() {
        let old = site(EVERYONE, &[&hidden("path_prefix: /admin")]);
        for (conditions, is_rejected) in [
            (&["path_prefix: /.git"][..], true),
            (&["path_regex: '^/admin'"], true),
            (&["path_prefix: /admin/a", "path_prefix: /admin/b"], false),
            (&["path_regex: '^/admin(/|$)'"], false),
            (&["path_prefix: /admin, method: POST", "path: /admin/a"], false),
            // The site loses the further requests to the second route.
            (&["path_regex: '^/(admin|git)(/|$)'", "host: a.test, path_prefix: /git"], false),
        ] {
            let routes = Vec::from_iter(conditions.iter().copied().map(hidden)).join(", ");
            let new = site(EVERYONE, &[&routes]);
            assert_verdict(&old, &new, is_rejected);
            assert_verdict(&old, &new.replace("name: site", "name: renamed"), is_rejected);
        }
    }

    #[test]
    fn exception_for_a_whole_prefix_covers_the_parts_of_that_prefix() {
        let public = |others: &[&str]| {
            site(EVERYONE, others).replace("host: a.test", "host: a.test, path_prefix: /admin")
        };
        let [admin, one, other] = ["/admin", "/admin/a", "/admin/b"]
            .map(|path| format!("{{ match: {{ path_prefix: {path} }}, APP, {OFFICE} }}"));
        assert_verdict(&public(&[&admin]), &public(&[&one, &other]), false);
    }

    #[test]
    fn added_route_that_only_inherits_auth_is_no_further_protection() {
        let keys = |path: &str, added: &str| {
            let public = format!("{{ match: {{ {path}: /healthz }}, APP, {NO_AUTH} }}");
            format!("{AUTH}, routes: [{public}, {{ APP }}, {added}]")
        };
        for (path, setting, is_rejected) in [
            ("path_prefix", "name: canary", false),
            ("path_prefix", AUTH, true),
            ("path", AUTH, false),
        ] {
            let added = format!("{{ match: {{ query: {{ canary: '1' }} }}, APP, {setting} }}");
            assert_verdict(&keys(path, ""), &keys(path, &added), is_rejected);
        }
        let deletes = format!("{{ match: {{ method: DELETE }}, APP, {AUTH} }}");
        assert_verdict(&keys("path", ""), &keys("path", &deletes), true);
    }
}
