//! Compares tidegate with HAProxy and nginx on this host, with one worker each. The cache cases also
//! compare it with Varnish.
//!
//! ```text
//! cargo bench --bench peers [-- --case NAME]… [-- --peers a,b] [-- --rounds N] [-- --quick] [-- --format json]
//! cargo bench --bench peers -- --summary [--haproxy PATH] [--nginx PATH --nginx-stream-module PATH]
//! ```
//!
//! Method:
//!
//! - The proxy is pinned to CPU 0; the client, the server and this harness to CPU 1.
//! - Cases that compare CPU time load all proxies concurrently, so that changes in the host's speed
//!   affect them alike. The other cases, and all cases with `--in-turn`, load one proxy at a time.
//! - The first round is a discarded warm-up. The report shows the median of the **per-round**
//!   ratios, not the ratio of the medians.
//! - The most stable metric on a small host is the proxy's CPU time per operation (`utime + stime`
//!   of all threads and children). The client and server usually limit the rate.
//! - The clients and servers are standard tools: redis-benchmark against redis-server, iperf3, and
//!   wrk and h2load against nginx. A built-in client makes TLS handshakes and downloads, so that
//!   every proxy gets the same key exchange and close sequence. It also sends the steady-rate
//!   requests and the gRPC calls, which those tools do not support. The cache cases have a
//!   built-in origin that counts requests.
//! - Every proxy does the same work. A column whose name ends in `-bare` is the exception: that
//!   proxy sends no forwarding headers.
//! - When run as root, the harness starts the proxies as `nobody`, as in production. The kernel
//!   applies lower limits, such as pipe sizes, to unprivileged users.
//!
//! The harness installs nothing. It lists missing programs with their packages. The project's
//! targets are printed next to the results but are not enforced, because shared hosts are noisy.

#![allow(
    clippy::print_stderr,
    reason = "progress goes to stderr, so that stdout is only the table or the JSON"
)]

mod args;
mod cache;
mod cache_origin;
mod cases;
mod clients;
mod fairness;
mod grpc_client;
mod grpc_server;
mod host;
mod http1;
mod http2;
mod idle;
mod keepalive;
mod process;
mod production;
mod proxies;
mod report;
mod servers;
mod slow_streams;
mod steady;
mod summary;
mod tls;
mod versions;

use std::process::ExitCode;

use clap::Parser;

/// An error with a human-readable message.
type BoxError = Box<dyn std::error::Error>;

fn main() -> ExitCode {
    // `cargo test --all-targets` and nextest also run benches, without `--bench`. In that case,
    // exit successfully without measuring.
    let is_test_run = std::env::args().len() == 1
        || std::env::args().any(|arg| arg == "--list" || arg == "--test");
    if is_test_run {
        eprintln!("peers: nothing done; measure with `cargo bench --bench peers`");
        return ExitCode::SUCCESS;
    }
    match run(&args::Args::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("peers: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(args: &args::Args) -> Result<(), BoxError> {
    let cases = cases::select_cases(args)?;
    let missing = host::missing_prerequisites(&cases, args);
    if !missing.is_empty() {
        return Err(
            format!("cannot measure, something is missing:\n  {}", missing.join("\n  ")).into()
        );
    }
    host::prepare()?;
    let mut results = Vec::new();
    for case in &cases {
        results.push(cases::measure(case, args)?);
    }
    let report = report::Report { host: host::describe(args), cases: results };
    match args.format {
        args::Format::Table if args.summary => {
            print!("{}\n{}", summary::to_markdown(&report), report.to_markdown());
        }
        args::Format::Table => print!("{}", report.to_markdown()),
        args::Format::Json => println!("{}", serde_json::to_string_pretty(&report.to_json())?),
    }
    Ok(())
}
