//! Finds the requests that a change gives to other backends, so that splits and drains can follow.

use std::collections::{BTreeMap, HashSet};

use serde::{Deserialize, Serialize};
use tidegate_base::common::RuleName;
use tidegate_limits::usage_layout::RuleLayout;
use tidegate_proxy::RuleSpec;
use tidegate_proxy::plan::http_plan::RouteMatch;

use super::usage_ids::{describe_match, describe_without_limits, pair_rules, shared_routes};
use crate::peers::exchange::digest_of;

/// Which requests each route serves. The field names are a wire and storage format.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct RequestLayout {
    rules: Vec<RuleLayout>,
    /// For each route of each rule, the upstream with groups that it uses, or else the route or rule
    /// that lists its backends.
    owners: Vec<Vec<RuleName>>,
}

/// The owner `to` serves some requests that the owner `from` has served.
pub(super) struct Takeover<'a> {
    pub(super) from: &'a RuleName,
    pub(super) to: &'a RuleName,
    /// The routes of `to` are unchanged. They get the requests because `from` gives them up.
    pub(super) is_fallback: bool,
}

impl RequestLayout {
    pub(super) fn is_empty(&self) -> bool {
        self.rules.is_empty()
    }

    /// Adds `rule`, unless it has neither HTTP routes nor groups to follow.
    pub(super) fn add(&mut self, rule: &RuleSpec) {
        if rule.http.is_none() && rule.groups.is_empty() {
            return;
        }
        let owner = |tls_route: Option<usize>| {
            let shared = rule.groups.get(&tls_route);
            shared
                .and_then(|shared| shared.source.upstream_key())
                .unwrap_or_else(|| rule.name.clone())
        };
        let mut routes = Vec::new();
        for route in rule.http.iter().flat_map(|http| &http.routes) {
            routes.push((describe_match(&route.matches), rule.owner_of(route)));
        }
        for (index, route) in rule.tls.iter().flat_map(|tls| &tls.routes).enumerate() {
            let hosts = route.server_name.iter().cloned().collect();
            let matches = RouteMatch { hosts, ..RouteMatch::default() };
            routes.push((describe_match(&matches), owner(Some(index))));
        }
        routes.push((describe_match(&RouteMatch::default()), owner(None)));
        let (routes, owners) = routes.into_iter().unzip();
        self.rules.push(RuleLayout { routes, ..describe_without_limits(rule) });
        self.owners.push(owners);
    }

    /// The requests that `new` gives to another owner. Only the pairs of an old and a new owner that
    /// pass `is_relevant` are examined.
    pub(super) fn takeovers<'a>(
        &'a self,
        new: &'a RequestLayout,
        is_relevant: impl Fn(&RuleName, &RuleName) -> bool,
    ) -> Vec<Takeover<'a>> {
        let mut found = BTreeMap::new();
        for (before, after) in pair_rules(&self.rules, &new.rules) {
            let (Some((old_rule, from)), Some((new_rule, to))) =
                (self.rule(before), new.rule(after))
            else {
                continue;
            };
            if from == to && old_rule.routes == new_rule.routes {
                continue;
            }
            let old_routes: HashSet<_> = old_rule.routes.iter().map(digest_of).zip(from).collect();
            let differs =
                |old: usize, new: usize| from[old] != to[new] && is_relevant(&from[old], &to[new]);
            for (old, new) in shared_routes(old_rule, new_rule, differs) {
                let is_unchanged =
                    old_routes.contains(&(digest_of(&new_rule.routes[new]), &to[new]));
                *found.entry((&from[old], &to[new])).or_insert(true) &= is_unchanged;
            }
        }
        let found = found.into_iter();
        found.map(|((from, to), is_fallback)| Takeover { from, to, is_fallback }).collect()
    }

    /// A rule and the owners of its routes. Returns `None` if stored data does not list them all.
    fn rule(&self, index: usize) -> Option<(&RuleLayout, &[RuleName])> {
        let (rule, owners) = (&self.rules[index], self.owners.get(index)?);
        (owners.len() == rule.routes.len()).then_some((rule, &owners[..]))
    }
}
