//! The plan: the validated configuration, expressed in the types of the runtime modules.

pub(crate) mod digest;
mod oidc;
pub mod public_exceptions;
pub(crate) mod rule_set;
pub mod webhook;

use std::net::SocketAddr;
use std::ops::Deref;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use rule_set::RuleSet;
use tidegate_acme::AcmePlan;
use tidegate_base::common::Service;
pub use tidegate_base::common::file::source_path::SourcePath;
use tidegate_cluster::ClusterPlan;
use tidegate_cluster::floating_ips::FloatingIpPlan;
use tidegate_http::log_options::LogOptions;
use tidegate_limits::geoip::GeoIp;
use tidegate_net::TcpOptions;
use tidegate_net::tls::{Certificate, CertificateFiles};
use tidegate_proxy::AccessLogPlan;
use tidegate_proxy::otlp::TracingPlan;
use webhook::WebhookPlan;

use crate::geoip::GeoIpFile;
use crate::scalars::max_memory::MaxMemory;
use crate::scalars::url::Url;
use crate::written::PlanSource;

/// A valid configuration. It dereferences to its node settings.
#[derive(Clone, Debug, PartialEq)]
pub struct Plan {
    /// The settings that always come from the node's own file.
    pub node: NodeSettings,
    /// The settings that `tidegate apply` replaces.
    pub rules: RuleSet,
    /// The certificates to obtain automatically.
    pub acme: AcmePlan,
    /// The hex SHA-256 of the settings that should match on every node. It excludes node names,
    /// bind and advertise addresses, admin, `state_dir`, workers, the memory limit and logs.
    pub digest: String,
    /// The digest without the contents of overrides files, which can change without a reload.
    pub settings_digest: String,
    /// The source of the plan, for [`show`](crate::effective::show).
    pub written: PlanSource,
}

impl Deref for Plan {
    type Target = NodeSettings;

    fn deref(&self) -> &NodeSettings {
        &self.node
    }
}

impl Plan {
    /// The webhooks of the shared rules, followed by the webhooks of the node's own file. A drill
    /// has none.
    pub fn webhooks(&self) -> impl Iterator<Item = &WebhookPlan> {
        let count = if self.node.drill { 0 } else { usize::MAX };
        self.rules.notify.iter().chain(&self.node.notify).take(count)
    }

    /// Removes the rules, and with them the names that need certificates.
    pub fn without_rules(self) -> Plan {
        let acme = AcmePlan::default();
        Plan { rules: RuleSet::new(Vec::new(), self.rules.trusted_proxies), acme, ..self }
    }
}

/// The settings that belong to no rule.
#[derive(Clone, Debug, PartialEq)]
pub struct NodeSettings {
    /// Worker threads, at least 1.
    pub workers: usize,
    /// The memory limit.
    pub max_memory: MaxMemory,
    /// How long open connections may continue after the listeners close.
    pub shutdown_timeout: Duration,
    /// How long connections are still accepted after SIGTERM.
    pub drain_delay: Duration,
    /// How long the old process keeps its connections after a binary upgrade.
    pub upgrade_timeout: Duration,
    /// Whether the node rehearses a restore, and thus has no floating IPs, webhooks or ACME orders.
    pub drill: bool,
    /// Log settings.
    pub log: LogPlan,
    /// Access log settings; `None` if disabled.
    pub access_log: Option<AccessLogPlan>,
    /// The access log's added fields, masked parameters and skipped requests.
    pub access_log_options: LogOptions,
    /// The admin listener.
    pub admin: AdminPlan,
    /// Socket options.
    pub tcp: TcpOptions,
    /// The state directory; `None` if the node saves nothing.
    pub state_dir: Option<PathBuf>,
    /// The key that sets the state directory, for messages: `state_dir` or `cluster.state_dir`.
    pub state_dir_key: &'static str,
    /// Cluster settings; `None` for a standalone node.
    pub cluster: Option<ClusterPlan>,
    /// The value of `cluster.zone`. Unlike most cluster settings, a reload can change it.
    pub zone: Option<Arc<str>>,
    /// The GeoIP databases.
    pub geoip: GeoIp,
    /// The files of those databases.
    pub geoip_files: Vec<GeoIpFile>,
    /// The floating IPs, in file order.
    pub floating_ips: Vec<FloatingIpPlan>,
    /// The APIs from which backends are discovered.
    pub discovery: DiscoveryPlan,
    /// OpenTelemetry settings; `None` if disabled.
    pub tracing: Option<Arc<TracingPlan>>,
    /// The webhooks in the node's own file.
    pub(crate) notify: Vec<WebhookPlan>,
}

/// The `discovery:` settings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DiscoveryPlan {
    /// The Kubernetes API server.
    pub kubernetes: Option<DiscoveryApi>,
    /// The Consul agent.
    pub consul: Option<DiscoveryApi>,
    /// How long a service must stay empty before its backends are removed.
    pub empty_grace: Duration,
}

impl DiscoveryPlan {
    /// The API that knows `service`, if it is configured.
    pub fn api(&self, service: &Service) -> Option<&DiscoveryApi> {
        match service {
            Service::Kubernetes { .. } => self.kubernetes.as_ref(),
            Service::Consul { .. } => self.consul.as_ref(),
        }
    }
}

/// The location and credentials of a discovery API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiscoveryApi {
    /// `None` for the Kubernetes API server in the pod's environment.
    pub server: Option<Url>,
    /// `None` for the system's CAs.
    pub ca: Option<PathBuf>,
    /// The file with the bearer token.
    pub token_file: Option<PathBuf>,
    /// The client certificate.
    pub certificate: Option<CertificateFiles>,
    /// The Consul datacenter, which is safe in a URL. `None` for the agent's own.
    pub datacenter: Option<String>,
}

/// The `log:` settings.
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
    /// Human-readable text.
    Text,
    /// One JSON object per line.
    Json,
}

/// The `admin:` settings.
#[derive(Clone, Debug, PartialEq)]
pub struct AdminPlan {
    /// Listening address.
    pub listen: SocketAddr,
    /// The token, read from `token_file`; `None` if that file is not set or has become unusable.
    pub token: Option<String>,
    /// The file that the token was read from.
    pub token_file: SourcePath,
    /// The token that grants only metrics and status views. Requires `token_file`.
    pub read_token: Option<String>,
    /// The file that `read_token` was read from.
    pub read_token_file: SourcePath,
    /// The certificate presented to TLS clients.
    pub tls: Option<Arc<Certificate>>,
    /// The address of an unauthenticated listener that reports only whether this node is ready.
    pub health: Option<SocketAddr>,
    /// Additional browser origins, such as those of reverse proxies, that may make changes.
    pub trusted_origins: Vec<String>,
}
