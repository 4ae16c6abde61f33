//! The rows. `docs/reference/cluster.md` lists the known differences, which have no row.

use super::row::Level::{self, HttpRule, Route, TcpRule};
use super::row::Row;
use super::traffic::Traffic::{self, *};
use super::traffic::bandwidth::BYTES_PER_SECOND;

pub(super) const ALGORITHMS: [&str; 7] = [
    "weighted_round_robin",
    "least_connections",
    "power_of_two",
    "consistent_hash",
    "random",
    "peak_ewma",
    "active_standby",
];

// The queues outlast a row, even on a stalled host.
const BACKEND_QUEUE: &str = "backend_queue: { size: 100, timeout: 5m }";
const FAIR_QUEUE: &str = "backend_queue: { order: fair, timeout: 5m }, routes: [\
    { name: low, match: { headers: { x-priority: low } }, queue_priority: low }, \
    { name: high, match: { headers: { x-priority: high } }, queue_priority: high }]";
const ROUTE_QUEUE: &str = "queue: { size: 100, timeout: 5m }";

pub(super) fn quick_rows() -> Vec<Row> {
    vec![
        backend_limit(Affinity, Route, 8, 100).with("balance: consistent_hash"),
        backend_limit(ThreeFreeBackends, Route, 12, 1),
        backend_limit(BusyNode, Route, 1, 1).with(BACKEND_QUEUE),
        backend_limit(FairOrder, Route, 1, 2).with(FAIR_QUEUE),
        Row::new(BackToBack, Route, "connection_limit", "total: 1"),
        Row::new(Quota { admitted: 10 }, Route, "rate_limit", "limit: 5, window: 30d"),
        Row::new(
            Countdown { quota: 5000 },
            Route,
            "rate_limit",
            "limit: 5000, window: 30d, headers: true, consistency: strict",
        ),
        // By default, the headers of a larger quota would lag behind this busy client.
        Row::new(
            Countdown { quota: 50 },
            Route,
            "rate_limit",
            "limit: 50, window: 30d, headers: true",
        ),
        Row::new(Outage { quota: 5 }, Route, "rate_limit", "limit: 5, window: 30d")
            .with("backend_connection_limit: 1"),
        Row::new(CacheWrites, Route, "cache", "enabled: true"),
    ]
}

pub(super) fn slow_rows() -> Vec<Row> {
    let mut rows = Vec::new();
    for level in [HttpRule, TcpRule] {
        rows.extend(bandwidth_rows(level));
        rows.extend(backend_slot_rows(level));
        rows.extend(rate_limit_rows(level));
        rows.extend(refill_rows(level));
        for algorithm in ALGORITHMS {
            match (level, algorithm) {
                // A TCP rule has no response latency to measure.
                (TcpRule, "peak_ewma") => {}
                // The rows of the other algorithms expect traffic at every backend.
                (_, "active_standby") => rows
                    .push(backend_limit(BackToBack, level, 3, 1).with("balance: active_standby")),
                _ => rows.extend(algorithm_rows(level, algorithm)),
            }
        }
    }
    rows.extend(affinity_rows());
    rows.extend(fair_queue_rows());
    rows.extend(connection_limit_rows());
    for traffic in [CacheReads, CacheWrites] {
        rows.push(Row::new(traffic, HttpRule, "cache", "enabled: true"));
    }
    rows
}

fn algorithm_rows(level: Level, algorithm: &str) -> [Row; 5] {
    let tolerance = match algorithm {
        "consistent_hash" => Some(0),
        // Each node can stop in the middle of a round.
        "weighted_round_robin" => Some(6),
        // The shares depend on the latencies that the host happens to produce.
        "peak_ewma" => None,
        // Five standard deviations of the difference between two random runs.
        _ => Some(30),
    };
    let rows = [
        backend_limit(Spread { tolerance }, level, 8, 100),
        backend_limit(ThreeFreeBackends, level, 12, 1),
        backend_limit(ThreeFreeBackends, level, 12, 1).with(BACKEND_QUEUE),
        backend_limit(Burst { per_backend: 2 }, level, 6, 2),
        backend_limit(Backlog { per_backend: 2 }, level, 2, 2).with(BACKEND_QUEUE),
    ];
    rows.map(|row| row.with(&format!("balance: {algorithm}")))
}

fn backend_slot_rows(level: Level) -> Vec<Row> {
    let mut rows = vec![backend_limit(BackToBack, level, 1, 1)];
    for traffic in [ArrivalOrder, BusyNode] {
        // With six backends, a waiting request cannot know which of them will be free first.
        for backends in [1, 6] {
            rows.push(backend_limit(traffic, level, backends, 1).with(BACKEND_QUEUE));
        }
    }
    rows
}

fn fair_queue_rows() -> [Row; 4] {
    let rows = [
        backend_limit(FairOrder, Route, 2, 1).with("fair_by: 'header:X-User'"),
        backend_limit(Reserve, Route, 2, 3),
        backend_limit(Backlog { per_backend: 2 }, Route, 2, 2),
        backend_limit(StickyQueue, Route, 12, 1).with("sticky: cookie"),
    ];
    rows.map(|row| row.with(FAIR_QUEUE))
}

fn affinity_rows() -> Vec<Row> {
    let mut rows = vec![backend_limit(Affinity, TcpRule, 8, 100).with("balance: consistent_hash")];
    for input in ["client", "host", "path", "query", "query:user", "header:X-User", "cookie:user"] {
        let keys = format!("balance: consistent_hash, hash_by: '{input}'");
        rows.push(backend_limit(Affinity, HttpRule, 8, 100).with(&keys));
    }
    for kind in ["cookie", "cookie:user", "client", "header:X-User"] {
        let sticky = format!("sticky: '{kind}'");
        rows.push(backend_limit(Affinity, HttpRule, 8, 100).with(&sticky));
        rows.push(backend_limit(ThreeFreeBackends, HttpRule, 12, 1).with(&sticky));
        // Only a client with a cookie waits for its backend. A hashed client takes a free backend.
        let traffic = if kind.starts_with("cookie") { StickyQueue } else { ThreeFreeBackends };
        rows.push(backend_limit(traffic, HttpRule, 12, 1).with(&sticky).with(BACKEND_QUEUE));
    }
    // With a limit of 1, the only permit has to follow the client from node to node.
    rows.push(backend_limit(Affinity, HttpRule, 8, 1).with("balance: consistent_hash"));
    for limit in [1, 100] {
        rows.push(backend_limit(DrainedAffinity, HttpRule, 8, limit).with("sticky: cookie"));
    }
    rows
}

fn connection_limit_rows() -> Vec<Row> {
    let row =
        |traffic, level, settings: &str| Row::new(traffic, level, "connection_limit", settings);
    let mut rows = vec![
        row(ArrivalOrder, Route, &format!("total: 1, {ROUTE_QUEUE}")),
        row(BusyNode, Route, &format!("total: 1, {ROUTE_QUEUE}")),
        row(Backlog { per_backend: 4 }, Route, &format!("total: 4, {ROUTE_QUEUE}")),
        row(BackToBack, Route, "per_client: 1"),
        row(BackToBack, TcpRule, "per_client: 1"),
        row(BackToBack, TcpRule, "total: 1"),
    ];
    for level in [TcpRule, HttpRule, Route] {
        rows.push(row(Burst { per_backend: 7 }, level, "total: 7"));
        rows.push(row(Burst { per_backend: 8 }, level, "per_client: 4"));
    }
    rows
}

fn rate_limit_rows(level: Level) -> [Row; 3] {
    let limits = [("type: token_bucket", 14), ("type: fixed_window", 14), ("key: rule", 7)];
    limits.map(|(keys, admitted)| {
        let settings = format!("limit: 7, window: 30d, consistency: strict, {keys}");
        Row::new(Quota { admitted }, level, "rate_limit", &settings)
    })
}

fn refill_rows(level: Level) -> [Row; 2] {
    let cases = [
        (SuddenBatch { rate: 6, burst: 54 }, "limit: 6, window: 1s, burst: 54"),
        (
            DelayedBatch { requests: 15 },
            "limit: 10, window: 1s, burst: 1, action: delay, delay_max: 2s",
        ),
    ];
    cases.map(|(traffic, settings)| Row::new(traffic, level, "rate_limit", settings))
}

fn bandwidth_rows(level: Level) -> [Row; 3] {
    let cases =
        [(ShortTransfers, "client"), (ShortTransfers, "backend"), (LongTransfers, "client")];
    cases.map(|(traffic, side)| {
        let settings = format!("{side}: {{ download_per_sec: {BYTES_PER_SECOND} }}");
        Row::new(traffic, level, "bandwidth_limit", &settings)
    })
}

fn backend_limit(traffic: Traffic, level: Level, backends: usize, limit: usize) -> Row {
    let settings = format!("limit: {limit}");
    Row::new(traffic, level, "backend_connection_limit", &settings).with_backends(backends)
}
