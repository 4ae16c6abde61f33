//! HTTP cases. nginx and HAProxy use typical HTTP settings, with keep-alive to the backend.

use super::{Case, Metric, Work, metric};
use crate::peers::Peer;
use crate::process::Cpus;
use crate::servers::Kind;
use crate::steady::Steady;
use crate::web::Load;

/// Small responses on 64 keep-alive connections.
const KEPT: Load =
    Load { path: "/", connections: 64, closes: false, routes: None, gzip: false, seconds: 5 };

/// A case that compares tidegate with the other proxies, one worker each.
fn case(name: &'static str, title: &'static str, bar: &'static str, load: Load) -> Case {
    Case {
        name,
        title,
        peers: vec![Peer::Tidegate, Peer::Nginx, Peer::NginxBare, Peer::Haproxy],
        base: Peer::Nginx,
        metrics: metrics(bar, "≤ 1.0 × nginx"),
        work: Work::Web(load),
        kind: Kind::Web,
        cpus: (Cpus::Proxy, Cpus::Others),
    }
}

/// A case with the same load for every proxy: the highest that CPU 1 can serve without becoming the
/// bottleneck.
fn steady(name: &'static str, title: &'static str, path: &'static str, rate: u64) -> Case {
    Case {
        metrics: super::at_steady_rate("≤ 1.0 × nginx"),
        work: Work::Kept(path, Steady { rate, connections: KEPT.connections, seconds: 5 }),
        ..case(name, title, "", KEPT)
    }
}

fn metrics(cpu: &'static str, p99: &'static str) -> Vec<Metric> {
    vec![
        metric("µs CPU per request", 2, cpu),
        metric("ms, 99 of 100 answers", 2, p99),
        metric("requests/s", 0, ""),
    ]
}

pub(super) fn all() -> Vec<Case> {
    vec![
        case("http", "HTTP, small answers: wrk -t1 -c64", "≤ 0.85 × nginx", KEPT),
        Case {
            kind: Kind::WebEnded,
            ..case("http-tls", "the same over TLS 1.3", "≤ 0.85 × nginx", KEPT)
        },
        case(
            "http-16k",
            "HTTP, answers of 16 KiB: wrk -t1 -c64",
            "≤ 0.85 × nginx",
            Load { path: "/16k", ..KEPT },
        ),
        case(
            "http-1m",
            "HTTP, answers of 1 MiB: wrk -t1 -c64",
            "≤ 0.60 × nginx",
            Load { path: "/1m", ..KEPT },
        ),
        case(
            "http-connect",
            "HTTP, a connection for each request: wrk -t1 -c64 -H 'Connection: close'",
            "≤ 1.0 × nginx",
            Load { closes: true, ..KEPT },
        ),
        steady(
            "http-steady",
            "HTTP, small answers, 8000 requests a second at random moments",
            "/",
            8000,
        ),
        Case {
            kind: Kind::WebEnded,
            ..steady("http-tls-steady", "the same over TLS 1.3", "/", 8000)
        },
        steady(
            "http-16k-steady",
            "HTTP, answers of 16 KiB, 5000 requests a second at random moments",
            "/16k",
            5000,
        ),
        Case {
            peers: vec![Peer::Tidegate, Peer::Nginx],
            metrics: metrics("≤ 1.0 × nginx", "")
                .into_iter()
                .chain([metric("KB of an answer", 1, "≤ 1.05 × nginx")])
                .collect(),
            kind: Kind::WebCoded,
            ..case(
                "http-gzip",
                "HTTP, 64 KiB of JSON by gzip at level 2: wrk -t1 -c64 -H 'Accept-Encoding: gzip'",
                "",
                Load { path: "/records", gzip: true, ..KEPT },
            )
        },
        Case {
            metrics: super::at_rest("≤ 2 KB"),
            work: Work::Idle,
            ..case("http-idle", "HTTP connections at rest (each was answered once)", "", KEPT)
        },
        Case {
            peers: vec![Peer::Tidegate, Peer::TidegateTwo],
            base: Peer::Tidegate,
            metrics: metrics("≤ 1.05 × one worker", ""),
            cpus: (Cpus::Both, Cpus::Both),
            ..case(
                "http-workers",
                "HTTP, two workers against one, nothing pinned: wrk -t1 -c400",
                "",
                Load { connections: 400, ..KEPT },
            )
        },
        Case {
            peers: vec![Peer::TidegateRoutes, Peer::TidegateManyRoutes],
            base: Peer::TidegateRoutes,
            metrics: metrics("≤ 1.10 × 20 routes", ""),
            ..case("http-routes", "HTTP, 2000 routes against 20, asked in turn", "", KEPT)
        },
    ]
}
