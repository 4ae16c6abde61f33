//! `tidegate init`: writes a starter configuration for a single node or a cluster.
//!
//! The text is validated before it is written, so the result is always a valid file or an error.

pub(super) mod command;
mod discovery;
mod text;

use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::chown;
use std::path::{Path, PathBuf};
use std::{fs, io};

use super::user::{User, find_user};
use crate::base::Endpoint;
use crate::base::file::may_be_replaced;
use crate::base::whole_file::{Access, replace};
use crate::cluster::is_public;
use crate::cluster::transport::keyring::file as keys_file;
use crate::config;

/// The configuration directory, state directory and user of the packaged service.
const PACKAGE_DIR: &str = "/etc/tidegate";
const PACKAGE_STATE_DIR: &str = "/var/lib/tidegate";
const PACKAGE_USER: &str = "tidegate";
/// Name of the key file, in the configuration's directory.
const KEYS_FILE_NAME: &str = "cluster.keys";
/// Maximum number of backups per file.
const MAX_BACKUPS: u32 = 1000;

const ACME_NOTE: &str = "point the DNS records of each name to this host, and open ports 80 and 443; \
    starting the node orders the certificates and accepts the Let's Encrypt Subscriber Agreement";

/// The options of `tidegate init`.
#[derive(Clone, Debug)]
pub struct InitOptions {
    /// The output file.
    pub file: PathBuf,
    /// The rule's listen address.
    pub listen: SocketAddr,
    /// The names to serve over HTTPS, with certificates from Let's Encrypt.
    pub domains: Vec<String>,
    /// The contact address of the ACME account.
    pub email: Option<String>,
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
    /// A key file to copy, instead of an existing `cluster.keys` next to the output file.
    pub keys: Option<PathBuf>,
    /// Whether the cluster provides the rules, so that the file has none.
    pub shared_config: bool,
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
    /// A cluster node has domains, and there are no keys.
    #[error(
        "`--domain` requires cluster keys, because nodes send private keys to each other; create \
         them once for all nodes with `tidegate keys generate`, and pass the file with `--keys FILE`"
    )]
    DomainWithoutKeys,
    /// The generated configuration is invalid.
    #[error("these options produce an invalid configuration:\n{0}")]
    InvalidConfig(config::ConfigErrors),
}

/// Settings that depend on where the file is written.
#[derive(Clone, Debug, Default)]
struct Location {
    /// The state directory, if one is known to exist.
    state_dir: Option<&'static str>,
    /// The user that must own the key file, or `None` for the current user.
    key_owner: Option<User>,
}

impl Location {
    /// Uses the packaged service's settings if `file` is in its directory.
    fn for_file(file: &Path) -> Location {
        let path = std::path::absolute(file).unwrap_or_else(|_| file.to_owned());
        match path.parent() == Some(Path::new(PACKAGE_DIR)) {
            true => {
                Location { state_dir: Some(PACKAGE_STATE_DIR), key_owner: find_user(PACKAGE_USER) }
            }
            false => Location::default(),
        }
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

/// Renders and validates the configuration, with the key file at its current path. Returns the
/// text, that path and the warnings.
fn render_validated(
    options: &InitOptions,
    location: &Location,
    dir: &Path,
) -> Result<(String, Option<PathBuf>, Vec<String>), InitError> {
    let keys = if options.cluster { find_keys_file(options, dir)? } else { None };
    if let (None, Some(public)) = (&keys, options.join.iter().find_map(public_address)) {
        return Err(InitError::PublicPeer(public));
    }
    if options.cluster && keys.is_none() && !options.domains.is_empty() {
        return Err(InitError::DomainWithoutKeys);
    }
    let name = options.file.display().to_string();
    let text = text::render(options, location.state_dir, keys.as_deref());
    let loaded = config::parse(&text, &name, dir).map_err(InitError::InvalidConfig)?;
    let warnings = loaded
        .warnings
        .iter()
        .map(|warning| format!("warning: {}", warning.format_with_file(&name)));
    let rules_note = (!options.join.is_empty()).then(|| rules_note(options));
    Ok((text, keys, warnings.chain(rules_note).collect()))
}

/// Explains where the rules of a joining node come from. Without shared configuration, they must be
/// copied by hand, and the node reports ready either way.
fn rules_note(options: &InitOptions) -> String {
    if options.shared_config {
        return "the cluster uses shared configuration: this node fetches its rules when it starts"
            .to_owned();
    }
    let until_then = match options.backends.is_empty() {
        true => "; until then, it returns a placeholder 200 for every path",
        false => "",
    };
    format!(
        "warning: rules are not copied from the cluster. Copy the rules and other shared settings \
         from an existing node's file before you send traffic to this node{until_then}"
    )
}

/// Validates and writes the configuration and its key file. Returns the text to print.
fn write_config(options: &InitOptions, location: &Location) -> Result<String, InitError> {
    let file = &options.file;
    let dir = Some(config::base_dir(file)).filter(|dir| !dir.as_os_str().is_empty());
    let dir = dir.unwrap_or(Path::new("."));
    if file.is_dir() {
        let error = io::Error::other("it is a directory; specify a file");
        return Err(InitError::Write(file.clone(), error));
    }
    if let Err(error) = may_be_replaced(file) {
        let error = io::Error::other(format!("{error}; use `-` to write to standard output"));
        return Err(InitError::Write(file.clone(), error));
    }
    if !dir.is_dir() {
        return Err(InitError::NoDirectory(dir.to_owned()));
    }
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
    let text =
        text::render(options, location.state_dir, keys.as_ref().map(|_| Path::new(KEYS_FILE_NAME)));
    let backup = if exists { Some(back_up(file)?) } else { None };
    let write_error = |error| InitError::Write(file.clone(), error);
    replace(file, text.as_bytes(), Access { mode: 0o644, owner: None }).map_err(write_error)?;
    output.insert(0, format!("wrote {name}"));
    output.extend(backup.map(|backup| format!("saved the previous file as {}", backup.display())));
    if !options.domains.is_empty() {
        output.push(ACME_NOTE.to_owned());
    }
    output.push(match location.state_dir {
        Some(_) => "start the node with: systemctl restart tidegate".to_owned(),
        None => format!("start the node with: tidegate run {name}"),
    });
    Ok(output.join("\n") + "\n")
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

/// Copies the key file into `dir`, readable only by the node's user. Returns the line to print,
/// or `None` if the file was already there.
fn copy_keys(source: &Path, dir: &Path, location: &Location) -> Result<Option<String>, InitError> {
    let destination = dir.join(KEYS_FILE_NAME);
    let write_error = |error| InitError::Write(destination.clone(), error);
    let owner = location.key_owner.as_ref().map(|user| (user.uid, user.gid));
    let is_same_file = fs::canonicalize(source).ok() == fs::canonicalize(&destination).ok();
    if is_same_file {
        // The service user may not be able to read a file that root created.
        if let Some((user, group)) = owner {
            chown(&destination, Some(user), Some(group)).map_err(write_error)?;
        }
        return Ok(None);
    }
    let contents = fs::read(source).map_err(write_error)?;
    let backup = if destination.exists() { Some(back_up(&destination)?) } else { None };
    replace(&destination, &contents, Access { owner, ..Access::PRIVATE }).map_err(write_error)?;
    let backup = backup.map(|backup| format!("; saved the previous keys as {}", backup.display()));
    Ok(Some(format!("copied the keys to {}{}", destination.display(), backup.unwrap_or_default())))
}

fn public_address(peer: &Endpoint) -> Option<IpAddr> {
    peer.literal().map(|address| address.ip()).filter(|ip| is_public(*ip))
}

/// Hard-links `path` to an unused backup name and returns that name.
fn back_up(path: &Path) -> Result<PathBuf, InitError> {
    let mut attempts = (1..=MAX_BACKUPS).map(|number| {
        let mut name = path.as_os_str().to_owned();
        name.push(if number == 1 { ".old".to_owned() } else { format!(".old{number}") });
        let backup = PathBuf::from(name);
        fs::hard_link(path, &backup).map(|()| backup)
    });
    let is_name_taken = |error: &io::Error| error.kind() == io::ErrorKind::AlreadyExists;
    let outcome = attempts.find(|backup| !backup.as_ref().is_err_and(is_name_taken));
    let too_many_backups = || Err(io::Error::other("too many backups already exist; delete some"));
    outcome
        .unwrap_or_else(too_many_backups)
        .map_err(|error| InitError::Write(path.to_owned(), error))
}

#[cfg(test)]
mod tests;
