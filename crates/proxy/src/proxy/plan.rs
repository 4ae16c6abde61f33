//! The validated configuration of a rule and of the access log.

use std::collections::BTreeMap;
use std::iter;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use ipnet::IpNet;

use super::http_plan::{HttpPlan, RouteAction};
use crate::base::{LimitId, RuleName};
use crate::net::tls::TlsPlan;
use crate::traffic::{AccessPlan, AuthorizationPlan, BandwidthPlan, CapsPlan, LimitPlan};
use crate::upstream::PoolPlan;

/// The complete configuration of one rule.
#[derive(Clone, Debug, PartialEq)]
pub struct RuleSpec {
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
    /// Whether a handshake fails if no certificate matches its server name.
    pub strict_sni: bool,
    /// The names whose certificates come from ACME, in file order.
    pub acme_names: Vec<String>,
    /// Authorization by client identity; `None` allows every client to use every backend.
    pub authorization: Option<AuthorizationPlan>,
    /// The routes and options of an HTTP rule; `None` for a TCP rule.
    pub http: Option<HttpPlan>,
    /// The rate limits as they were written, for display.
    pub rates: WrittenRates,
}

impl RuleSpec {
    /// The pools of the rule and of its routes.
    pub fn pools_mut(&mut self) -> impl Iterator<Item = &mut PoolPlan> {
        let routes = self.http.iter_mut().flat_map(|http| &mut http.routes);
        let groups = routes.flat_map(|route| match &mut route.action {
            RouteAction::Forward(groups) => &mut groups[..],
            RouteAction::Redirect { .. } | RouteAction::Respond { .. } => &mut [],
        });
        iter::once(&mut self.pool).chain(groups.map(|group| &mut group.pool))
    }
}

/// The text of each rate limit, such as "10 per day".
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WrittenRates(pub BTreeMap<LimitId, String>);

impl WrittenRates {
    /// The text of `limit`; empty if there is no such limit.
    pub fn text(&self, limit: LimitId) -> &str {
        self.0.get(&limit).map_or("", String::as_str)
    }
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
