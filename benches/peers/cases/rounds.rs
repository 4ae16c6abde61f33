//! Runs the rounds of a case, with the proxies under load concurrently or in turn.

use std::thread;

use super::Case;
use super::workload::{Workload, run_round};
use crate::args::Args;
use crate::proxies::Proxy;
use crate::report::{CaseResult, Column};
use crate::servers::{Server, ServerKind, WorkDir};
use crate::tls::Certificates;
use crate::{BoxError, production};

/// Runs a case. Each round measures every proxy, and round 0 is a discarded warm-up.
pub(crate) fn measure(case: &Case, args: &Args) -> Result<CaseResult, BoxError> {
    eprintln!("{}: {}", case.name, case.title);
    let dir = WorkDir::new()?;
    if case.kind.has_tls() {
        Certificates::generate(&dir, args)?;
    }
    let server = Server::start(case.kind, case.cpus.1, &dir, args)?;
    let start = |index: usize| {
        let (peer, server) = (case.peers[index], server.address(index));
        Proxy::start(peer, server, case.kind, case.cpus.0, &dir, args)
    };

    // Measure memory in a new process each round, because allocators retain freed memory.
    let restart_each_round = matches!(
        case.workload,
        Workload::Idle | Workload::SlowStreams(_) | Workload::CacheMemory(_)
    );
    let mut proxies = Vec::new();
    if !restart_each_round {
        for index in 0..case.peers.len() {
            let proxy = start(index)?;
            if matches!(case.kind, ServerKind::HttpProduction(_)) {
                production::verify_features(&proxy, &dir).map_err(|error| {
                    format!("{}, {}: {error}", case.name, case.peers[index].name())
                })?;
            }
            proxies.push(proxy);
        }
    }
    let mut columns: Vec<Column> = case.peers.iter().map(|peer| Column::new(peer.name())).collect();
    let rounds = match case.workload {
        Workload::CacheMemory(_) => args.cache_memory_rounds(),
        _ if restart_each_round => args.memory_rounds(),
        _ => args.rounds(),
    };
    // A warm-up round has no effect on a process that is started later.
    let first_round = usize::from(restart_each_round || args.no_warm_up);
    let measure_peer = |index: usize| {
        let peer = case.peers[index];
        let values = if restart_each_round {
            start(index).and_then(|proxy| run_round(case, peer, &proxy, &dir, args))
        } else {
            run_round(case, peer, &proxies[index], &dir, args)
        };
        values.map_err(|error| format!("{}, {}: {error}", case.name, peer.name()))
    };
    for round in first_round..=rounds {
        let results = if case.is_concurrent(args) {
            map_concurrently(columns.len(), &measure_peer)
        } else {
            (0..columns.len()).map(measure_peer).collect()
        };
        for (column, values) in columns.iter_mut().zip(results) {
            let values = values?;
            let warm_up = round == 0;
            eprintln!(
                "  round {round}{} {:<14} {}",
                if warm_up { "*" } else { " " },
                column.peer,
                format_values(case, &values)
            );
            if !warm_up {
                column.rounds.push(values);
            }
        }
    }
    Ok(CaseResult {
        name: case.name,
        title: case.title,
        baseline: case.select_baseline(&columns),
        metrics: case
            .metrics
            .iter()
            .map(|metric| (metric.name, metric.digits, metric.target))
            .collect(),
        columns,
    })
}

/// Calls `job` with each index below `count`, on one thread per call.
fn map_concurrently<T: Send>(count: usize, job: &(impl Fn(usize) -> T + Sync)) -> Vec<T> {
    thread::scope(|scope| {
        let threads: Vec<_> = (0..count).map(|index| scope.spawn(move || job(index))).collect();
        threads.into_iter().map(|thread| thread.join().expect("a round panicked")).collect()
    })
}

fn format_values(case: &Case, values: &[Option<f64>]) -> String {
    let parts: Vec<String> = case
        .metrics
        .iter()
        .zip(values)
        .filter_map(|(metric, value)| {
            Some(format!("{:.*} {}", metric.digits, (*value)?, metric.name))
        })
        .collect();
    parts.join(" · ")
}
