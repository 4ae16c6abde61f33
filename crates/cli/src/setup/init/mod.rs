//! `tidegate init`: writes a starter configuration for a single node or a cluster.
//!
//! The text is validated before it is written, so the result is always a valid file or an error.

pub(crate) mod command;
mod discovery;
pub(super) mod files;
mod key_source;
mod start;
pub(super) mod text;
pub(super) mod token;

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

use files::{back_up, install_keys, prepare_tokens, replace_keeping_access};
use key_source::KeySource;
use tidegate_base::common::file::may_be_replaced;
use tidegate_base::common::secrecy::CLUSTER_SECRET_VARIABLE;
use tidegate_base::common::{Endpoint, Host};
use tidegate_cluster::transport::keyring::{SecretError, file as keys_file};
use tidegate_config::state_dir::{self, PACKAGE_CONFIG_DIR, PACKAGE_STATE_DIR};
use tidegate_node::registry::LOCK;
use tidegate_proxy::plan::Forwarding;

use super::keys::KeysError;
use super::service::Privileges;
use super::user::{User, find_user};

/// The user of the packaged service.
const PACKAGE_USER: &str = "tidegate";
/// Name of the key file, in the configuration's directory.
pub(super) const KEYS_FILE_NAME: &str = "cluster.keys";

/// The parts of a configuration that the file contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Contents {
    /// A node with its own rules.
    NodeAndRules,
    /// A node with shared configuration, and with the admin token that `tidegate apply` requires.
    Node,
    /// A node that joins a cluster in which shared configuration was detected. It has no token.
    JoiningNode,
    /// Rules for `tidegate apply`.
    Rules,
}

/// The options of `tidegate init`.
#[derive(Clone, Debug)]
pub struct InitOptions {
    /// The output file.
    pub file: PathBuf,
    /// The parts to write.
    pub contents: Contents,
    /// The rule's listen address.
    pub listen: SocketAddr,
    /// The names to serve over HTTPS, with ACME certificates.
    pub domains: Vec<String>,
    /// The contact address of the ACME account.
    pub email: Option<String>,
    /// The CA, if it is not Let's Encrypt.
    pub acme_directory: Option<String>,
    /// The rule's backends. Without any, it serves a placeholder response.
    pub backends: Vec<Endpoint>,
    /// Whether the rule proxies HTTP.
    pub http: bool,
    /// The rule's forwarding mode. For a node without rules, it selects only the privileges.
    pub forwarding: Forwarding,
    /// Whether clustering is enabled.
    pub cluster: bool,
    /// Members of the cluster to join.
    pub join: Vec<Endpoint>,
    /// The node's name in the cluster.
    pub node_name: Option<String>,
    /// The gossip address to advertise, instead of a detected one.
    pub advertise: Option<SocketAddr>,
    /// A key file to copy, instead of an existing `cluster.keys` next to the output file.
    pub keys: Option<PathBuf>,
    /// The addresses that move between the nodes.
    pub floating_ips: Vec<IpAddr>,
    /// Replace an existing file and keep a backup.
    pub force: bool,
}

impl InitOptions {
    /// The privileges that the node needs.
    fn privileges(&self) -> Privileges {
        Privileges {
            floating_ips: !self.floating_ips.is_empty(),
            kernel_forwarding: self.forwarding.is_kernel(),
        }
    }
}

/// Why nothing was written.
#[derive(Debug, thiserror::Error)]
pub enum InitError {
    /// The file already exists.
    #[error(
        "{file} already exists; use `--force` to replace it and keep a backup", file = .0.display()
    )]
    Exists(PathBuf),
    /// The file cannot be written.
    #[error("cannot write {path}: {error}", path = .0.display(), error = .1)]
    Write(PathBuf, io::Error),
    /// The directory is missing.
    #[error("directory {dir} does not exist; create it with `mkdir -p {dir}`", dir = .0.display())]
    NoDirectory(PathBuf),
    /// The key file is missing or invalid.
    #[error("{0}; {remedy}", remedy = .0.hint())]
    Keys(#[from] keys_file::KeyFileError),
    /// The variable with the cluster's secret is invalid.
    #[error("the variable {CLUSTER_SECRET_VARIABLE} {0}; {hint}", hint = SecretError::HINT)]
    Secret(#[from] SecretError),
    /// No key can be generated.
    #[error(transparent)]
    NewKey(#[from] KeysError),
    /// A joining node lacks the key of its cluster.
    #[error(
        "`--join` requires the cluster's key; copy `cluster.keys` from a member and pass it with \
         `--keys FILE`, or set {CLUSTER_SECRET_VARIABLE} if the cluster uses a secret"
    )]
    KeyRequired,
    /// The generated configuration is invalid.
    #[error("these options produce an invalid configuration:\n{0}")]
    InvalidConfig(tidegate_config::ConfigErrors),
}

/// Settings that depend on where the file is written.
#[derive(Clone, Debug, Default)]
pub(super) struct Location {
    /// The state directory, if one is known to exist.
    pub(super) state_dir: Option<&'static str>,
    /// The user that must own the key and token files, or `None` for the current user.
    key_owner: Option<User>,
}

impl Location {
    /// Uses the packaged service's settings if `file` is in its directory.
    pub(super) fn for_file(file: &Path) -> Location {
        let path = std::path::absolute(file).unwrap_or_else(|_| file.to_owned());
        match path.parent() == Some(Path::new(PACKAGE_CONFIG_DIR)) {
            true => {
                Location { state_dir: Some(PACKAGE_STATE_DIR), key_owner: find_user(PACKAGE_USER) }
            }
            false => Location::default(),
        }
    }

    /// The value of `state_dir` for a new `file`, if the directory is known. A node that has run with
    /// its default directory keeps that directory.
    pub(super) fn state_setting(&self, file: &Path) -> Option<String> {
        if let Some(dir) = self.state_dir {
            return Some(dir.to_owned());
        }
        let default = state_dir::default_for(file);
        LOCK.path(&default).exists().then(|| default.to_string_lossy().into_owned())
    }

    /// Like [`Location::state_setting`], for a node that cannot work without its state. `None` stands for
    /// the default directory outside the configuration's tree.
    pub(super) fn essential_state_setting(&self, file: &Path) -> Option<String> {
        const IN_TREE: &str = "./state";
        let is_in_use = tidegate_config::base_dir(file).join(IN_TREE).is_dir();
        // A container sets the variable, and may have a volume only for its configuration.
        let is_needed = is_in_use || !state_dir::is_default_in_home(file);
        self.state_setting(file).or_else(|| is_needed.then(|| IN_TREE.to_owned()))
    }

    pub(super) fn owner_ids(&self) -> Option<(u32, u32)> {
        self.key_owner.as_ref().map(|user| (user.uid, user.gid))
    }
}

/// Writes the configuration and returns the text to print.
///
/// # Errors
/// The options are invalid, or a file cannot be written.
pub fn init(options: &InitOptions) -> Result<String, InitError> {
    write_config(options, &Location::for_file(&options.file))
}

/// Returns the configuration for the working directory and its warnings, without writing or copying
/// any file.
///
/// # Errors
/// The options produce an invalid configuration.
pub fn render_for_stdout(options: &InitOptions) -> Result<(String, Vec<String>), InitError> {
    let dir = Path::new(".");
    let keys = if options.cluster { KeySource::find(options, dir)? } else { None };
    let keys_file = keys.and_then(|keys| keys.file);
    let (text, mut warnings) =
        render_validated(options, &Location::default(), dir, keys_file.as_deref())?;
    if options.cluster && keys_file.is_none() {
        warnings.push(format!(
            "the output names no key file; start every node with the same {CLUSTER_SECRET_VARIABLE}"
        ));
    }
    Ok((text, warnings))
}

/// Renders and validates the configuration, with the key file at its current path if it exists,
/// and with the token only if it exists. Returns the text and the warnings.
fn render_validated(
    options: &InitOptions,
    location: &Location,
    dir: &Path,
    keys_file: Option<&Path>,
) -> Result<(String, Vec<String>), InitError> {
    let name = options.file.display().to_string();
    let has_token = options.contents == Contents::Node && dir.join(token::FILE_NAME).exists();
    let has_read_token = has_token && dir.join(token::READ_FILE_NAME).exists();
    let paths = text::Paths {
        state_dir: location.state_dir,
        keys: keys_file,
        read_token: has_read_token.then_some(token::READ_FILE_NAME),
        token: has_token.then_some(token::FILE_NAME),
    };
    let text = text::render(options, paths);
    // ACME and shared rules require a state directory, and `parse` knows no default.
    let has_state_dir = options.contents != Contents::Rules && location.state_dir.is_some();
    let node_settings = if has_state_dir { "" } else { "state_dir: state\n" };
    // A secret stands in for a key file that does not exist yet.
    let stand_in = format!("  secret: \"{}\"\n", "x".repeat(32));
    let complete = text.replace(text::NO_KEYS_NOTE, &stand_in) + node_settings;
    let loaded = tidegate_config::parse(&complete, &name, dir).map_err(InitError::InvalidConfig)?;
    let warnings = loaded
        .warnings
        .iter()
        .map(|warning| format!("warning: {}", warning.format_with_file(&name)));
    Ok((text, warnings.chain(loop_warning(options)).chain(rules_note(options)).collect()))
}

/// Warns about a local backend on a port that the generated rule occupies. Validation accepts this
/// for a host name, which can be intended in a handwritten file.
fn loop_warning(options: &InitOptions) -> Option<String> {
    let listen = options.listen.ip();
    let is_on_localhost = listen == Ipv4Addr::LOCALHOST || listen == Ipv6Addr::LOCALHOST;
    let is_local = |host: &Host| match host {
        Host::Ip(ip) => *ip == listen || listen.is_unspecified() && ip.is_loopback(),
        Host::Name(name) => {
            name.eq_ignore_ascii_case("localhost") && (listen.is_unspecified() || is_on_localhost)
        }
    };
    // With `--domain`, the generated rule also listens on port 80.
    let is_occupied =
        |port: u16| port == options.listen.port() || port == 80 && !options.domains.is_empty();
    let mut backends = options.backends.iter();
    let backend = backends.find(|backend| is_local(&backend.host) && is_occupied(backend.port))?;
    Some(format!(
        "warning: tidegate itself listens on {backend}, which would cause a loop; move the backend \
         to another port"
    ))
}

/// Explains where the rules of a joining node come from. Without shared configuration, they must be
/// copied by hand, and the node reports ready either way.
fn rules_note(options: &InitOptions) -> Option<String> {
    if options.contents == Contents::JoiningNode {
        let note =
            "the cluster uses shared configuration: this node fetches its rules when it starts";
        return Some(note.to_owned());
    }
    if options.contents != Contents::NodeAndRules || options.join.is_empty() {
        return None;
    }
    let until_then = match options.backends.is_empty() {
        true => "; until then, it returns a placeholder 200 for every path",
        false => "",
    };
    Some(format!(
        "warning: rules are not copied from the cluster. Copy the rules and other shared settings \
         from an existing node's file before you send traffic to this node{until_then}"
    ))
}

/// Explains what the CA requires, and which step accepts its terms.
fn acme_note(options: &InitOptions) -> String {
    let terms = match options.acme_directory {
        Some(_) => "the CA's terms of service",
        None => "the Let's Encrypt Subscriber Agreement",
    };
    let (target, step) = match options.contents {
        Contents::Rules => ("the cluster", "applying the rules"),
        _ => ("this host", "starting the node"),
    };
    format!(
        "point the DNS records of each name to {target}, and open ports 80 and 443; {step} \
         orders the certificates and accepts {terms}"
    )
}

/// Writes the files. Returns the text to print, which ends with the next steps.
fn write_config(options: &InitOptions, location: &Location) -> Result<String, InitError> {
    let mut output = write_files(options, location)?;
    let name = options.file.display();
    output.extend(options.privileges().notes());
    output.push(match (options.contents, location.state_dir) {
        (Contents::Rules, _) => format!("activate the rules with: tidegate apply {name}"),
        (_, Some(_)) => "start the node with: systemctl restart tidegate".to_owned(),
        (_, None) => format!("start the node with: tidegate run {name}"),
    });
    Ok(output.join("\n") + "\n")
}

/// Checks that `file` can be a configuration file, and returns its directory.
pub(super) fn check_destination(file: &Path) -> Result<&Path, InitError> {
    let dir = Some(tidegate_config::base_dir(file)).filter(|dir| !dir.as_os_str().is_empty());
    let dir = dir.unwrap_or(Path::new("."));
    if file.is_dir() {
        let error = io::Error::other("it is a directory; specify a file");
        return Err(InitError::Write(file.to_owned(), error));
    }
    if let Err(error) = may_be_replaced(file) {
        let error = io::Error::other(format!("{error}; use `-` to write to standard output"));
        return Err(InitError::Write(file.to_owned(), error));
    }
    if !dir.is_dir() {
        return Err(InitError::NoDirectory(dir.to_owned()));
    }
    Ok(dir)
}

/// Validates and writes the configuration, its key file and its tokens. Returns the lines to print.
fn write_files(options: &InitOptions, location: &Location) -> Result<Vec<String>, InitError> {
    let file = &options.file;
    let dir = check_destination(file)?;
    let exists = file.symlink_metadata().is_ok();
    if exists && !options.force {
        return Err(InitError::Exists(file.clone()));
    }

    let keys = if options.cluster { Some(KeySource::choose(options, dir)?) } else { None };
    // Validate before the key file is written.
    let keys_file = keys.as_ref().and_then(|keys| keys.file.as_deref());
    let (_, mut output) = render_validated(options, location, dir, keys_file)?;
    let name = file.display().to_string();
    if let Some(keys) = &keys {
        output.extend(install_keys(keys, dir, location)?);
    }
    let has_token = options.contents == Contents::Node;
    if has_token {
        output.extend(prepare_tokens(dir, location)?);
    }
    let state_setting = if options.contents == Contents::NodeAndRules && options.domains.is_empty()
    {
        location.state_setting(file)
    } else {
        location.essential_state_setting(file)
    };
    let paths = text::Paths {
        state_dir: state_setting.as_deref(),
        keys: keys.as_ref().map(|_| Path::new(KEYS_FILE_NAME)),
        read_token: has_token.then_some(token::READ_FILE_NAME),
        token: has_token.then_some(token::FILE_NAME),
    };
    let text = text::render(options, paths);
    let backup = if exists { Some(back_up(file)?) } else { None };
    let write_error = |error| InitError::Write(file.clone(), error);
    replace_keeping_access(file, text.as_bytes()).map_err(write_error)?;
    output.insert(0, format!("wrote {name}"));
    output.extend(backup.map(|backup| format!("saved the previous file as {}", backup.display())));
    if !options.domains.is_empty() {
        output.push(acme_note(options));
    }
    Ok(output)
}

#[cfg(test)]
mod tests;
