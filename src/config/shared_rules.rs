//! The rules of a bundle as a node loads them, isolated from the node's files and environment.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::documents::FileTexts;
use super::guard::has_text;
use super::yaml::SpannedNode;

/// The top-level keys that a bundle replaces.
const SHARED_KEYS: [&str; 2] = ["rules", "trusted_proxies"];

/// An extracted bundle.
#[derive(Clone, PartialEq, Eq)]
pub struct SharedRules {
    pub(super) name: String,
    pub(super) texts: FileTexts,
    pub(super) variables: BTreeMap<String, String>,
    /// The extracted copy of each path in the rules.
    pub(super) files: BTreeMap<PathBuf, PathBuf>,
    /// A directory that never exists.
    pub(super) missing_dir: PathBuf,
}

impl SharedRules {
    /// The file to read for `path`. A path that is not in the bundle resolves to a file that does
    /// not exist, so that the rules can never name a file of the node.
    pub(super) fn resolve(&self, path: &Path) -> PathBuf {
        let missing = || self.missing_dir.join(path.file_name().unwrap_or("file".as_ref()));
        self.files.get(path).cloned().unwrap_or_else(missing)
    }
}

impl std::fmt::Debug for SharedRules {
    /// Omits the text and the variables, which may contain secrets.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SharedRules").field("name", &self.name).finish_non_exhaustive()
    }
}

/// Whether the top-level `key` comes from the bundle.
pub(super) fn is_shared_key(key: &SpannedNode) -> bool {
    SHARED_KEYS.iter().any(|name| has_text(key, name))
}

/// Whether the field path, such as `rules[0].listen`, is under a key that comes from the bundle.
pub(super) fn is_shared_field(field: &str) -> bool {
    field.split(['.', '[']).next().is_some_and(|key| SHARED_KEYS.contains(&key))
}
