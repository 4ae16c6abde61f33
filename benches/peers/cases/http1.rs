//! HTTP cases. nginx and HAProxy use typical HTTP settings, with keep-alive to the backend.

use super::{Case, Metric, Workload, metric};
use crate::http1::WrkLoad;
use crate::process::CpuSet;
use crate::proxies::{LogFormat, Peer};
use crate::servers::ServerKind;
use crate::steady::SteadyLoad;

/// Small responses on 64 keep-alive connections.
pub(super) const KEEPALIVE_LOAD: WrkLoad = WrkLoad {
    path: "/",
    connections: 64,
    close_connections: false,
    routes: None,
    gzip: false,
    seconds: 1,
};

/// A round starts with one TLS handshake per connection, and must be long enough to amortize them.
const TLS_LOAD: WrkLoad = WrkLoad { seconds: 3, ..KEEPALIVE_LOAD };

/// For expensive responses. The requests in flight at the end of a round use CPU time but are not
/// counted, so the round must be long enough to make them a small share.
const LARGE_RESPONSE_LOAD: WrkLoad = WrkLoad { seconds: 2, ..KEEPALIVE_LOAD };

/// A case that compares tidegate with the other proxies, one worker each.
fn http_case(name: &'static str, title: &'static str, target: &'static str, load: WrkLoad) -> Case {
    Case {
        name,
        title,
        peers: vec![Peer::Tidegate, Peer::Nginx, Peer::NginxNoForwardingHeaders, Peer::Haproxy],
        baseline: Peer::Nginx,
        metrics: metrics(target, "≤ 1.0 × nginx"),
        workload: Workload::Wrk(load),
        kind: ServerKind::Http,
        cpus: (CpuSet::Proxy, CpuSet::Others),
    }
}

/// A case with the features of a typical deployment; see [`crate::production`].
fn production_case(name: &'static str, title: &'static str, format: LogFormat) -> Case {
    Case {
        peers: vec![Peer::Tidegate, Peer::Nginx, Peer::Haproxy],
        kind: ServerKind::HttpProduction(format),
        ..http_case(name, title, "≤ 0.80 × nginx", KEEPALIVE_LOAD)
    }
}

/// A case with the same load for every proxy: the highest that CPU 1 can serve without becoming the
/// bottleneck.
fn steady_case(name: &'static str, title: &'static str, path: &'static str, rate: u64) -> Case {
    Case {
        peers: vec![Peer::Tidegate, Peer::Nginx, Peer::Haproxy],
        metrics: super::steady_rate_metrics("≤ 1.0 × nginx"),
        workload: Workload::SteadyHttp1(
            path,
            SteadyLoad { rate, connections: KEEPALIVE_LOAD.connections, seconds: 1 },
        ),
        ..http_case(name, title, "", KEEPALIVE_LOAD)
    }
}

fn metrics(cpu_target: &'static str, p99_target: &'static str) -> Vec<Metric> {
    vec![
        metric("µs CPU per request", 2, cpu_target),
        metric("ms p99 latency", 2, p99_target),
        metric("requests/s", 0, ""),
    ]
}

pub(super) fn cases() -> Vec<Case> {
    vec![
        http_case("http", "HTTP, small responses: wrk -t1 -c64", "≤ 0.85 × nginx", KEEPALIVE_LOAD),
        production_case(
            "production",
            "HTTP with a JSON access log, a rate limit, retries, a request ID and a response header: wrk -t1 -c64",
            LogFormat::Json,
        ),
        production_case(
            "production-combined",
            "the production case with the combined log format: wrk -t1 -c64",
            LogFormat::Combined,
        ),
        Case {
            kind: ServerKind::Https,
            ..http_case(
                "http-tls",
                "HTTP over TLS 1.3, small responses: wrk -t1 -c64",
                "≤ 0.85 × nginx",
                TLS_LOAD,
            )
        },
        http_case(
            "http-16k",
            "HTTP, 16 KiB responses: wrk -t1 -c64",
            "≤ 0.85 × nginx",
            WrkLoad { path: "/16k", ..KEEPALIVE_LOAD },
        ),
        Case {
            // With `splice-auto`, HAProxy 2.6 copies these responses.
            peers: vec![Peer::Tidegate, Peer::Nginx, Peer::Haproxy, Peer::HaproxySplice],
            ..http_case(
                "http-1m",
                "HTTP, 1 MiB responses: wrk -t1 -c64",
                "≤ 0.60 × nginx",
                WrkLoad { path: "/1m", ..LARGE_RESPONSE_LOAD },
            )
        },
        Case {
            kind: ServerKind::Https,
            ..http_case(
                "http-tls-1m",
                "HTTP over TLS 1.3, 1 MiB responses: wrk -t1 -c16",
                "≤ 0.95 × haproxy",
                // With 64 connections, handshakes and unfinished responses would skew a round.
                WrkLoad { path: "/1m", connections: 16, ..LARGE_RESPONSE_LOAD },
            )
        },
        http_case(
            "http-connect",
            "HTTP, new connection per request: wrk -t1 -c64 -H 'Connection: close'",
            "≤ 0.90 × nginx",
            WrkLoad { close_connections: true, ..KEEPALIVE_LOAD },
        ),
        steady_case(
            "http-steady",
            "HTTP, small responses, at random times (by default, 8000 requests/s)",
            "/",
            8000,
        ),
        Case {
            kind: ServerKind::Https,
            ..steady_case(
                "http-tls-steady",
                "HTTP over TLS 1.3, small responses, at random times (by default, 8000 requests/s)",
                "/",
                8000,
            )
        },
        Case {
            kind: ServerKind::HttpOverTcp,
            ..steady_case(
                "tcp-steady",
                "HTTP through a TCP proxy, small responses, at random times (by default, 8000 requests/s)",
                "/",
                8000,
            )
        },
        steady_case(
            "http-16k-steady",
            "HTTP, 16 KiB responses, at random times (by default, 5000 requests/s)",
            "/16k",
            5000,
        ),
        Case {
            peers: vec![Peer::Tidegate, Peer::Nginx],
            metrics: metrics("≤ 1.0 × nginx", "")
                .into_iter()
                .chain([metric("KB per response", 1, "≤ 1.05 × nginx")])
                .collect(),
            kind: ServerKind::HttpGzip,
            ..http_case(
                "http-gzip",
                "HTTP, 64 KiB of JSON, gzip level 2: wrk -t1 -c64 -H 'Accept-Encoding: gzip'",
                "",
                WrkLoad { path: "/records", gzip: true, ..LARGE_RESPONSE_LOAD },
            )
        },
        Case {
            metrics: super::idle_metrics("≤ 2 KB"),
            workload: Workload::Idle,
            ..http_case(
                "http-idle",
                "idle HTTP connections (after one request each)",
                "",
                KEEPALIVE_LOAD,
            )
        },
        Case {
            peers: vec![Peer::Tidegate, Peer::TidegateTwoWorkers],
            baseline: Peer::Tidegate,
            metrics: metrics("≤ 1.05 × one worker", ""),
            cpus: (CpuSet::Both, CpuSet::Both),
            ..http_case(
                "http-workers",
                "HTTP, two workers vs. one, no CPU pinning: wrk -t1 -c400",
                "",
                WrkLoad { connections: 400, ..KEEPALIVE_LOAD },
            )
        },
        Case {
            peers: vec![Peer::TidegateRoutes, Peer::TidegateManyRoutes],
            baseline: Peer::TidegateRoutes,
            metrics: metrics("≤ 1.10 × 20 routes", ""),
            ..http_case(
                "http-routes",
                "HTTP, 2000 routes vs. 20, requested in turn",
                "",
                KEEPALIVE_LOAD,
            )
        },
    ]
}
