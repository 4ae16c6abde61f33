//! Starts a node with a saved configuration if the configuration file does not work.

use std::path::Path;
use std::sync::Arc;

use tidegate_config::{FileFingerprints, Plan};

use super::boot_error::BootError;
use super::last_good::LastGoodStore;
use crate::change::summary::with_startup_settings;
use crate::instance::{Node, RunLoop};
use crate::shared_config::SharedConfigError;

/// Why the last good configuration runs instead of the file.
pub(crate) struct Fallback {
    pub(crate) reason: String,
    /// The files that the rejected configuration references.
    pub(crate) files: FileFingerprints,
    /// When the last good configuration was saved.
    pub(crate) saved_at: String,
}

/// Starts a node with `plan`. If that fails, tries the saved configurations that differ from it.
/// `fallback` is set if `plan` is itself a saved configuration, because the file was rejected.
pub(super) async fn start_with_fallback(
    plan: Plan,
    fallback: Option<Fallback>,
    (path, store): (&Path, Option<&LastGoodStore>),
    run_loop: RunLoop,
) -> Result<Arc<Node>, String> {
    let start = async |plan, requires_revision| {
        let run_loop = RunLoop { requires_revision, ..run_loop.clone() };
        Node::start_as(plan, Some(run_loop)).await
    };
    let mut copies = store.map(|store| saved_plans(store, path)).unwrap_or_default();
    copies.retain(|(saved, _)| *saved != plan);
    let report_own_fallback = |node: Arc<Node>| {
        if let Some(Fallback { reason, files, saved_at }) = &fallback {
            node.report_fallback(saved_at, reason, files.clone());
        }
        node
    };
    // If there is a saved configuration to try, an unusable shared revision must fail this attempt
    // rather than start the node without rules.
    let error = match start(plan.clone(), !copies.is_empty()).await {
        Ok(node) => return Ok(report_own_fallback(node)),
        Err(error) => error,
    };
    let lacks_revision = matches!(error, BootError::SharedConfig(SharedConfigError::Stored(_)));
    for (saved, saved_at) in copies {
        if let Ok(node) = start(saved, lacks_revision).await {
            node.report_fallback(&saved_at, &error.to_string(), FileFingerprints::default());
            return Ok(node);
        }
    }
    if !lacks_revision {
        return Err(error.to_string());
    }
    // The file is not the cause, so start without rules and wait for another revision.
    let node = start(plan, false).await.map_err(|error| error.to_string())?;
    Ok(report_own_fallback(node))
}

/// The saved configurations in the order in which to try them, with the times when they were saved.
fn saved_plans(store: &LastGoodStore, path: &Path) -> Vec<(Plan, String)> {
    let load = |store: &LastGoodStore| {
        store.load(path).ok().map(|(loaded, saved_at)| (loaded.plan, saved_at))
    };
    match (load(store), load(&store.before_restart())) {
        // A restart was pending, so the latest startup settings have never run. The second choice
        // combines the latest rules with the startup settings that did run.
        (Some((latest, saved_at)), Some((earlier, _))) => {
            let as_running = with_startup_settings(latest.clone(), earlier);
            vec![(latest, saved_at.clone()), (as_running, saved_at)]
        }
        (latest, earlier) => Vec::from_iter(latest.or(earlier)),
    }
}
