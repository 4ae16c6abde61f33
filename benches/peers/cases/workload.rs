//! The workload of one round, and its measurements.

use std::time::{Duration, Instant};

use rustls::{HandshakeKind, SupportedProtocolVersion, version};

use super::Case;
use crate::args::Args;
use crate::cache::{self, BodySizes};
use crate::clients::{iperf, redis_benchmark};
use crate::grpc_client::{run_calls, saturate};
use crate::host::{kernel_memory, soft_descriptor_limit};
use crate::http1::{WrkLoad, wrk};
use crate::http2::{self, H2loadWorkload, h2load};
use crate::idle::IdleConnections;
use crate::production::WorkDone;
use crate::proxies::{Peer, Proxy};
use crate::servers::{ServerKind, WorkDir};
use crate::steady::{Latencies, SteadyLoad};
use crate::tls::{Certificates, Client};
use crate::{BoxError, fairness, keepalive, slow_streams};

/// The workload sent through the proxy in one round.
#[derive(Clone, Copy)]
pub(super) enum Workload {
    /// redis-benchmark with these arguments and this number of operations.
    Redis(&'static [&'static str], u64),
    /// redis-benchmark with many connections and this number of operations.
    RedisManyClients(u64),
    /// One iperf3 stream.
    Bulk,
    /// Many idle connections.
    Idle,
    /// This number of connections, each with a TLS handshake of this version and kind.
    Handshakes(&'static SupportedProtocolVersion, HandshakeKind, u64),
    /// A download of this number of bytes over one TLS connection.
    Download(u64),
    /// HTTP/1.1 requests from wrk.
    Wrk(WrkLoad),
    /// HTTP/2 requests from h2load.
    H2load(H2loadWorkload),
    /// gRPC calls on a schedule that does not depend on the responses.
    GrpcCalls(SteadyLoad),
    /// This number of gRPC calls, as fast as the proxy completes them.
    GrpcSaturation(u64),
    /// HTTP/1.1 requests for this path, on the same kind of schedule.
    SteadyHttp1(&'static str, SteadyLoad),
    /// This number of streams on one connection, all downloading the same file.
    StreamFairness(usize),
    /// This number of unread streams, alongside fast requests.
    SlowStreams(usize),
    /// Requests from wrk for one stored response.
    CacheHits(WrkLoad),
    /// Requests for distinct URLs that overfill the cache.
    CacheMemory(BodySizes),
    /// This number of concurrent requests for one URL that no node has stored.
    CacheCoalescing(usize),
}

/// Runs one round for one peer. Returns a value per metric, or `None` where it does not apply.
pub(super) fn run_round(
    case: &Case,
    peer: Peer,
    proxy: &Proxy,
    dir: &WorkDir,
    args: &Args,
) -> Result<Vec<Option<f64>>, BoxError> {
    let cpu_time = || proxy.process.as_ref().map(|process| process.cpu_time());
    let certificates = Certificates::in_dir(dir);
    let client = |version, resumption| Client::new(&certificates, version, resumption);
    let work_before = WorkDone::read(proxy)?;
    let cpu_before = cpu_time();
    let cpu_seconds_used = || Some(cpu_time()?.saturating_sub(cpu_before?).as_secs_f64());
    match case.workload {
        Workload::Redis(arguments, ops) => {
            let ops = args.scale_work(ops);
            let ca_file = certificates.ca_file();
            let mut arguments = arguments.to_vec();
            if case.kind.has_tls() {
                arguments.extend(["--tls", "--cacert", &ca_file]);
            }
            let rate = redis_benchmark(proxy.address, &arguments, ops, case.cpus.1)?;
            let cpu_us_per_op = cpu_seconds_used().map(|cpu| cpu * 1e6 / ops as f64);
            Ok(if case.name == "pipeline" {
                vec![Some(rate), cpu_us_per_op]
            } else {
                vec![cpu_us_per_op, Some(rate)]
            })
        }
        Workload::RedisManyClients(ops) => {
            let (ops, clients) = (args.scale_work(ops), args.connections().to_string());
            let rate =
                redis_benchmark(proxy.address, &["-c", &clients, "-t", "get"], ops, case.cpus.1)?;
            Ok(vec![cpu_seconds_used().map(|cpu| cpu * 1e6 / ops as f64), Some(rate)])
        }
        Workload::Bulk => {
            let bulk = iperf(proxy.address, args.seconds(1), case.cpus.1)?;
            let per_gb = cpu_seconds_used().map(|cpu| cpu * 1e3 / (bulk.bytes / 1e9));
            Ok(vec![per_gb, Some(bulk.bits_per_second / 1e9)])
        }
        Workload::Idle => {
            let client = case.kind.has_tls().then(|| client(&version::TLS13, false)).transpose()?;
            measure_idle(proxy, case.kind, client.as_ref(), args)
        }
        Workload::Handshakes(version, kind, count) => {
            let client = client(version, kind == HandshakeKind::Resumed)?;
            let count = args.scale_work(count);
            let rate = client.run_handshakes(proxy.address, count, kind)?;
            Ok(vec![cpu_seconds_used().map(|cpu| cpu * 1e6 / count as f64), Some(rate)])
        }
        Workload::Download(bytes) => {
            let client = client(&version::TLS13, false)?;
            let (transferred, rate) = client.download(proxy.address, args.scale_work(bytes))?;
            Ok(vec![
                cpu_seconds_used().map(|cpu| cpu * 1e3 / (transferred / 1e9)),
                Some(rate * 8.0 / 1e9),
            ])
        }
        Workload::Wrk(load) => {
            let seconds = args.seconds(load.seconds);
            let load = WrkLoad { seconds, routes: peer.route_count(), ..load };
            let result = wrk(proxy.address, case.kind.has_tls(), load, dir, case.cpus.1)?;
            let cpu_us_per_op = cpu_seconds_used().map(|cpu| cpu * 1e6 / result.count);
            if let Some(work_before) = work_before {
                work_before.verify_increase(proxy, result.count as u64)?;
            }
            Ok(vec![cpu_us_per_op, Some(result.p99), Some(result.rate), Some(result.size)])
        }
        Workload::H2load(load) => {
            let load = H2loadWorkload { requests: args.scale_work(load.requests), ..load };
            let rate = h2load(proxy.address, load, case.cpus.1)?;
            Ok(vec![cpu_seconds_used().map(|cpu| cpu * 1e6 / load.requests as f64), Some(rate)])
        }
        Workload::GrpcCalls(load) => {
            let load = SteadyLoad { seconds: args.seconds(load.seconds), ..load };
            let latencies = run_calls(&http2::Client::new(proxy.address, None), load)?;
            Ok(steady_rate_values(&latencies, cpu_seconds_used()))
        }
        Workload::GrpcSaturation(calls) => {
            let calls = args.scale_work(calls);
            let rate = saturate(&http2::Client::new(proxy.address, None), calls)?;
            Ok(vec![cpu_seconds_used().map(|cpu| cpu * 1e6 / calls as f64), Some(rate)])
        }
        Workload::SteadyHttp1(path, load) => {
            let rate = args.rate.unwrap_or(load.rate);
            let load = SteadyLoad { rate, seconds: args.seconds(load.seconds), ..load };
            let client = case.kind.has_tls().then(|| client(&version::TLS13, false)).transpose()?;
            let latencies = keepalive::run_requests(proxy.address, client.as_ref(), path, load)?;
            Ok(steady_rate_values(&latencies, cpu_seconds_used()))
        }
        Workload::StreamFairness(streams) => {
            let client = client(&version::TLS13, false)?;
            let client = http2::Client::new(proxy.address, Some(&client));
            let fairness = fairness::measure(&client, streams)?;
            Ok(vec![
                Some(fairness.jain_index),
                Some(fairness.min_share),
                Some(fairness.first_finished_s),
                Some(fairness.last_finished_s),
            ])
        }
        Workload::SlowStreams(streams) => {
            let client = client(&version::TLS13, false)?;
            let client = http2::Client::new(proxy.address, Some(&client));
            let costs = slow_streams::measure(&client, streams, proxy.process.as_ref())?;
            Ok(vec![costs.memory, Some(costs.loaded_p99), Some(costs.baseline_p99)])
        }
        Workload::CacheHits(load) => {
            let load = WrkLoad { seconds: args.cache_hit_seconds(), ..load };
            cache::measure_hits(proxy, load, dir, case.cpus.1)
        }
        Workload::CacheMemory(sizes) => cache::measure_memory(proxy, sizes),
        Workload::CacheCoalescing(clients) => cache::measure_coalescing(proxy, clients),
    }
}

/// A round's values, in the order of `steady_rate_metrics`.
fn steady_rate_values(latencies: &Latencies, cpu_seconds_used: Option<f64>) -> Vec<Option<f64>> {
    let cpu_us_per_op = cpu_seconds_used.map(|cpu| cpu * 1e6 / latencies.count as f64);
    let Latencies { median, p99, p999, rate, .. } = *latencies;
    vec![Some(p99), Some(median), Some(p999), cpu_us_per_op, Some(rate)]
}

/// Measures the memory and descriptors per idle connection, and the proxy's idle CPU usage.
fn measure_idle(
    proxy: &Proxy,
    kind: ServerKind,
    client: Option<&Client>,
    args: &Args,
) -> Result<Vec<Option<f64>>, BoxError> {
    const IDLE_DELAY: Duration = Duration::from_secs(1);
    const SETUP_DELAY: Duration = Duration::from_secs(5);
    // Warm up, so that one-time allocations are not counted per connection.
    drop(IdleConnections::open(proxy.address, kind, client, 50)?);
    std::thread::sleep(IDLE_DELAY);
    let count = args.connections().min((soft_descriptor_limit().saturating_sub(200)) / 2);
    let private_memory = || proxy.process.as_ref().map(|process| process.private_memory() as f64);
    let open_descriptors = || proxy.process.as_ref().map(|process| process.descriptors() as f64);
    let (user_memory, descriptors, kernel_usage) =
        (private_memory(), open_descriptors(), kernel_memory() as f64);
    let connections = IdleConnections::open(proxy.address, kind, client, count)?;
    std::thread::sleep(IDLE_DELAY);
    let per_connection = |after: f64, before: f64| (after - before) / connections.len() as f64;
    let user_memory = private_memory()
        .zip(user_memory)
        .map(|(after, before)| per_connection(after, before) / 1000.0);
    let descriptors =
        open_descriptors().zip(descriptors).map(|(after, before)| per_connection(after, before));
    let kernel_usage = per_connection(kernel_memory() as f64, kernel_usage) / 1000.0;
    // The summary omits the idle CPU usage, which takes most of a round to measure.
    let measured_process = if args.summary { None } else { proxy.process.as_ref() };
    let idle_cpu = measured_process.map(|process| {
        // Wait until the proxy has finished setting up new connections. tidegate enables TCP
        // keepalive on them after 5 seconds.
        std::thread::sleep(SETUP_DELAY);
        let (start, cpu) = (Instant::now(), process.cpu_time());
        std::thread::sleep(2 * IDLE_DELAY);
        process.cpu_time().saturating_sub(cpu).as_secs_f64() * 1000.0
            / start.elapsed().as_secs_f64()
    });
    Ok(vec![user_memory, Some(kernel_usage), descriptors, idle_cpu, Some(connections.len() as f64)])
}
