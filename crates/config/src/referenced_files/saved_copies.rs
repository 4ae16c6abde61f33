//! Relates the saved copies of referenced files to their originals. A copy stands in for its
//! original only while the original is invalid, as the previous content does on a running node.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::path::{Path, PathBuf, absolute};
use std::sync::Arc;

use tidegate_base::common::file::FileExpiry;
use tidegate_base::common::text::decode;
use tidegate_cluster::transport::keyring::file as keys_file;

use super::material::{Material, read_material};
use super::{FileCache, reload};
use crate::plan::Plan;
use crate::source::FileCopies;
use crate::watch::fingerprints::FileFingerprints;

/// The original of each copy that a plan was loaded from.
pub(super) struct Originals<'a>(HashMap<&'a Path, &'a Path>);

impl<'a> Originals<'a> {
    pub(super) fn of(plan: &'a Plan) -> Self {
        let copies = plan.written.copies.iter();
        Originals(copies.map(|(original, copy)| (copy.as_path(), original.as_path())).collect())
    }

    /// The original of `file`, or `file` itself if it is not a copy.
    pub(super) fn path(&self, file: &Path) -> PathBuf {
        self.0.get(file).copied().unwrap_or(file).to_owned()
    }
}

impl Plan {
    /// Makes a plan that was loaded from `copies` use each original that is valid, now and whenever
    /// its files are reloaded. The credentials in a copy are expired.
    pub fn prefer_originals(mut self, copies: FileCopies) -> Plan {
        self.written.copies = Arc::new(copies);
        if let Some(copy) = &self.admin.token_file.0 {
            self.node.admin.token_file.0 = Some(Originals::of(&self).path(copy));
        }
        if let Some(copy) = &self.admin.read_token_file.0 {
            self.node.admin.read_token_file.0 = Some(Originals::of(&self).path(copy));
        }
        if let Some(keys) = self.node.cluster.as_mut().and_then(|cluster| cluster.keys.as_mut())
            && let Some(Ok(keyring)) = keys.file.as_deref().map(keys_file::read)
        {
            keys.keyring = Arc::new(keyring);
        }
        // The node reports the invalid files when it starts to watch them.
        self.reload_material().0
    }

    /// Updates the `saved` contents of files, which are listed by absolute path, so that they
    /// contain no credential that this running plan has revoked.
    pub fn update_copies(&self, saved: &mut BTreeMap<PathBuf, Vec<u8>>) {
        let (originals, mut cache) = (Originals::of(self), FileCache::default());
        let (mut contents, mut invalid) = (BTreeMap::new(), HashSet::new());
        let (mut visited, mut user_files) = (HashSet::new(), Vec::new());
        let mut key_files = Vec::new();
        read_material(self, |material| {
            let files: Vec<_> = material.files().iter().map(|file| originals.path(file)).collect();
            if !visited.insert(files.clone()) {
                return;
            }
            if let Material::Users(current) = &material {
                user_files.push(Arc::clone(current));
            }
            if let Material::ApiKeys(current) = &material {
                key_files.push(Arc::clone(current));
            }
            let is_valid = || reload(material, &originals, &mut cache, FileExpiry::NEVER).is_ok();
            match read_if_valid(&files, is_valid) {
                Some(valid) => contents.extend(valid),
                None => invalid.extend(files),
            }
        });
        // A key that two certificates share must keep matching both of their copies.
        contents.retain(|file, _| !invalid.contains(file));
        if let Some(file) = self.cluster.as_ref().and_then(|cluster| cluster.keys_file()) {
            let is_valid = || keys_file::read(file).is_ok();
            contents
                .extend(read_if_valid(std::slice::from_ref(file), is_valid).unwrap_or_default());
        }
        if let (Some(file), Some(token)) = (&self.admin.token_file.0, &self.admin.token) {
            contents.insert(file.clone(), token.clone().into_bytes());
        }
        if let (Some(file), Some(token)) = (&self.admin.read_token_file.0, &self.admin.read_token) {
            contents.insert(file.clone(), token.clone().into_bytes());
        }
        // An invalid htpasswd file is not saved, but it can still have revoked users.
        for current in user_files {
            if let Some(copy) = find_copy(saved, &originals.path(&current.path))
                && let Ok(text) = decode(copy)
            {
                *copy = current.users.current_entries(&text).into_bytes();
            }
        }
        // The same applies to an invalid file of API keys.
        for current in key_files {
            let file = originals.path(&current.path);
            if invalid.contains(&file) {
                contents.insert(file, current.keys.to_text().into_bytes());
            }
        }
        for (file, bytes) in contents {
            if let Some(copy) = find_copy(saved, &file) {
                *copy = bytes;
            }
        }
    }
}

/// The contents of `files`, if `is_valid` accepts them and they do not change meanwhile.
fn read_if_valid(
    files: &[PathBuf],
    is_valid: impl FnOnce() -> bool,
) -> Option<BTreeMap<PathBuf, Vec<u8>>> {
    let fingerprints = FileFingerprints::of(files.iter().cloned());
    if !is_valid() {
        return None;
    }
    fingerprints.contents().ok()?
}

fn find_copy<'a>(
    saved: &'a mut BTreeMap<PathBuf, Vec<u8>>,
    file: &Path,
) -> Option<&'a mut Vec<u8>> {
    saved.get_mut(&absolute(file).ok()?)
}
