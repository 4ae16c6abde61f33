//! The plan: the whole configuration in the types of the modules that run it.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;

use super::written::Written;
use crate::base::LimitId;
use crate::cluster::ClusterPlan;
use crate::net::TcpOptions;
use crate::net::tls::Certificate;
use crate::proxy::{AccessLogPlan, RulePlan};

/// A valid configuration.
#[derive(Clone, Debug, PartialEq)]
pub struct Plan {
    /// Worker threads, at least 1.
    pub workers: usize,
    /// Time that live connections get after the listeners closed.
    pub shutdown_timeout: Duration,
    /// How long connections are still accepted after SIGTERM.
    pub drain_delay: Duration,
    /// The log.
    pub log: LogPlan,
    /// The access log; `None`: off.
    pub access_log: Option<AccessLogPlan>,
    /// The admin listener.
    pub admin: AdminPlan,
    /// Networks of proxies whose PROXY headers are believed.
    pub trusted_proxies: Vec<IpNet>,
    /// Socket options.
    pub tcp: TcpOptions,
    /// In the order of the file.
    pub rules: Vec<RulePlan>,
    /// `None`: this node is alone.
    pub cluster: Option<ClusterPlan>,
    /// SHA-256, hex, of everything that should be the same on every node (not names, bind and
    /// advertise addresses, admin, state_dir, workers, logs).
    pub digest: String,
    /// How it was written, for [`show`](super::effective::show).
    pub written: Written,
    /// The rate limits as they were written, for display.
    pub rates: WrittenRates,
}

/// The text of each rate limit, such as "10 per day".
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WrittenRates(pub(super) BTreeMap<LimitId, String>);

impl WrittenRates {
    /// The text of `limit`; empty if there is no such limit.
    pub fn text(&self, limit: LimitId) -> &str {
        self.0.get(&limit).map_or("", String::as_str)
    }
}

/// `log:`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogPlan {
    /// A `tracing` filter: a level, or `tidegate::cluster=debug,info`.
    pub level: String,
    /// Format of a line.
    pub format: LogFormat,
}

/// Format of a log line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// For people.
    Text,
    /// For machines.
    Json,
}

/// The file that something was read from.
///
/// Two are always equal: a plan is compared by what it says.
#[derive(Clone, Debug, Default)]
pub struct ReadFrom(pub Option<PathBuf>);

impl PartialEq for ReadFrom {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

/// `admin:`.
#[derive(Clone, Debug, PartialEq)]
pub struct AdminPlan {
    /// Listening address.
    pub listen: SocketAddr,
    /// The token, read from `token_file`; required unless `listen` is on loopback.
    pub token: Option<String>,
    /// That file.
    pub token_file: ReadFrom,
    /// What it shows to who speaks TLS.
    pub tls: Option<Arc<Certificate>>,
    /// Where anybody may ask whether this node is ready, and nothing else.
    pub health: Option<SocketAddr>,
    /// Whose pages may change things besides its own, as browsers write it: proxies in front. Only with a token.
    pub trusted_origins: Vec<String>,
}
