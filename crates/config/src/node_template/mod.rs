//! Derives the configuration of a joining node from the node settings of a member.
//!
//! Every setting is copied, except for those that describe the member's host and for hooks. A hook
//! runs a program, so only the administrator of a host may add one.

mod new_host;
mod saved;
#[cfg(test)]
mod tests;

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

pub use self::new_host::NewHost;
pub use self::saved::{SavedFile, SavedSettings};
use crate::bundle::shared_rules::is_shared_key;
use crate::file::{File, Mapping, Yaml, syslog_address};
use crate::guard::has_text;
use crate::plan::Plan;
use crate::scalars::ConfigScalar;
use crate::schema::walk::for_each_text;
use crate::schema::{Kind, parsers};
use crate::schema_check;
use crate::syntax::yaml::{SpannedNode, Value};
use crate::syntax::{documents, variables};
use crate::written::is_log_output;

/// The settings that are replaced with paths on the new host.
const LOCAL_PATHS: [&str; 6] = [
    "state_dir",
    "cluster.state_dir",
    "cluster.keys_file",
    "cluster.secret",
    "admin.token_file",
    "admin.read_token_file",
];
/// The settings that depend on the size or the location of a host.
const HOST_SETTINGS: [&str; 4] =
    ["workers", "max_memory", "cluster.zone", "cluster.advertise_addr"];
/// The listeners whose address may belong to the member's host.
const LISTENERS: [&str; 4] =
    ["cluster.sync_addr", "cluster.cache_addr", "admin.listen", "admin.health_endpoint"];

/// The settings that a joining node takes from a member.
pub struct NodeTemplate {
    settings: Yaml,
    warnings: Vec<String>,
    has_floating_ips: bool,
}

/// The settings in which a joining node differs from the member.
#[derive(Clone)]
pub struct NewNode {
    /// The member's IP address.
    pub member_ip: IpAddr,
    /// The address that replaces `member_ip` in listeners.
    pub ip: IpAddr,
    /// The value of `cluster.peers`.
    pub peers: Vec<SocketAddr>,
    /// Further fields and their values, such as `cluster.node_name`.
    pub settings: Vec<(&'static str, String)>,
}

/// Returns the node settings that the file of `plan` sets, as YAML. Variables are replaced with
/// their values, so the result may contain secrets.
///
/// # Errors
///
/// The plan was not loaded from a file.
pub fn export_settings(plan: &Plan) -> Result<String, String> {
    // Unlike the other shared keys, a node's own `notify` list still applies after an apply.
    let mut settings = export(plan, |key| !is_shared_key(key) || has_text(key, "notify"))?;
    // The joining node receives the derived key instead.
    remove(&mut settings, "cluster.secret");
    serde_yaml::to_string(&settings).map_err(|error| error.to_string())
}

/// Parses a command-line value for `cluster.node_name` or `cluster.zone`.
///
/// # Errors
///
/// Returns a message with a hint if the name is invalid.
pub fn parse_name(text: &str) -> Result<String, String> {
    parsers::name(text).map(|()| text.to_owned()).map_err(|problem| problem.to_string())
}

impl NodeTemplate {
    /// Parses the output of [`export_settings`], and removes the hooks and the member's own paths.
    ///
    /// # Errors
    ///
    /// The text is not a YAML mapping.
    pub fn parse(text: &str) -> Result<Self, String> {
        let settings = serde_yaml::from_str(text).map_err(|_| "the settings are malformed")?;
        let mut settings = Yaml::Mapping(settings);
        for field in LOCAL_PATHS {
            remove(&mut settings, field);
        }
        let mut warnings = Vec::new();
        if remove(&mut settings, "dns_hooks").is_some() {
            let warning = "`dns_hooks` was not copied; install the programs, and add the section";
            warnings.push(warning.to_owned());
        }
        let has_floating_ips = settings["floating_ips"].get(0).is_some();
        if let Some(Yaml::Sequence(entries)) = settings.get_mut("floating_ips") {
            entries.retain_mut(|entry| adapt_floating_ip(entry, &mut warnings));
            if entries.is_empty() {
                remove(&mut settings, "floating_ips");
            }
        }
        Ok(NodeTemplate { settings, warnings, has_floating_ips })
    }

    /// Whether the member has a floating IP, even one that is not copied.
    pub fn has_floating_ips(&self) -> bool {
        self.has_floating_ips
    }

    /// The files and directories that must exist on the new host, as the settings spell them.
    pub fn required_paths(&self) -> Vec<PathBuf> {
        required_paths(&self.settings)
    }

    /// Returns the configuration of `node`, and a warning for each setting that was left out.
    pub fn render(&self, node: &NewNode) -> (String, Vec<String>) {
        let mut settings = self.settings.clone();
        let mut omitted = HOST_SETTINGS.to_vec();
        omitted.retain(|field| remove(&mut settings, field).is_some());
        for field in LISTENERS {
            let Some(value) = remove(&mut settings, field) else { continue };
            match node.adapt_listener(&value) {
                Some(address) => set(&mut settings, field, address.to_string().into()),
                None => omitted.push(field),
            }
        }
        set(&mut settings, "cluster.peers", node.peers.iter().map(ToString::to_string).collect());
        for (field, value) in &node.settings {
            set(&mut settings, field, value.as_str().into());
            omitted.retain(|other| other != field);
        }
        let mut warnings = self.warnings.clone();
        warnings.extend(omitted.into_iter().map(host_setting_warning));
        (to_text(&settings), warnings)
    }
}

impl NewNode {
    /// This node's equivalent of a member's listen address, if it is known.
    fn adapt_listener(&self, value: &Yaml) -> Option<SocketAddr> {
        let address = <SocketAddr as ConfigScalar>::read(value.as_str()?).ok()?;
        if address.ip() == self.member_ip {
            return Some(SocketAddr::new(self.ip, address.port()));
        }
        (address.ip().is_unspecified() || address.ip().is_loopback()).then_some(address)
    }
}

/// Returns the top-level keys of the file of `plan` that `is_wanted` selects.
fn export(plan: &Plan, is_wanted: fn(&SpannedNode) -> bool) -> Result<Yaml, String> {
    let source = plan.written.source();
    let (mut tree, files) =
        documents::parse(source.texts()).map_err(|_| "the node has no configuration file")?;
    if let Value::Map(pairs) = &mut tree.value {
        pairs.retain(|(key, _)| is_wanted(key));
    }
    variables::substitute(&mut tree, &|name| source.variable(name));
    // The file was valid when it was loaded, so the check only normalizes it.
    let (settings, _, _) = schema_check::check(tree, File::KEYS, files);
    Ok(settings)
}

fn required_paths(settings: &Yaml) -> Vec<PathBuf> {
    let mut paths = Vec::new();
    for_each_text(settings, |value| {
        if value.is_disabled {
            return;
        }
        let path = Path::new(value.text);
        if is_log_output(value.field) {
            // The node creates a log file, but not its directory.
            if syslog_address(value.text).is_none() {
                paths.extend(path.parent().map(Path::to_owned));
            }
        } else if matches!(value.kind, Kind::Path) {
            paths.push(path.to_owned());
        }
    });
    paths.retain(|path| !path.as_os_str().is_empty());
    paths
}

/// Prepares an entry of `floating_ips` for another host, and returns whether to keep it.
fn adapt_floating_ip(entry: &mut Yaml, warnings: &mut Vec<String>) -> bool {
    // Without the hook, the node would take over an address that the network does not route to it.
    if entry.get("on_change").is_some() {
        let address = entry["address"].as_str().unwrap_or_default();
        warnings.push(format!(
            "floating IP {address} was not copied, because it has an `on_change` hook; install the \
             program, and add the entry to `floating_ips`"
        ));
        return false;
    }
    if remove(entry, "interface").is_some() {
        warnings.push(host_setting_warning("floating_ips.interface"));
    }
    true
}

fn host_setting_warning(field: &str) -> String {
    format!(
        "`{field}` was not copied, because it depends on the host; set it if this node needs it"
    )
}

/// Removes a field such as `cluster.zone`, and returns its value.
fn remove(section: &mut Yaml, field: &str) -> Option<Yaml> {
    match field.split_once('.') {
        Some((key, rest)) => remove(section.get_mut(key)?, rest),
        None => section.as_mapping_mut()?.shift_remove(field),
    }
}

/// Sets a field, and creates the sections that contain it.
fn set(section: &mut Yaml, field: &str, value: Yaml) {
    if !section.is_mapping() {
        *section = Mapping::new().into();
    }
    match field.split_once('.') {
        Some((key, rest)) => set(&mut section[key], rest, value),
        None => section[field] = value,
    }
}

/// Formats `settings` with a blank line before each top-level key.
fn to_text(settings: &Yaml) -> String {
    let mut text = String::new();
    for (key, value) in settings.as_mapping().into_iter().flatten() {
        let section = Mapping::from_iter([(key.clone(), value.clone())]);
        text += "\n";
        text += &serde_yaml::to_string(&section).unwrap_or_default();
    }
    // Variables are already substituted, so any remaining `${` is literal text.
    text.replace("${", "$${")
}
