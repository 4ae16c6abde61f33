//! The rules of a bundle as a node loads them, isolated from the node's files and environment.

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::error::ConfigError;
use crate::guard::has_text;
use crate::syntax::documents::FileTexts;
use crate::syntax::yaml::{Position, SpannedNode};

/// The top-level keys of a bundle. They replace the node's keys, except that both `notify` lists apply.
const SHARED_KEYS: [&str; 5] = ["rules", "upstreams", "networks", "trusted_proxies", "notify"];

/// An extracted bundle. Old processes of other versions read the serialized form.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedRules {
    pub(crate) name: String,
    pub(crate) texts: FileTexts,
    pub(crate) variables: BTreeMap<String, String>,
    /// The extracted copy of each path in the rules.
    pub(crate) files: BTreeMap<PathBuf, PathBuf>,
    /// A directory that never exists.
    pub(super) missing_dir: PathBuf,
}

impl SharedRules {
    /// The paths of the extracted files.
    pub fn copies(&self) -> impl Iterator<Item = &Path> {
        self.files.values().map(PathBuf::as_path)
    }

    /// Whether `position` is in these rules. Their files are numbered before the node's files.
    pub(crate) fn contains(&self, position: Position) -> bool {
        position.file_index < self.texts.len()
    }

    /// The file to read for `path`. A path that is not in the bundle resolves to a file that does
    /// not exist, so that the rules can never name a file of the node.
    pub(crate) fn resolve(&self, path: &Path) -> PathBuf {
        let missing = || self.missing_dir.join(path.file_name().unwrap_or("file".as_ref()));
        self.files.get(path).cloned().unwrap_or_else(missing)
    }

    /// Makes warnings about extracted files name the operator's files instead. A change to an
    /// extracted copy would affect only one node, and only until the node restores the copy.
    pub(super) fn refer_to_originals(&self, warnings: &mut [ConfigError]) {
        let Some(dir) = self.missing_dir.parent() else { return };
        let prefix = format!("{}/", dir.display());
        let originals: HashMap<_, _> = self
            .files
            .iter()
            .filter_map(|(original, copy)| Some((copy.file_name()?.to_str()?, original)))
            .collect();
        for warning in warnings {
            let Some((before, rest)) = warning.message.split_once(&prefix) else { continue };
            let (name, after) = rest.split_at(rest.find([' ', ':', ',']).unwrap_or(rest.len()));
            if let Some(original) = originals.get(name) {
                warning.message = format!("{before}{}{after}", original.display());
                warning.hint.push_str(", then run `tidegate apply` again");
            }
        }
    }
}

impl std::fmt::Debug for SharedRules {
    /// Omits the text and the variables, which may contain secrets.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SharedRules").field("name", &self.name).finish_non_exhaustive()
    }
}

/// Whether the top-level `key` comes from the bundle.
pub(crate) fn is_shared_key(key: &SpannedNode) -> bool {
    SHARED_KEYS.iter().any(|name| has_text(key, name))
}

/// Whether the field path, such as `rules[0].listen`, is under a key that comes from the bundle.
pub(crate) fn is_shared_field(field: &str) -> bool {
    field.split(['.', '[']).next().is_some_and(|key| SHARED_KEYS.contains(&key))
}
