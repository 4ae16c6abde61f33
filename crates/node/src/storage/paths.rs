//! Compares the locations of a node's files.

use std::path::{PathBuf, absolute};

/// Compares paths in their absolute form, which is how `config show` prints a relative path.
pub(crate) fn path_differs(old: Option<&PathBuf>, new: Option<&PathBuf>) -> bool {
    let resolve = |path: &PathBuf| absolute(path).unwrap_or_else(|_| path.clone());
    old.map(resolve) != new.map(resolve)
}
