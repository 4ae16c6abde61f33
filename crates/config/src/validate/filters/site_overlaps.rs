//! Warnings for sites that take requests from the routes of other files. Each warning is at the
//! route that takes the requests, so that every new file gets its own.

use std::collections::HashSet;

use tidegate_http::route::{Bypass, Exceptions, MatchPlan, OverlapSearch};
use tidegate_proxy::http::Protections;
use tidegate_proxy::plan::http_plan::HttpPlan;

use super::barriers::{is_barrier, only_adds_slash};
use super::outranked_limits::Outranked;
use super::{Diagnostics, RouteRecord};
use crate::error::quote;
use crate::syntax::positions::Positions;

/// The routes of a rule that has sites.
pub(super) struct SiteRoutes<'a> {
    http: &'a HttpPlan,
    records: &'a [RouteRecord<'a>],
    plans: &'a [MatchPlan],
    /// The route of each of the `plans`.
    route_indexes: &'a [usize],
    /// The origin of each route.
    origins: Vec<Origin>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Origin {
    file_index: usize,
    is_site: bool,
}

impl<'a> SiteRoutes<'a> {
    /// Returns `None` if no site extends the rule.
    pub(super) fn new(
        http: &'a HttpPlan,
        records: &'a [RouteRecord<'a>],
        plans: &'a [MatchPlan],
        route_indexes: &'a [usize],
        positions: &Positions,
    ) -> Option<Self> {
        let origin = |record: &RouteRecord<'_>| Origin {
            file_index: positions.fields.get(&record.path).map_or(0, |at| at.file_index),
            is_site: positions.sites.contains(&record.path),
        };
        let origins = Vec::from_iter(records.iter().map(origin));
        let has_sites = origins.iter().any(|origin| origin.is_site);
        has_sites.then_some(SiteRoutes { http, records, plans, route_indexes, origins })
    }

    /// Whether `route` belongs to a site, and `other` was written elsewhere.
    pub(super) fn is_site_apart_from(&self, route: usize, other: usize) -> bool {
        self.origins[route].is_site && self.origins[route] != self.origins[other]
    }

    /// Warns about the sites that bypass a protection other than a barrier. Returns the bypassed routes.
    pub(super) fn check_protections(
        &self,
        outranked: &Outranked,
        search: &mut OverlapSearch<'_>,
        diagnostics: &mut Diagnostics<'_>,
    ) -> HashSet<usize> {
        let protections = Protections::of_routes(self.http);
        let bypassed_key = |winning_plan: usize, protected_plan: usize| {
            let (winner, protected) =
                (self.route_indexes[winning_plan], self.route_indexes[protected_plan]);
            if !self.is_site_apart_from(winner, protected)
                || only_adds_slash(&self.http.routes[winner])
            {
                return None;
            }
            protections[protected].all_missing_from(&protections[winner]).find_map(|key| {
                let owner = self.owner_of(key, protected, &protections);
                // An error response or a limit for all remaining hosts is not meant for sites.
                let is_skipped = self.http.routes[owner].is_catch_all()
                    || is_barrier(key, &self.http.routes[protected])
                    || outranked.enforces(key, winning_plan, protected_plan);
                (!is_skipped).then_some((key, owner))
            })
        };
        let is_protected = |plan: usize| !protections[self.route_indexes[plan]].is_empty();
        let is_weaker = |winner: usize, protected: usize| bypassed_key(winner, protected).is_some();
        let found = search.takeovers(Exceptions::Skip, usize::MAX, is_protected, is_weaker);
        let (mut bypassed, mut reported) = (HashSet::new(), HashSet::new());
        for bypass in self.first_of_each_file(found) {
            let Some((key, protected)) = bypassed_key(bypass.winner, bypass.protected) else {
                continue;
            };
            bypassed.insert(self.route_indexes[bypass.protected]);
            if !reported.insert((self.origin_of(bypass.winner), protected)) {
                continue;
            }
            let message = format!(
                "{} bypasses the {key} of {} for {}, because only one route serves a request",
                quote(&self.plans[bypass.winner].label()),
                self.records[protected].label(),
                describe_paths(bypass.example.as_deref())
            );
            let hint = "nest a copy of that route here, or move the setting to the rule";
            diagnostics.warn(&self.match_field(bypass.winner), message, hint);
        }
        bypassed
    }

    /// Warns about the routes that take requests for a host that another file serves.
    pub(super) fn check_hosts(
        &self,
        search: &mut OverlapSearch<'_>,
        diagnostics: &mut Diagnostics<'_>,
    ) {
        let has_host = |plan: usize| self.plans[plan].host.is_some();
        let is_in_other_file = |winner: usize, shadowed: usize| {
            let [one, other] = [winner, shadowed].map(|plan| self.origin_of(plan));
            one.file_index != other.file_index
        };
        let found = search.takeovers(Exceptions::Include, 1, has_host, is_in_other_file);
        for Bypass { protected: shadowed, winner, example } in self.first_of_each_file(found) {
            let message = format!(
                "{} shadows {} of {} for {}",
                quote(&self.plans[winner].label()),
                quote(&self.plans[shadowed].label()),
                self.records[self.route_indexes[shadowed]].label(),
                describe_paths(example.as_deref())
            );
            let hint = "correct the host, or move both routes into one file if this is intended";
            diagnostics.warn(&self.match_field(winner), message, hint);
        }
    }

    /// Keeps one finding for each file and each route that loses requests to that file.
    fn first_of_each_file(&self, mut found: Vec<Bypass>) -> Vec<Bypass> {
        // Nested routes precede their parent, which is the better place for a warning.
        found.sort_by_key(|bypass| {
            self.http.routes[self.route_indexes[bypass.winner]].parent.is_some()
        });
        let mut seen = HashSet::new();
        found.retain(|bypass| {
            seen.insert((self.origin_of(bypass.winner), self.route_indexes[bypass.protected]))
        });
        found
    }

    /// The route that sets the protection `key` of `route`. This is its parent if it is inherited.
    fn owner_of(&self, key: &str, route: usize, protections: &[Protections]) -> usize {
        let Some(parent) = self.http.routes[route].parent else { return route };
        let mut added = protections[route].all_missing_from(&protections[parent.index]);
        if added.any(|added| added == key) { route } else { parent.index }
    }

    fn origin_of(&self, plan: usize) -> Origin {
        self.origins[self.route_indexes[plan]]
    }

    fn match_field(&self, plan: usize) -> String {
        format!("{}.match", self.records[self.route_indexes[plan]].path)
    }
}

/// Describes the paths of a [`Bypass`] with this `example`.
pub(super) fn describe_paths(example: Option<&str>) -> String {
    match example {
        Some(path) => format!("paths such as {}", quote(path)),
        None => "any path that both match".to_owned(),
    }
}
