//! The workload of one round, and its measurements.

use std::time::{Duration, Instant};

use rustls::{HandshakeKind, SupportedProtocolVersion, version};

use super::Case;
use crate::Fault;
use crate::args::Args;
use crate::calls::call;
use crate::clients::{iperf, redis_benchmark};
use crate::crowd::Crowd;
use crate::http2::{self, Multiplexed, h2load};
use crate::machine::{descriptors, kernel_memory};
use crate::peers::Proxy;
use crate::servers::{Folder, Kind};
use crate::steady::{Steady, Times};
use crate::tls::{Certificates, Client};
use crate::web::{Load, wrk};
use crate::{kept, shares, slow};

/// The workload sent through the proxy in one round.
#[derive(Clone, Copy)]
pub(super) enum Work {
    /// redis-benchmark with these arguments and this number of operations.
    Redis(&'static [&'static str], u64),
    /// redis-benchmark with many connections and this number of operations.
    RedisCrowd(u64),
    /// iperf3 for this number of seconds.
    Bulk(u64),
    /// Many idle connections.
    Idle,
    /// This number of connections, each with a TLS handshake of this version and kind.
    Handshakes(&'static SupportedProtocolVersion, HandshakeKind, u64),
    /// A download of this number of bytes over one TLS connection.
    Download(u64),
    /// wrk.
    Web(Load),
    /// h2load.
    Streams(Multiplexed),
    /// gRPC calls on a schedule that does not depend on the responses.
    Calls(Steady),
    /// HTTP/1.1 requests for this path, on the same kind of schedule.
    Kept(&'static str, Steady),
    /// This number of streams on one connection, all downloading the same file.
    Shares(usize),
    /// This number of unread streams, alongside fast requests.
    Slow(usize),
}

/// Runs one round for one peer. Returns a value per metric, or `None` where it does not apply.
pub(super) fn work(
    case: &Case,
    proxy: &Proxy,
    folder: &Folder,
    args: &Args,
) -> Result<Vec<Option<f64>>, Fault> {
    let cpu = || proxy.running.as_ref().map(|running| running.cpu());
    let certificates = Certificates::of(folder);
    let client = |version, resumes| Client::new(&certificates, version, resumes);
    let before = cpu();
    let spent = || Some(cpu()?.saturating_sub(before?).as_secs_f64());
    match case.work {
        Work::Redis(arguments, ops) => {
            let ops = args.work(ops);
            let authority = certificates.authority();
            let mut arguments = arguments.to_vec();
            if case.kind.has_tls() {
                arguments.extend(["--tls", "--cacert", &authority]);
            }
            let rate = redis_benchmark(proxy.address, &arguments, ops, case.cpus.1)?;
            let each = spent().map(|cpu| cpu * 1e6 / ops as f64);
            Ok(if case.name == "pipeline" {
                vec![Some(rate), each]
            } else {
                vec![each, Some(rate)]
            })
        }
        Work::RedisCrowd(ops) => {
            let (ops, clients) = (args.work(ops), args.connections().to_string());
            let rate =
                redis_benchmark(proxy.address, &["-c", &clients, "-t", "get"], ops, case.cpus.1)?;
            Ok(vec![spent().map(|cpu| cpu * 1e6 / ops as f64), Some(rate)])
        }
        Work::Bulk(seconds) => {
            let bulk = iperf(proxy.address, seconds.min(args.work(seconds) + 1), case.cpus.1)?;
            let per_gb = spent().map(|cpu| cpu * 1e3 / (bulk.bytes / 1e9));
            Ok(vec![per_gb, Some(bulk.bits_per_second / 1e9)])
        }
        Work::Idle => {
            let client = case.kind.has_tls().then(|| client(&version::TLS13, false)).transpose()?;
            idle(proxy, case.kind, client.as_ref(), args)
        }
        Work::Handshakes(version, kind, count) => {
            let client = client(version, kind == HandshakeKind::Resumed)?;
            let count = args.work(count);
            let rate = client.handshakes(proxy.address, count, kind)?;
            Ok(vec![spent().map(|cpu| cpu * 1e6 / count as f64), Some(rate)])
        }
        Work::Download(bytes) => {
            let client = client(&version::TLS13, false)?;
            let (moved, rate) = client.download(proxy.address, args.work(bytes))?;
            Ok(vec![spent().map(|cpu| cpu * 1e3 / (moved / 1e9)), Some(rate * 8.0 / 1e9)])
        }
        Work::Web(load) => {
            let load = Load { seconds: args.work(load.seconds), ..load };
            let answers = wrk(proxy.address, case.kind.has_tls(), load, folder, case.cpus.1)?;
            let each = spent().map(|cpu| cpu * 1e6 / answers.count);
            Ok(vec![each, Some(answers.p99), Some(answers.rate), Some(answers.size)])
        }
        Work::Streams(load) => {
            let load = Multiplexed { requests: args.work(load.requests), ..load };
            let rate = h2load(proxy.address, load, case.cpus.1)?;
            Ok(vec![spent().map(|cpu| cpu * 1e6 / load.requests as f64), Some(rate)])
        }
        Work::Calls(load) => {
            let load = Steady { seconds: args.work(load.seconds), ..load };
            let times = call(&http2::Client::new(proxy.address, None), load)?;
            Ok(at_steady_rate(&times, spent()))
        }
        Work::Kept(path, load) => {
            let load = Steady { seconds: args.work(load.seconds), ..load };
            let client = case.kind.has_tls().then(|| client(&version::TLS13, false)).transpose()?;
            let times = kept::ask(proxy.address, client.as_ref(), path, load)?;
            Ok(at_steady_rate(&times, spent()))
        }
        Work::Shares(streams) => {
            let client = client(&version::TLS13, false)?;
            let client = http2::Client::new(proxy.address, Some(&client));
            let shares = shares::download(&client, streams)?;
            Ok(vec![Some(shares.jain), Some(shares.least), Some(shares.first), Some(shares.last)])
        }
        Work::Slow(streams) => {
            let client = client(&version::TLS13, false)?;
            let client = http2::Client::new(proxy.address, Some(&client));
            let costs = slow::beside(&client, streams, proxy.running.as_ref())?;
            Ok(vec![costs.memory, Some(costs.beside), Some(costs.before)])
        }
    }
}

fn at_steady_rate(times: &Times, spent: Option<f64>) -> Vec<Option<f64>> {
    let each = spent.map(|cpu| cpu * 1e6 / times.count as f64);
    vec![Some(times.p99), Some(times.median), each, Some(times.rate)]
}

fn idle(
    proxy: &Proxy,
    kind: Kind,
    client: Option<&Client>,
    args: &Args,
) -> Result<Vec<Option<f64>>, Fault> {
    const REST: Duration = Duration::from_secs(1);
    const SETTLE: Duration = Duration::from_secs(5);
    // Warm up, so that one-time allocations are not counted per connection.
    drop(Crowd::open(proxy.address, kind, client, 50)?);
    std::thread::sleep(REST);
    let count = args.connections().min((descriptors().saturating_sub(200)) / 2);
    let private = || proxy.running.as_ref().map(|running| running.private_memory() as f64);
    let opened = || proxy.running.as_ref().map(|running| running.descriptors() as f64);
    let (user, files, kernel) = (private(), opened(), kernel_memory() as f64);
    let crowd = Crowd::open(proxy.address, kind, client, count)?;
    std::thread::sleep(REST);
    let per = |after: f64, before: f64| (after - before) / crowd.len() as f64;
    let user = private().zip(user).map(|(after, before)| per(after, before) / 1000.0);
    let files = opened().zip(files).map(|(after, before)| per(after, before));
    let kernel = per(kernel_memory() as f64, kernel) / 1000.0;
    // Wait until the proxy has finished setting up new connections. tidegate enables TCP keepalive
    // on them after 5 seconds.
    std::thread::sleep(SETTLE);
    let at_rest = proxy.running.as_ref().map(|running| {
        let (start, cpu) = (Instant::now(), running.cpu());
        std::thread::sleep(2 * REST);
        running.cpu().saturating_sub(cpu).as_secs_f64() * 1000.0 / start.elapsed().as_secs_f64()
    });
    Ok(vec![user, Some(kernel), files, at_rest, Some(crowd.len() as f64)])
}
