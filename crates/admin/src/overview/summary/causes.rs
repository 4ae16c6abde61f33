//! Shows each cause once. A stopped container, for example, fails its health checks, disappears from
//! DNS on every node, and raises the error rate of a rule that has no other backend.

use std::collections::{BTreeSet, HashMap, HashSet};

use tidegate_base::common::PoolKey;

use super::backends::has_failed;
use super::{Listing, Problem, Severity, node_key, nodes};
use crate::humanize::natural_order;
use crate::overview::{BackendRow, NodeProblem, NodeReport, RuleRow};

/// A problem that one or more nodes report in the same words.
struct SharedProblem<'a> {
    report: &'a NodeProblem,
    nodes: Vec<&'a str>,
    since: Option<f64>,
    /// The configured backend names that the problem is about.
    backends: BTreeSet<&'a str>,
}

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
    let mut problems = Vec::new();
    for shared in group_reports(reports, listing) {
        let SharedProblem { report, nodes, since, backends } = shared;
        let causes: Option<Vec<usize>> =
            backends.iter().map(|name| failed_names.get(name).copied()).collect();
        if let Some(&index) = causes.unwrap_or_default().first() {
            let cause = &mut backend_problems[index];
            if !cause.covers(&report.text) {
                cause.details.push(report.text.clone());
            }
            cause.since = cause.since.or(since);
            add_nodes(cause, nodes);
            continue;
        }
        let text = format!("{}: {}", nodes::subject(&nodes), report.text);
        let mut problem = Problem::new(Severity::Bad, text, since, "nodes", &report.help)
            .with_key(node_key(nodes[0]) + report.description())
            .with_category(report.category());
        add_nodes(&mut problem, nodes);
        problems.push(problem);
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
        let nodes = problem.addresses.iter().filter_map(|address| observers.get(&**address));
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
            *is_served.entry(owner).or_default() |= backend.state == "up" && backend.weight > 0;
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

/// Merges equal texts in a condensed listing. Different texts may have different causes.
fn group_reports<'a>(
    reports: &[&'a (String, &'a NodeReport)],
    listing: Listing,
) -> Vec<SharedProblem<'a>> {
    let mut groups: Vec<SharedProblem<'a>> = Vec::new();
    let mut indexes: HashMap<&str, usize> = HashMap::new();
    for &(node, node_report) in reports {
        for report in &node_report.faults {
            let index = match listing {
                Listing::Condensed => *indexes.entry(&report.text).or_insert(groups.len()),
                Listing::Itemized => groups.len(),
            };
            if index == groups.len() {
                let (nodes, backends) = (Vec::new(), BTreeSet::new());
                groups.push(SharedProblem { report, nodes, since: None, backends });
            }
            let group = &mut groups[index];
            group.nodes.push(node);
            group.since = group.since.into_iter().chain(report.since).reduce(f64::min);
            group.backends.extend(report.backends.iter().map(String::as_str));
        }
    }
    groups
}

/// Maps each configured name whose addresses have all failed to the index of their problem.
fn failed_names<'a>(backends: &'a [BackendRow], problems: &[Problem]) -> HashMap<&'a str, usize> {
    let mut indexes: HashMap<&str, usize> = HashMap::new();
    for (index, problem) in problems.iter().enumerate() {
        indexes.extend(problem.addresses.iter().map(|address| (address.as_str(), index)));
    }
    let mut names = HashMap::new();
    for backend in backends {
        if let Some(&index) = indexes.get(&*backend.address) {
            names.insert(backend.name.as_str(), index);
        }
    }
    for backend in backends.iter().filter(|backend| !indexes.contains_key(&*backend.address)) {
        names.remove(&*backend.name);
    }
    names
}

fn add_nodes<'a>(problem: &mut Problem, nodes: impl IntoIterator<Item = &'a str>) {
    problem.seen_by.extend(nodes.into_iter().map(str::to_owned));
    problem.seen_by.sort_by(|left, right| natural_order(left, right));
    problem.seen_by.dedup();
}
