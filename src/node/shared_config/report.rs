//! Describes a change for the operator: its differences, each node's verdict, and its timing.

use std::collections::HashMap;
use std::time::Instant;

use serde_json::Value;

use crate::admin::humanize;
use crate::admin::shared_config::{
    ApplyOutcome, ApplyReport, ApplyTimings, Difference, NodeResult, NodeVerdict,
};
use crate::base::NodeId;
use crate::cluster::MemberView;
use crate::cluster::replication::{Coordinator, Failure, Objection, Phase, Progress};
use crate::config::Plan;
use crate::config::effective::{ShowOptions, show};
use crate::node::changes::ConfigChanges;

/// Maximum length of a value in a difference, in bytes.
const MAX_VALUE_BYTES: usize = 300;
/// Maximum number of rules that a revision's summary names.
const MAX_SUMMARY_ITEMS: usize = 4;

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
            Phase::CommitFirst | Phase::CommitRest | Phase::Abort => &mut self.timings.commit_ms,
        };
        *total += (now - std::mem::replace(&mut self.phase_started, now)).as_millis() as u64;
    }

    /// Builds the report of a finished change. Its outcome is `Failed` until the caller sets it.
    pub(super) fn finish(
        mut self,
        coordinator: &Coordinator,
        result: Result<(), Failure>,
        members: &[MemberView],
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
        nodes.sort_by(|a, b| a.node.cmp(&b.node));
        ApplyReport {
            outcome: ApplyOutcome::Failed,
            error: result.err().map(|failure| explain(failure, &nodes)),
            revision: None,
            parent: None,
            changes: Vec::new(),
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
fn explain(failure: Failure, nodes: &[NodeVerdict]) -> String {
    let names = |results: &[NodeResult]| {
        let nodes = nodes.iter().filter(|node| results.contains(&node.result));
        let names: Vec<_> = nodes.map(|node| node.node.clone()).collect();
        (!names.is_empty()).then(|| humanize::list(&names))
    };
    if let Some(names) = names(&[NodeResult::Rejected]) {
        return match failure {
            Failure::Objection(phase) if phase > Phase::Validate => {
                format!("the change failed on {names} and was rolled back")
            }
            _ => format!("the configuration was rejected by {names}"),
        };
    }
    if let Some(names) = names(&[NodeResult::Conflict]) {
        return format!(
            "the change conflicts with another change on {names}; check `tidegate config history` and retry"
        );
    }
    let absent = names(&[NodeResult::Unreachable, NodeResult::Unsupported]).unwrap_or_default();
    let majority = if failure == Failure::NoMajority { ", so there is no majority" } else { "" };
    format!("{absent} cannot take part{majority}; use `--force` to apply to the other nodes")
}

/// The settings that differ between two plans. Values come from the effective configuration, in
/// which secrets are hidden.
pub(super) fn differences(old: &Plan, new: &Plan) -> Vec<Difference> {
    let changes = ConfigChanges::between(old, new);
    let options = ShowOptions { changed: true, rule: None };
    let [before, after] = [old, new].map(|plan| {
        let config = show(plan, &options, &[]).map(|config| config.to_json()).unwrap_or_default();
        let names = plan.rules.iter().map(|rule| rule.name.to_string());
        (config, names.zip(0..).collect::<HashMap<String, usize>>())
    });
    let difference = |change: &str, rule: Option<&String>, path: &str| {
        let [old, new] = [&before, &after].map(|(config, indexes)| {
            let section = match rule {
                Some(rule) => config["rules"].get(indexes.get(rule)?)?,
                None => config,
            };
            value_at(section, path)
        });
        let path = Some(path.to_owned()).filter(|path| !path.is_empty());
        Difference { change: change.to_owned(), rule: rule.cloned(), path, old, new }
    };
    let mut differences = Vec::new();
    for rule in &changes.rules {
        let whole_rule = rule.paths.is_empty().then_some("");
        let paths = rule.paths.iter().map(String::as_str).chain(whole_rule);
        differences.extend(paths.map(|path| difference(&rule.change, Some(&rule.rule), path)));
    }
    // The node's own files, such as its gossip keys, are not part of the change.
    let keys =
        changes.keys.iter().filter(|key| key.starts_with("rules") || *key == "trusted_proxies");
    differences.extend(keys.map(|key| difference("changed", None, key)));
    differences
}

/// The value at a path such as `routes[0].auth`, as JSON of limited length.
fn value_at(section: &Value, path: &str) -> Option<String> {
    let mut steps = path.split(['.', '[', ']']).filter(|step| !step.is_empty());
    let value = steps.try_fold(section, |value, step| match (value, step.parse::<usize>()) {
        (Value::Array(items), Ok(index)) => items.get(index),
        // A value that is written in its short form stands for its first key or item.
        (Value::String(_), _) if ["address", "0"].contains(&step) => Some(value),
        _ => value.get(step),
    });
    let mut text = value?.to_string();
    if text.len() > MAX_VALUE_BYTES {
        text.truncate(text.floor_char_boundary(MAX_VALUE_BYTES));
        text.push('…');
    }
    Some(text)
}

/// One line for the history, which names rules but contains no values.
pub(super) fn summarize(differences: &[Difference]) -> String {
    let describe = |difference: &Difference| {
        let subject = difference.rule.as_ref().or(difference.path.as_ref());
        format!("{} {}", subject.map_or("", String::as_str), difference.change)
    };
    let mut items: Vec<_> = differences.iter().map(describe).collect();
    items.dedup();
    match items.len() {
        0 => "no settings changed".to_owned(),
        1..=MAX_SUMMARY_ITEMS => items.join(", "),
        count => format!(
            "{} and {} more",
            items[..MAX_SUMMARY_ITEMS].join(", "),
            count - MAX_SUMMARY_ITEMS
        ),
    }
}
