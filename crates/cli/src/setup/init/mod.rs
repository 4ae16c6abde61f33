//! `tidegate init`: writes a starter configuration for a single node or a cluster.
//!
//! The text is validated before it is written, so the result is always a valid file or an error.

pub(crate) mod command;
mod discovery;
pub(super) mod files;
mod start;
pub(super) mod text;
pub(super) mod token;

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

use files::{back_up, copy_keys, prepare_tokens, replace_keeping_access};
use tidegate_base::common::file::may_be_replaced;
use tidegate_base::common::{Endpoint, Host};
use tidegate_cluster::is_public;
use tidegate_cluster::transport::keyring::file as keys_file;

use super::user::{User, find_user};

/// The configuration directory, state directory and user of the packaged service.
const PACKAGE_DIR: &str = "/etc/tidegate";
const PACKAGE_STATE_DIR: &str = "/var/lib/tidegate";
const PACKAGE_USER: &str = "tidegate";
/// Name of the key file, in the configuration's directory.
pub(super) const KEYS_FILE_NAME: &str = "cluster.keys";

pub(super) const FLOATING_IP_NOTE: &str = "a floating IP requires CAP_NET_ADMIN and CAP_NET_RAW; under systemd, \
    install the drop-in /usr/share/tidegate/floating-ips.conf";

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
    /// A peer has a public address, and there are no keys.
    #[error(
        "{0} is a public address, and gossip is unencrypted without keys; copy the cluster's \
         key file to this host and pass it with `--keys FILE` (create it once for all nodes \
         with `tidegate keys generate`), or join through a private address"
    )]
    PublicPeer(IpAddr),
    /// An option of a cluster node is unsafe without keys, and there are none.
    #[error(
        "`{option}` requires cluster keys, because {reason}; create them once for all nodes with \
         `tidegate keys generate`, and pass the file with `--keys FILE`"
    )]
    KeysRequired {
        /// The command-line option.
        option: &'static str,
        /// The risk that the keys prevent.
        reason: &'static str,
    },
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
        match path.parent() == Some(Path::new(PACKAGE_DIR)) {
            true => {
                Location { state_dir: Some(PACKAGE_STATE_DIR), key_owner: find_user(PACKAGE_USER) }
            }
            false => Location::default(),
        }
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
    let (text, _, warnings) = render_validated(options, &Location::default(), Path::new("."))?;
    Ok((text, warnings))
}

/// Renders and validates the configuration, with the key file at its current path and with the
/// token only if it exists. Returns the text, the key file's path and the warnings.
fn render_validated(
    options: &InitOptions,
    location: &Location,
    dir: &Path,
) -> Result<(String, Option<PathBuf>, Vec<String>), InitError> {
    let keys = if options.cluster { find_keys_file(options, dir)? } else { None };
    // Without keys, gossip with a public address would cross the Internet in plaintext.
    if let (None, Some(public)) = (&keys, options.join.iter().find_map(public_address)) {
        return Err(InitError::PublicPeer(public));
    }
    if options.cluster && keys.is_none() {
        check_keys_are_optional(options)?;
    }
    let name = options.file.display().to_string();
    let has_token = options.contents == Contents::Node && dir.join(token::FILE_NAME).exists();
    let has_read_token = has_token && dir.join(token::READ_FILE_NAME).exists();
    let paths = text::Paths {
        state_dir: location.state_dir,
        keys: keys.as_deref(),
        read_token: has_read_token.then_some(token::READ_FILE_NAME),
        token: has_token.then_some(token::FILE_NAME),
    };
    let text = text::render(options, paths);
    // ACME requires a state directory, which each node provides for applied rules.
    let node_settings = if options.contents == Contents::Rules { "state_dir: state\n" } else { "" };
    let loaded = tidegate_config::parse(&format!("{text}{node_settings}"), &name, dir)
        .map_err(InitError::InvalidConfig)?;
    let warnings = loaded
        .warnings
        .iter()
        .map(|warning| format!("warning: {}", warning.format_with_file(&name)));
    Ok((text, keys, warnings.chain(loop_warning(options)).chain(rules_note(options)).collect()))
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

/// Fails if a cluster node with these options needs keys.
fn check_keys_are_optional(options: &InitOptions) -> Result<(), InitError> {
    let private_keys = "nodes send private keys to each other";
    let (option, reason) = if options.contents == Contents::Node {
        ("--shared-config", private_keys)
    } else if !options.domains.is_empty() {
        ("--domain", private_keys)
    } else if !options.floating_ips.is_empty() {
        ("--floating-ip", "a forged heartbeat could move the address")
    } else {
        return Ok(());
    };
    Err(InitError::KeysRequired { option, reason })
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
    if !options.floating_ips.is_empty() {
        output.push(FLOATING_IP_NOTE.to_owned());
    }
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

    // Validate before the key file is copied.
    let (_, keys, mut output) = render_validated(options, location, dir)?;
    let name = file.display().to_string();
    if let Some(keys) = &keys {
        output.extend(copy_keys(keys, dir, location)?);
    }
    let has_token = options.contents == Contents::Node;
    if has_token {
        output.extend(prepare_tokens(dir, location)?);
    }
    let paths = text::Paths {
        state_dir: location.state_dir,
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

/// Finds the key file: `--keys`, or else `cluster.keys` in `dir`.
fn find_keys_file(options: &InitOptions, dir: &Path) -> Result<Option<PathBuf>, InitError> {
    let default_path = dir.join(KEYS_FILE_NAME);
    let source = match &options.keys {
        Some(path) => path.clone(),
        None if default_path.exists() => default_path,
        None => return Ok(None),
    };
    keys_file::read(&source)?;
    Ok(Some(std::path::absolute(&source).unwrap_or(source)))
}

fn public_address(peer: &Endpoint) -> Option<IpAddr> {
    peer.literal().map(|address| address.ip()).filter(|ip| is_public(*ip))
}

#[cfg(test)]
mod tests;
