//! `tidegate init`: a configuration to begin with, alone or in a cluster.
//!
//! What is written was loaded before, so that whatever is asked for is either a good file or a
//! refusal that says why.

pub(super) mod command;
mod text;

use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::chown;
use std::path::{Path, PathBuf};
use std::{fs, io};

use super::user::{User, user_named};
use crate::base::Endpoint;
use crate::base::file::may_be_replaced;
use crate::base::whole_file::{Access, replace};
use crate::cluster::is_public;
use crate::cluster::transport::keyring::file as keys_file;
use crate::config;

/// Where the package has its configuration, the state of its node, and the user that runs it.
const PACKAGE_DIR: &str = "/etc/tidegate";
const PACKAGE_STATE: &str = "/var/lib/tidegate";
const PACKAGE_USER: &str = "tidegate";
/// The keys of the cluster, beside the configuration.
const KEYS: &str = "cluster.keys";
/// Most copies of former files that are kept beside one.
const MOST_KEPT: u32 = 1000;

/// What to write.
#[derive(Clone, Debug)]
pub struct InitOptions {
    /// The file.
    pub file: PathBuf,
    /// Where its rule listens.
    pub listen: SocketAddr,
    /// Where it leads; none: it answers by itself.
    pub backends: Vec<Endpoint>,
    /// Whether the rule reads HTTP.
    pub http: bool,
    /// Whether the node is one of a cluster.
    pub cluster: bool,
    /// Members of the cluster that it joins.
    pub join: Vec<Endpoint>,
    /// Its name there.
    pub node_name: Option<String>,
    /// The cluster's keys, when they are not `cluster.keys` beside the file.
    pub keys: Option<PathBuf>,
    /// Whether a file that is there may be replaced; it is kept beside the new one.
    pub force: bool,
}

/// Why nothing was written.
#[derive(Debug, thiserror::Error)]
pub enum InitError {
    /// The file is there.
    #[error(
        "{file} already exists; use `--force` to replace it and keep a backup", file = .0.display()
    )]
    Exists(PathBuf),
    /// No file can be there.
    #[error("cannot write {path}: {error}", path = .0.display(), error = .1)]
    Write(PathBuf, io::Error),
    /// The directory is missing.
    #[error("directory {dir} does not exist; create it with `mkdir -p {dir}`", dir = .0.display())]
    NoDirectory(PathBuf),
    /// The keys are missing, or are none.
    #[error("{0}; {remedy}", remedy = .0.remedy())]
    Keys(#[from] keys_file::FileError),
    /// A public peer without keys.
    #[error(
        "{0} is a public address, and gossip is unencrypted without keys; copy the cluster's \
         key file to this host and pass it with `--keys FILE` (create it once for all nodes \
         with `tidegate keys generate`), or join through a private address"
    )]
    Public(IpAddr),
    /// The file would have faults.
    #[error("these options produce an invalid configuration:\n{0}")]
    Faults(config::Faults),
}

/// What is particular about the place of the file.
#[derive(Clone, Debug, Default)]
struct Place {
    /// The state directory, where one is known to be there for the node.
    state_dir: Option<&'static str>,
    /// Who must be able to read the keys; `None`: whoever writes them.
    reader: Option<User>,
}

impl Place {
    /// That of `file`; in the package's directory, the package's own.
    fn of(file: &Path) -> Place {
        let path = std::path::absolute(file).unwrap_or_else(|_| file.to_owned());
        match path.parent() == Some(Path::new(PACKAGE_DIR)) {
            true => Place { state_dir: Some(PACKAGE_STATE), reader: user_named(PACKAGE_USER) },
            false => Place::default(),
        }
    }
}

/// Writes the file; returns what to say of it.
///
/// # Errors
/// Nothing was written, and why.
pub fn init(options: &InitOptions) -> Result<String, InitError> {
    write(options, &Place::of(&options.file))
}

/// The file as it would be written beside the working directory's other ones, and what is to be said of
/// it. Keys stay where they are.
///
/// # Errors
/// It would be no good file, and why.
pub fn text(options: &InitOptions) -> Result<(String, Vec<String>), InitError> {
    let (text, _, warnings) = checked(options, &Place::default(), Path::new("."))?;
    Ok((text, warnings))
}

/// The file with its keys named where they are now, where that is, and what is to be warned of.
fn checked(
    options: &InitOptions,
    place: &Place,
    dir: &Path,
) -> Result<(String, Option<PathBuf>, Vec<String>), InitError> {
    let keys = if options.cluster { keys(options, dir)? } else { None };
    if let (None, Some(public)) = (&keys, options.join.iter().find_map(public_address)) {
        return Err(InitError::Public(public));
    }
    let name = options.file.display().to_string();
    let text = text::render(options, place.state_dir, keys.as_deref());
    let loaded = config::parse(&text, &name, dir).map_err(InitError::Faults)?;
    let warnings = loaded.warnings.iter().map(|one| format!("warning: {}", one.in_file(&name)));
    let rules_note = (!options.join.is_empty()).then(|| rules_note(options));
    Ok((text, keys, warnings.chain(rules_note).collect()))
}

/// Joining shares cluster state but no configuration, and the node reports ready either way.
fn rules_note(options: &InitOptions) -> String {
    let until_then = match options.backends.is_empty() {
        true => "; until then, it returns a placeholder 200 for every path",
        false => "",
    };
    format!(
        "warning: rules are not copied from the cluster. Copy the rules and other shared settings \
         from an existing node's file before you send traffic to this node{until_then}"
    )
}

fn write(options: &InitOptions, place: &Place) -> Result<String, InitError> {
    let file = &options.file;
    let dir = Some(config::dir_of(file)).filter(|dir| !dir.as_os_str().is_empty());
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
    let there = file.symlink_metadata().is_ok();
    if there && !options.force {
        return Err(InitError::Exists(file.clone()));
    }

    // As it will be, but for the keys, which may still be elsewhere.
    let (_, keys, mut said) = checked(options, place, dir)?;
    let name = file.display().to_string();
    if let Some(keys) = &keys {
        said.extend(place_keys(keys, dir, place)?);
    }
    let text = text::render(options, place.state_dir, keys.as_ref().map(|_| Path::new(KEYS)));
    let kept = if there { Some(keep(file)?) } else { None };
    let unwritten = |error| InitError::Write(file.clone(), error);
    replace(file, text.as_bytes(), Access { mode: 0o644, owner: None }).map_err(unwritten)?;
    said.insert(0, format!("wrote {name}"));
    said.extend(kept.map(|kept| format!("saved the previous file as {}", kept.display())));
    said.push(match place.state_dir {
        Some(_) => "start the node with: systemctl restart tidegate".to_owned(),
        None => format!("start the node with: tidegate run {name}"),
    });
    Ok(said.join("\n") + "\n")
}

/// Where the cluster's keys are now: as named, or beside the file.
fn keys(options: &InitOptions, dir: &Path) -> Result<Option<PathBuf>, InitError> {
    let beside = dir.join(KEYS);
    let now = match &options.keys {
        Some(named) => named.clone(),
        None if beside.exists() => beside,
        None => return Ok(None),
    };
    keys_file::read(&now)?;
    Ok(Some(std::path::absolute(&now).unwrap_or(now)))
}

/// Brings the keys beside the configuration, readable for the node alone.
fn place_keys(now: &Path, dir: &Path, place: &Place) -> Result<Option<String>, InitError> {
    let to = dir.join(KEYS);
    let unwritten = |error| InitError::Write(to.clone(), error);
    let owner = place.reader.as_ref().map(|user| (user.id, user.group));
    let same = fs::canonicalize(now).ok() == fs::canonicalize(&to).ok();
    if same {
        // Root may read them in any case; the user that runs the node may not.
        if let Some((user, group)) = owner {
            chown(&to, Some(user), Some(group)).map_err(unwritten)?;
        }
        return Ok(None);
    }
    let ring = fs::read(now).map_err(unwritten)?;
    let kept = if to.exists() { Some(keep(&to)?) } else { None };
    replace(&to, &ring, Access { owner, ..Access::PRIVATE }).map_err(unwritten)?;
    let kept = kept.map(|kept| format!("; saved the previous keys as {}", kept.display()));
    Ok(Some(format!("copied the keys to {}{}", to.display(), kept.unwrap_or_default())))
}

fn public_address(peer: &Endpoint) -> Option<IpAddr> {
    peer.literal().map(|at| at.ip()).filter(|ip| is_public(*ip))
}

/// Gives the file at `path` a second name beside it that nothing has, and returns that.
fn keep(path: &Path) -> Result<PathBuf, InitError> {
    let mut tried = (1..=MOST_KEPT).map(|number| {
        let mut name = path.as_os_str().to_owned();
        name.push(if number == 1 { ".old".to_owned() } else { format!(".old{number}") });
        let kept = PathBuf::from(name);
        fs::hard_link(path, &kept).map(|()| kept)
    });
    let taken = |error: &io::Error| error.kind() == io::ErrorKind::AlreadyExists;
    let free = tried.find(|kept| !kept.as_ref().is_err_and(taken));
    let full = || Err(io::Error::other("too many backups already exist; delete some"));
    free.unwrap_or_else(full).map_err(|error| InitError::Write(path.to_owned(), error))
}

#[cfg(test)]
mod tests;
