//! The command line.

use std::path::PathBuf;

use clap::{Parser, ValueEnum};

/// The output format.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// A human-readable table.
    Table,
    /// Machine-readable output that includes the values of every round.
    Json,
}

/// Measures tidegate against HAProxy and nginx, side by side.
#[derive(Parser)]
#[command(name = "peers")]
pub(crate) struct Args {
    /// Measure only this case; may be given several times
    #[arg(long = "case", value_name = "NAME")]
    pub cases: Vec<String>,
    /// Measure only these peers, separated by commas (none, tidegate, haproxy, haproxy-plain,
    /// nginx, …)
    #[arg(long, value_delimiter = ',', value_name = "NAMES")]
    pub peers: Vec<String>,
    /// Run the main cases in short rounds, and also print their results as a single table
    #[arg(long)]
    pub summary: bool,
    /// Number of measured rounds [default: 5, with --summary 7, with --quick 2, in the
    /// cache-memory cases 1]
    #[arg(long)]
    rounds: Option<usize>,
    /// Length of a round in the cases that run for a fixed time; some cases have a minimum
    /// [default: 5, in the cache-hit cases 2, with --summary or --quick 1]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: Option<u64>,
    /// Requests per second in the HTTP/1.1 and TCP cases with a steady rate [default: see the
    /// case's title]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    pub rate: Option<u64>,
    /// Load one proxy at a time in every case, and also report rates and latencies
    #[arg(long)]
    pub in_turn: bool,
    /// Skip the warm-up round
    #[arg(long)]
    pub no_warm_up: bool,
    /// Run 20% of the work and fewer rounds, to test the harness; do not cite the results
    #[arg(long)]
    pub quick: bool,
    /// How to print the result
    #[arg(long, value_enum, default_value = "table")]
    pub format: Format,
    /// Number of idle connections for memory measurements [default: 9000, with --summary or
    /// --quick 2000]
    #[arg(long)]
    connections: Option<usize>,
    /// Size of the cache in the cache cases; below 4, the largest mixed responses are not stored
    /// [default: 64, with --quick 4]
    #[arg(long, value_name = "MIB", value_parser = clap::value_parser!(u64).range(1..))]
    cache_size: Option<u64>,
    /// Use this tidegate binary instead of the one that cargo built
    #[arg(long, value_name = "PATH", default_value = env!("CARGO_BIN_EXE_tidegate"))]
    pub tidegate: PathBuf,
    /// Also measure this baseline tidegate binary, and report ratios relative to it
    #[arg(long, value_name = "PATH")]
    pub before: Option<PathBuf>,
    /// Use this haproxy binary instead of the one on the path
    #[arg(long, value_name = "PATH", default_value = "haproxy")]
    pub haproxy: PathBuf,
    /// Use this nginx binary instead of the one on the path, as a proxy and as the backend
    #[arg(long, value_name = "PATH", default_value = "nginx")]
    pub nginx: PathBuf,
    /// Load this stream module, unless it is built into the nginx binary
    #[arg(
        long,
        value_name = "PATH",
        default_value = "/usr/lib/nginx/modules/ngx_stream_module.so"
    )]
    pub nginx_stream_module: PathBuf,
    /// Passed by cargo; ignored
    #[arg(long, hide = true)]
    bench: bool,
}

impl Args {
    /// The number of measured rounds.
    pub(crate) fn rounds(&self) -> usize {
        let default = match (self.quick, self.summary) {
            (true, _) => 2,
            (false, true) => 7,
            (false, false) => 5,
        };
        self.rounds.unwrap_or(default).max(1)
    }

    /// The number of rounds for a memory case. Memory use varies little between rounds.
    pub(crate) fn memory_rounds(&self) -> usize {
        if self.summary { self.rounds().min(3) } else { self.rounds() }
    }

    /// The number of rounds for a cache memory case, in which one round can take half a minute.
    pub(crate) fn cache_memory_rounds(&self) -> usize {
        self.rounds.unwrap_or(1).max(1)
    }

    /// The length of a round of cache hits. It is short, because four proxies take turns.
    pub(crate) fn cache_hit_seconds(&self) -> u64 {
        self.seconds.unwrap_or(if self.quick || self.summary { 1 } else { 2 })
    }

    /// The size of the cache, in MiB.
    pub(crate) fn cache_mib(&self) -> u64 {
        self.cache_size.unwrap_or(if self.quick { 4 } else { 64 })
    }

    /// The length of a timed round. Only `--quick` goes below the case's `minimum`.
    pub(crate) fn seconds(&self, minimum: u64) -> u64 {
        let seconds = self.seconds.unwrap_or(if self.quick || self.summary { 1 } else { 5 });
        if self.quick { seconds } else { seconds.max(minimum) }
    }

    /// `full` units of work, 50% of that with `--summary`, or 20% with `--quick`.
    pub(crate) fn scale_work(&self, full: u64) -> u64 {
        match (self.quick, self.summary) {
            (true, _) => full / 5,
            (false, true) => full / 2,
            (false, false) => full,
        }
    }

    /// Idle connections to open.
    pub(crate) fn connections(&self) -> usize {
        self.connections.unwrap_or(if self.quick || self.summary { 2000 } else { 9000 })
    }
}
