//! The state directory, which either `state_dir` or `cluster.state_dir` sets.

use std::path::{PathBuf, absolute};

use super::{Diagnostics, resolve};
use crate::file::File;
use crate::state_dir::is_none;

/// Resolves the state directory from `state_dir` or `cluster.state_dir`, and records whether there
/// is one. Reports an error if both keys are set and differ.
pub(super) fn plan(file: &File, diagnostics: &mut Diagnostics<'_>) -> Option<PathBuf> {
    let [top_level, in_cluster] = file.state_dir_settings().map(|setting| {
        setting.map(|path| (!is_none(path)).then(|| resolve(diagnostics.dir, path)))
    });
    let location = |dir: &Option<PathBuf>| dir.as_ref().and_then(|dir| absolute(dir).ok());
    if let (Some(top_level), Some(in_cluster)) = (&top_level, &in_cluster)
        && location(top_level) != location(in_cluster)
    {
        let message = "differs from the top-level `state_dir`, but a node has only one";
        diagnostics.error("cluster.state_dir", message, "remove one of the two keys");
    }
    let setting = top_level.or(in_cluster);
    // A rejected value counts as a directory, because it already has its own error.
    let has = |field| diagnostics.positions.has(field);
    let is_written = has("state_dir") || file.cluster.is_some() && has("cluster.state_dir");
    diagnostics.missing_state_hint = match setting {
        Some(None) => Some("remove `state_dir: none`"),
        None if !is_written => Some("add `state_dir: /var/lib/tidegate` at the top level"),
        _ => None,
    };
    setting.flatten()
}

/// The key that messages about the state directory name.
pub(super) fn key(file: &File) -> &'static str {
    match file.state_dir_settings() {
        [None, Some(_)] => "cluster.state_dir",
        _ => "state_dir",
    }
}

/// Reports an error at `field` unless the node has a state directory. `purpose` describes what the
/// node saves there.
pub(super) fn require(field: &str, purpose: &str, diagnostics: &mut Diagnostics<'_>) {
    if let Some(hint) = diagnostics.missing_state_hint {
        diagnostics.error(field, format!("requires `state_dir`, where the node {purpose}"), hint);
    }
}
