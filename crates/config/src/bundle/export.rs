//! Lays a bundle out as a directory, from which [`Bundle::build`] creates the same bundle.
//!
//! The rules keep their text. A manifest supplies what the text takes from outside the directory:
//! the values of variables, and the files with absolute paths or paths that contain `..`.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::Read as _;
use std::path::{Component, Path, PathBuf};

use serde::{Deserialize, Serialize};
use tidegate_base::common::file::{open, read_text};

use super::{Bundle, MAX_PAYLOAD_BYTES};
use crate::error::{ConfigError, file_error};
use crate::source::FileCopies;
use crate::validate::resolve;

/// The name of the manifest in an exported directory.
pub const EXPORT_MANIFEST: &str = "tidegate-export.json";
/// The directory for the files that cannot keep their path.
const COPIES_DIR: &str = "external-files";

/// The contents of [`EXPORT_MANIFEST`].
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Manifest {
    /// The name of the bundle.
    name: String,
    /// The exported rules, unless they were applied as a directory.
    rules_file: Option<String>,
    variables: BTreeMap<String, String>,
    /// The location within the directory, for each path in the rules that differs from it.
    files: BTreeMap<PathBuf, PathBuf>,
}

impl Bundle {
    /// The files of an export. Every path is relative and stays within the directory, whatever the
    /// bundle contains.
    pub fn export(&self) -> BTreeMap<PathBuf, Vec<u8>> {
        let (name, variables) = (self.name.clone(), self.variables.clone());
        let mut manifest = Manifest { name, variables, ..Manifest::default() };
        let mut files = BTreeMap::new();
        let has_usable_names = self.texts.iter().all(|(name, _)| is_rules_file(Path::new(name)));
        for (index, (name, text)) in self.texts.iter().enumerate() {
            let name = if has_usable_names {
                name.clone()
            } else if self.texts.len() > 1 {
                format!("{index:05}.yaml")
            } else {
                let is_usable = is_rules_file(Path::new(&self.name));
                let name = if is_usable { self.name.as_str() } else { "rules.yaml" };
                manifest.rules_file.insert(name.to_owned()).clone()
            };
            files.insert(PathBuf::from(name), text.clone().into_bytes());
        }
        for (path, contents) in self.files() {
            let mut location = path.to_owned();
            if !can_keep_path(path) {
                let name = path.file_name().unwrap_or("file".as_ref());
                location = Path::new(COPIES_DIR).join(manifest.files.len().to_string()).join(name);
                manifest.files.insert(path.to_owned(), location.clone());
            }
            files.insert(location, contents.to_vec());
        }
        // All paths come from strings, so serialization cannot fail.
        let manifest = serde_json::to_string_pretty(&manifest).unwrap_or_default() + "\n";
        files.insert(EXPORT_MANIFEST.into(), manifest.into_bytes());
        files
    }
}

impl Manifest {
    /// Reads the manifest in `dir`. Without one, the result changes nothing.
    pub(super) fn read(dir: &Path) -> Result<Manifest, ConfigError> {
        let path = dir.join(EXPORT_MANIFEST);
        let error = |cause: String| {
            file_error(format!("{} {cause}", path.display()), "fix it, or repeat the export")
        };
        match open(&path).and_then(|file| read_text(file, MAX_PAYLOAD_BYTES as u64)) {
            // The parser's message is dropped, because it can quote a secret.
            Ok(text) => serde_json::from_str(&text)
                .map_err(|cause| error(format!("is malformed on line {}", cause.line()))),
            Err(_) if !path.exists() => Ok(Manifest::default()),
            Err(cause) => Err(error(format!("cannot be read: {cause}"))),
        }
    }

    pub(super) fn variable(&self, name: &str) -> Option<OsString> {
        self.variables.get(name).map(Into::into)
    }

    pub(super) fn copies(&self, dir: &Path) -> FileCopies {
        self.files.iter().map(|(path, copy)| (resolve(dir, path), dir.join(copy))).collect()
    }

    /// Warns about each file of `bundle` that was read from a copy, and whose original differs.
    pub(super) fn outdated_copies(&self, bundle: &Bundle, dir: &Path) -> Vec<ConfigError> {
        let mut warnings = Vec::new();
        for (path, contents) in bundle.files() {
            let Some(copy) = self.files.get(path) else { continue };
            let Ok(file) = open(&resolve(dir, path)) else { continue };
            let mut original = Vec::new();
            let result = file.take(contents.len() as u64 + 1).read_to_end(&mut original);
            if result.is_ok() && original != contents {
                let message = format!(
                    "{} differs from its exported copy {}, which is used instead",
                    path.display(),
                    copy.display()
                );
                let hint = format!("to use the original, remove its entry from {EXPORT_MANIFEST}");
                warnings.push(file_error(message, &hint));
            }
        }
        warnings
    }

    /// Gives `bundle` its original names, so that an unedited export causes no new revision.
    pub(super) fn restore_names(&self, bundle: &mut Bundle) {
        match (&self.rules_file, &mut bundle.texts[..]) {
            (Some(file), [(name, _)]) if *file == *name || *file == bundle.name => name.clear(),
            (None, [(name, _), ..]) if !name.is_empty() && !self.name.is_empty() => {}
            _ => return,
        }
        bundle.name.clone_from(&self.name);
    }
}

fn can_keep_path(path: &Path) -> bool {
    path.components().all(|part| matches!(part, Component::Normal(_)))
        && !path.starts_with(COPIES_DIR)
        && !path.starts_with(EXPORT_MANIFEST)
        && !is_rules_file(path)
}

/// Whether applying a directory reads the file with this relative `path` as rules.
fn is_rules_file(path: &Path) -> bool {
    path.to_str().is_some_and(|name| !name.contains('/') && !name.starts_with('.'))
        && path.extension().is_some_and(|extension| extension == "yaml" || extension == "yml")
}
