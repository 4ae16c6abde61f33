//! The cases: the peers that are compared, the work, and what is measured.

use crate::Fault;
use crate::args::Args;
use crate::peers::{Peer, Proxy};
use crate::process::Cpus;
use crate::report::{Column, Measured};
use crate::servers::{Folder, Kind, Server};
use crate::tls::Certificates;

mod http2;
mod sealed;
mod web;
mod work;

use work::{Work, work};

/// One metric of a case. Metrics are listed in the same order as a sample's values.
pub(crate) struct Metric {
    /// The name, including the unit.
    pub name: &'static str,
    /// The number of decimal places.
    pub digits: usize,
    /// The project's target, as text.
    pub bar: &'static str,
}

/// One case.
pub(crate) struct Case {
    /// For `--case`.
    pub name: &'static str,
    /// What the client does.
    pub title: &'static str,
    /// The peers, in run order.
    pub peers: Vec<Peer>,
    /// The baseline for ratios.
    pub base: Peer,
    /// The reported metrics.
    pub metrics: Vec<Metric>,
    work: Work,
    kind: Kind,
    /// The CPUs for the proxy, and the CPUs for everything else.
    cpus: (Cpus, Cpus),
}

impl Case {
    /// The required programs and their packages.
    pub(crate) fn needs(&self) -> Vec<(&'static str, &'static str)> {
        let mut needs = match self.work {
            Work::Redis(..) | Work::RedisCrowd(_) => {
                vec![("redis-benchmark", "redis-tools"), ("redis-server", "redis-server")]
            }
            Work::Idle if self.kind.is_web() => vec![("nginx", "nginx-light")],
            Work::Idle | Work::Handshakes(..) | Work::Download(_) => {
                vec![("redis-server", "redis-server")]
            }
            Work::Bulk(_) => vec![("iperf3", "iperf3")],
            Work::Web(_) => vec![("wrk", "wrk"), ("nginx", "nginx-light")],
            Work::Streams(_) => vec![("h2load", "nghttp2-client"), ("nginx", "nginx-light")],
            Work::Calls(_) | Work::Kept(..) | Work::Shares(_) | Work::Slow(_) => {
                vec![("nginx", "nginx-light")]
            }
        };
        needs.extend(self.peers.iter().filter_map(|peer| peer.needs()));
        needs
    }

    /// Whether the case uses nginx as a TCP proxy, which requires the stream module.
    pub(crate) fn needs_nginx_stream(&self) -> bool {
        !self.kind.is_web() && self.peers.contains(&Peer::Nginx)
    }
}

const fn metric(name: &'static str, digits: usize, bar: &'static str) -> Metric {
    Metric { name, digits, bar }
}

/// The metrics for requests at a steady rate.
fn at_steady_rate(bar: &'static str) -> Vec<Metric> {
    vec![
        metric("ms, 99 of 100 answers", 3, bar),
        metric("ms, half of them", 3, ""),
        metric("µs CPU per request", 2, ""),
        metric("requests/s", 0, ""),
    ]
}

/// The metrics for idle connections.
fn at_rest(bar: &'static str) -> Vec<Metric> {
    vec![
        metric("KB user memory per connection", 2, bar),
        metric("KB kernel memory per connection, of the whole machine", 1, ""),
        metric("proxy's descriptors per connection", 2, ""),
        metric("ms CPU per second at rest", 1, ""),
        metric("connections", 0, ""),
    ]
}

fn all() -> Vec<Case> {
    let (proxy, others, both) = (Cpus::Proxy, Cpus::Others, Cpus::Both);
    let rivals = || vec![Peer::Nobody, Peer::Tidegate, Peer::Haproxy, Peer::Nginx];
    vec![
        Case {
            name: "request",
            title: "request/response: redis-benchmark -c 50 -t get",
            peers: rivals(),
            base: Peer::Haproxy,
            metrics: vec![metric("µs CPU per op", 2, "≤ 0.85 × haproxy"), metric("op/s", 0, "")],
            work: Work::Redis(&["-c", "50", "-t", "get"], 150_000),
            kind: Kind::Redis,
            cpus: (proxy, others),
        },
        Case {
            name: "pipeline",
            title: "pipelined 100 deep: redis-benchmark -c 50 -P 100 -t get",
            peers: rivals(),
            base: Peer::Haproxy,
            metrics: vec![
                metric("op/s", 0, "≥ 1.0 × haproxy, ≥ 500,000 where none has 1,000,000"),
                metric("µs CPU per op", 3, ""),
            ],
            work: Work::Redis(&["-c", "50", "-P", "100", "-t", "get"], 4_000_000),
            kind: Kind::Redis,
            cpus: (proxy, others),
        },
        Case {
            name: "bulk",
            title: "bulk: iperf3, one stream",
            peers: vec![
                Peer::Nobody,
                Peer::Tidegate,
                Peer::Haproxy,
                Peer::HaproxySplice,
                Peer::HaproxyPlain,
                Peer::Nginx,
            ],
            base: Peer::HaproxySplice,
            metrics: vec![
                metric("ms CPU per GB", 0, "≤ 0.75 × haproxy-splice"),
                metric("Gbit/s", 2, ""),
            ],
            work: Work::Bulk(3),
            kind: Kind::Iperf,
            cpus: (proxy, others),
        },
        Case {
            name: "message",
            title: "16 KiB messages: redis-benchmark -c 50 -d 16384 -t set",
            peers: rivals(),
            base: Peer::Haproxy,
            metrics: vec![metric("µs CPU per op", 2, ""), metric("op/s", 0, "")],
            work: Work::Redis(&["-c", "50", "-d", "16384", "-t", "set"], 60_000),
            kind: Kind::Redis,
            cpus: (proxy, others),
        },
        Case {
            name: "connect",
            title: "new connection per request: redis-benchmark -c 50 -k 0 -t get",
            peers: rivals(),
            base: Peer::Haproxy,
            metrics: vec![metric("µs CPU per op", 2, "≤ 1.0 × haproxy"), metric("op/s", 0, "")],
            work: Work::Redis(&["-c", "50", "-k", "0", "-t", "get"], 12_000),
            kind: Kind::Redis,
            cpus: (proxy, others),
        },
        Case {
            name: "idle",
            title: "connections at rest (each was answered once)",
            peers: rivals(),
            base: Peer::Haproxy,
            metrics: at_rest("≤ 3 KB, ≤ 0.8 × haproxy"),
            work: Work::Idle,
            kind: Kind::Redis,
            cpus: (proxy, others),
        },
        Case {
            name: "crowd",
            title: "request/response over many connections, all at once busy: redis-benchmark -c N -t get",
            peers: rivals(),
            base: Peer::Haproxy,
            metrics: vec![metric("µs CPU per op", 2, ""), metric("op/s", 0, "")],
            work: Work::RedisCrowd(150_000),
            kind: Kind::Redis,
            cpus: (proxy, others),
        },
        Case {
            name: "features",
            title: "limits, checks, gossip, metrics read every second, against none of them: redis-benchmark -c 50 -t get",
            peers: vec![Peer::Tidegate, Peer::TidegateFull, Peer::TidegatePaced],
            base: Peer::Tidegate,
            metrics: vec![
                metric("µs CPU per op", 2, "tidegate-full ≤ 1.05 × tidegate"),
                metric("op/s", 0, ""),
            ],
            work: Work::Redis(&["-c", "50", "-t", "get"], 150_000),
            kind: Kind::Redis,
            cpus: (proxy, others),
        },
        Case {
            name: "features-connect",
            title: "the same, new connection per request: redis-benchmark -c 50 -k 0 -t get",
            peers: vec![Peer::Tidegate, Peer::TidegateFull, Peer::TidegatePaced],
            base: Peer::Tidegate,
            metrics: vec![
                metric("µs CPU per op", 2, "tidegate-full ≤ 1.05 × tidegate"),
                metric("op/s", 0, ""),
            ],
            work: Work::Redis(&["-c", "50", "-k", "0", "-t", "get"], 12_000),
            kind: Kind::Redis,
            cpus: (proxy, others),
        },
        Case {
            name: "workers",
            title: "two workers against one, nothing pinned: redis-benchmark -c 400 -t get",
            peers: vec![Peer::Tidegate, Peer::TidegateTwo],
            base: Peer::Tidegate,
            metrics: vec![metric("µs CPU per op", 2, "≤ 1.05 × one worker"), metric("op/s", 0, "")],
            work: Work::Redis(&["-c", "400", "-t", "get"], 150_000),
            kind: Kind::Redis,
            cpus: (both, both),
        },
    ]
}

/// The cases and peers selected on the command line.
pub(crate) fn chosen(args: &Args) -> Result<Vec<Case>, Fault> {
    let mut cases = all();
    cases.extend(sealed::all());
    cases.extend(web::all());
    cases.extend(http2::all());
    let names: Vec<&str> = cases.iter().map(|case| case.name).collect();
    if let Some(unknown) = args.cases.iter().find(|name| !names.contains(&name.as_str())) {
        return Err(format!("no case {unknown}; there are: {}", names.join(", ")).into());
    }
    if !args.cases.is_empty() {
        cases.retain(|case| args.cases.iter().any(|name| name == case.name));
    }
    if args.before.is_some() {
        cases.retain(|case| case.peers.contains(&Peer::Tidegate));
        for case in &mut cases {
            (case.base, case.peers) =
                (Peer::TidegateBefore, vec![Peer::TidegateBefore, Peer::Tidegate]);
        }
    }
    if !args.peers.is_empty() {
        for case in &mut cases {
            case.peers.retain(|peer| args.peers.iter().any(|name| name == peer.name()));
        }
        cases.retain(|case| !case.peers.is_empty());
    }
    if cases.is_empty() { Err("no case has these peers".into()) } else { Ok(cases) }
}

/// Runs a case: all peers in turn, round after round.
pub(crate) fn measure(case: &Case, args: &Args) -> Result<Measured, Fault> {
    eprintln!("{}: {}", case.name, case.title);
    let folder = Folder::new()?;
    if case.kind.has_tls() {
        Certificates::make(&folder, args)?;
    }
    let server = Server::start(case.kind, case.cpus.1, &folder)?;
    let start = |nth: usize| {
        let (peer, server) = (case.peers[nth], server.address(nth));
        Proxy::start(peer, server, case.kind, case.cpus.0, &folder, args)
    };

    // Measure memory in a new process each round, because allocators retain freed memory.
    let fresh = matches!(case.work, Work::Idle | Work::Slow(_));
    let mut standing = Vec::new();
    if !fresh {
        for nth in 0..case.peers.len() {
            standing.push(start(nth)?);
        }
    }
    let mut columns: Vec<Column> = case.peers.iter().map(|peer| Column::new(peer.name())).collect();
    for round in 0..=args.rounds() {
        for (at, column) in columns.iter_mut().enumerate() {
            let values = if fresh {
                work(case, &start(at)?, &folder, args)
            } else {
                work(case, &standing[at], &folder, args)
            }
            .map_err(|error| format!("{}, {}: {error}", case.name, case.peers[at].name()))?;
            let warm_up = round == 0;
            eprintln!(
                "  round {round}{} {:<14} {}",
                if warm_up { "*" } else { " " },
                column.peer,
                shown(case, &values)
            );
            if !warm_up {
                column.rounds.push(values);
            }
        }
    }
    Ok(Measured {
        name: case.name,
        title: case.title,
        base: case.base.name(),
        bars: case.metrics.iter().map(|metric| (metric.name, metric.digits, metric.bar)).collect(),
        columns,
    })
}

fn shown(case: &Case, values: &[Option<f64>]) -> String {
    let shown: Vec<String> = case
        .metrics
        .iter()
        .zip(values)
        .filter_map(|(metric, value)| {
            Some(format!("{:.*} {}", metric.digits, (*value)?, metric.name))
        })
        .collect();
    shown.join(" · ")
}
