//! The entries of network files and overrides files, in the form in which they persist across a restart.
//!
//! Keys files and password files are not saved. An empty file admits nobody, and credentials from before
//! a restart would count as expired.

use std::collections::{BTreeMap, HashMap};
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf, absolute};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidegate_base::common::file::{open, read_text};

use super::{emptied_problem, find_emptied};
use crate::plan::Plan;
use crate::plan::digest::with_files;
use crate::referenced_files::kinds::{FileError, kind_of};
use crate::referenced_files::material::{Material, read_material, update_material};
use crate::referenced_files::network_uses::update_networks;
use crate::referenced_files::saved_copies::Originals;
use crate::referenced_files::{file_error, network_file, overrides};
use crate::watch::writes::WriteMonitor;

/// The last text of a file that had entries. The field names are a storage format.
#[derive(Serialize, Deserialize)]
pub struct SavedList {
    /// The absolute path of the file.
    path: PathBuf,
    /// A rename changes the inode. The device is left out, because a reboot can change its number.
    inode: Option<u64>,
    text: String,
}

impl Plan {
    /// The lists of this running plan that have entries. A list keeps its `previous` text while its file
    /// has other entries than the plan.
    pub fn lists_to_save(&self, previous: Vec<SavedList>) -> Vec<SavedList> {
        // Only an apply changes the files of shared rules.
        if self.written.has_shared_rules() {
            return Vec::new();
        }
        let mut previous: HashMap<_, _> =
            previous.into_iter().map(|list| (list.path, list.text)).collect();
        let (originals, mut lists) = (Originals::of(self), BTreeMap::new());
        read_material(self, |material| {
            let Some(path) = original_path(&material, &originals) else { return };
            if !has_entries(&material) || lists.contains_key(&path) {
                return;
            }
            let mut text = previous.remove(&path);
            if let Ok(current) =
                open(&path).and_then(|file| read_text(file, network_file::MAX_BYTES))
                && text.as_ref() != Some(&current)
                && is_text_of(&material, &path, &current)
            {
                text = Some(current);
            }
            if let Some(text) = text {
                lists.insert(path.clone(), SavedList { inode: inode(&path), path, text });
            }
        });
        lists.into_values().collect()
    }

    /// Gives each list of this first plan that has been emptied in place its saved entries, and reports
    /// that to `writes`. Returns an error for each of these files. `load` runs only if a list is empty.
    ///
    /// # Errors
    ///
    /// The saved overrides do not fit a limit of this plan.
    pub fn restore_emptied_lists(
        &mut self,
        load: impl FnOnce() -> Vec<SavedList>,
        writes: &WriteMonitor,
    ) -> Result<Vec<FileError>, String> {
        let emptied = find_emptied(self, |_| true);
        if emptied.is_empty() {
            return Ok(Vec::new());
        }
        let mut saved = load();
        saved.retain(|list| list.inode.zip(inode(&list.path)).is_none_or(|(old, new)| old == new));
        let (loaded, mut errors, mut unfit) = (self.clone(), Vec::new(), None);
        let originals = Originals::of(&loaded);
        let mut restore = |material: Material<'_>| {
            let path = original_path(&material, &originals);
            let Some(file) = material.files().pop().filter(|file| emptied.contains(file)) else {
                return;
            };
            let Some(list) = saved.iter().find(|list| Some(&list.path) == path.as_ref()) else {
                return;
            };
            let (kind, original) = (kind_of(&material), originals.path(&file));
            let error = file_error(emptied_problem(&original));
            let error = FileError { kind, error, is_emptied: true };
            if replace_entries(material, &file, &list.text).is_none() {
                unfit = Some(original);
            } else if !errors.contains(&error) {
                writes.assume_written_in_place(&original);
                errors.push(error);
            }
        };
        update_networks(self, &mut restore);
        update_material(self, &mut restore);
        self.digest = with_files(self);
        match unfit {
            None => Ok(errors),
            Some(file) => Err(format!(
                "{} was emptied in place, and its previous entries do not fit the edited limit; write \
                 its entries again, or rename an empty file into place if it is meant to be empty",
                file.display()
            )),
        }
    }
}

fn original_path(material: &Material<'_>, originals: &Originals<'_>) -> Option<PathBuf> {
    absolute(originals.path(&material.files().pop()?)).ok()
}

fn inode(path: &Path) -> Option<u64> {
    fs::metadata(path).ok().map(|metadata| metadata.ino())
}

fn has_entries(material: &Material<'_>) -> bool {
    match material {
        Material::Networks(list) => list.networks().next().is_some(),
        Material::Overrides(list) => !list.from_file.is_empty(),
        _ => false,
    }
}

/// Whether `text` has exactly the entries of `material`.
fn is_text_of(material: &Material<'_>, path: &Path, text: &str) -> bool {
    match material {
        Material::Networks(list) => network_file::parse(path, text)
            .is_ok_and(|parsed| parsed.networks().eq(list.networks())),
        Material::Overrides(list) => overrides::with_text(list, path, text)
            .is_ok_and(|parsed| parsed.from_file == list.from_file),
        _ => false,
    }
}

/// Reads `text` as if it were in `file`. Returns `None` if the text is invalid there.
fn replace_entries(material: Material<'_>, file: &Path, text: &str) -> Option<()> {
    match material {
        Material::Networks(list) => *list = Arc::new(network_file::parse(file, text).ok()?),
        Material::Overrides(list) => *list = Arc::new(overrides::with_text(list, file, text).ok()?),
        _ => return None,
    }
    Some(())
}
