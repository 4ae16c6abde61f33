//! The validated configuration of a rule and of the access log.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use ipnet::IpNet;

use super::http_plan::HttpPlan;
use crate::base::RuleName;
use crate::net::tls::TlsPlan;
use crate::traffic::{AccessPlan, AuthorizationPlan, BandwidthPlan, CapsPlan, LimitPlan};
use crate::upstream::PoolPlan;

/// The configuration of one rule.
#[derive(Clone, Debug, PartialEq)]
pub struct RulePlan {
    /// A unique name.
    pub name: RuleName,
    /// At least one listen address.
    pub listen: Vec<SocketAddr>,
    /// Backends.
    pub pool: PoolPlan,
    /// Closes connections that transfer nothing in either direction for this long. Zero disables
    /// it.
    pub idle_timeout: Duration,
    /// The limit on new connections per second.
    pub rate_limit: Option<LimitPlan>,
    /// The limits on concurrent connections.
    pub caps: CapsPlan,
    /// The bandwidth limits.
    pub bandwidth: BandwidthPlan,
    /// The IP allow and deny lists.
    pub access: AccessPlan,
    /// If set, only these peers may connect, and they must send a PROXY header.
    pub proxy_from: Option<Vec<IpNet>>,
    /// TLS toward clients; `None` means plaintext.
    pub tls: Option<TlsPlan>,
    /// Authorization by client identity; `None` allows every client to use every backend.
    pub authorization: Option<AuthorizationPlan>,
    /// The routes and options of an HTTP rule; `None` for a TCP rule.
    pub http: Option<HttpPlan>,
}

/// The `access_log` section.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccessLogPlan {
    /// The destination.
    pub output: AccessLogOutput,
    /// The format of its lines.
    pub format: AccessLogFormat,
}

/// Where the access log goes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AccessLogOutput {
    /// Standard output.
    Stdout,
    /// Standard error.
    Stderr,
    /// A file, reopened on SIGHUP.
    File(PathBuf),
}

/// The format of an access log line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccessLogFormat {
    /// One JSON object per line.
    Json,
    /// `key=value`.
    Text,
    /// The combined log format, approximated for TCP sessions.
    Combined,
}
