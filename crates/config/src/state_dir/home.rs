//! Locates default state directories below `$XDG_STATE_HOME`, which deployments do not replace.
//!
//! The directories mirror the file system, so that no two configurations share one:
//!
//! ```text
//! /srv/shop/current/lb.yaml ──▶ ~/.local/state/tidegate/srv/shop/current/lb.state
//! ```

use std::os::unix::fs::MetadataExt as _;
use std::path::{Component, Path, PathBuf};
use std::{env, fs};

use rustix::process::geteuid;
use tidegate_net::is_writable;

/// The default of `$XDG_STATE_HOME`, relative to the home directory.
const STATE_HOME: &str = ".local/state";

/// The `$XDG_STATE_HOME` of a user.
pub(super) struct StateHome(PathBuf);

impl StateHome {
    /// Returns `None` if this process has no home directory.
    pub(super) fn from_environment() -> Option<StateHome> {
        // The XDG specification treats a relative path as unset.
        let read = |name| env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
        if let Some(dir) = read("XDG_STATE_HOME") {
            return Some(StateHome(dir));
        }
        // A system account has a home such as `/nonexistent`, which root must not create.
        read("HOME").filter(|home| home.is_dir()).map(|home| StateHome(home.join(STATE_HOME)))
    }

    /// The default state home of the user `uid` in the text of passwd(5).
    pub(super) fn of_user(uid: u32, passwd: &str) -> Option<StateHome> {
        passwd.lines().find_map(|line| {
            let [_, _, id, _, _, home, ..] = Vec::from_iter(line.split(':'))[..] else {
                return None;
            };
            (id.parse() == Ok(uid)).then(|| StateHome(Path::new(home).join(STATE_HOME)))
        })
    }

    /// The default state home of this process's user, regardless of the environment.
    pub(super) fn of_effective_user() -> Option<StateHome> {
        StateHome::of_user(geteuid().as_raw(), &fs::read_to_string("/etc/passwd").ok()?)
    }

    /// The counterpart of `path`, if that directory exists.
    pub(super) fn existing(&self, path: &Path) -> Option<PathBuf> {
        let dir = self.mirror(path);
        dir.is_dir().then_some(dir)
    }

    /// The counterpart of the absolute `path` in this state home.
    pub(super) fn mirror(&self, path: &Path) -> PathBuf {
        self.root().join(path.strip_prefix("/").unwrap_or(path))
    }

    /// The inverse of [`StateHome::mirror`].
    pub(super) fn original(&self, dir: &Path) -> Option<PathBuf> {
        Some(Path::new("/").join(dir.strip_prefix(self.root()).ok()?))
    }

    /// Whether a node may create the counterpart of `path`.
    pub(super) fn accepts(&self, path: &Path) -> bool {
        // A test or a trial must leave no keys behind, and must not inherit earlier state.
        if is_temporary(path) && !is_temporary(&self.0) {
            return false;
        }
        let dir = self.mirror(path);
        let existing = dir.ancestors().find_map(|dir| Some((dir, fs::metadata(dir).ok()?)));
        let Some((existing, metadata)) = existing else { return false };
        // `sudo -E` keeps the home of its user, who could not use the directories that root creates.
        let is_foreign = geteuid().is_root() && metadata.uid() != 0;
        metadata.is_dir() && is_writable(existing) && !is_foreign
    }

    fn root(&self) -> PathBuf {
        self.0.join("tidegate")
    }
}

/// Whether `path` is in the temporary directory, and is therefore not meant to last.
pub fn is_temporary(path: &Path) -> bool {
    let configured = env::var_os("TMPDIR").filter(|dir| !dir.is_empty());
    path.starts_with(configured.as_deref().unwrap_or("/tmp".as_ref()))
}

/// Makes `path` absolute as a shell does, so that a link such as `current` stays in it. `pwd` is the
/// value of `$PWD`.
pub(super) fn logical_path(path: &Path, pwd: Option<&Path>) -> Option<PathBuf> {
    let absolute = match pwd {
        // A parent process can change the working directory without updating the variable.
        Some(pwd) if pwd.is_absolute() && is_same_file(pwd, Path::new(".")) => pwd.join(path),
        _ => std::path::absolute(path).ok()?,
    };
    let mut result = PathBuf::new();
    for component in absolute.components() {
        if component != Component::ParentDir {
            result.push(component);
            continue;
        }
        let parent = result.join(component);
        result.pop();
        // After a link, `..` leads to the parent of the link's target.
        if parent.exists() && !is_same_file(&result, &parent) {
            result = parent.canonicalize().ok()?;
        }
    }
    Some(result)
}

fn is_same_file(one: &Path, other: &Path) -> bool {
    let id = |path| fs::metadata(path).ok().map(|metadata| (metadata.dev(), metadata.ino()));
    id(one).is_some() && id(one) == id(other)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn logical_path_keeps_links_that_lead_to_the_same_file() {
        let temp = tempfile::tempdir().unwrap();
        let (dir, working_dir) = (temp.path().canonicalize().unwrap(), env::current_dir().unwrap());
        fs::create_dir_all(dir.join("releases/1/bin")).unwrap();
        symlink("releases/1", dir.join("current")).unwrap();
        symlink(&working_dir, dir.join("here")).unwrap();
        for (path, expected) in [
            ("current/./lb.yaml", "current/lb.yaml"),
            ("current/bin/../lb.yaml", "current/lb.yaml"),
            ("current/../lb.yaml", "releases/lb.yaml"),
        ] {
            assert_eq!(logical_path(&dir.join(path), None), Some(dir.join(expected)), "{path}");
        }
        let resolve = |pwd| logical_path(Path::new("lb.yaml"), Some(&dir.join(pwd)));
        assert_eq!(resolve("here"), Some(dir.join("here/lb.yaml")));
        assert_eq!(resolve("current"), Some(working_dir.join("lb.yaml")));
    }

    #[test]
    fn directory_in_a_home_is_found_only_if_it_exists() {
        let temp = tempfile::tempdir().unwrap();
        let (home, path) = (StateHome(temp.path().to_owned()), Path::new("/srv/lb.state"));
        assert_eq!(home.existing(path), None);
        fs::create_dir_all(home.mirror(path)).unwrap();
        assert_eq!(home.existing(path), Some(home.mirror(path)));
    }

    #[test]
    fn directory_of_another_user_mirrors_the_path() {
        let passwd = "root:x:0:0::/root:/bin/sh\nshort\nshop:x:1000:100::/home/shop:/bin/sh\n";
        let (home, path) = (StateHome::of_user(1000, passwd).unwrap(), Path::new("/srv/lb.state"));
        let dir = home.mirror(path);
        assert_eq!(dir, Path::new("/home/shop/.local/state/tidegate/srv/lb.state"));
        assert_eq!(home.original(&dir).unwrap(), path);
        assert!(StateHome::of_user(100, passwd).is_none());
    }
}
