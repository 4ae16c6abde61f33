//! Copies a node's configuration and the items of its `state_dir` into an archive.

use std::path::{Path, PathBuf};
use std::{fs, io};

use tidegate_base::common::file::open;
use tidegate_config::Plan;
use tidegate_config::node_template::{SavedFile, SavedSettings};

use super::archive::Writer;
use super::manifest::{FILES_DIR, SETTINGS, STATE_DIR};
use crate::shared_config::revision_store;
use crate::storage::registry::{self, Backup, Entry, Item};

/// Adds the running settings, and the referenced files in the configuration's directory.
pub(super) fn add_settings(archive: &mut Writer, plan: &Plan) -> io::Result<()> {
    let (settings, files) = SavedSettings::capture(plan).map_err(io::Error::other)?;
    archive.add(SETTINGS, settings.to_yaml().as_bytes())?;
    let required = settings.required_paths();
    let external = required.iter().filter(|path| !files.contains_key(*path));
    archive.manifest.external_paths = external.map(|path| path.display().to_string()).collect();
    for (path, SavedFile { location, original }) in files {
        match open(&location) {
            Ok(file) => archive.add_file(&format!("{FILES_DIR}/{}", path.display()), &file)?,
            // The file of a disabled section need not exist.
            Err(_) if !required.contains(&path) => continue,
            Err(error) => archive.manifest.missing.push(format!("{}: {error}", location.display())),
        }
        if path != original {
            archive.manifest.original_paths.insert(path, original);
        }
    }
    Ok(())
}

/// Adds the items that the registry marks as [`Backup::Copy`], and warns about damaged items
/// other than `recovered`.
pub(super) fn add_state(
    archive: &mut Writer,
    state_dir: &Path,
    recovered: Option<&Item>,
) -> io::Result<()> {
    for name in sorted_names(state_dir)? {
        if let Some(item) = incomplete_item(&name, recovered) {
            archive.manifest.warnings.push(format!(
                "{} may be incomplete, because the node has set {} aside",
                item.contents,
                name.display()
            ));
        }
        add_tree(archive, state_dir, &name)?;
    }
    Ok(())
}

/// Whether a backup copies `path`, which is relative to `state_dir`.
pub(super) fn is_copied(path: &Path) -> bool {
    let is_unfinished = path.extension().is_some_and(|extension| extension == "new");
    !is_unfinished
        && registry::ITEMS.iter().any(|item| match (item.backup, path.strip_prefix(item.name)) {
            (Backup::Copy { except }, Ok(rest)) => {
                !except.iter().any(|name| rest.starts_with(name))
            }
            _ => false,
        })
}

/// The item that a backup may lack in part, if `name` is its damaged file.
fn incomplete_item(name: &Path, recovered: Option<&Item>) -> Option<&'static Item> {
    match registry::classify(name.to_str()?)? {
        // A backup exports these overrides together with the others.
        Entry::Damaged(item) if *item == registry::RECENT_OVERRIDES => Some(item),
        Entry::Damaged(item) if item.backup != Backup::Omit && recovered != Some(item) => {
            Some(item)
        }
        _ => None,
    }
}

fn add_tree(archive: &mut Writer, state_dir: &Path, path: &Path) -> io::Result<()> {
    if !is_copied(path) {
        return Ok(());
    }
    let location = state_dir.join(path);
    let error = if location.is_dir() {
        match sorted_names(&location) {
            Ok(mut names) => {
                // A backup must not grow with the history. The records have been copied by now, so
                // a concurrent rollback cannot make their newest revision one of these files.
                let older = revision_store(state_dir).older_files_in(&location);
                names.retain(|name| !older.contains(&location.join(name)));
                let mut children = names.iter().map(|name| path.join(name));
                return children.try_for_each(|child| add_tree(archive, state_dir, &child));
            }
            Err(error) => error,
        }
    } else {
        match open(&location) {
            Ok(file) => return archive.add_file(&format!("{STATE_DIR}/{}", path.display()), &file),
            Err(error) => error,
        }
    };
    // The node may prune a file after it has been listed.
    if error.kind() != io::ErrorKind::NotFound {
        archive.manifest.missing.push(format!("{}: {error}", location.display()));
    }
    Ok(())
}

/// Lists a directory. The order puts `history.json` before `payloads`, which the node writes first,
/// so an archive never names a revision without containing it.
fn sorted_names(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let names = fs::read_dir(dir)?.map(|entry| Ok(PathBuf::from(entry?.file_name())));
    let mut names = names.collect::<io::Result<Vec<_>>>()?;
    names.sort();
    Ok(names)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn votes_identities_and_unfinished_files_are_not_copied() {
        for path in ["acme/ca/account.json", "shared-config/history.json", "shared-config.used"] {
            assert!(is_copied(Path::new(path)), "{path}");
        }
        for path in ["shared-config/quorum.json", "acme/write.new", "state.json", "acme2", ""] {
            assert!(!is_copied(Path::new(path)), "{path}");
        }
    }

    #[test]
    fn damaged_file_causes_a_warning_until_its_item_is_recovered() {
        let item = &registry::CREDENTIALS;
        let name = PathBuf::from(format!("{}.damaged", item.name));
        assert_eq!(incomplete_item(&name, None), Some(item));
        assert_eq!(incomplete_item(&name, Some(&registry::USAGE)), Some(item));
        assert_eq!(incomplete_item(&name, Some(item)), None);
    }

    #[test]
    fn every_exported_item_has_an_exporter() {
        let exported = registry::ITEMS.iter().filter(|item| item.backup == Backup::Export);
        let handled =
            [&registry::NODE_STATE, &registry::USAGE, &registry::HISTORY, &registry::CREDENTIALS];
        assert_eq!(Vec::from_iter(exported), handled, "extend `Collector` and `Contents`");
    }
}
