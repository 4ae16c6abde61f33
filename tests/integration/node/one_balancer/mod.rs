//! Clients and backends cannot tell whether one node or a cluster served the traffic.
//!
//! Each row of [`table`] sends the same seeded traffic through a standalone node and then through
//! three nodes, and compares the counts. `TRAFFIC_SEED` and `CLUSTER_SIZE` select other cases, and
//! `ROW_FILTER` selects rows by a regular expression.

mod counts;
mod coverage;
mod row;
mod site;
mod table;
mod traffic;

use std::str::FromStr;
use std::{env, panic, thread};

use futures_util::future::join_all;
use parking_lot::Mutex;
use regex::Regex;
use tidegate_test_support::origin::ScriptedOrigin;
use tokio::runtime::Builder;

use self::row::Row;
use self::site::Site;

/// Rows spend most of their time waiting for gossip, so several run concurrently.
const CONCURRENT_ROWS: usize = 2;

#[test]
fn cluster_matches_one_node_in_quick_rows() {
    check_rows(table::quick_rows());
}

#[test]
#[ignore = "release: starts about a hundred clusters"]
fn cluster_matches_one_node_in_slow_rows() {
    check_rows(table::slow_rows());
}

/// Runs all rows, even after a failure, because the set of failing rows points to the cause.
fn check_rows(mut rows: Vec<Row>) {
    let (seed, nodes) = (env_or("TRAFFIC_SEED", 1), env_or("CLUSTER_SIZE", 3));
    let filter = Regex::new(&env::var("ROW_FILTER").unwrap_or_default()).unwrap();
    rows.retain(|row| filter.is_match(&row.to_string()));
    let (pending, failures) = (Mutex::new(rows.iter()), Mutex::new(Vec::new()));
    let next_row = || pending.lock().next();
    // The gossip threads of several larger clusters would starve the workers of a small host.
    let concurrent_rows = if nodes > 3 { 1 } else { CONCURRENT_ROWS };
    thread::scope(|scope| {
        for _ in 0..concurrent_rows {
            scope.spawn(|| {
                while let Some(row) = next_row() {
                    if let Err(failure) = check_row(row, nodes, seed) {
                        failures.lock().push(format!("{row}\n    {failure}"));
                    }
                }
            });
        }
    });
    let failures = failures.into_inner();
    assert!(
        failures.is_empty(),
        "{} of {} rows failed with TRAFFIC_SEED={seed} CLUSTER_SIZE={nodes}:\n{}",
        failures.len(),
        rows.len(),
        failures.join("\n")
    );
}

fn check_row(row: &Row, nodes: usize, seed: u64) -> Result<(), String> {
    let result = panic::catch_unwind(|| {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let attempt = || runtime.block_on(compare(row, nodes, seed));
        (1..row.traffic.attempts()).fold(attempt(), |result, _| result.or_else(|_| attempt()))
    });
    result.unwrap_or_else(|panic| {
        Err(panic.downcast_ref::<String>().map_or("panicked", String::as_str).to_owned())
    })
}

async fn compare(row: &Row, nodes: usize, seed: u64) -> Result<(), String> {
    // Both runs use the same backends, because hashing depends on their addresses.
    let backends = join_all((0..row.backends).map(|_| ScriptedOrigin::start())).await;
    let mut runs = Vec::new();
    for size in [1, nodes] {
        let mut site = Box::pin(Site::start(row, &backends, size, seed)).await;
        runs.push(Box::pin(row.traffic.send(&mut site)).await);
    }
    counts::compare(&runs[0], &runs[1])
}

fn env_or<T: FromStr>(name: &str, default: T) -> T {
    let Ok(text) = env::var(name) else { return default };
    text.parse().unwrap_or_else(|_| panic!("{name} must be a number"))
}
