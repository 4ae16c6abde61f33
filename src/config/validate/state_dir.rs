//! The state directory, which either `state_dir` or `cluster.state_dir` sets.

use std::path::PathBuf;

use super::{Diagnostics, resolve};
use crate::config::file::File;

/// Resolves the state directory, and reports an error if the two keys differ.
pub(super) fn plan(file: &File, diagnostics: &mut Diagnostics<'_>) -> Option<PathBuf> {
    let in_cluster = file.cluster.as_ref().and_then(|cluster| cluster.state_dir.as_ref());
    let [top_level, in_cluster] = [file.state_dir.as_ref(), in_cluster]
        .map(|path| path.map(|path| resolve(diagnostics.dir, path)));
    if let (Some(top_level), Some(in_cluster)) = (&top_level, &in_cluster)
        && std::path::absolute(top_level).ok() != std::path::absolute(in_cluster).ok()
    {
        let message = "differs from the top-level `state_dir`, but a node has only one";
        diagnostics.error("cluster.state_dir", message, "remove one of the two keys");
    }
    top_level.or(in_cluster)
}

/// Whether either key is set. A rejected value counts, because it already has its own error.
pub(super) fn is_set(file: &File, diagnostics: &Diagnostics<'_>) -> bool {
    let has = |field| diagnostics.positions.has(field);
    file.state_dir.is_some()
        || has("state_dir")
        || file.cluster.is_some() && has("cluster.state_dir")
}
