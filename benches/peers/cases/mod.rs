//! The cases: the peers that are compared, the work, and what is measured.

use crate::args::Args;
use crate::process::CpuSet;
use crate::proxies::Peer;
use crate::report::Column;
use crate::servers::ServerKind;
use crate::{BoxError, summary};

mod cache;
mod http1;
mod http2;
mod rounds;
mod tls;
mod workload;

pub(crate) use rounds::measure;
use workload::Workload;

/// One metric of a case. Metrics are listed in the same order as a sample's values.
pub(crate) struct Metric {
    /// The name, including the unit.
    pub name: &'static str,
    /// The number of decimal places.
    pub digits: usize,
    /// The project's target, as text.
    pub target: &'static str,
}

/// One case.
pub(crate) struct Case {
    /// For `--case`.
    pub name: &'static str,
    /// A description of the client's workload.
    pub title: &'static str,
    /// The peers, in run order.
    pub peers: Vec<Peer>,
    /// The baseline for ratios.
    pub baseline: Peer,
    /// The reported metrics.
    pub metrics: Vec<Metric>,
    workload: Workload,
    kind: ServerKind,
    /// The CPUs for the proxy, and the CPUs for everything else.
    cpus: (CpuSet, CpuSet),
}

impl Case {
    /// The required programs and their packages.
    pub(crate) fn required_programs(&self) -> Vec<(&'static str, &'static str)> {
        let mut programs = match self.workload {
            Workload::Redis(..) | Workload::RedisManyClients(_) => {
                vec![("redis-benchmark", "redis-tools"), ("redis-server", "redis-server")]
            }
            Workload::Idle if self.kind.is_http() => vec![("nginx", "nginx-light")],
            Workload::Idle | Workload::Handshakes(..) | Workload::Download(_) => {
                vec![("redis-server", "redis-server")]
            }
            Workload::Bulk => vec![("iperf3", "iperf3")],
            Workload::Wrk(_) => vec![("wrk", "wrk"), ("nginx", "nginx-light")],
            Workload::H2load(_) => vec![("h2load", "nghttp2-client"), ("nginx", "nginx-light")],
            Workload::CacheHits(_) => vec![("wrk", "wrk")],
            Workload::GrpcCalls(_)
            | Workload::GrpcSaturation(_)
            | Workload::CacheMemory(_)
            | Workload::CacheCoalescing(_) => Vec::new(),
            Workload::SteadyHttp1(..) | Workload::StreamFairness(_) | Workload::SlowStreams(_) => {
                vec![("nginx", "nginx-light")]
            }
        };
        programs.extend(self.peers.iter().filter_map(|peer| peer.required_program()));
        programs
    }

    /// Whether the case uses nginx as a TCP proxy, which requires the stream module.
    pub(crate) fn needs_nginx_stream(&self) -> bool {
        !self.kind.is_http() && self.peers.contains(&Peer::Nginx)
    }

    /// Whether all proxies are under load at the same time, which suits only a comparison of CPU time.
    fn is_concurrent(&self, args: &Args) -> bool {
        // iperf3 serves one client at a time, and the cache cases count their origin's requests.
        let can_share_server = matches!(
            self.workload,
            Workload::Redis(..)
                | Workload::Handshakes(..)
                | Workload::Wrk(_)
                | Workload::H2load(_)
                | Workload::GrpcSaturation(_)
        );
        let compares_cpu_time = self.metrics[0].name.contains("CPU");
        can_share_server && compares_cpu_time && self.cpus.0 == CpuSet::Proxy && !args.in_turn
    }

    /// The name of the baseline. For cache hits, it is the other proxy with the lowest CPU time.
    fn select_baseline(&self, columns: &[Column]) -> &'static str {
        let others = columns.iter().filter(|column| column.peer != Peer::Tidegate.name());
        let medians = others.filter_map(|column| Some((column.peer, column.median(0)?)));
        match (self.workload, medians.min_by(|a, b| a.1.total_cmp(&b.1))) {
            (Workload::CacheHits(_), Some((fastest, _))) => fastest,
            _ => self.baseline.name(),
        }
    }
}

const fn metric(name: &'static str, digits: usize, target: &'static str) -> Metric {
    Metric { name, digits, target }
}

/// The metrics for requests at a steady rate.
fn steady_rate_metrics(target: &'static str) -> Vec<Metric> {
    vec![
        metric("ms p99 latency", 3, target),
        metric("ms p50 latency", 3, ""),
        metric("ms p99.9 latency", 3, ""),
        metric("µs CPU per request", 2, ""),
        metric("requests/s", 0, ""),
    ]
}

/// The metrics for idle connections.
fn idle_metrics(target: &'static str) -> Vec<Metric> {
    vec![
        metric("KB user memory per connection", 2, target),
        metric("KB kernel memory per connection (host-wide)", 1, ""),
        metric("proxy file descriptors per connection", 2, ""),
        metric("ms CPU per second while idle", 1, ""),
        metric("connections", 0, ""),
    ]
}

/// The benchmark cases for plain TCP proxying.
fn tcp_cases() -> Vec<Case> {
    let (proxy, others, both) = (CpuSet::Proxy, CpuSet::Others, CpuSet::Both);
    let all_proxies = || vec![Peer::Direct, Peer::Tidegate, Peer::Haproxy, Peer::Nginx];
    vec![
        Case {
            name: "request",
            title: "request/response: redis-benchmark -c 50 -t get",
            peers: all_proxies(),
            baseline: Peer::Haproxy,
            metrics: vec![metric("µs CPU per op", 2, "≤ 0.85 × haproxy"), metric("op/s", 0, "")],
            workload: Workload::Redis(&["-c", "50", "-t", "get"], 150_000),
            kind: ServerKind::Redis,
            cpus: (proxy, others),
        },
        Case {
            name: "pipeline",
            title: "pipeline depth 100: redis-benchmark -c 50 -P 100 -t get",
            peers: all_proxies(),
            baseline: Peer::Haproxy,
            metrics: vec![
                metric(
                    "op/s",
                    0,
                    "≥ 1.0 × haproxy, ≥ 500,000 if a direct connection reaches 1,000,000",
                ),
                metric("µs CPU per op", 3, ""),
            ],
            workload: Workload::Redis(&["-c", "50", "-P", "100", "-t", "get"], 4_000_000),
            kind: ServerKind::Redis,
            cpus: (proxy, others),
        },
        Case {
            name: "bulk",
            title: "bulk: iperf3, one stream",
            peers: vec![
                Peer::Direct,
                Peer::Tidegate,
                Peer::Haproxy,
                Peer::HaproxySplice,
                Peer::HaproxyPlain,
                Peer::Nginx,
            ],
            baseline: Peer::HaproxySplice,
            metrics: vec![
                metric("ms CPU per GB", 0, "≤ 0.75 × haproxy-splice"),
                metric("Gbit/s", 2, ""),
            ],
            workload: Workload::Bulk,
            kind: ServerKind::Iperf,
            cpus: (proxy, others),
        },
        Case {
            name: "message",
            title: "16 KiB messages: redis-benchmark -c 50 -d 16384 -t set",
            peers: all_proxies(),
            baseline: Peer::Haproxy,
            metrics: vec![metric("µs CPU per op", 2, ""), metric("op/s", 0, "")],
            workload: Workload::Redis(&["-c", "50", "-d", "16384", "-t", "set"], 60_000),
            kind: ServerKind::Redis,
            cpus: (proxy, others),
        },
        Case {
            name: "connect",
            title: "new connection per request: redis-benchmark -c 50 -k 0 -t get",
            peers: [all_proxies(), vec![Peer::NginxHalfClose]].concat(),
            baseline: Peer::Nginx,
            metrics: vec![metric("µs CPU per op", 2, "≤ 0.95 × nginx"), metric("op/s", 0, "")],
            workload: Workload::Redis(&["-c", "50", "-k", "0", "-t", "get"], 12_000),
            kind: ServerKind::Redis,
            cpus: (proxy, others),
        },
        Case {
            name: "idle",
            title: "idle connections (after one request each)",
            peers: all_proxies(),
            baseline: Peer::Haproxy,
            metrics: idle_metrics("≤ 3 KB, ≤ 0.8 × haproxy"),
            workload: Workload::Idle,
            kind: ServerKind::Redis,
            cpus: (proxy, others),
        },
        Case {
            name: "crowd",
            title: "request/response over many busy connections: redis-benchmark -c N -t get",
            peers: all_proxies(),
            baseline: Peer::Haproxy,
            metrics: vec![metric("µs CPU per op", 2, ""), metric("op/s", 0, "")],
            workload: Workload::RedisManyClients(150_000),
            kind: ServerKind::Redis,
            cpus: (proxy, others),
        },
        Case {
            name: "features",
            title: "with and without limits, health checks, gossip and one scrape per second: redis-benchmark -c 50 -t get",
            peers: vec![Peer::Tidegate, Peer::TidegateFull, Peer::TidegatePaced],
            baseline: Peer::Tidegate,
            metrics: vec![
                metric("µs CPU per op", 2, "tidegate-full ≤ 1.05 × tidegate"),
                metric("op/s", 0, ""),
            ],
            workload: Workload::Redis(&["-c", "50", "-t", "get"], 150_000),
            kind: ServerKind::Redis,
            cpus: (proxy, others),
        },
        Case {
            name: "features-connect",
            title: "with and without features, new connection per request: redis-benchmark -c 50 -k 0 -t get",
            peers: vec![Peer::Tidegate, Peer::TidegateFull, Peer::TidegatePaced],
            baseline: Peer::Tidegate,
            metrics: vec![
                metric("µs CPU per op", 2, "tidegate-full ≤ 1.05 × tidegate"),
                metric("op/s", 0, ""),
            ],
            workload: Workload::Redis(&["-c", "50", "-k", "0", "-t", "get"], 12_000),
            kind: ServerKind::Redis,
            cpus: (proxy, others),
        },
        Case {
            name: "workers",
            title: "two workers vs. one, no CPU pinning: redis-benchmark -c 400 -t get",
            peers: vec![Peer::Tidegate, Peer::TidegateTwoWorkers],
            baseline: Peer::Tidegate,
            metrics: vec![metric("µs CPU per op", 2, "≤ 1.05 × one worker"), metric("op/s", 0, "")],
            workload: Workload::Redis(&["-c", "400", "-t", "get"], 150_000),
            kind: ServerKind::Redis,
            cpus: (both, both),
        },
    ]
}

/// The cases selected on the command line, each limited to the selected proxies (`peers`).
pub(crate) fn select_cases(args: &Args) -> Result<Vec<Case>, BoxError> {
    let mut cases = tcp_cases();
    cases.extend(tls::cases());
    cases.extend(http1::cases());
    cases.extend(http2::cases());
    cases.extend(cache::cases());
    let names: Vec<&str> = cases.iter().map(|case| case.name).collect();
    if let Some(unknown) = args.cases.iter().find(|name| !names.contains(&name.as_str())) {
        return Err(format!("unknown case {unknown}; available cases: {}", names.join(", ")).into());
    }
    if !args.cases.is_empty() {
        cases.retain(|case| args.cases.iter().any(|name| name == case.name));
    }
    if args.summary {
        cases.retain(|case| summary::CASES.contains(&case.name));
        for case in &mut cases {
            summary::select_peers(&mut case.peers, case.baseline);
        }
    }
    if args.before.is_some() {
        cases.retain(|case| case.peers.contains(&Peer::Tidegate));
        for case in &mut cases {
            (case.baseline, case.peers) =
                (Peer::TidegateBaseline, vec![Peer::TidegateBaseline, Peer::Tidegate]);
        }
    }
    for case in cases.iter_mut().filter(|case| case.is_concurrent(args)) {
        // Rates and latencies would only show how the proxies share their CPU.
        case.metrics.truncate(1);
        case.peers.retain(|peer| *peer != Peer::Direct);
    }
    if !args.peers.is_empty() {
        for case in &mut cases {
            case.peers.retain(|peer| args.peers.iter().any(|name| name == peer.name()));
        }
        cases.retain(|case| !case.peers.is_empty());
    }
    if cases.is_empty() { Err("no selected case uses these peers".into()) } else { Ok(cases) }
}
