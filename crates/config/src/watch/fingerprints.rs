//! Detects from its metadata that a file or a configuration directory has changed.

use std::collections::BTreeMap;
use std::fs::File;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use tidegate_base::common::file::open;

/// Device, inode, size, mtime and ctime. These change when a file is modified or replaced; ctime
/// also detects a change of owner or mode that makes the file readable.
pub(crate) type Fingerprint = (u64, u64, u64, [(i64, i64); 2]);

/// Fingerprints of files, each taken just before the file was read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FileFingerprints(pub(super) BTreeMap<PathBuf, Option<Fingerprint>>);

impl FileFingerprints {
    /// Records the fingerprints of `files`, which are about to be read.
    pub fn of(files: impl IntoIterator<Item = PathBuf>) -> Self {
        let mut fingerprints = FileFingerprints::default();
        files.into_iter().for_each(|file| fingerprints.record(&file));
        fingerprints
    }

    /// Records the configuration file at `path`, or that directory and its configuration files.
    pub fn of_config(path: &Path) -> Self {
        let mut fingerprints = FileFingerprints::of([path.to_owned()]);
        config_files_in(path).iter().flatten().for_each(|file| fingerprints.record(file));
        fingerprints
    }

    /// Records the fingerprint of `file`, which is about to be read.
    pub(crate) fn record(&mut self, file: &Path) {
        self.0.entry(file.to_owned()).or_insert_with(|| fingerprint(file));
    }

    /// Whether one of `files` is in the set.
    pub fn contains_any(&self, files: &[PathBuf]) -> bool {
        files.iter().any(|file| self.0.contains_key(file))
    }

    /// Reads the files. Returns `None` if any has changed since the configuration was loaded.
    ///
    /// # Errors
    ///
    /// Fails if a file cannot be read.
    pub fn contents(&self) -> io::Result<Option<BTreeMap<PathBuf, Vec<u8>>>> {
        self.read_each(|mut file| {
            let mut bytes = Vec::new();
            file.read_to_end(&mut bytes)?;
            Ok(bytes)
        })
    }

    /// Like [`Self::contents`], but keeps only the result of `read` for each file.
    pub(crate) fn read_each<T>(
        &self,
        read: impl Fn(File) -> io::Result<T>,
    ) -> io::Result<Option<BTreeMap<PathBuf, T>>> {
        let mut contents = BTreeMap::new();
        for (file, recorded) in &self.0 {
            let value = read(open(file)?)?;
            if fingerprint(file) != *recorded {
                return Ok(None);
            }
            contents.insert(file.clone(), value);
        }
        Ok(Some(contents))
    }

    /// Whether the set is empty.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Returns metadata that changes whenever the file or configuration directory at `path` does.
/// Returns `None` if `path` is inaccessible or is another kind of file.
pub(crate) fn fingerprint(path: &Path) -> Option<Fingerprint> {
    // Follow symbolic links, so that changes to the target are detected.
    let meta = std::fs::metadata(path).ok()?;
    let times = [(meta.mtime(), meta.mtime_nsec()), (meta.ctime(), meta.ctime_nsec())];
    match meta.file_type() {
        kind if kind.is_file() => Some((meta.dev(), meta.ino(), meta.size(), times)),
        kind if kind.is_dir() => {
            Some((meta.dev(), meta.ino(), directory_fingerprint(path)?, [(0, 0); 2]))
        }
        _ => None,
    }
}

/// Hashes the names and fingerprints of the directory's configuration files.
fn directory_fingerprint(dir: &Path) -> Option<u64> {
    let mut hash = DefaultHasher::new();
    for file in config_files_in(dir).ok()? {
        let fingerprint = fingerprint(&file);
        (file, fingerprint).hash(&mut hash);
    }
    Some(hash.finish())
}

/// The configuration files in `dir`, in load order. Dotfiles are skipped because editors and
/// ConfigMap mounts create them.
///
/// # Errors
///
/// Fails if the directory cannot be read.
pub(crate) fn config_files_in(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        let hidden = path.file_name().is_some_and(|name| name.as_encoded_bytes()[0] == b'.');
        if !hidden
            && path.extension().is_some_and(|extension| extension == "yaml" || extension == "yml")
        {
            files.push(path);
        }
    }
    files.sort();
    Ok(files)
}
