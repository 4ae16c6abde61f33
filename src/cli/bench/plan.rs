//! What a run is asked to do, and whether it can be.

use std::time::Duration;

use super::request::Request;
use crate::base::Endpoint;
use crate::net::tls::OriginatePlan;

/// Most connections of one run: a client has some 64,000 ports towards one address.
pub const MOST_CONNECTIONS: usize = 64_000;
/// Most bytes of a request, an answer or a piece of bulk.
pub const MOST_SIZE: u64 = 64 << 20;
/// Descriptors that are not connections.
const OTHER_FILES: u64 = 64;

/// A run.
#[derive(Clone, Debug)]
pub struct BenchPlan {
    /// What is measured.
    pub to: Endpoint,
    /// `None`: in the clear.
    pub tls: Option<BenchTls>,
    /// What is repeated.
    pub work: Work,
    /// At the same time.
    pub connections: usize,
    /// Of this command.
    pub threads: usize,
    /// Exchanges a second over all connections; `None`: each connection goes on as soon as it can.
    pub rate: Option<f64>,
    /// Before anything counts.
    pub warmup: Duration,
    /// That counts.
    pub duration: Duration,
    /// An exchange that takes longer has failed.
    pub timeout: Duration,
}

/// TLS towards what is measured.
#[derive(Clone, Debug)]
pub struct BenchTls {
    /// What the server must prove, and what it is shown.
    pub plan: OriginatePlan,
    /// Resume sessions; otherwise every handshake is a full one.
    pub resume: bool,
}

/// What is repeated.
#[derive(Clone, Debug)]
pub enum Work {
    /// Pieces of so many bytes are sent.
    Send {
        /// Bytes.
        size: usize,
    },
    /// Pieces of so many bytes are received.
    Receive {
        /// Bytes.
        size: usize,
    },
    /// Connections are opened and closed.
    Connect {
        /// By a reset.
        reset: bool,
    },
    /// So many bytes are sent, and come back.
    Echo {
        /// Bytes.
        size: usize,
        /// On the same connection each time.
        keep: bool,
    },
    /// Requests of HTTP.
    Http {
        /// What is asked.
        request: Box<Request>,
        /// On the same connection each time.
        keep: bool,
        /// By HTTP/2, so many at a time on each connection.
        streams: Option<usize>,
    },
}

impl Work {
    /// Its name in the JSON, which is that of the command.
    pub(super) fn label(&self) -> &'static str {
        match self {
            Work::Send { .. } => "source",
            Work::Receive { .. } => "sink",
            Work::Connect { .. } => "connect",
            Work::Echo { .. } => "echo",
            Work::Http { .. } => "http",
        }
    }

    /// Whether only bytes matter.
    pub(super) fn is_bulk(&self) -> bool {
        self.piece().is_some()
    }

    /// Bytes of a piece of bulk.
    pub(super) fn piece(&self) -> Option<usize> {
        match self {
            Work::Send { size } | Work::Receive { size } => Some(*size),
            _ => None,
        }
    }
}

impl BenchPlan {
    /// Why it cannot be done by a process that may have so many open `files`.
    pub fn fault(&self, files: u64) -> Option<String> {
        let needed = self.connections as u64 + OTHER_FILES;
        if needed > files {
            return Some(format!(
                "{} connections need {needed} file descriptors, but the limit is {files}; \
                 raise `ulimit -Hn` or use `--connections {}`",
                self.connections,
                files.saturating_sub(OTHER_FILES)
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
    fn what_cannot_be_is_refused_with_what_can() {
        let plan = BenchPlan {
            to: "127.0.0.1:80".parse().unwrap(),
            tls: None,
            work: Work::Connect { reset: false },
            connections: 1000,
            threads: 2,
            rate: Some(0.5),
            warmup: Duration::ZERO,
            duration: Duration::from_secs(2),
            timeout: Duration::from_secs(1),
        };
        assert_eq!(plan.fault(1064), None);
        let few = plan.fault(1024).unwrap();
        assert!(few.ends_with("`--connections 960`"), "{few}");
        let alone = BenchPlan { connections: 1, ..plan.clone() }.fault(1024).unwrap();
        assert!(alone.ends_with("`--threads 1` or less"), "{alone}");
        let short = BenchPlan { duration: Duration::from_secs(1), ..plan }.fault(1064).unwrap();
        assert!(short.ends_with("a longer `--duration`"), "{short}");
    }
}
