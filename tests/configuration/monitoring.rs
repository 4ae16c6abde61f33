//! `deploy/prometheus` and `deploy/grafana` use only existing metrics, and the runbook covers every
//! alert.

use std::collections::BTreeSet;
use std::fs;

use serde_json::Value;
use tidegate::proxy::{Level, Reason};

use super::root;

fn read(file: &str) -> String {
    fs::read_to_string(root().join(file)).unwrap_or_else(|error| panic!("{file}: {error}"))
}

/// The metrics in `docs/metrics.md`, with histograms expanded to their series. Another test
/// compares that page with a running node.
fn metrics() -> BTreeSet<String> {
    let page = read("docs/metrics.md");
    let rows = page.lines().filter_map(|line| line.strip_prefix("| `"));
    let mut names = BTreeSet::new();
    for row in rows.filter(|row| row.starts_with("tidegate_") || row.starts_with("process_")) {
        let (name, rest) = row.split_once('`').unwrap();
        match rest.starts_with(" | histogram") {
            true => names.extend(["_bucket", "_sum", "_count"].map(|end| format!("{name}{end}"))),
            false => drop(names.insert(name.to_owned())),
        }
    }
    names
}

/// The names of metrics in an expression.
fn named(expression: &str) -> impl Iterator<Item = &str> {
    let words = expression.split(|c: char| !(c.is_alphanumeric() || "_:".contains(c)));
    words.filter(|word| word.starts_with("tidegate_") || word.starts_with("process_"))
}

fn rules() -> Vec<Value> {
    let rules: Value = serde_yaml::from_str(&read("deploy/prometheus/rules.yaml")).unwrap();
    let groups = rules["groups"].as_array().unwrap();
    groups.iter().flat_map(|group| group["rules"].as_array().unwrap().clone()).collect()
}

#[test]
fn rules_and_board_name_metrics_that_there_are() {
    let known = metrics();
    assert!(known.len() > 50);
    let mut expressions: Vec<String> =
        rules().iter().map(|rule| rule["expr"].as_str().unwrap().to_owned()).collect();
    let board: Value = serde_json::from_str(&read("deploy/grafana/tidegate.json")).unwrap();
    for panel in board["panels"].as_array().unwrap() {
        let targets = panel["targets"].as_array().into_iter().flatten();
        expressions.extend(targets.map(|target| target["expr"].as_str().unwrap().to_owned()));
    }
    let variables = board["templating"]["list"].as_array().unwrap().iter();
    expressions.extend(variables.map(|variable| variable["query"]["query"].to_string()));
    let unknown: BTreeSet<&str> = expressions
        .iter()
        .flat_map(|one| named(one))
        .filter(|name| !known.contains(*name))
        .collect();
    assert!(unknown.is_empty(), "{unknown:?}");
}

#[test]
fn each_alert_leads_to_its_heading_in_the_runbook() {
    let runbook = read("docs/runbook.md");
    let headings: BTreeSet<&str> =
        runbook.lines().filter_map(|line| line.strip_prefix("### ")).collect();
    let rules = rules();
    let alerts: BTreeSet<&str> = rules.iter().filter_map(|rule| rule["alert"].as_str()).collect();
    assert_eq!(headings, alerts);
    for rule in rules.iter().filter(|rule| rule["alert"].is_string()) {
        let place = format!("docs/runbook.md#{}", rule["alert"].as_str().unwrap().to_lowercase());
        assert_eq!(rule["annotations"]["runbook_url"], place);
    }
}

#[test]
fn every_metric_that_the_runbook_names_is_used_by_a_rule() {
    let page = read("docs/runbook.md");
    // Every other piece is a fenced block, whose commands may query any metric.
    let worth: BTreeSet<&str> = page.split("```").step_by(2).flat_map(named).collect();
    assert!(worth.len() > 10, "{worth:?}");
    let rules = rules();
    for metric in worth {
        let told =
            rules.iter().any(|rule| named(rule["expr"].as_str().unwrap()).any(|m| m == metric));
        assert!(told, "no rule asks for {metric}");
    }
}

#[test]
fn sessions_that_fail_are_those_that_end_by_a_fault() {
    let rules = rules();
    let failed = rules.iter().find(|rule| rule["record"] == "rule:tidegate_sessions_failed:rate5m");
    let expression = failed.expect("it is recorded")["expr"].as_str().unwrap();
    let reasons = expression.split('"').nth(1).unwrap();
    let faults = Reason::ALL.iter().filter(|reason| reason.level() == Level::Fault);
    let faults: BTreeSet<&str> = faults.map(|reason| reason.label()).collect();
    assert_eq!(reasons.split('|').collect::<BTreeSet<_>>(), faults);
}
