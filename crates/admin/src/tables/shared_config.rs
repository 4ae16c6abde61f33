//! The result of an apply, and the history of the shared configuration.

use std::collections::BTreeSet;

use tidegate_base::common::text::phrases::pluralize;

use super::layout::{Table, Width, short_digest, truncate};
use crate::api::shared_config::{
    ApplyOutcome, ApplyReport, ConfigDiff, ConfigHistory, Difference, FileDifference, NodeResult,
};
use crate::api_types::{SiteChange, path_within_route};
use crate::humanize;

/// Maximum number of differences to list. The JSON output has all of them.
const MAX_DIFFERENCES: usize = 100;

/// `tidegate apply` and `tidegate config rollback`: the differences, each node's verdict, and the
/// outcome unless the change failed.
pub fn render_apply_report(report: &ApplyReport, is_dry_run: bool) -> String {
    // The differences of the first revision are usually the whole configuration.
    let is_summary = report.parent.is_none() && !is_dry_run;
    let mut lines = if is_summary {
        summarize_changes(report)
    } else {
        list_changes(&report.changes, &report.files)
    };
    lines.extend(summarize_sites(&report.sites));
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
    let mut table =
        Table::new(&["", ">REVISION", "ID", "APPLIED", "NODE", "AUTHOR", "DIGEST", "~CHANGES"]);
    for revision in &history.revisions {
        let is_running = history.status.revision_id.as_ref() == Some(&revision.id);
        let rollback = revision.restores.map(|number| format!("rollback to {number}: "));
        let minority = if revision.majority { "" } else { " (forced without a majority)" };
        let message = revision.message.as_ref().map(|message| format!("\"{message}\" "));
        let changes = [message, rollback].into_iter().flatten().collect::<String>();
        table.rows.push(vec![
            if is_running { "*" } else { "" }.to_owned(),
            revision.revision.to_string(),
            short_digest(&revision.id).to_owned(),
            revision.created_at.clone(),
            revision.node.clone(),
            match (&revision.token, revision.client) {
                (Some(token), Some(client)) => format!("{token} ({client})"),
                (_, Some(client)) => client.to_string(),
                (_, None) => "-".to_owned(),
            },
            short_digest(&revision.digest).to_owned(),
            format!("{changes}{}{minority}", revision.summary),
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

/// `tidegate config diff`.
pub fn render_config_diff(diff: &ConfigDiff) -> String {
    let mut lines = list_changes(&diff.changes, &diff.files);
    lines.extend(summarize_sites(&diff.sites));
    if lines.is_empty() {
        lines.push(format!("revisions {} and {} have the same settings", diff.from, diff.to));
    }
    lines.iter().map(|line| truncate(line, usize::MAX) + "\n").collect()
}

/// Describes each changed setting and file.
fn list_changes(changes: &[Difference], files: &[FileDifference]) -> Vec<String> {
    let mut lines: Vec<_> = changes.iter().take(MAX_DIFFERENCES).flat_map(describe).collect();
    if changes.len() > MAX_DIFFERENCES {
        lines.push(format!("and {} more differences", changes.len() - MAX_DIFFERENCES));
    }
    for file in files.iter().take(MAX_DIFFERENCES) {
        lines.push(format!("{} {}: {}", symbol(&file.change), file.path, file.summary));
    }
    if files.len() > MAX_DIFFERENCES {
        lines.push(format!("and {} more files", files.len() - MAX_DIFFERENCES));
    }
    lines
}

/// Names the changed rules, top-level keys and files, in one line for each kind of change.
fn summarize_changes(report: &ApplyReport) -> Vec<String> {
    let mut lines = Vec::new();
    for change in ["added", "changed", "removed"] {
        // A rule that gains or loses a route counts as changed.
        let differences = report.changes.iter().filter(|difference| match difference.path {
            Some(_) => change == "changed",
            None => difference.change == change,
        });
        let rules = differences.filter_map(|difference| difference.rule.as_deref());
        lines.extend(summary_line("rule", change, rules.collect()));
    }
    let settings = report.changes.iter().filter(|difference| difference.rule.is_none());
    let keys = settings.filter_map(|setting| setting.path.as_deref()?.split(['.', '[']).next());
    lines.extend(summary_line("top-level key", "changed", keys.collect()));
    for change in ["added", "changed", "removed"] {
        let files = report.files.iter().filter(|file| file.change == change);
        lines.extend(summary_line("file", change, files.map(|file| file.path.as_str()).collect()));
    }
    lines
}

/// Names the sites and their files, in one line for each kind of change.
fn summarize_sites(sites: &[SiteChange]) -> Vec<String> {
    let mut lines = Vec::new();
    for change in ["added", "changed", "removed"] {
        let sites = sites.iter().filter(|site| site.change == change);
        let labels = Vec::from_iter(sites.map(|site| site.label()));
        lines.extend(summary_line("site", change, labels.iter().map(String::as_str).collect()));
    }
    lines
}

fn summary_line(noun: &str, change: &str, names: BTreeSet<&str>) -> Option<String> {
    let names: Vec<String> = names.into_iter().map(str::to_owned).collect();
    let (count, list) = (names.len(), humanize::list(&names));
    (count > 0).then(|| format!("{} {} {change}: {list}", symbol(change), pluralize(count, noun)))
}

/// Formats one difference as a heading, followed by its lines of YAML.
fn describe(difference: &Difference) -> Vec<String> {
    let Difference { change, old, new, lines, .. } = difference;
    let mut heading = format!("{} {}", symbol(change), subject(difference));
    if lines.is_empty() && old == new {
        // Hidden secrets and the paths of edited files look the same before and after.
        heading += " changed";
    } else if lines.is_empty() {
        let [before, after] = [old, new].map(|value| value.as_deref().unwrap_or("(default)"));
        heading += &format!(": {before} → {after}");
    }
    [heading].into_iter().chain(lines.iter().cloned()).collect()
}

/// Names the setting of a difference: `rule web: site shop.example.com (shop.yaml:3): auth.basic`.
fn subject(difference: &Difference) -> String {
    let Difference { rule, path, site, route, file, line, .. } = difference;
    let path = path.as_deref().unwrap_or_default();
    let location = match (file, line) {
        (Some(file), Some(line)) => format!(" ({file}:{line})"),
        (None, Some(line)) if site.is_some() => format!(" (line {line})"),
        _ => String::new(),
    };
    let mut parts = Vec::from_iter(rule.iter().map(|rule| format!("rule {rule}")));
    let site = site.iter().map(|site| format!("site {site}"));
    let names = Vec::from_iter(site.chain(route.iter().map(|route| format!("route {route}"))));
    if names.is_empty() {
        parts.push(format!("{path}{location}"));
    } else {
        parts.extend([names.join(", ") + &location, path_within_route(path).to_owned()]);
    }
    parts.retain(|part| !part.is_empty());
    parts.join(": ")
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::shared_config::ApplyTimings;

    fn difference(change: &str, rule: Option<&str>, path: Option<&str>) -> Difference {
        Difference {
            change: change.to_owned(),
            rule: rule.map(str::to_owned),
            path: path.map(str::to_owned),
            lines: vec!["+   a: yaml".to_owned()],
            ..Difference::default()
        }
    }

    #[test]
    fn only_the_first_apply_is_summarized() {
        let added = |index| difference("added", Some(&format!("r{index:02}")), None);
        let mut changes: Vec<_> = (0..12).map(added).collect();
        changes.extend([
            difference("changed", Some("web"), Some("listen[0]")),
            difference("changed", Some("web"), Some("backends")),
            difference("removed", Some("welcome"), None),
            difference("changed", None, Some("upstreams[0].backends")),
        ]);
        let file =
            FileDifference { change: "added".into(), path: "a.crt".into(), summary: String::new() };
        let mut report = ApplyReport {
            outcome: ApplyOutcome::Applied,
            error: None,
            activated: Vec::new(),
            revision: Some(1),
            parent: None,
            changes,
            sites: Vec::new(),
            files: vec![file],
            nodes: Vec::new(),
            timings: ApplyTimings::default(),
        };
        let expected = "\
+ 12 rules added: r00, r01, r02, r03, r04, r05, r06, r07, r08, r09 and 2 more
~ 1 rule changed: web
- 1 rule removed: welcome
~ 1 top-level key changed: upstreams
+ 1 file added: a.crt
revision 1 is active on 0 of 0 nodes
";
        assert_eq!(render_apply_report(&report, false), expected);
        assert!(render_apply_report(&report, true).contains("a: yaml"));
        report.parent = Some(1);
        assert!(render_apply_report(&report, false).contains("a: yaml"));
    }
}
