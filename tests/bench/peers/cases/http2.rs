//! HTTP/2 and gRPC cases. The backends use HTTP/1.1 in the HTTP/2 cases and HTTP/2 in the gRPC
//! cases.

use super::{Case, Metric, Work, metric};
use crate::http2::Multiplexed;
use crate::peers::Peer;
use crate::process::Cpus;
use crate::servers::Kind;
use crate::steady::Steady;

/// A case that compares tidegate with the other proxies, one worker each.
fn case(name: &'static str, title: &'static str, metrics: Vec<Metric>, work: Work) -> Case {
    Case {
        name,
        title,
        peers: vec![Peer::Tidegate, Peer::Nginx, Peer::NginxBare, Peer::Haproxy],
        base: Peer::Nginx,
        metrics,
        work,
        kind: Kind::Http2,
        cpus: (Cpus::Proxy, Cpus::Others),
    }
}

/// The highest load that CPU 1 can serve without becoming the bottleneck.
const CALLS: Steady = Steady { rate: 4000, connections: 16, seconds: 5 };

pub(super) fn all() -> Vec<Case> {
    let cpu = |bar| vec![metric("µs CPU per request", 2, bar), metric("requests/s", 0, "")];
    vec![
        case(
            "http2",
            "HTTP/2 over TLS 1.3, small answers: h2load -c64 -m10",
            cpu("≤ 0.80 × nginx"),
            Work::Streams(Multiplexed { path: "/", requests: 150_000 }),
        ),
        case(
            "http2-16k",
            "the same, answers of 16 KiB",
            cpu("≤ 0.65 × nginx"),
            Work::Streams(Multiplexed { path: "/16k", requests: 75_000 }),
        ),
        Case {
            peers: vec![Peer::Tidegate, Peer::Nginx, Peer::Haproxy],
            ..case(
                "http2-idle",
                "HTTP/2 connections over TLS 1.3 at rest (each was answered once)",
                super::at_rest("≤ 45 KB"),
                Work::Idle,
            )
        },
        Case {
            peers: vec![Peer::Tidegate, Peer::Nginx, Peer::Haproxy],
            ..case(
                "http2-fair",
                "1000 streams of one connection download 256 KiB each",
                vec![
                    metric("Jain's index at half of all bytes", 3, "≥ nginx"),
                    metric("of the mean, had the least served then", 3, "≥ nginx"),
                    metric("s until the first was done", 2, ""),
                    metric("s until all were", 2, ""),
                ],
                Work::Shares(1000),
            )
        },
        Case {
            peers: vec![Peer::Tidegate, Peer::Nginx, Peer::Haproxy],
            ..case(
                "http2-slow",
                "100 streams of 1 MiB that nobody reads, and small requests beside them on the same connection",
                vec![
                    metric("KB user memory per slow stream", 1, "≤ nginx"),
                    metric("ms, 99 of 100 small answers", 3, "≤ nginx"),
                    metric("ms, the same before there were slow ones", 3, ""),
                ],
                Work::Slow(100),
            )
        },
        Case {
            peers: vec![Peer::Nobody, Peer::Tidegate, Peer::Nginx, Peer::Haproxy],
            kind: Kind::Grpc,
            ..case(
                "grpc",
                "4000 unary calls of gRPC a second at random moments, on 16 connections",
                super::at_steady_rate("≤ 1.1 × nginx"),
                Work::Calls(CALLS),
            )
        },
    ]
}
