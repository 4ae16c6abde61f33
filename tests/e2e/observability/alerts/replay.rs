//! Records scrapes of real nodes and replays them through `promtool test rules`, one per simulated
//! minute.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};

use crate::harness::node::{DEFAULT_TIMEOUT, Node};
use crate::harness::{repo_root, run, wait_until};

/// Evaluations before the failure. No alert may be pending or firing at the last one.
const HEALTHY_EVALUATIONS: usize = 5;
/// Evaluations in addition to an alert's `for`, in which its rate window fills.
const MARGIN_EVALUATIONS: usize = 6;

/// Sample values by series, including the `job` and `instance` labels that Prometheus would add.
pub(super) type Scrape = BTreeMap<String, f64>;

/// The scrapes of a scenario so far.
pub(crate) struct Timeline {
    healthy: Scrape,
    failing: Vec<Scrape>,
}

/// A complete scenario. After its last scrape, gauges keep their values and counters keep growing at
/// the rate of the last minute.
pub(crate) struct Replay(Timeline);

impl Timeline {
    /// Records the state before the failure.
    pub(crate) fn from_healthy(nodes: &[&Node]) -> Timeline {
        Timeline { healthy: scrape(nodes), failing: Vec::new() }
    }

    /// Scrapes `nodes` as the next simulated minute. The series of an omitted node become stale.
    pub(crate) fn record(&mut self, nodes: &[&Node]) {
        self.failing.push(scrape(nodes));
    }

    /// Ends the scenario with the current state, which the replay then holds constant.
    pub(crate) fn finish_steady(self, nodes: &[&Node]) -> Replay {
        self.finish_repeating(nodes, || {})
    }

    /// Ends the scenario with the events of `run_minute`, which the replay repeats every minute.
    pub(super) fn finish_repeating(mut self, nodes: &[&Node], run_minute: impl FnOnce()) -> Replay {
        self.record(nodes);
        run_minute();
        self.record(nodes);
        Replay(self)
    }
}

impl Replay {
    /// Asserts that no alert is active before the failure, and that all of `alerts` fire after it.
    pub(super) fn assert_fires(&self, alerts: &[&str]) {
        let shipped = shipped_alerts();
        let max_pending = alerts.iter().map(|alert| shipped[split_series(alert).0]).max().unwrap();
        let max_pending = (max_pending.as_secs() / 60) as usize;
        // Evaluating every minute would be slow for alerts that wait for hours.
        let interval = (max_pending / 6).clamp(1, 60);
        let healthy_minutes = HEALTHY_EVALUATIONS * interval;
        let failing_minutes = (self.0.failing.len() + max_pending).next_multiple_of(interval)
            + MARGIN_EVALUATIONS * interval;

        let no_alerts_check =
            json!({ "expr": "ALERTS", "eval_time": format!("{}m", healthy_minutes - interval) });
        let firing = alerts.iter().map(|alert| {
            let (name, matchers) = split_series(alert);
            json!({
                "expr": format!(r#"group(ALERTS{{alertname="{name}",alertstate="firing",{matchers}}})"#),
                "eval_time": format!("{}m", healthy_minutes + failing_minutes),
                "exp_samples": [{ "labels": "{}", "value": 1 }],
            })
        });
        let checks: Vec<_> = firing.chain([no_alerts_check]).collect();
        self.evaluate(interval, healthy_minutes, failing_minutes, &checks);
    }

    /// Asserts that no alert is ever pending or firing.
    pub(crate) fn assert_silent(&self) {
        let failing_minutes = self.0.failing.len() + MARGIN_EVALUATIONS;
        let end = format!("{}m", HEALTHY_EVALUATIONS + failing_minutes);
        let check = json!({ "expr": format!("count_over_time(ALERTS[{end}])"), "eval_time": end });
        self.evaluate(1, HEALTHY_EVALUATIONS, failing_minutes, &[check]);
    }

    /// Evaluates the rules every `interval` minutes, and runs promtool's expression `checks`.
    fn evaluate(
        &self,
        interval: usize,
        healthy_minutes: usize,
        failing_minutes: usize,
        checks: &[Value],
    ) {
        run_promtool(&json!({
            "rule_files": [rules_file()],
            "evaluation_interval": format!("{interval}m"),
            "group_eval_order": ["tidegate", "tidegate-alerts"],
            "tests": [{
                "interval": "1m",
                "input_series": self.input_series(healthy_minutes, failing_minutes),
                "promql_expr_test": checks,
            }],
        }));
    }

    /// Builds promtool's `input_series` for the metrics that the rules use: the healthy scrape for
    /// `healthy_minutes`, then the failing scrapes, extrapolated for `failing_minutes`.
    fn input_series(&self, healthy_minutes: usize, failing_minutes: usize) -> Vec<Value> {
        let Timeline { healthy, failing } = &self.0;
        let scrapes: Vec<&Scrape> =
            std::iter::repeat_n(healthy, healthy_minutes).chain(failing).collect();
        let rules = fs::read_to_string(rules_file()).unwrap();
        let mut series_names: BTreeSet<&String> =
            failing.iter().chain([healthy]).flat_map(Scrape::keys).collect();
        series_names.retain(|series| rules.contains(split_series(series).0));
        // promtool's clock starts at the Unix epoch.
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs_f64().floor();
        let input = |series: &String| {
            let name = split_series(series).0;
            let offset = if name.ends_with("_timestamp_seconds") { now } else { 0.0 };
            let samples: Vec<Option<f64>> =
                scrapes.iter().map(|scrape| Some(scrape.get(series)? - offset)).collect();
            let values = series_notation(&samples, name.ends_with("_total"), failing_minutes);
            json!({ "series": series, "values": values })
        };
        series_names.into_iter().map(input).collect()
    }
}

/// Writes `samples` in promtool's series notation, and continues them for `minutes`.
fn series_notation(samples: &[Option<f64>], is_counter: bool, minutes: usize) -> String {
    let mut words = Vec::new();
    let mut previous = None;
    for sample in samples {
        words.push(match (previous, sample) {
            (_, Some(value)) => value.to_string(),
            (Some(_), None) => "stale".to_owned(),
            (None, None) => "_".to_owned(),
        });
        previous = *sample;
    }
    if let [.., prior, Some(last)] = *samples {
        let step = if is_counter { last - prior.unwrap_or(0.0) } else { 0.0 };
        words.push(format!("{}+{step}x{minutes}", last + step));
    }
    words.join(" ")
}

/// Fetches `/metrics` from each node.
pub(super) fn scrape(nodes: &[&Node]) -> Scrape {
    let mut samples = Scrape::new();
    for node in nodes {
        let fetch = || node.get("/metrics").filter(|(status, _)| *status == 200);
        let ((_, text), _) = wait_until("the node serves its metrics", DEFAULT_TIMEOUT, fetch);
        for line in text.lines().filter(|line| !line.starts_with('#')) {
            let (series, value) = line.rsplit_once(' ').unwrap();
            let ((name, labels), instance) = (split_series(series), &node.name);
            let series = format!(r#"{name}{{job="tidegate",instance="{instance}",{labels}}}"#);
            samples.insert(series, value.parse().unwrap());
        }
    }
    samples
}

/// Runs a promtool unit test file, given as JSON.
pub(super) fn run_promtool(tests: &Value) {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, serde_yaml::to_string(tests).unwrap()).unwrap();
    run(Command::new("promtool").args(["test", "rules"]).arg(file.path()), 6 * DEFAULT_TIMEOUT);
}

/// Splits `name{labels}` into its two parts.
pub(super) fn split_series(series: &str) -> (&str, &str) {
    series.strip_suffix('}').and_then(|series| series.split_once('{')).unwrap_or((series, ""))
}

/// The `for` duration of every shipped alert, by name.
pub(super) fn shipped_alerts() -> BTreeMap<String, Duration> {
    let file: Value = serde_yaml::from_str(&fs::read_to_string(rules_file()).unwrap()).unwrap();
    let groups = file["groups"].as_array().unwrap();
    let rules = groups.iter().flat_map(|group| group["rules"].as_array().unwrap());
    let alert = |rule: &Value| {
        let pending_for = humantime::parse_duration(rule["for"].as_str().unwrap_or("0s")).unwrap();
        Some((rule["alert"].as_str()?.to_owned(), pending_for))
    };
    rules.filter_map(alert).collect()
}

fn rules_file() -> PathBuf {
    repo_root().join("deploy/prometheus/rules.yaml")
}
