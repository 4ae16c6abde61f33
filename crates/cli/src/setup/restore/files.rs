//! Writes the files of a restored node to the two directories that `tidegate join` uses.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _, chown, lchown};
use std::path::{Path, PathBuf};

use tidegate_base::common::time;
use tidegate_base::common::whole_file::Access;
use tidegate_cluster::state::StateDir;
use tidegate_config::node_template::NewHost;
use tidegate_config::state_dir::default_for;
use tidegate_node::backup::{Contents, exclude_state};
use tidegate_node::registry::{self, BEFORE_RESTORE, Entry, GIT_IGNORE, ITEMS, LOCK, Scope};

use crate::console::{CliError, failed, print, print_note};
use crate::setup::init::text::HEADER;
use crate::setup::init::{InitError, Location, check_destination};
use crate::setup::join::files::{config_access, install, write_error};
use crate::setup::service;

/// A configuration file and a state directory that this command may replace.
pub(super) struct Destination<'a> {
    file: &'a Path,
    pub(super) dir: &'a Path,
    /// The value of `state_dir` in the configuration.
    state_setting: String,
    state_dir: PathBuf,
    /// The user and group of the service, if they differ from those of this process.
    owner: Option<(u32, u32)>,
}

impl<'a> Destination<'a> {
    pub(super) fn check(file: &'a Path, force: bool) -> Result<Self, CliError> {
        let (dir, location) = (check_destination(file).map_err(failed)?, Location::for_file(file));
        // The file names the default too, because a node with another environment would miss the state.
        let default = || default_for(file).to_string_lossy().into_owned();
        let state_setting = location.essential_state_setting(file).unwrap_or_else(default);
        let state_dir = dir.join(&state_setting).components().collect();
        let destination =
            Destination { file, dir, state_setting, state_dir, owner: location.owner_ids() };
        if !force && destination.has_state() {
            return Err(failed(format!(
                "{} already contains state; stop the node, and add `--force` to replace it",
                destination.state_dir.display()
            )));
        }
        if !force && service::is_edited(file) {
            return Err(failed(InitError::Exists(file.to_owned())));
        }
        Ok(destination)
    }

    fn has_state(&self) -> bool {
        let dir = &self.state_dir;
        let mut items = ITEMS.iter().filter(|item| item.scope != Scope::Host);
        // Every standalone node writes the first two files, even if it has nothing to save. A reload
        // or an upgrade adds the third.
        let is_unused = StateDir::has_never_joined(dir)
            && StateDir::peek(dir).is_some_and(|saved| saved.overrides.is_empty());
        let ignored: &[_] = if is_unused {
            &[registry::NODE_STATE, registry::POOLS, registry::HISTORY]
        } else {
            &[]
        };
        items.any(|item| !ignored.contains(item) && item.path(dir).exists())
    }

    pub(super) fn write(
        &self,
        backup: &mut Contents,
        mut host: NewHost<'_>,
    ) -> Result<(), CliError> {
        let state_dir = self.state_dir.display();
        reject_link(&LOCK.path(&self.state_dir)).map_err(failed)?;
        // The lock also keeps a node from starting with only some of the files.
        let mut lock = StateDir::open(&self.state_dir);
        // The package starts a node when it is installed, and that node has the directory.
        if lock.is_err() && service::stop_placeholder(self.file) {
            lock = StateDir::open(&self.state_dir);
        }
        let _lock =
            lock.map_err(|_| failed(format!("a running node uses {state_dir}; stop it first")))?;
        let previous =
            self.replace_state(backup).map_err(|error| write_error(&self.state_dir, error))?;
        let note = previous.map(|dir| format!("; moved the previous state to {}", dir.display()));
        print(&format!("wrote {state_dir}{}\n", note.unwrap_or_default()))?;
        host.settings.push(("state_dir", self.state_setting.clone()));

        let private = Access { owner: self.owner, ..Access::PRIVATE };
        for (path, bytes) in &backup.files {
            let location = self.dir.join(path);
            if let Some(link) = self.find_link(path) {
                print_note(format_args!(
                    "warning: {} was not restored, because {} is a symbolic link",
                    location.display(),
                    link.display()
                ));
                continue;
            }
            self.create_parents(&location).map_err(|error| write_error(&location, error))?;
            install(&location, bytes, private)?;
        }
        for (secret, bytes) in &backup.secrets {
            install(&self.dir.join(secret.file_name()), bytes, private)?;
            host.settings.push((secret.field(), secret.file_name().to_owned()));
        }
        let (settings, warnings) = backup.settings.render(&host);
        let text = tidegate_config::mark_as_restored(&format!("{HEADER}{settings}"));
        install(self.file, text.as_bytes(), config_access(self.owner))?;
        warnings.iter().for_each(|warning| print_note(format_args!("warning: {warning}")));
        Ok(())
    }

    /// Returns the new location of the previous state, if there was any.
    fn replace_state(&self, backup: &mut Contents) -> io::Result<Option<PathBuf>> {
        let Some((user, group)) = self.owner else { return self.install_state(backup) };
        // The service's user could otherwise swap in a link, and become the owner of its target.
        let result = take_over(&self.state_dir).and_then(|()| self.install_state(backup));
        chown(&self.state_dir, Some(user), Some(group))?;
        result
    }

    /// Installs the state once all of it is on disk, so that a full disk leaves the previous state
    /// in place.
    fn install_state(&self, backup: &mut Contents) -> io::Result<Option<PathBuf>> {
        let (user, group) = self.owner.unzip();
        lchown(LOCK.path(&self.state_dir), user, group)?;
        let previous = previous_state_dir(&self.state_dir)?;
        let staging_dir = BEFORE_RESTORE.path(&self.state_dir).with_added_extension("new");
        // An interrupted restore may have left the directory behind.
        let _ = fs::remove_dir_all(&staging_dir);
        DirBuilder::new().mode(0o700).create(&staging_dir)?;
        let staged = backup.write_state(&staging_dir).and_then(|()| self.hand_over(&staging_dir));
        staged.inspect_err(|_| drop(fs::remove_dir_all(&staging_dir)))?;

        move_items(&self.state_dir, &previous)?;
        move_items(&staging_dir, &self.state_dir)?;
        fs::remove_dir(staging_dir)?;
        // The patterns depend on the other files in the final directory. A failure must not abort the
        // restore at this point, and the node tries again when it starts.
        if exclude_state(&self.state_dir).is_ok() {
            lchown(GIT_IGNORE.path(&self.state_dir), user, group)?;
        }
        File::open(&self.state_dir)?.sync_all()?;
        Ok(previous.exists().then_some(previous))
    }

    /// Gives the contents of `dir` to the service's user, and makes their names durable.
    fn hand_over(&self, dir: &Path) -> io::Result<()> {
        let (user, group) = self.owner.unzip();
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            if entry.file_type()?.is_dir() {
                self.hand_over(&entry.path())?;
            }
            lchown(entry.path(), user, group)?;
        }
        File::open(dir)?.sync_all()
    }

    /// Finds a symbolic link in the relative `path` of a referenced file. Following the link could
    /// leave the directory, and replacing it would cut the node off from renewed certificates.
    fn find_link(&self, path: &Path) -> Option<PathBuf> {
        let prefixes = path.ancestors().filter(|prefix| !prefix.as_os_str().is_empty());
        prefixes.map(|prefix| self.dir.join(prefix)).find(|location| location.is_symlink())
    }

    /// Creates the missing directories above `path`, so that the service's user can enter them.
    fn create_parents(&self, path: &Path) -> io::Result<()> {
        let Some(parent) = path.parent().filter(|parent| !parent.exists()) else { return Ok(()) };
        self.create_parents(parent)?;
        DirBuilder::new().mode(0o700).create(parent)?;
        let (user, group) = self.owner.unzip();
        lchown(parent, user, group)
    }
}

/// Chooses the directory for the state that a restore replaces.
fn previous_state_dir(state_dir: &Path) -> io::Result<PathBuf> {
    let parent = BEFORE_RESTORE.path(state_dir);
    reject_link(&parent)?;
    if parent.is_dir() {
        take_over(&parent)?;
    }
    let dir = parent.join(time::unix_ms().to_string());
    reject_link(&dir)?;
    Ok(dir)
}

/// Prevents other users from changing the entries of `dir`.
fn take_over(dir: &Path) -> io::Result<()> {
    chown(dir, Some(rustix::process::geteuid().as_raw()), None)?;
    fs::set_permissions(dir, Permissions::from_mode(0o700))
}

/// The service's user controls `state_dir`, so root must not follow a link in it.
fn reject_link(path: &Path) -> io::Result<()> {
    if path.is_symlink() {
        return Err(io::Error::other(format!("{} is a symbolic link; delete it", path.display())));
    }
    Ok(())
}

/// Moves all declared items, including the host's own. Otherwise, the last good configuration or an
/// archive in `other-clusters` could bring earlier state back. The `.gitignore` stays, because it may
/// have the operator's patterns.
fn move_items(from: &Path, to: &Path) -> io::Result<()> {
    for entry in fs::read_dir(from)?.collect::<io::Result<Vec<_>>>()? {
        let name = entry.file_name();
        if let Some(Entry::Current(item) | Entry::Damaged(item)) =
            name.to_str().and_then(registry::classify)
            && ![LOCK, BEFORE_RESTORE, GIT_IGNORE].contains(item)
        {
            DirBuilder::new().recursive(true).mode(0o700).create(to)?;
            fs::rename(entry.path(), to.join(name))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    #[test]
    fn gitignore_of_the_operator_stays_in_place() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(GIT_IGNORE.path(dir.path()), "/target\n").unwrap();
        move_items(dir.path(), &dir.path().join("previous")).unwrap();
        assert_eq!(fs::read_to_string(GIT_IGNORE.path(dir.path())).unwrap(), "/target\n");
    }

    #[test]
    fn other_users_lose_access_to_the_previous_state() {
        let state_dir = tempfile::tempdir().unwrap();
        let parent = BEFORE_RESTORE.path(state_dir.path());
        fs::create_dir(&parent).unwrap();
        let user = parent.metadata().unwrap().uid();
        fs::set_permissions(&parent, Permissions::from_mode(0o777)).unwrap();
        // Only root can give the directory away. Other users test the permissions alone.
        let _ = chown(&parent, Some(65534), None);
        previous_state_dir(state_dir.path()).unwrap();
        let metadata = parent.metadata().unwrap();
        assert_eq!((metadata.uid(), metadata.mode() & 0o777), (user, 0o700));
    }
}
