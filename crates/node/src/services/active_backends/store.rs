//! Saves the choices with the other overrides, and imports the file of earlier releases.
//!
//! A standalone node of 0.8.0 or earlier keeps its choices in `active-backends.json`. This version
//! does not update that file, so it must delete it: after a return, 0.8.0 would revive an ended
//! choice from it.

use std::path::PathBuf;
use std::sync::Weak;
use std::time::Duration;
use std::{fs, io};

use tidegate_base::common::time;
use tidegate_base::health::active::Choice;
use tidegate_cluster::overrides::{OverrideStore, Overrides};
use tidegate_config::Plan;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::ActiveBackends;
use crate::storage::registry::{ACTIVE_BACKENDS, OWNER};
use crate::storage::state_file::json;

const LOG_TARGET: &str = "tidegate::node::active_backends";

/// The delay before another attempt to save the imported choices.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// Adds the choices in the file to `overrides`. A member of a cluster does so only at its first
/// start, because no release updates the file in a cluster.
pub(crate) fn import_file(plan: &Plan, overrides: &Overrides) {
    let Some(dir) = &plan.state_dir else { return };
    if plan.cluster.is_some() && OWNER.path(dir).exists() {
        return;
    }
    for (pool, choice) in json::load::<(String, Choice)>(dir, &ACTIVE_BACKENDS) {
        // The store had room for these choices when they were saved.
        let _ = overrides.import_choice(time::now(), &pool.as_str().into(), choice);
    }
}

/// The path of the file, if it exists.
pub(super) fn existing_file(plan: &Plan) -> Option<PathBuf> {
    let path = ACTIVE_BACKENDS.path(plan.state_dir.as_ref()?);
    path.exists().then_some(path)
}

/// Deletes the file at `path` once `state.json` has the choices. In an upgrade, this must not start
/// before the commit, because the previous process may have to continue with its file.
pub(super) async fn delete_file_when_saved(service: Weak<ActiveBackends>, path: PathBuf) {
    loop {
        let Some(service) = service.upgrade() else { return };
        let keys = service.deps.overrides.with_store(OverrideStore::choice_keys);
        if service.deps.node.save_overrides(keys).await.is_ok() {
            break;
        }
        drop(service);
        sleep(RETRY_DELAY).await;
    }
    if let Ok(Err(error)) = spawn_blocking(move || fs::remove_file(path)).await
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(target: LOG_TARGET, file = ACTIVE_BACKENDS.name, %error, "cannot delete an obsolete state file");
    }
}

impl ActiveBackends {
    /// Starts a write on a standalone node if any choice has changed since the last call. The regular
    /// write can take a second, and no peer would correct an outdated choice after a crash.
    pub(super) fn save_changed_choices(&self) {
        let Some(store) = &self.deps.node.standalone_store else { return };
        let choices = self.deps.overrides.with_store(OverrideStore::choices);
        let mut last_saved = self.last_saved.lock();
        if *last_saved != choices {
            *last_saved = choices;
            let keys = self.deps.overrides.with_store(OverrideStore::choice_keys);
            store.start_saving_overrides(keys);
        }
    }
}
