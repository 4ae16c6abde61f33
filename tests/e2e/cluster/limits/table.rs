//! Generates the table in `docs/internals/limits.md` from real processes:
//!
//! ```text
//! cargo build --profile dist
//! LIMITS_TABLE=1 TIDEGATE_BIN=target/dist/tidegate \
//!     cargo test --test e2e -- --ignored --nocapture generate_accuracy_table
//! ```
//!
//! The run takes about 20 minutes and updates the page after each column. `LIMITS_ROWS=partition`
//! measures only the rows whose name contains that word, and writes nothing.

use std::fmt::Write as _;

use super::scenarios::{MEDIUM, Pattern, Rejections, SMALL, TINY, WEB, all_rules};
use super::testbed::{REQUIREMENTS, Rule, Testbed};
use crate::harness::{acquire_permit, repo_root, report, report_skipped};

/// A table column: the cluster size and the fraction of gossip datagrams that are lost.
#[derive(Clone, Copy)]
struct Column {
    nodes: usize,
    loss: f64,
}

impl Column {
    fn name(self) -> String {
        match self.loss {
            0.0 => format!("{} nodes", self.nodes),
            loss => format!("{} nodes, {} % loss", self.nodes, loss * 100.0),
        }
    }

    fn start_testbed(self, rules: &[Rule]) -> Testbed {
        let testbed = Testbed::start(self.nodes, rules);
        if self.loss > 0.0 {
            testbed.set_gossip_loss(self.loss);
        }
        testbed
    }
}

const COLUMNS: [Column; 3] = [
    Column { nodes: 3, loss: 0.0 },
    Column { nodes: 10, loss: 0.0 },
    Column { nodes: 10, loss: 0.05 },
];

/// A table row: its name, its target and its measurement function.
struct Row {
    name: String,
    target: &'static str,
    measure: Box<dyn Fn(&mut Testbed) -> String>,
}

fn row(
    name: impl Into<String>,
    target: &'static str,
    measure: impl Fn(&mut Testbed) -> String + 'static,
) -> Row {
    Row { name: name.into(), target, measure: Box::new(measure) }
}

/// The accuracy table's rows whose scenarios can run in sequence on one cluster. Row names
/// abbreviate the limit's rate as R and its burst as B.
fn shared_cluster_rows() -> Vec<Row> {
    let mut rows = vec![row("3x demand for 10 s, against 10 R", "±2 %", |testbed| {
        format_percent(testbed.run_steady().0 - 1.0)
    })];
    for pattern in Pattern::ALL {
        let target = "≤ 15, ≤ 2 %";
        rows.push(row(
            format!("3x, {}: worst 1 s, worst 10 s; fairness", pattern.name()),
            target,
            move |testbed| {
                let (worst, fairness) = testbed.run_overload(pattern);
                format!("{}; {fairness:.3}", format_overshoots(worst))
            },
        ));
    }
    for (rule, multiplier, target) in [(MEDIUM, 10.0, "≤ 10, ≤ 2 %"), (SMALL, 100.0, "≤ 20, ≤ 2 %")]
    {
        let name =
            format!("{multiplier}x from idle (R = {}): worst 1 s, worst 10 s", rule.limit.rate);
        rows.push(row(name, target, move |testbed| {
            let (worst, offered, lag) = testbed.run_spike(rule, multiplier);
            report(&format!(
                "flash {multiplier}x: {:.0} % offered, late {lag:.1?} (p99)",
                offered * 100.0
            ));
            format_overshoots(worst)
        }));
    }
    for pattern in Pattern::ALL {
        let name = format!("0.9x, {}: falsely refused", pattern.name());
        rows.push(row(name, "0", move |testbed| {
            format_rejections(testbed.run_below_limit(pattern, 0.9))
        }));
    }
    rows.push(row("B at once over one node: falsely refused", "0", |testbed| {
        format_rejections(testbed.run_bursts())
    }));
    rows.push(row(
        "partition at 0.8x: falsely refused while apart; healed",
        "≤ 0.1 %",
        |testbed| {
            let (partitioned, healed) = testbed.run_partition_below_limit();
            testbed.wait_converged();
            format!("{}; {}", format_rejections(partitioned), format_rejections(healed))
        },
    ));
    rows.push(row(
        "partition at 3x: each side against R; one limit again after",
        "≤ 0; ≤ 2.5 s",
        |testbed| {
            let (partitioned, converged) = testbed.run_partition_above_limit();
            testbed.wait_converged();
            format!("{}; {:.1} s", format_percent(partitioned), converged.as_secs_f64())
        },
    ));
    rows.push(row("both sides (`proportional`), 10 s against 10 R + B", "≤ +35 %", |testbed| {
        let partitioned = testbed.run_proportional_partition();
        testbed.wait_converged();
        format_percent(partitioned)
    }));
    rows.push(row("fixed window of 1000/s at 3x: fullest window", "–", |testbed| {
        format_percent(testbed.run_fixed_window())
    }));
    for rule in TINY {
        let (rate, burst) = (rule.limit.rate, rule.limit.burst);
        let name = format!(
            "strict {rate}/s, burst {burst}, at 5x: tokens above in 1 s, 10 s; median answer"
        );
        rows.push(row(name, "≤ 0", move |testbed| {
            let ((worst_1s, worst_10s), median) = testbed.run_tiny_limit(rule);
            format!("{worst_1s:+.0}, {worst_10s:+.0}; {:.1} ms", median.as_secs_f64() * 1000.0)
        }));
    }
    rows
}

/// The accuracy table's rows that kill the node that counts a rate limit key, or its backup. Each
/// needs a new cluster with no other keys, so that this node can be identified.
fn kill_rows() -> Vec<Row> {
    let killed = |load_factor: f64| {
        move |testbed: &mut Testbed| {
            let (worst, rejections) = testbed.run_owner_killed(false, load_factor);
            if load_factor > 1.0 { format_overshoots(worst) } else { format_rejections(rejections) }
        }
    };
    let backup = |testbed: &mut Testbed| format_overshoots(testbed.run_owner_killed(true, 2.0).0);
    vec![
        row("owner of the key killed at 2x: worst 1 s, worst 10 s", "≤ 10, ≤ 5 %", killed(2.0)),
        row("backup killed at 2x: worst 1 s, worst 10 s", "≤ 10, ≤ 5 %", backup),
        row("owner killed at 0.8x: falsely refused", "≤ 1 %", killed(0.8)),
    ]
}

fn format_percent(fraction: f64) -> String {
    format!("{:+.1} %", fraction * 100.0)
}

fn format_overshoots((worst_1s, worst_10s): (f64, f64)) -> String {
    format!("{:+.1}, {:+.1} %", worst_1s * 100.0, worst_10s * 100.0)
}

fn format_rejections(rejections: Rejections) -> String {
    if rejections.false_rejections == 0 {
        "0".to_owned()
    } else {
        format!("{:.3} %", rejections.false_ratio() * 100.0)
    }
}

/// Measures rate limit accuracy for each scenario and cluster size, and writes the results to
/// docs/internals/limits.md.
#[test]
#[ignore = "generator: writes docs/internals/limits.md in about 20 minutes"]
fn generate_accuracy_table() {
    if std::env::var_os("LIMITS_TABLE").is_none() {
        report_skipped("set LIMITS_TABLE=1 to write docs/internals/limits.md");
        return;
    }
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let row_filter = std::env::var("LIMITS_ROWS").unwrap_or_default();
    let (mut rows, mut kill_scenarios) = (shared_cluster_rows(), kill_rows());
    rows.retain(|row| row.name.contains(&row_filter));
    kill_scenarios.retain(|row| row.name.contains(&row_filter));
    let mut cells = vec![Vec::new(); rows.len() + kill_scenarios.len()];
    for column in COLUMNS {
        let mut measure_cell = |index: usize, row: &Row, testbed: &mut Testbed| {
            let cell = (row.measure)(testbed);
            report(&format!(
                "{} nodes, {} % loss: {}: {cell}",
                column.nodes,
                column.loss * 100.0,
                row.name
            ));
            cells[index].push(cell);
        };
        if !rows.is_empty() {
            let mut testbed = column.start_testbed(&all_rules());
            for (index, row) in rows.iter().enumerate() {
                measure_cell(index, row, &mut testbed);
                std::thread::sleep(std::time::Duration::from_millis(2500));
            }
        }
        for (index, row) in kill_scenarios.iter().enumerate() {
            measure_cell(rows.len() + index, row, &mut column.start_testbed(&[WEB]));
        }
        // Keep partial results in case the run is interrupted.
        let table = format_table(&rows, &kill_scenarios, &cells);
        report(&format!("\n{table}"));
        if row_filter.is_empty() {
            write_table(&table);
        }
    }
}

/// Formats the columns measured so far.
fn format_table(rows: &[Row], kill_scenarios: &[Row], cells: &[Vec<String>]) -> String {
    let column_count = cells.first().map_or(0, Vec::len);
    let names: Vec<String> = COLUMNS[..column_count].iter().map(|column| column.name()).collect();
    let separator = " --- |".repeat(2 + column_count);
    let mut table = format!("| what | bar | {} |\n|{separator}\n", names.join(" | "));
    for (row, cells) in rows.iter().chain(kill_scenarios).zip(cells) {
        let _ = writeln!(table, "| {} | {} | {} |", row.name, row.target, cells.join(" | "));
    }
    table
}

/// Writes the table between the page's markers.
fn write_table(table: &str) {
    let path = repo_root().join("docs/internals/limits.md");
    let page = std::fs::read_to_string(&path).expect("the page");
    let (start_marker, end_marker) = ("<!-- real: begin -->\n", "<!-- real: end -->");
    let (before, rest) = page.split_once(start_marker).expect("where the table begins");
    let (_, after) = rest.split_once(end_marker).expect("where the table ends");
    std::fs::write(path, format!("{before}{start_marker}\n{table}\n{end_marker}{after}"))
        .expect("written");
}
