//! Warns if a `block` entry for one prefix also rejects another prefix, because both are stripped to the
//! root of one backend.

use std::collections::{BTreeSet, HashMap};

use tidegate_base::common::Endpoint;
use tidegate_http::route::MatchPlan;
use tidegate_proxy::http::{maps_to_backend_root, match_plans, opens_backend};
use tidegate_proxy::plan::http_plan::{HttpPlan, RouteMatch, RoutePlan};

use super::{Diagnostics, RouteRecord};

/// A route that publishes all paths of its backends.
struct Root<'a> {
    index: usize,
    plan: &'a RoutePlan,
    matches: Vec<MatchPlan>,
    is_open: bool,
}

/// Warns at most once for each route that an entry rejects without naming it.
pub(super) fn check(
    http: &HttpPlan,
    records: &[RouteRecord<'_>],
    diagnostics: &mut Diagnostics<'_>,
) {
    if http.blocks.is_empty() {
        return;
    }
    let compile = |matches| match_plans(matches, http.options.path_matching).unwrap_or_default();
    let mut roots = Vec::new();
    for (index, plan) in http.routes.iter().enumerate() {
        if maps_to_backend_root(plan) {
            let is_open = opens_backend(plan, http.parent_of(plan));
            roots.push(Root { index, plan, matches: compile(&plan.matches), is_open });
        }
    }
    let mut warned = BTreeSet::new();
    for block in &http.blocks {
        let conditions: Vec<&RouteMatch> =
            block.matches.iter().chain(http.scope_of(block)).collect();
        let compiled = Vec::from_iter(conditions.iter().map(|matches| compile(matches)));
        let is_on_host = |root: &&Root<'_>| {
            conditions.iter().all(|other| other.may_share_host(&root.plan.matches))
        };
        let (named, others): (Vec<_>, Vec<_>) = (roots.iter().filter(is_on_host))
            .partition(|root| compiled.iter().all(|condition| root.is_inside(condition)));
        let blocked: HashMap<_, _> = (named.iter())
            .flat_map(|root| root.backends().map(|backend| (backend, root.index)))
            .collect();
        for root in others.into_iter().filter(|root| root.is_open) {
            if let Some(&index) = root.backends().find_map(|backend| blocked.get(&backend))
                && warned.insert(root.index)
            {
                let setting = if root.plan.rewrite.is_some() { "rewrite" } else { "strip_prefix" };
                let message = format!(
                    "leads to the same backend paths as {}, so the `block` entry {} also rejects \
                     requests for this route",
                    records[index].label(),
                    block.name
                );
                let hint = "add this route's path to the entry; to retire only the other prefix, give \
                            its route `respond: 410` instead";
                diagnostics.warn(&format!("{}.{setting}", records[root.index].path), message, hint);
            }
        }
    }
}

impl<'a> Root<'a> {
    /// Whether `condition` has all paths of this route.
    fn is_inside(&self, condition: &[MatchPlan]) -> bool {
        let is_covered =
            |own: &MatchPlan| condition.iter().any(|plan| plan.path.is_superset_of(&own.path));
        self.matches.iter().all(is_covered)
    }

    /// Each backend, with the `Host` that the route sets.
    fn backends(&self) -> impl Iterator<Item = (&'a Endpoint, Option<&'a str>)> + use<'a> {
        let plan = self.plan;
        let backends = plan.action.groups().iter().flat_map(|group| &group.pool.backends);
        backends.map(move |backend| (&backend.address, plan.backend_host()))
    }
}
