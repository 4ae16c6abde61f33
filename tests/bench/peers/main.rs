//! Compares tidegate with HAProxy and nginx on this host, with one worker each.
//!
//! ```text
//! cargo bench --bench peers [-- --case NAME]… [-- --peers a,b] [-- --rounds N] [-- --quick] [-- --format json]
//! ```
//!
//! Method:
//!
//! - The proxy is pinned to CPU 0; the client, the server and this harness to CPU 1.
//! - Peers are interleaved (A B C A B C …) after one discarded warm-up round. Background load
//!   affects all peers of a round alike, so the report shows the median of the **per-round**
//!   ratios, not the ratio of the medians.
//! - The most stable metric on a small host is the proxy's CPU time per operation (`utime + stime`
//!   of all threads and children). The client and server usually limit the rate.
//! - The clients and servers are standard tools: redis-benchmark against redis-server, iperf3, and
//!   wrk and h2load against nginx. A built-in client makes TLS handshakes and downloads, so that
//!   every proxy gets the same key exchange and close sequence. It also sends the steady-rate
//!   requests, which those tools do not support.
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
mod calls;
mod cases;
mod clients;
mod crowd;
mod greeter;
mod http2;
mod kept;
mod machine;
mod peers;
mod process;
mod report;
mod servers;
mod shares;
mod slow;
mod steady;
mod tls;
mod web;

use std::process::ExitCode;

use clap::Parser;

/// An error with a human-readable message.
type Fault = Box<dyn std::error::Error>;

fn main() -> ExitCode {
    // `cargo test --all-targets` and nextest also run benches, without `--bench`. In that case,
    // exit successfully without measuring.
    let bare = std::env::args().len() == 1
        || std::env::args().any(|arg| arg == "--list" || arg == "--test");
    if bare {
        eprintln!("peers: nothing done; measure with `cargo bench --bench peers`");
        return ExitCode::SUCCESS;
    }
    match run(&args::Args::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(fault) => {
            eprintln!("peers: {fault}");
            ExitCode::FAILURE
        }
    }
}

fn run(args: &args::Args) -> Result<(), Fault> {
    let cases = cases::chosen(args)?;
    let missing = machine::missing(&cases);
    if !missing.is_empty() {
        return Err(
            format!("cannot measure, something is missing:\n  {}", missing.join("\n  ")).into()
        );
    }
    machine::prepare()?;
    let mut measured = Vec::new();
    for case in &cases {
        measured.push(cases::measure(case, args)?);
    }
    let report = report::Report { machine: machine::describe(args), cases: measured };
    match args.format {
        args::Format::Table => print!("{}", report.table()),
        args::Format::Json => println!("{}", serde_json::to_string_pretty(&report.json())?),
    }
    Ok(())
}
