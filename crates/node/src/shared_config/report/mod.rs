//! Describes a change for the operator: its differences, each node's verdict, and its timing.

mod credentials;
mod differences;
pub(super) mod files;
#[cfg(test)]
mod tests;
mod values;

use std::collections::{BTreeSet, HashMap};
use std::time::Instant;

use tidegate_admin::api::shared_config::{
    ApplyOutcome, ApplyReport, ApplyTimings, NodeResult, NodeVerdict,
};
use tidegate_admin::humanize;
use tidegate_base::common::NodeId;
use tidegate_cluster::MemberView;
use tidegate_cluster::replication::{Coordinator, Failure, Objection, Phase, Progress};

pub(super) use self::differences::Differences;

/// The verdicts of nodes that do not take part in a change.
const ABSENT: [NodeResult; 2] = [NodeResult::Unreachable, NodeResult::Unsupported];

/// Collects the warnings and the duration of each phase.
pub(super) struct Recorder {
    phase_started: Instant,
    timings: ApplyTimings,
    warnings: HashMap<NodeId, Vec<String>>,
}

impl Recorder {
    pub(super) fn new(now: Instant) -> Recorder {
        Recorder { phase_started: now, timings: ApplyTimings::default(), warnings: HashMap::new() }
    }

    pub(super) fn add_warnings(&mut self, node: NodeId, warnings: Vec<String>) {
        self.warnings.entry(node).or_default().extend(warnings);
    }

    pub(super) fn end_phase(&mut self, now: Instant, phase: Phase) {
        let total = match phase {
            Phase::Reserve | Phase::Validate => &mut self.timings.validate_ms,
            Phase::ActivateFirst | Phase::ActivateRest => &mut self.timings.activate_ms,
            Phase::VerifyFirst | Phase::VerifyAll => &mut self.timings.probation_ms,
            Phase::Decide | Phase::CommitFirst | Phase::CommitRest | Phase::Abort => {
                &mut self.timings.commit_ms
            }
        };
        *total += (now - std::mem::replace(&mut self.phase_started, now)).as_millis() as u64;
    }

    /// Builds the report of a finished change. Its outcome is `Failed` until the caller sets it.
    pub(super) fn finish(
        mut self,
        coordinator: &Coordinator,
        result: Result<(), Failure>,
        members: &[MemberView],
        absent_voters: &[String],
    ) -> ApplyReport {
        let verdicts = members.iter().filter_map(|member| {
            let (result, message) = match coordinator.nodes().get(&member.node_id)? {
                Progress::NotStarted => (NodeResult::Reachable, None),
                Progress::Validated => (NodeResult::Valid, None),
                Progress::Activated => (NodeResult::RolledBack, None),
                Progress::Committed => (NodeResult::Applied, None),
                Progress::Objected(objection) => {
                    (classify(objection), Some(objection.message().to_owned()))
                }
            };
            let warnings = self.warnings.remove(&member.node_id).unwrap_or_default();
            Some(NodeVerdict { node: member.name.to_string(), result, message, warnings })
        });
        let mut nodes: Vec<_> = verdicts.collect();
        nodes.sort_by(|a, b| humanize::natural_order(&a.node, &b.node));
        let activated = members.iter().filter(|m| coordinator.activated().contains(&m.node_id));
        let mut activated: Vec<_> = activated.map(|member| member.name.to_string()).collect();
        activated.sort_by(|a, b| humanize::natural_order(a, b));
        // A node that dropped out may not have executed the request to activate.
        let has_dropped_out = |name: &String| {
            members.iter().filter(|member| *name == member.name.to_string()).any(|member| {
                let progress = coordinator.nodes().get(&member.node_id);
                matches!(progress, Some(Progress::Objected(Objection::Unavailable(_))))
            })
        };
        let (possible, certain): (Vec<_>, Vec<_>) =
            activated.iter().cloned().partition(has_dropped_out);
        let error = result.err().map(|failure| {
            let mut parts = vec![explain(failure, &nodes, absent_voters)];
            if !certain.is_empty() {
                parts.push(format!(
                    "traffic was affected, because the new rules ran on {} for up to {:.1} s",
                    humanize::list(&certain[..]),
                    self.timings.after_validation().as_secs_f64()
                ));
            }
            if !possible.is_empty() {
                parts.push(format!(
                    "the new rules may have run on {}",
                    humanize::list(&possible[..])
                ));
            }
            parts.join("; ")
        });
        ApplyReport {
            outcome: ApplyOutcome::Failed,
            error,
            activated,
            revision: None,
            parent: None,
            changes: Vec::new(),
            sites: Vec::new(),
            files: Vec::new(),
            nodes,
            timings: self.timings,
        }
    }
}

fn classify(objection: &Objection) -> NodeResult {
    match objection {
        Objection::Rejected(_) => NodeResult::Rejected,
        Objection::Conflict(_) => NodeResult::Conflict,
        Objection::Unavailable(_) => NodeResult::Unreachable,
        Objection::Unsupported(_) => NodeResult::Unsupported,
    }
}

/// One sentence that names the nodes responsible for `failure`, with a hint.
fn explain(failure: Failure, nodes: &[NodeVerdict], absent_voters: &[String]) -> String {
    match failure {
        Failure::Superseded => {
            let text =
                "another change was committed first; check `tidegate config history` and retry";
            return text.to_owned();
        }
        Failure::InDoubt => {
            let text = "the outcome is unknown, because the majority was lost during the commit; \
                        the change can still take effect until the next successful apply";
            return text.to_owned();
        }
        Failure::NoMajority | Failure::Objection(_) => {}
    }
    if let Some(names) = names_with(nodes, &[NodeResult::Rejected]) {
        return match failure {
            Failure::Objection(phase) if phase > Phase::Validate => {
                format!("the change failed on {names} and was rolled back")
            }
            _ => format!("the configuration was rejected by {names}"),
        };
    }
    if let Some(names) = names_with(nodes, &[NodeResult::Conflict]) {
        return format!(
            "the change conflicts with another change on {names}; check `tidegate config history` and retry"
        );
    }
    if failure == Failure::NoMajority {
        return explain_no_majority(nodes, absent_voters);
    }
    let absent = names_with(nodes, &ABSENT).unwrap_or_default();
    let option = match names_with(nodes, &[NodeResult::Unsupported]) {
        Some(_) => "`--force`",
        None => "`--allow-missing` (safer than `--force`)",
    };
    format!("{absent} cannot take part; use {option} to apply to the other nodes")
}

/// Lists the nodes that have one of `results`, if there are any.
fn names_with(nodes: &[NodeVerdict], results: &[NodeResult]) -> Option<String> {
    let nodes = nodes.iter().filter(|node| results.contains(&node.result));
    let names: Vec<_> = nodes.map(|node| node.node.clone()).collect();
    if names.is_empty() { None } else { Some(humanize::list(&names)) }
}

fn explain_no_majority(nodes: &[NodeVerdict], absent_voters: &[String]) -> String {
    let responding = nodes.iter().filter(|node| !ABSENT.contains(&node.result));
    if let Some(explanation) = explain_lost_votes(absent_voters, responding.map(|n| &n.node)) {
        return explanation;
    }
    // A voter that the member list lacks has no verdict.
    let absent = nodes.iter().filter(|node| ABSENT.contains(&node.result));
    let absent: BTreeSet<_> = absent.map(|node| &node.node).chain(absent_voters).collect();
    let absent: Vec<_> = absent.into_iter().cloned().collect();
    let cause = match &absent[..] {
        [] => "too few of the nodes in `cluster.peers` have joined and can vote".to_owned(),
        names => format!("{} cannot take part", humanize::list(names)),
    };
    format!(
        "{cause}, so there is no majority; restore the missing nodes, or use `--force` if they \
         are gone for good"
    )
}

/// Explains a missing majority that is caused by lost state. A node that responds, but whose name
/// is among the `absent_voters`, has lost its stored votes and counts as a new voter. Returns
/// `None` if there is no such node.
pub(super) fn explain_lost_votes<'a>(
    absent_voters: &[String],
    responding: impl Iterator<Item = &'a String>,
) -> Option<String> {
    let responding: BTreeSet<&str> = responding.map(String::as_str).collect();
    let (wiped, missing): (Vec<String>, Vec<String>) =
        absent_voters.iter().cloned().partition(|name| responding.contains(name.as_str()));
    if wiped.is_empty() {
        return None;
    }
    let alternative = match &missing[..] {
        [] => String::new(),
        names => format!("restore {}, or ", humanize::list(names)),
    };
    Some(format!(
        "the stored votes of {} were lost, so there is no majority; {alternative}check that \
         `tidegate config history` has the latest change and apply once with `--force`",
        humanize::list(&wiped)
    ))
}
