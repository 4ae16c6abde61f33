//! Writes the files of a bundle to a private directory, from which the rules read them.
//!
//! A file's name is derived from its contents. An unchanged file therefore keeps its path across
//! revisions, and the rules that use it keep their state.

use std::collections::{BTreeMap, HashSet};
use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use aws_lc_rs::hmac;
use tidegate_base::common::file::open;
use tidegate_base::common::hex;

use super::Bundle;
use crate::bundle::shared_rules::SharedRules;

/// Maximum number of characters kept from the original file name.
const MAX_NAME_CHARS: usize = 64;

/// Whether missing files may be written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Extraction {
    /// Writes files that are missing or damaged.
    Write,
    /// Fails unless all files are present, because another process owns the directory.
    ReadOnly,
}

/// The directory of extracted files. The caller must serialize writes.
#[derive(Clone, Debug)]
pub struct FileDir {
    dir: PathBuf,
    /// Keys the file names, which appear in the admin API, so that they cannot confirm a guess of
    /// the contents.
    name_key: hmac::Key,
}

impl FileDir {
    /// Uses `dir`, which is created on the first write. `salt` must be secret and stable.
    pub fn new(dir: &Path, salt: u64) -> FileDir {
        let dir = std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned());
        FileDir { dir, name_key: hmac::Key::new(hmac::HMAC_SHA256, &salt.to_be_bytes()) }
    }

    /// Makes the files of `bundle` available, and returns its rules.
    ///
    /// # Errors
    ///
    /// A file cannot be written.
    pub fn extract(&self, bundle: Bundle, mode: Extraction) -> io::Result<SharedRules> {
        if mode == Extraction::Write {
            DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
        }
        let mut files = BTreeMap::new();
        for (path, contents) in bundle.files {
            let copy = self.dir.join(self.file_name(&path, &contents.0));
            if !has_contents(&copy, &contents.0) {
                if mode == Extraction::ReadOnly {
                    return Err(io::Error::other(format!(
                        "{} is missing or damaged",
                        copy.display()
                    )));
                }
                write_private(&copy, &contents.0)?;
            }
            files.insert(PathBuf::from(path), copy);
        }
        let Bundle { name, texts, variables, .. } = bundle;
        let missing_dir = self.dir.join("not-in-bundle");
        Ok(SharedRules { name, texts, variables, files, missing_dir })
    }

    /// Writes the files of `bundle` that are missing or damaged, and returns whether there were any.
    ///
    /// # Errors
    ///
    /// A file cannot be written.
    pub fn restore(&self, bundle: Bundle) -> io::Result<bool> {
        let is_intact = bundle.files.iter().all(|(path, contents)| {
            has_contents(&self.dir.join(self.file_name(path, &contents.0)), &contents.0)
        });
        if is_intact { Ok(false) } else { self.extract(bundle, Extraction::Write).map(|_| true) }
    }

    /// Deletes all files that `keep` does not use. A failure only wastes space, and is ignored.
    pub fn prune(&self, keep: Option<&SharedRules>) {
        let keep: HashSet<_> = keep.iter().flat_map(|rules| rules.files.values()).collect();
        for entry in fs::read_dir(&self.dir).into_iter().flatten().flatten() {
            if !keep.contains(&entry.path()) {
                let _ = fs::remove_file(entry.path());
            }
        }
    }

    /// A keyed hash of `bytes` that is safe to display.
    pub fn fingerprint(&self, bytes: &[u8]) -> String {
        hex(&hmac::sign(&self.name_key, bytes).as_ref()[..12])
    }

    /// Returns the name of an extracted copy: the fingerprint of `contents`, then the end of the
    /// original name. That end is kept because the extension sets an error page's content type.
    fn file_name(&self, path: &str, contents: &[u8]) -> String {
        let name = path.rsplit('/').next().unwrap_or_default();
        let is_safe = |c: &char| c.is_ascii_alphanumeric() || "._-".contains(*c);
        let name: String = name.chars().filter(is_safe).collect();
        format!(
            "{}-{}",
            self.fingerprint(contents),
            &name[name.len().saturating_sub(MAX_NAME_CHARS)..]
        )
    }
}

/// Whether the file at `path` is readable and equals `expected`. One extra byte is read to detect a
/// longer file.
fn has_contents(path: &Path, expected: &[u8]) -> bool {
    let mut bytes = Vec::with_capacity(expected.len() + 1);
    let read =
        open(path).and_then(|file| file.take(expected.len() as u64 + 1).read_to_end(&mut bytes));
    read.is_ok() && bytes == expected
}

/// Replaces `path` with a file that only its owner can access. The file is not synced, because
/// every load compares it with the stored bundle.
fn write_private(path: &Path, contents: &[u8]) -> io::Result<()> {
    let _ = fs::remove_file(path);
    OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?.write_all(contents)
}
