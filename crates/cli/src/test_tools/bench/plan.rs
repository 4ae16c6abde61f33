//! The parameters of a benchmark run, and their validation.

use std::time::Duration;

use tidegate_base::common::Endpoint;
use tidegate_net::tls::OriginatePlan;

use super::request::Request;

/// Maximum number of connections. A client has about 64,000 ports per destination address.
pub const MAX_CONNECTIONS: usize = 64_000;
/// Maximum size of a request body, echo message or bulk chunk.
pub const MAX_SIZE: u64 = 64 << 20;
/// File descriptors reserved for purposes other than connections.
const RESERVED_DESCRIPTORS: u64 = 64;

/// The parameters of a run.
#[derive(Clone, Debug)]
pub struct BenchPlan {
    /// The target.
    pub target: Endpoint,
    /// TLS settings, or `None` for plaintext.
    pub tls: Option<BenchTls>,
    /// The operation to repeat.
    pub workload: Workload,
    /// Number of concurrent connections.
    pub connections: usize,
    /// Number of load threads.
    pub threads: usize,
    /// Total exchanges per second, or `None` to run as fast as possible.
    pub rate: Option<f64>,
    /// Time before measurement starts.
    pub warmup: Duration,
    /// Length of the measurement.
    pub duration: Duration,
    /// An exchange that takes longer has failed.
    pub timeout: Duration,
}

/// TLS settings for connections to the target.
#[derive(Clone, Debug)]
pub struct BenchTls {
    /// Server verification and the client certificate.
    pub plan: OriginatePlan,
    /// Resume sessions instead of performing full handshakes.
    pub resume: bool,
}

/// The operation that a run repeats.
#[derive(Clone, Debug)]
pub enum Workload {
    /// Sends bulk data.
    Send {
        /// Bytes per write.
        size: usize,
    },
    /// Receives bulk data.
    Receive {
        /// Bytes per read.
        size: usize,
    },
    /// Opens and closes connections.
    Connect {
        /// Close with a TCP reset.
        reset: bool,
    },
    /// Sends a message and reads it back.
    Echo {
        /// Bytes per message.
        size: usize,
        /// Reuse connections.
        keep_alive: bool,
    },
    /// Sends HTTP requests.
    Http {
        /// The request to send.
        request: Box<Request>,
        /// Reuse connections.
        keep_alive: bool,
        /// Concurrent HTTP/2 streams per connection, or `None` for HTTP/1.1.
        streams: Option<usize>,
    },
}

impl Workload {
    /// The name in the JSON report, which matches the subcommand.
    pub(super) fn label(&self) -> &'static str {
        match self {
            Workload::Send { .. } => "source",
            Workload::Receive { .. } => "sink",
            Workload::Connect { .. } => "connect",
            Workload::Echo { .. } => "echo",
            Workload::Http { .. } => "http",
        }
    }

    /// Whether only throughput is reported, without latency.
    pub(super) fn is_bulk(&self) -> bool {
        self.chunk_size().is_some()
    }

    /// The chunk size of a bulk transfer.
    pub(super) fn chunk_size(&self) -> Option<usize> {
        match self {
            Workload::Send { size } | Workload::Receive { size } => Some(*size),
            _ => None,
        }
    }
}

impl BenchPlan {
    /// Returns the reason why the plan cannot run, or `None` if it is valid.
    pub fn validation_error(&self, descriptor_limit: u64) -> Option<String> {
        let needed = self.connections as u64 + RESERVED_DESCRIPTORS;
        if needed > descriptor_limit {
            return Some(format!(
                "{} connections need {needed} file descriptors, but the limit is {descriptor_limit}; \
                 raise `ulimit -Hn` or use `--connections {}`",
                self.connections,
                descriptor_limit.saturating_sub(RESERVED_DESCRIPTORS)
            ));
        }
        if self.threads > self.connections {
            return Some(format!(
                "cannot use {} threads for {} connections; use `--threads {}` or less",
                self.threads, self.connections, self.connections
            ));
        }
        if let Some(rate) = self.rate
            && rate * self.duration.as_secs_f64() < 1.0
        {
            return Some(format!(
                "a rate of {rate}/s schedules nothing within {:?}; use a longer `--duration`",
                self.duration
            ));
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn impossible_plan_is_rejected_with_a_hint() {
        let plan = BenchPlan {
            target: "127.0.0.1:80".parse().unwrap(),
            tls: None,
            workload: Workload::Connect { reset: false },
            connections: 1000,
            threads: 2,
            rate: Some(0.5),
            warmup: Duration::ZERO,
            duration: Duration::from_secs(2),
            timeout: Duration::from_secs(1),
        };
        assert_eq!(plan.validation_error(1064), None);
        let descriptor_error = plan.validation_error(1024).unwrap();
        assert!(descriptor_error.ends_with("`--connections 960`"), "{descriptor_error}");
        let thread_error =
            BenchPlan { connections: 1, ..plan.clone() }.validation_error(1024).unwrap();
        assert!(thread_error.ends_with("`--threads 1` or less"), "{thread_error}");
        let duration_error =
            BenchPlan { duration: Duration::from_secs(1), ..plan }.validation_error(1064).unwrap();
        assert!(duration_error.ends_with("a longer `--duration`"), "{duration_error}");
    }
}
