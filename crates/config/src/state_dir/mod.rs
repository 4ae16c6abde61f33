//! The state directory of a node whose configuration does not name one.
//!
//! This module only computes paths. The node creates the directory when it starts.

mod home;

use std::ffi::OsStr;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf, absolute};
use std::{env, fs};

pub use self::home::is_temporary;
use self::home::{StateHome, logical_path};
use crate::file::File;
use crate::pipe::is_pipe;
use crate::plan::Plan;
pub use crate::written::StateDirFailure;

/// The configuration directory of the packaged service.
pub const PACKAGE_CONFIG_DIR: &str = "/etc/tidegate";
/// The state directory of the packaged service.
pub const PACKAGE_STATE_DIR: &str = "/var/lib/tidegate";

/// systemd sets this variable for a unit with `StateDirectory=`, and the image sets it too.
const VARIABLE: &str = "STATE_DIRECTORY";
/// The directory, in the working directory, for a configuration that has no file name.
const UNNAMED_DIR: &str = "tidegate.state";

/// The default directory of a node that this process starts with the configuration at `config`.
pub fn default_for(config: &Path) -> PathBuf {
    if let Some(dir) = from_environment() {
        return dir;
    }
    let beside = beside(config);
    // This was the only default up to 0.8.0, so an existing directory has the node's state.
    if beside.is_dir() {
        return beside;
    }
    let Some(path) = logical_beside(config) else { return beside };
    let in_home = match StateHome::from_environment() {
        Some(home) => {
            home.existing(&path).or_else(|| home.accepts(&path).then(|| home.mirror(&path)))
        }
        // systemd sets no `HOME` for a unit without `User=`, but an earlier start may have had it.
        None => StateHome::of_effective_user().and_then(|home| home.existing(&path)),
    };
    in_home.unwrap_or(beside)
}

/// Whether [`default_for`] selects a directory below `$XDG_STATE_HOME`.
pub fn is_default_in_home(config: &Path) -> bool {
    from_environment().is_none() && default_for(config) != beside(config)
}

/// The default directory of the node that runs `config` in another process. A command lacks the
/// environment of the packaged service, so it recognizes that service by its configuration.
pub fn default_of_service(config: &Path) -> PathBuf {
    if let Some(dir) = from_environment() {
        return dir;
    }
    let (own, packaged) = (default_for(config), Path::new(PACKAGE_STATE_DIR));
    let is_packaged = absolute(config).is_ok_and(|path| path.starts_with(PACKAGE_CONFIG_DIR));
    // systemd creates the directory at the first start of the service.
    if is_packaged && (packaged.exists() || !own.exists()) {
        return packaged.to_owned();
    }
    if own.exists() { own } else { in_home_of_another_user(config).unwrap_or(own) }
}

/// The path that identifies the configuration of the default directory `dir`. It stays the same if
/// the default moves between the configuration's tree and the home directory.
pub fn identity(dir: &Path) -> PathBuf {
    let home = StateHome::from_environment().or_else(StateHome::of_effective_user);
    home.and_then(|home| home.original(dir)).unwrap_or_else(|| dir.to_owned())
}

/// The directory in `$STATE_DIRECTORY`.
pub fn from_environment() -> Option<PathBuf> {
    first_directory(&env::var_os(VARIABLE)?)
}

impl Plan {
    /// The state directory, if the configuration names none and the node uses the default.
    pub fn default_state_dir(&self) -> Option<&Path> {
        self.written.source.default_state_dir()
    }

    /// Why the node runs without its default state directory, if it does.
    pub fn state_dir_failure(&self) -> Option<&StateDirFailure> {
        self.written.state_dir_failure.as_ref()
    }

    /// Removes the default state directory, which the node cannot use because of `failure`.
    pub fn give_up_default_state_dir(&mut self, failure: StateDirFailure) {
        self.replace_default_state_dir(None);
        self.written.state_dir_failure = Some(failure);
    }

    /// Replaces the default state directory with [`default_of_service`], for a command that inspects
    /// the node that runs `config`.
    pub fn locate_service_state(&mut self, config: &Path) {
        self.replace_default_state_dir(Some(default_of_service(config)));
    }

    /// Replaces the default state directory with the default `dir` of the running node. The default
    /// depends on links and directories that a deployment may have changed since the node started.
    pub fn keep_default_state_dir(&mut self, dir: &Path) {
        self.replace_default_state_dir(Some(dir.to_owned()));
    }

    /// Has no effect if the configuration sets `state_dir`.
    fn replace_default_state_dir(&mut self, dir: Option<PathBuf>) {
        if self.default_state_dir().is_none() {
            return;
        }
        if let Some(cluster) = &mut self.node.cluster {
            cluster.state_dir.clone_from(&dir);
        }
        self.node.state_dir.clone_from(&dir);
        self.written.source = self.written.source.with_default_state_dir(dir);
    }
}

impl File {
    /// The values of `state_dir` and of `cluster.state_dir`.
    pub(crate) fn state_dir_settings(&self) -> [Option<&Path>; 2] {
        let in_cluster = self.cluster.as_ref().and_then(|cluster| cluster.state_dir.as_deref());
        [self.state_dir.as_deref(), in_cluster]
    }

    /// Sets `state_dir` to `default` unless one of the two keys is set. Returns the default if it
    /// applies.
    pub(crate) fn use_default_state_dir(&mut self, default: Option<&Path>) -> Option<PathBuf> {
        if self.state_dir_settings() != [None, None] {
            return None;
        }
        self.state_dir = default.map(Path::to_owned);
        self.state_dir.clone()
    }
}

/// Whether a value of `state_dir` is the keyword that disables the directory.
pub(crate) fn is_none(value: &Path) -> bool {
    value.as_os_str() == "none"
}

/// systemd separates the directories of a unit with colons.
fn first_directory(list: &OsStr) -> Option<PathBuf> {
    absolute(env::split_paths(list).next()?).ok()
}

/// `lb.state` for `lb.yaml`, and `conf.d.state` for `conf.d`. Links are not resolved, because their
/// targets change with each version of a configuration.
fn beside(config: &Path) -> PathBuf {
    match named_path(config) {
        Some(path) => with_state_extension(&path),
        None => absolute(UNNAMED_DIR).unwrap_or_else(|_| UNNAMED_DIR.into()),
    }
}

/// Like [`beside`], but also keeps the links in the working directory. Returns `None` for a pipe.
fn logical_beside(config: &Path) -> Option<PathBuf> {
    named_path(config)?;
    let pwd = env::var_os("PWD").map(PathBuf::from);
    Some(with_state_extension(&logical_path(config, pwd.as_deref())?))
}

/// Finds the existing directory of a node that runs as another user, as a command under `sudo` must.
/// Only users who control the configuration or this command count, because anyone can plant state in
/// their own home.
fn in_home_of_another_user(config: &Path) -> Option<PathBuf> {
    let (path, passwd) = (logical_beside(config)?, fs::read_to_string("/etc/passwd").ok()?);
    let owners = [config, path.parent()?].map(|file| Some(fs::metadata(file).ok()?.uid()));
    let sudo_user = env::var("SUDO_UID").ok().and_then(|uid| uid.parse().ok());
    // `check --as` switches the user, but not the environment.
    let users = owners.into_iter().chain([sudo_user, Some(rustix::process::geteuid().as_raw())]);
    users.flatten().find_map(|uid| StateHome::of_user(uid, &passwd)?.existing(&path))
}

fn with_state_extension(path: &Path) -> PathBuf {
    match path.extension().and_then(OsStr::to_str) {
        Some("yaml" | "yml") => path.with_extension("state"),
        _ => path.with_added_extension("state"),
    }
}

/// The absolute path of `config`, ending in its name. Returns `None` for a pipe or a descriptor.
fn named_path(config: &Path) -> Option<PathBuf> {
    let mut path: PathBuf = absolute(config).ok()?.components().collect();
    if path.ends_with("..") {
        path = path.canonicalize().ok()?;
    }
    let is_descriptor = ["/dev/stdin", "/dev/fd", "/proc"].iter().any(|dir| path.starts_with(dir));
    let has_name = !is_descriptor && !is_pipe(config) && path.file_name().is_some();
    has_name.then_some(path)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::effective::{ShowOptions, show};
    use crate::{KeyPaths, OfflinePlan};

    const RULES: &str = "rules: [{ listen: '127.0.0.1:1', backends: ['b:1'] }]\n";
    const ACME_RULES: &str = "rules: [{ listen: 443, protocol: http, backends: ['b:1'], \
                              tls: { acme: { domains: [example.com] } } }]\n";

    #[test]
    fn directory_is_named_after_the_configuration() {
        let working_dir = env::current_dir().unwrap();
        for (config, expected) in [
            ("/nowhere/lb.yaml", "/nowhere/lb.state"),
            ("/nowhere/lb.eu.yml", "/nowhere/lb.eu.state"),
            ("/nowhere/lb.eu", "/nowhere/lb.eu.state"),
            ("/nowhere/conf.d/", "/nowhere/conf.d.state"),
            ("/nowhere/conf.d/.", "/nowhere/conf.d.state"),
            ("./lb.yaml", "lb.state"),
            ("-", UNNAMED_DIR),
            ("/dev/stdin", UNNAMED_DIR),
            ("/dev/fd/63", UNNAMED_DIR),
        ] {
            assert_eq!(beside(Path::new(config)), working_dir.join(expected), "{config}");
        }
        for config in [".", "src/.."] {
            assert_eq!(beside(Path::new(config)), working_dir.with_added_extension("state"));
        }
    }

    #[test]
    fn variable_names_its_first_directory() {
        assert_eq!(first_directory("/a/b:/a/c".as_ref()), Some("/a/b".into()));
        assert_eq!(first_directory("".as_ref()), None);
    }

    #[test]
    fn every_loader_finds_the_same_directory_and_creates_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("lb.yaml");
        for (setting, expected) in [
            ("cluster: { insecure: true }", Some(default_for(&file))),
            ("state_dir: own", Some(dir.path().join("own"))),
            ("state_dir: ./none", Some(dir.path().join("none"))),
            ("state_dir: none", None),
            ("cluster: { insecure: true, state_dir: none }", None),
        ] {
            fs::write(&file, format!("{RULES}{setting}")).unwrap();
            let plan = crate::load(&file).unwrap().plan;
            assert_eq!(plan.state_dir, expected, "{setting}");
            assert!(plan.cluster.iter().all(|cluster| cluster.state_dir == expected), "{setting}");
            assert_eq!(plan.written.load().unwrap().plan, plan);
            assert_eq!(plan.written.export().load().unwrap(), plan);
            assert_eq!(OfflinePlan::load(&file).unwrap().plan.state_dir, expected);
            assert_eq!(KeyPaths::load(&file).unwrap().state_dir, expected, "{setting}");
        }
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn acme_needs_no_setting_but_conflicts_with_none() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("lb.yaml");
        fs::write(&file, ACME_RULES).unwrap();
        crate::load(&file).unwrap();
        fs::write(&file, format!("{ACME_RULES}state_dir: none")).unwrap();
        let errors = crate::load(&file).unwrap_err().to_string();
        assert!(errors.contains("remove `state_dir: none`"), "{errors}");
    }

    #[test]
    fn shown_configuration_keeps_the_keyword() {
        let text = format!("{RULES}state_dir: none");
        let plan = crate::parse(&text, "lb.yaml", Path::new("/nowhere")).unwrap().plan;
        let options = ShowOptions { changed: true, rule: None };
        let shown = show(&plan, &options, &[]).unwrap().to_yaml();
        let reloaded = crate::parse(&shown, "lb.yaml", Path::new("/elsewhere")).unwrap().plan;
        assert_eq!(reloaded.state_dir, None, "{shown}");
    }
}
