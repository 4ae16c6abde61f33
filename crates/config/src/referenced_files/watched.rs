//! Lists the files of a plan that are watched for changes.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::material::{Material, read_material};
use super::saved_copies::Originals;
use crate::plan::Plan;
use crate::watch::fingerprints::FileFingerprints;
use crate::watch::watcher::{FileWatcher, Polling};

impl Plan {
    /// The TLS files, credential files, overrides files and error pages in use, without duplicates.
    pub fn material_files(&self) -> Vec<PathBuf> {
        self.polling_by_file().into_keys().collect()
    }

    /// Makes `watcher` watch [`Plan::material_files`], the admin tokens and `keys_file`. The caller
    /// names the file of the gossip keys, because a node keeps the one that it was started with.
    pub fn watch_files(&self, keys_file: Option<&Path>, watcher: &mut FileWatcher) {
        let mut files = self.refreshed_files();
        files.extend(keys_file.map(|file| (file.to_owned(), Polling::Always)));
        if self.written.source.shared_rules().is_some() {
            // The node's settings were loaded before the rules, and so before the fingerprints.
            watcher.watch(files, &FileFingerprints::default());
        } else {
            watcher.watch(files, &self.written.fingerprints);
        }
    }

    /// The files that [`Plan::refresh_files`] reads.
    pub(super) fn refreshed_files(&self) -> BTreeMap<PathBuf, Polling> {
        let mut files = self.polling_by_file();
        for file in [&self.admin.token_file.0, &self.admin.read_token_file.0].into_iter().flatten()
        {
            files.insert(file.clone(), Polling::Always);
        }
        files
    }

    /// Certificates are polled in turns, because they can be numerous and are renewed ahead of
    /// time. The other files can revoke access, which must not wait for a turn.
    pub(crate) fn polling_by_file(&self) -> BTreeMap<PathBuf, Polling> {
        let (mut files, originals) = (BTreeMap::new(), Originals::of(self));
        read_material(self, |material| {
            for file in material.files() {
                let polling = files.entry(originals.path(&file)).or_insert(Polling::InTurns);
                if !matches!(material, Material::Certificate(_)) {
                    *polling = Polling::Always;
                }
            }
        });
        files.extend(self.geoip_files.iter().map(|file| (file.path.clone(), Polling::Always)));
        files
    }
}
