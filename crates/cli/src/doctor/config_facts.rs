//! Extracts the settings that the host checks need from the configuration file.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use tidegate_acme::AcmePlan;
use tidegate_base::common::time;
use tidegate_config::{ConfigError, Loaded, Plan};
use tidegate_net::disk_space;
use tidegate_net::tls::Expiring;
use tidegate_node::services::kernel_forwarding::diagnosis;
use tidegate_node::with_stored_rules;
use tidegate_proxy::AccessLogOutput;
use tidegate_proxy::plan::ClientFamilies;
use tidegate_proxy::plan::oidc_plan::OidcPlan;

use crate::setup::check::unwritable_path_errors;
use crate::setup::ip_problems::{self, IpProblem};

/// The result of loading the configuration file.
#[derive(Clone, Debug)]
pub enum ConfigFileState {
    /// No file was found.
    Missing,
    /// The file is invalid. Contains its name and the number of errors.
    Invalid(String, usize),
    /// Like `Invalid`, but the errors include a `cluster` section without a usable key.
    LacksKey(String, usize),
    /// The file is valid.
    Valid(Box<ConfigFacts>),
}

/// The settings of a valid configuration that depend on the host.
#[derive(Clone, Debug, Default)]
pub struct ConfigFacts {
    /// `tcp.backlog`.
    pub backlog: u64,
    /// Backends that are configured by IP address.
    pub backends: Vec<SocketAddr>,
    /// The port of `cluster.bind_addr`.
    pub gossip_port: Option<u16>,
    /// `cluster.label`, if the cluster has no keys.
    pub plaintext_label: Option<String>,
    /// All ports that the node binds.
    pub ports: BTreeSet<u16>,
    /// The ports of UDP rules.
    pub udp_ports: BTreeSet<u16>,
    /// The ports of rules with HTTP/3.
    pub http3_ports: BTreeSet<u16>,
    /// The IP versions that the kernel forwards for the rules.
    pub kernel_families: ClientFamilies,
    /// The sum of `udp.max_flows` over all rules.
    pub max_udp_flows: u64,
    /// Expired or expiring certificates: file, problem and hint.
    pub expiring: Vec<(PathBuf, String, &'static str)>,
    /// Disks that the node writes to.
    pub disks: Vec<Disk>,
    /// Reasons why floating IPs do not work on this host.
    pub floating_ip_problems: Vec<IpProblem>,
    /// The node's state directory.
    pub state_dir: Option<PathBuf>,
    /// The ACME names and their CAs.
    pub acme: Box<AcmePlan>,
    /// The OIDC clients of the running rules, or `None` if the shared rules are unreadable.
    pub oidc_clients: Option<Vec<OidcPlan>>,
    /// `cluster.shared_config`.
    pub has_shared_rules: bool,
    /// Whether the file names any certificate.
    pub has_certificates: bool,
    /// Whether the file has `floating_ips`.
    pub has_floating_ips: bool,
    /// The name of the file.
    pub file: String,
    /// The warnings that `prefer_zone` has no effect. Other warnings can describe a deliberate
    /// choice, such as `insecure_skip_verify`, which must not make `doctor` fail.
    pub zone_warnings: Vec<ConfigError>,
}

/// Free space on the file system of a directory.
#[derive(Clone, Debug, Default)]
pub struct Disk {
    /// The configuration key that names the directory.
    pub key: &'static str,
    /// The directory, or its nearest existing ancestor.
    pub path: PathBuf,
    /// Free and total bytes.
    pub space: (u64, u64),
}

impl ConfigFileState {
    pub(super) fn load(path: &Path) -> ConfigFileState {
        let errors = match tidegate_config::load(path) {
            Ok(mut loaded) => {
                loaded.plan.locate_service_state(path);
                match unwritable_path_errors(&loaded.plan, None).len() {
                    0 => return ConfigFileState::Valid(Box::new(ConfigFacts::new(path, &loaded))),
                    errors => errors,
                }
            }
            Err(errors) if errors.iter().any(|error| error.field == "cluster") => {
                return ConfigFileState::LacksKey(path.display().to_string(), errors.len());
            }
            Err(errors) => errors.len(),
        };
        ConfigFileState::Invalid(path.display().to_string(), errors)
    }
}

impl ConfigFacts {
    /// Extracts the ports, backends, certificates and directories that the host checks examine.
    fn new(path: &Path, loaded: &Loaded) -> ConfigFacts {
        let plan = &loaded.plan;
        let backends = plan.rules.pools().flat_map(|pool| &pool.backends);
        let literal = backends.filter_map(|backend| backend.address.literal());
        let now = time::unix_ms();
        let describe_expiry = |certificate: Expiring| {
            let problem = format!("{} (`{}`)", certificate.trouble(now)?, certificate.name);
            Some((certificate.file.clone(), problem, certificate.remedy()))
        };
        let log = match plan.access_log.as_ref().map(|log| &log.output) {
            Some(AccessLogOutput::File(log)) => log.parent(),
            _ => None,
        };
        let state_dir = plan.state_dir.as_deref();
        let admin = [Some(plan.admin.listen), plan.admin.health];
        let cluster = plan.cluster.iter().flat_map(|cluster| [cluster.bind, cluster.sync_bind]);
        let rules = plan.rules.iter().flat_map(|rule| rule.all_listeners());
        let bound = rules.chain(cluster).chain(admin.into_iter().flatten());
        let disks = [(plan.state_dir_key, state_dir), ("access_log.output", log)];
        let plaintext = plan.cluster.as_ref().filter(|cluster| cluster.keys.is_none());
        let http3_rules = plan.rules.iter().filter(|rule| rule.has_http3());
        let udp_rules = || plan.rules.iter().filter_map(|rule| Some((rule, rule.udp.as_ref()?)));
        let mut zone_warnings = loaded.warnings.clone();
        zone_warnings.retain(|warning| warning.field.ends_with(".prefer_zone"));
        ConfigFacts {
            file: path.display().to_string(),
            zone_warnings,
            has_certificates: !plan.expiring().is_empty(),
            has_floating_ips: !plan.floating_ips.is_empty(),
            backlog: plan.tcp.backlog.into(),
            floating_ip_problems: ip_problems::find(plan),
            state_dir: plan.state_dir.clone(),
            acme: Box::new(plan.acme.clone()),
            oidc_clients: oidc_clients(plan),
            has_shared_rules: plan.cluster.as_ref().is_some_and(|cluster| cluster.shared_config),
            backends: literal.collect(),
            gossip_port: plan.cluster.as_ref().map(|cluster| cluster.bind.port()),
            plaintext_label: plaintext.map(|cluster| cluster.label.clone()),
            ports: bound.map(|address| address.port()).collect(),
            udp_ports: udp_rules()
                .flat_map(|(rule, _)| &rule.listen)
                .map(SocketAddr::port)
                .collect(),
            http3_ports: http3_rules.flat_map(|rule| &rule.listen).map(SocketAddr::port).collect(),
            kernel_families: diagnosis::families(plan),
            max_udp_flows: udp_rules().map(|(_, udp)| u64::from(udp.max_flows)).sum(),
            expiring: plan.expiring().into_iter().filter_map(describe_expiry).collect(),
            disks: disks.into_iter().filter_map(|(key, path)| disk_usage(key, path?)).collect(),
        }
    }
}

fn oidc_clients(plan: &Plan) -> Option<Vec<OidcPlan>> {
    Some(with_stored_rules(plan)?.oidc_clients().into_iter().cloned().collect())
}

/// Returns the space on the file system of `path`, or `None` if it is unknown. `key` is the
/// configuration key that sets `path`.
fn disk_usage(key: &'static str, path: &Path) -> Option<Disk> {
    let path = std::path::absolute(path).ok()?;
    // The directory may not exist yet, so use its nearest existing ancestor.
    let existing = path.ancestors().find(|path| path.exists())?;
    Some(Disk { key, path: existing.to_owned(), space: disk_space(existing).ok()? })
}
