//! Shows each cause once. A stopped container, for example, fails its health checks, disappears from
//! DNS on every node, and raises the error rate of a rule that has no other backend.

use std::collections::{BTreeSet, HashMap, HashSet};

use tidegate_base::common::PoolKey;

use super::backends::{has_failed, is_usable};
use super::merging::{Sighting, add_nodes, group_sightings, merge_sightings};
use super::{Listing, node_key};
use crate::overview::{BackendRow, NodeReport, RuleRow};
use crate::problems::Problem;

/// Converts the problems that nodes report about themselves. In a condensed listing, a problem that
/// is only about failed backends becomes a detail of their entry in `backend_problems`.
pub(super) fn reported_problems(
    reports: &[&(String, &NodeReport)],
    backends: &[BackendRow],
    backend_problems: &mut [Problem],
    listing: Listing,
) -> Vec<Problem> {
    let failed_names = match listing {
        Listing::Condensed => failed_names(backends, backend_problems),
        Listing::Itemized => HashMap::new(),
    };
    let sightings = reports.iter().flat_map(|(node, report)| {
        report.faults.iter().map(move |problem| Sighting { node, problem })
    });
    let mut problems = Vec::new();
    for group in group_sightings(sightings, listing) {
        let names: BTreeSet<&String> =
            group.iter().flat_map(|sighting| &sighting.problem.backends).collect();
        let causes: Option<Vec<usize>> =
            names.iter().map(|name| failed_names.get(name.as_str()).copied()).collect();
        let merged = merge_sightings(&group);
        let Some(&index) = causes.unwrap_or_default().first() else {
            let key = node_key(group[0].node) + &merged.key;
            problems.push(merged.with_key(key));
            continue;
        };
        let cause = &mut backend_problems[index];
        // A name without addresses is itself the failed backend, with the same error as its reason.
        if !cause.backends.iter().eq(names) {
            cause.details.push(group[0].problem.text.clone());
        }
        cause.symptoms.push(merged.code);
        cause.since = cause.since.or(merged.since);
        add_nodes(cause, group.iter().map(|sighting| sighting.node));
    }
    problems
}

/// Adds to each backend problem the nodes that have found its backends down or have ejected them.
pub(super) fn add_observers(
    problems: &mut [Problem],
    backends: &[BackendRow],
    reports: &[(String, &NodeReport)],
) {
    let mut observers: HashMap<&str, HashSet<&str>> = HashMap::new();
    for backend in backends.iter().filter(|backend| has_failed(backend)) {
        let voters = backend.votes.iter().filter(|(_, vote)| *vote == "down");
        observers.entry(&backend.address).or_default().extend(voters.map(|(node, _)| &**node));
    }
    for (node, report) in reports {
        for ejected in &report.ejected {
            observers.entry(&ejected.address).or_default().insert(node);
        }
    }
    for problem in problems {
        let nodes = problem.backends.iter().filter_map(|address| observers.get(&**address));
        let nodes: HashSet<&str> = nodes.flatten().copied().collect();
        add_nodes(problem, nodes);
    }
}

/// Finds the rules and routes whose errors follow from an outage that is reported already.
pub(super) struct Outages<'a> {
    /// Whether each upstream, rule or route has a usable backend in any of its groups.
    is_served: HashMap<&'a str, bool>,
}

impl<'a> Outages<'a> {
    pub(super) fn new(backends: &'a [BackendRow]) -> Outages<'a> {
        let mut is_served = HashMap::new();
        for backend in backends {
            let owner = backend.rule.split('#').next().unwrap_or_default();
            *is_served.entry(owner).or_default() |= is_usable(backend) && !backend.idle;
        }
        Outages { is_served }
    }

    /// Whether `row` has backends, and none of them is usable.
    pub(super) fn includes(&self, row: &RuleRow) -> bool {
        let own_pool = match row.route.as_deref() {
            None => return row.backends_total > 0 && row.backends_up == 0,
            Some("") => row.rule.clone(),
            Some(route) => PoolKey::route(&row.rule, route).to_string(),
        };
        let upstreams = row.upstreams.iter().map(|name| PoolKey::Upstream(name).to_string());
        let pools = upstreams.chain([own_pool]);
        pools.filter_map(|pool| self.is_served.get(&*pool).copied()).max() == Some(false)
    }
}

/// Maps each configured name whose addresses have all failed to the index of their problem.
fn failed_names(backends: &[BackendRow], problems: &[Problem]) -> HashMap<String, usize> {
    let mut indexes: HashMap<&str, usize> = HashMap::new();
    for (index, problem) in problems.iter().enumerate() {
        indexes.extend(problem.backends.iter().map(|address| (address.as_str(), index)));
    }
    let mut names = HashMap::new();
    for backend in backends {
        if let Some(&index) = indexes.get(&*backend.address) {
            names.insert(backend.name.clone(), index);
        }
    }
    for backend in backends.iter().filter(|backend| !indexes.contains_key(&*backend.address)) {
        names.remove(&*backend.name);
    }
    // A node that cannot resolve a name lists the name in place of an address.
    names.extend(indexes.into_iter().map(|(address, index)| (address.to_owned(), index)));
    names
}
