//! The result of an apply, and the history of the shared configuration.

use std::collections::BTreeSet;

use super::layout::{Table, Width, short_digest, truncate};
use crate::api::shared_config::{ApplyOutcome, ApplyReport, ConfigHistory, Difference, NodeResult};
use crate::humanize;

/// Maximum number of differences to list. The JSON output has all of them.
const MAX_DIFFERENCES: usize = 100;

/// `tidegate apply` and `tidegate config rollback`: the differences, each node's verdict, and the
/// outcome unless the change failed.
pub fn render_apply_report(report: &ApplyReport) -> String {
    let mut lines: Vec<_> =
        report.changes.iter().take(MAX_DIFFERENCES).flat_map(describe).collect();
    if report.changes.len() > MAX_DIFFERENCES {
        lines.push(format!("and {} more differences", report.changes.len() - MAX_DIFFERENCES));
    }
    for file in report.files.iter().take(MAX_DIFFERENCES) {
        lines.push(format!("{} {}: {}", symbol(&file.change), file.path, file.summary));
    }
    if report.files.len() > MAX_DIFFERENCES {
        lines.push(format!("and {} more files", report.files.len() - MAX_DIFFERENCES));
    }
    let warnings: BTreeSet<_> = report.nodes.iter().flat_map(|node| &node.warnings).collect();
    lines.extend(warnings.into_iter().map(|warning| format!("warning: {warning}")));
    let name_width = report.nodes.iter().map(|node| node.node.chars().count()).max().unwrap_or(0);
    for node in &report.nodes {
        let verdict = format!("{:name_width$}  {}", node.node, label(node.result));
        match node.message.iter().flat_map(|message| message.lines()).collect::<Vec<_>>()[..] {
            [] => lines.push(verdict),
            [message] => lines.push(format!("{verdict}: {message}")),
            ref messages => {
                lines.push(verdict + ":");
                lines.extend(messages.iter().map(|message| format!("  {message}")));
            }
        }
    }
    let count = |result| report.nodes.iter().filter(|node| node.result == result).count();
    let (total, current) = (report.nodes.len(), report.parent.unwrap_or(0));
    lines.extend(match report.outcome {
        ApplyOutcome::Applied => Some(format!(
            "revision {} is active on {} of {total} nodes",
            report.revision.unwrap_or(0),
            count(NodeResult::Applied)
        )),
        ApplyOutcome::Unchanged => Some(format!("nothing has changed since revision {current}")),
        ApplyOutcome::Valid => Some(format!(
            "dry run: valid on {} of {total} nodes; the current revision is {current}",
            count(NodeResult::Valid)
        )),
        ApplyOutcome::Failed => None,
    });
    lines.iter().map(|line| truncate(line, usize::MAX) + "\n").collect()
}

/// `tidegate config history`.
pub fn render_config_history(history: &ConfigHistory, width: Width) -> String {
    let mut table = Table::new(&["", ">REVISION", "ID", "APPLIED", "NODE", "DIGEST", "~CHANGES"]);
    for revision in &history.revisions {
        let is_running = history.status.revision_id.as_ref() == Some(&revision.id);
        let rollback = revision.restores.map(|number| format!("rollback to {number}: "));
        let minority = if revision.majority { "" } else { " (forced without a majority)" };
        table.rows.push(vec![
            if is_running { "*" } else { "" }.to_owned(),
            revision.revision.to_string(),
            short_digest(&revision.id).to_owned(),
            revision.created_at.clone(),
            revision.node.clone(),
            short_digest(&revision.digest).to_owned(),
            format!("{}{}{minority}", rollback.unwrap_or_default(), revision.summary),
        ]);
    }
    let table =
        if table.rows.is_empty() { "no revisions\n".to_owned() } else { table.render(width) };
    let voters = match &history.status.voters[..] {
        [] => String::new(),
        names => truncate(&format!("voting members: {}", humanize::list(names)), usize::MAX) + "\n",
    };
    format!("{table}running rules: {}\n{voters}", history.status)
}

/// Formats one difference as a heading, followed by its lines of YAML.
fn describe(difference: &Difference) -> Vec<String> {
    let Difference { change, rule, path, old, new, lines } = difference;
    let rule = rule.as_ref().map(|rule| format!("rule {rule}"));
    let subject: Vec<_> = rule.iter().chain(path).map(String::as_str).collect();
    let mut heading = format!("{} {}", symbol(change), subject.join(": "));
    if lines.is_empty() && old == new {
        // Hidden secrets and the paths of edited files look the same before and after.
        heading += " changed";
    } else if lines.is_empty() {
        // An older node reports only the values.
        let [before, after] = [old, new].map(|value| value.as_deref().unwrap_or("(default)"));
        heading += &format!(": {before} → {after}");
    }
    [heading].into_iter().chain(lines.iter().cloned()).collect()
}

fn symbol(change: &str) -> char {
    match change {
        "added" => '+',
        "removed" => '-',
        _ => '~',
    }
}

fn label(result: NodeResult) -> &'static str {
    match result {
        NodeResult::Reachable => "reachable",
        NodeResult::Valid => "valid",
        NodeResult::Applied => "applied",
        NodeResult::RolledBack => "rolled back",
        NodeResult::Rejected => "REJECTED",
        NodeResult::Conflict => "CONFLICT",
        NodeResult::Unreachable => "UNREACHABLE",
        NodeResult::Unsupported => "UNSUPPORTED",
    }
}
