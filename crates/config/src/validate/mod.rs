//! Validates settings in combination and builds the plan. Each error is reported at the field that
//! needs to be fixed.

mod access_log;
mod authorization;
mod cluster;
mod context;
mod discovery;
mod filters;
mod floating_ips;
mod foreign_syntax;
mod geoip;
mod http;
mod likely_mistakes;
mod limits;
mod listeners;
mod networks;
mod notify;
mod otlp;
mod pool;
mod ports;
mod protocol;
mod route_context;
mod rule;
pub(crate) mod secret_files;
mod secret_values;
mod state_dir;
mod tls;
mod udp;
mod workers;

use std::collections::HashSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tidegate_base::common::file::{open, read_text};
use tidegate_cluster::ClusterPlan;
use tidegate_limits::geoip::GeoIp;
use tidegate_net::tls::Certificate;
use tidegate_net::{Keepalive, TcpOptions};
use tidegate_proxy::RuleSpec;
use tidegate_proxy::plan::WrittenRates;

pub use self::listeners::is_loop;
use crate::bundle::shared_rules::SharedRules;
use crate::error::{ConfigError, Problem};
use crate::file::{self, File, values};
use crate::plan::public_exceptions::PublicExceptions;
use crate::plan::rule_set::RuleSet;
use crate::plan::{AdminPlan, LogFormat, LogPlan, NodeSettings, Plan, SourcePath};
use crate::referenced_files::FileCache;
use crate::scalars::url::Url;
use crate::source::FileCopies;
use crate::syntax::positions::Positions;
use crate::watch::fingerprints::FileFingerprints;
use crate::written::PlanSource;

/// Collects errors, warnings, referenced files and upstreams while the plan is built.
pub(crate) struct Diagnostics<'a> {
    positions: &'a Positions,
    errors: Vec<ConfigError>,
    unsafe_settings: Vec<ConfigError>,
    /// Conditions that no real request meets. Their route decides how they are reported.
    dead_conditions: Vec<ConfigError>,
    public_exceptions: PublicExceptions,
    warnings: Vec<ConfigError>,
    /// The directory that relative paths are relative to.
    dir: &'a Path,
    copies: &'a FileCopies,
    /// Set while shared rules are validated. Their paths resolve only inside the bundle.
    bundle: Option<&'a SharedRules>,
    cache: FileCache,
    geoip: GeoIp,
    networks: networks::NamedNetworks,
    upstreams: pool::upstreams::Upstreams,
    /// The text of the rate limits of the rule that is being built.
    rates: WrittenRates,
    /// Files whose warnings have already been reported.
    warned_files: HashSet<PathBuf>,
    /// Private key files whose permissions were checked. Such a file can also contain certificates.
    checked_key_files: HashSet<PathBuf>,
    system_roots: Option<usize>,
    /// How to give the node a state directory, if it has none.
    missing_state_hint: Option<&'static str>,
    /// Whether the node is in a cluster that cannot replicate secrets.
    lacks_gossip_keys: bool,
    /// Whether the file has a `cluster` section, which a bundle implies.
    is_clustered: bool,
    /// The node's `access_log` section.
    node_log: Option<&'a file::AccessLog>,
    /// Whether rules are validated without a node, so that the node settings are only implied.
    lacks_node: bool,
    /// The value of `cluster.zone`.
    zone: Option<Arc<str>>,
}

impl Diagnostics<'_> {
    fn error(&mut self, field: &str, message: impl Into<String>, hint: impl Into<String>) {
        self.errors.push(self.positions.error(field, Problem::new(message, hint)));
    }

    /// Reports an error that rejects a file, but not a [stored](crate::stored) configuration. The
    /// caller must go on, and build a plan in which the setting does no harm.
    fn unsafe_setting(&mut self, field: &str, message: impl Into<String>, hint: impl Into<String>) {
        self.unsafe_settings.push(self.positions.error(field, Problem::new(message, hint)));
    }

    /// Reports a condition that no real request meets.
    fn dead_condition(&mut self, field: &str, problem: Problem) {
        self.dead_conditions.push(self.positions.error(field, problem));
    }

    /// Resolves `path`, substituting its copy if there is one.
    fn resolve_path(&self, path: &Path) -> PathBuf {
        if let Some(bundle) = self.bundle {
            return bundle.resolve(path);
        }
        let path = resolve(self.dir, path);
        // Saved copies are listed by absolute path, even if the configuration's path is relative.
        let by_absolute_path = || self.copies.get(&std::path::absolute(&path).ok()?);
        self.copies.get(&path).or_else(by_absolute_path).cloned().unwrap_or(path)
    }

    /// Reports an error unless one of `keys` is set. A rejected value already has its own error.
    fn error_unless_set(&mut self, field: &str, keys: &[&str], message: &str, hint: &str) {
        if !keys.iter().any(|key| self.positions.has(&format!("{field}.{key}"))) {
            self.error(field, message, hint);
        }
    }

    /// Returns whether `section` has both a certificate and its key, or neither. Reports an error
    /// if it has only one of them.
    fn check_key_pair(&mut self, section: &str, has_cert: bool, has_key: bool) -> bool {
        match (has_cert, has_key) {
            (true, false) => {
                self.error_unless_set(section, &["key"], "`cert` requires `key`", "add `key:`");
            }
            (false, true) => {
                self.error_unless_set(section, &["cert"], "`key` requires `cert`", "add `cert:`");
            }
            _ => {}
        }
        has_cert == has_key
    }

    fn warn(&mut self, field: &str, message: impl Into<String>, hint: impl Into<String>) {
        self.warnings.push(self.positions.error(field, Problem::new(message, hint)));
    }
}

/// The result of validation.
pub(crate) struct Validated {
    /// Valid only if there are no errors. The digests are not set yet.
    pub(crate) plan: Plan,
    pub(crate) errors: Vec<ConfigError>,
    /// The errors for which `plan` has been narrowed, so that it is still valid.
    pub(crate) unsafe_settings: Vec<ConfigError>,
    pub(crate) warnings: Vec<ConfigError>,
    /// Fingerprints of the referenced files, including unreadable ones.
    pub(crate) fingerprints: FileFingerprints,
}

/// Builds the plan. Relative paths are resolved against `dir`, and files listed in `copies` are
/// read from their copy. `written` has the values of `file` as they were written, without defaults.
/// `shared` is the bundle that the rules come from, if any.
pub(crate) fn plan(
    file: &File,
    written: &file::Yaml,
    positions: &Positions,
    dir: &Path,
    copies: &FileCopies,
    shared: Option<&SharedRules>,
) -> Validated {
    let mut diagnostics = Diagnostics {
        positions,
        errors: Vec::new(),
        unsafe_settings: Vec::new(),
        dead_conditions: Vec::new(),
        public_exceptions: PublicExceptions::new(),
        warnings: Vec::new(),
        dir,
        copies,
        bundle: None,
        cache: FileCache::default(),
        geoip: GeoIp::default(),
        networks: networks::NamedNetworks::default(),
        upstreams: pool::upstreams::Upstreams::default(),
        rates: WrittenRates::default(),
        warned_files: HashSet::new(),
        checked_key_files: HashSet::new(),
        system_roots: None,
        missing_state_hint: None,
        lacks_gossip_keys: false,
        is_clustered: file.cluster.is_some(),
        lacks_node: file.cluster.is_some() && !positions.has("cluster"),
        node_log: file.access_log.as_ref(),
        zone: file.cluster.as_ref().and_then(|cluster| cluster.zone.as_deref()).map(Arc::from),
    };
    foreign_syntax::check(written, &mut diagnostics);
    let tcp = tcp(&file.tcp);
    let state_dir = state_dir::plan(file, &mut diagnostics);
    let cluster = file.cluster.as_ref().map(|cluster| ClusterPlan {
        state_dir: state_dir.clone(),
        ..cluster::plan(cluster, dir, &mut diagnostics)
    });
    // The `cluster` section of a bundle is implied. Each node checks its own keys.
    diagnostics.lacks_gossip_keys = diagnostics.positions.has("cluster")
        && file.cluster.as_ref().is_some_and(|cluster| !cluster::has_keys(cluster, &diagnostics));
    diagnostics.bundle = shared;
    let geoip_files = geoip::load(file, &mut diagnostics);
    networks::define(file, &mut diagnostics);
    let trusted = diagnostics.networks.resolve(&file.trusted_proxies);
    let upstreams = pool::upstreams::define(file, tcp, &mut diagnostics);
    let mut regexes = http::regex_budget::RegexBudget::default();
    let (mut rules, routes) = rule::plans(file, tcp, &trusted, &mut regexes, &mut diagnostics);
    let acme = tls::acme::plan(file, &mut rules, &routes, &mut diagnostics);
    tls::coverage::check(file, &rules, &routes, &mut diagnostics);
    pool::upstream_uses::check(&rules, &routes, &mut diagnostics);
    diagnostics.bundle = None;
    networks::report_unknown_names(written, &mut diagnostics);
    geoip::check_uses(written, &mut diagnostics);
    let admin = admin(&file.admin, &mut diagnostics);
    let tracing = file
        .tracing
        .as_ref()
        .and_then(|section| otlp::plan(section, cluster.as_ref(), &mut diagnostics));
    if shared.is_some() {
        // The node has loaded these files already, and their current state must not block an apply.
        let own_files = [
            "admin.token_file",
            "admin.read_token_file",
            "admin.tls",
            "cluster.keys_file",
            "tracing.tls",
        ];
        diagnostics
            .errors
            .retain(|error| !own_files.iter().any(|key| error.field.starts_with(key)));
    }
    let webhooks = notify::plans(file, shared, &mut diagnostics);
    secret_values::check(written, &mut diagnostics);
    likely_mistakes::check(file, written, &rules, &routes, &mut diagnostics);
    check_listeners(&rules, &admin, cluster.as_ref(), &mut diagnostics);
    if !trusted.is_unset() {
        check_trusted_proxies_are_used(&rules, &mut diagnostics);
    }
    let mut floating_ips = floating_ips::plans(file, &mut diagnostics);
    if file.drill {
        floating_ips.clear();
        let message = "disables floating IPs, webhooks and ACME orders";
        diagnostics.warn("drill", message, "remove the key before this node serves real clients");
    }
    let node = NodeSettings {
        workers: file.workers.map_or_else(workers::default_count, |count| count as usize),
        max_memory: file.max_memory.0,
        shutdown_timeout: file.shutdown_timeout.0,
        drain_delay: file.drain_delay.0,
        upgrade_timeout: file.upgrade_timeout.0,
        drill: file.drill,
        log: LogPlan {
            level: file.log.level.clone(),
            format: match file.log.format {
                file::LogFormat::Text => LogFormat::Text,
                file::LogFormat::Json => LogFormat::Json,
            },
        },
        access_log: file
            .access_log
            .as_ref()
            .and_then(|log| access_log::for_node(log, &mut diagnostics)),
        access_log_options: access_log::options::plan(file, &rules, &mut diagnostics),
        admin,
        tcp,
        state_dir,
        state_dir_key: state_dir::key(file),
        cluster,
        zone: diagnostics.zone.clone(),
        geoip: diagnostics.geoip.clone(),
        geoip_files,
        floating_ips,
        discovery: discovery::plan(file, &rules, &mut diagnostics),
        tracing,
        notify: webhooks.local,
    };
    udp::loops::check(&rules, &node, &mut diagnostics);
    protocol::kernel::check(file, written, &rules, &mut diagnostics);
    udp::check(file, written, &rules, &mut diagnostics);
    likely_mistakes::dead_conditions::report(&rules, &routes, &mut diagnostics);
    // This comes last, because the other checks would report the backends that it removes.
    pool::plaintext_upstreams::check(file, &mut rules, &routes, &mut diagnostics);
    let route_locations = rule::route_locations(&rules, &routes, positions);
    let rules = rules.into_iter().map(|(_, rule)| sort_listeners(rule)).collect();
    let plan = Plan {
        node,
        rules: RuleSet {
            upstreams,
            network_files: diagnostics.networks.files,
            notify: webhooks.shared,
            ..RuleSet::new(rules, trusted)
        },
        acme,
        digest: String::new(),
        settings_digest: String::new(),
        written: PlanSource::from_validation(
            route_locations,
            regexes.into_regexes(),
            std::mem::take(&mut diagnostics.public_exceptions),
        ),
    };
    let Diagnostics { errors, unsafe_settings, warnings, cache, .. } = diagnostics;
    Validated { plan, errors, unsafe_settings, warnings, fingerprints: cache.fingerprints }
}

/// Checks the listeners of the rules against each other and against the node's own.
fn check_listeners(
    rules: &[(usize, RuleSpec)],
    admin: &AdminPlan,
    cluster: Option<&ClusterPlan>,
    diagnostics: &mut Diagnostics<'_>,
) {
    let mut tcp = vec![("admin.listen", admin.listen)];
    let mut udp = Vec::new();
    if let Some(address) = admin.health {
        tcp.push(("admin.health_endpoint", address));
    }
    if let Some(cluster) = cluster {
        udp.push(("cluster.bind_addr", cluster.bind));
        tcp.push(("cluster.sync_addr", cluster.sync_bind));
        if let Some(address) = cluster.cache_bind {
            tcp.push(("cluster.cache_addr", address));
        }
    }
    listeners::check(rules, &tcp, &udp, diagnostics);
}

fn check_trusted_proxies_are_used(rules: &[(usize, RuleSpec)], diagnostics: &mut Diagnostics<'_>) {
    if rules.iter().any(|(_, rule)| rule.proxy_from.is_some() || rule.http.is_some()) {
        return;
    }
    let message = "has no effect, because no rule uses HTTP or accepts PROXY headers";
    let hint = "write `proxy_protocol: { accept: true }` in a rule, or remove it";
    diagnostics.warn("trusted_proxies", message, hint);
}

/// Sorts IPv4 listeners first, because they cannot be bound after a dual-stack `[::]` listener.
fn sort_listeners(mut rule: RuleSpec) -> RuleSpec {
    rule.listen.sort_by_key(SocketAddr::is_ipv6);
    rule.listen_ranges.sort_by_key(|range| range.first().is_ipv6());
    if let Some(plaintext) = &mut rule.plaintext {
        plaintext.listen.sort_by_key(|range| range.first().is_ipv6());
    }
    rule
}

fn tcp(tcp: &file::Tcp) -> TcpOptions {
    TcpOptions {
        nodelay: tcp.nodelay,
        keepalive: Keepalive {
            idle: tcp.keepalive.idle.0,
            interval: tcp.keepalive.interval.0,
            count: tcp.keepalive.count,
        },
        backlog: tcp.backlog,
        max_handshakes: tcp.max_handshakes,
    }
}

/// Builds the admin listener's plan and reads its token. A listener that is not on loopback
/// requires a token file.
fn admin(admin: &file::Admin, diagnostics: &mut Diagnostics<'_>) -> AdminPlan {
    let listen = admin.listen.0;
    let (token_file, token) =
        load_token("admin.token_file", admin.token_file.as_deref(), diagnostics);
    let (read_token_file, read_token) =
        load_token("admin.read_token_file", admin.read_token_file.as_deref(), diagnostics);
    if read_token.is_some() && read_token == token {
        let message = "contains the admin token, so it grants full access";
        let hint = "replace it with the output of `openssl rand -hex 32`";
        diagnostics.unsafe_setting("admin.read_token_file", message, hint);
    }
    // A rejected value already has its own error.
    let has_token_file =
        admin.token_file.is_some() || diagnostics.positions.has("admin.token_file");
    if !has_token_file && !listen.ip().to_canonical().is_loopback() {
        let message = format!("{listen} is reachable from other hosts, but no token is set");
        let hint = format!("add `token_file:`, or listen on `127.0.0.1:{}`", listen.port());
        diagnostics.error("admin.listen", message, hint);
    }
    if !has_token_file && admin.read_token_file.is_some() {
        let message = "has no effect, because every local client may read without `token_file`";
        diagnostics.error("admin.read_token_file", message, "add `token_file:`");
    }
    let tls = admin.tls.as_ref().and_then(|tls| admin_certificate(tls, diagnostics));
    let trusted_origins = values(&admin.trusted_origins);
    AdminPlan {
        listen,
        token,
        token_file,
        read_token,
        read_token_file,
        tls,
        health: admin.health_endpoint.as_ref().map(|health| health.0),
        trusted_origins: trusted_origins.iter().map(Url::origin).collect(),
    }
}

/// Reads the token file that is configured at `field`, if any. Returns its path and the token.
fn load_token(
    field: &str,
    path: Option<&Path>,
    diagnostics: &mut Diagnostics<'_>,
) -> (SourcePath, Option<String>) {
    let Some(path) = path else { return (SourcePath(None), None) };
    let path = diagnostics.resolve_path(path);
    diagnostics.cache.fingerprints.record(&path);
    let token = read_token(&path)
        .map_err(|problem| diagnostics.error(field, problem.message, problem.hint));
    (SourcePath(Some(path)), token.ok())
}

fn admin_certificate(
    tls: &file::AdminTls,
    diagnostics: &mut Diagnostics<'_>,
) -> Option<Arc<Certificate>> {
    const SECTION: &str = "admin.tls";
    let (cert, key) = (tls.cert.as_deref(), tls.key.as_deref());
    let key = diagnostics.key_file(SECTION, cert, key);
    if !diagnostics.check_key_pair(SECTION, cert.is_some(), key.is_some()) {
        return None;
    }
    let Some((cert, key)) = cert.zip(key) else {
        diagnostics.error(SECTION, "has no certificate", "add `cert:` and `key:`");
        return None;
    };
    diagnostics.server_certificate(SECTION, cert, key, None)
}

/// Reads a single-line token for use in an `Authorization` header.
pub(crate) fn read_token(path: &Path) -> Result<String, Problem> {
    const MAX_BYTES: u64 = 4096;
    let read = open(path).and_then(|file| read_text(file, MAX_BYTES));
    let text = read.map_err(|error| {
        let message = format!("{} cannot be read: {error}", path.display());
        Problem::new(message, Problem::read_hint(&error))
    })?;
    let token = text.trim();
    if token.is_empty() {
        let message = format!("{} is empty", path.display());
        return Err(Problem::new(
            message,
            "write a secret to it, for example the output of `openssl rand -hex 32`",
        ));
    }
    if !token.bytes().all(|b| b.is_ascii_graphic()) {
        let message = format!("{} does not contain a valid token", path.display());
        let hint = "write one line of at most 4096 printable ASCII characters without spaces";
        return Err(Problem::new(message, hint));
    }
    Ok(token.to_owned())
}

/// Resolves a configured path against `dir`.
pub(crate) fn resolve(dir: &Path, path: &Path) -> PathBuf {
    // `join` leaves an absolute path as it is.
    dir.join(path.strip_prefix("./").unwrap_or(path))
}
