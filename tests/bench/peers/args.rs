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
    /// Number of measured rounds, after one warm-up round [default: 5, with --quick 2]
    #[arg(long)]
    rounds: Option<usize>,
    /// Run 20% of the work and fewer rounds, to test the harness; do not cite the results
    #[arg(long)]
    pub quick: bool,
    /// How to print the result
    #[arg(long, value_enum, default_value = "table")]
    pub format: Format,
    /// Number of idle connections for memory measurements [default: 9000, with --quick 2000]
    #[arg(long)]
    connections: Option<usize>,
    /// Use this tidegate binary instead of the one that cargo built
    #[arg(long, value_name = "PATH", default_value = env!("CARGO_BIN_EXE_tidegate"))]
    pub tidegate: PathBuf,
    /// Also measure this baseline tidegate binary, and report ratios relative to it
    #[arg(long, value_name = "PATH")]
    pub before: Option<PathBuf>,
    /// Use this haproxy binary instead of the one on the path
    #[arg(long, value_name = "PATH", default_value = "haproxy")]
    pub haproxy: PathBuf,
    /// Passed by cargo; ignored
    #[arg(long, hide = true)]
    bench: bool,
}

impl Args {
    /// The number of measured rounds.
    pub(crate) fn rounds(&self) -> usize {
        self.rounds.unwrap_or(if self.quick { 2 } else { 5 }).max(1)
    }

    /// `full` units of work, or 20% of that with `--quick`.
    pub(crate) fn scale_work(&self, full: u64) -> u64 {
        if self.quick { full / 5 } else { full }
    }

    /// Idle connections to open.
    pub(crate) fn connections(&self) -> usize {
        self.connections.unwrap_or(if self.quick { 2000 } else { 9000 })
    }
}
