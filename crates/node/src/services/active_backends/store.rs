//! The file in which a standalone node of 0.7.0 keeps its choices. Every node saves them with its
//! other overrides. A standalone node also keeps this file current, because a return to 0.7.0 would
//! otherwise send writes to an outdated backend.

use std::collections::HashMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidegate_base::common::{RuleName, time};
use tidegate_base::health::active::Choice;
use tidegate_cluster::overrides::{OverrideStore, Overrides};
use tidegate_config::Plan;

use crate::storage::registry::{ACTIVE_BACKENDS, Item, OWNER};
use crate::storage::state_file::{SaveOutcome, SavePolicy, StateFile, StateSource, json};

const POLICY: SavePolicy = SavePolicy {
    failure_message: "cannot save the active backends",
    min_interval: Duration::ZERO,
    poll_interval: None,
    retry_delay: Duration::from_secs(10),
    wait_timeout: Duration::from_secs(1),
};

pub(super) type ChoiceFile = Arc<StateFile<Choices>>;

pub(crate) struct Choices {
    overrides: Arc<Overrides>,
    /// The choices when the file was last marked as changed.
    marked: Mutex<HashMap<RuleName, Choice>>,
}

pub(crate) fn create(plan: &Plan, overrides: Arc<Overrides>) -> ChoiceFile {
    let dir = if plan.cluster.is_none() { plan.acme.state_dir.clone() } else { None };
    StateFile::new(dir, POLICY, Choices { overrides, marked: Mutex::default() })
}

/// Adds the choices in the file to `overrides`. A member of a cluster does so only at its first
/// start, because it leaves the file unchanged.
pub(crate) fn restore(plan: &Plan, overrides: &Overrides) {
    let Some(dir) = &plan.acme.state_dir else { return };
    if plan.cluster.is_some() && OWNER.path(dir).exists() {
        return;
    }
    for (pool, choice) in json::load::<(String, Choice)>(dir, &ACTIVE_BACKENDS) {
        // The store had room for these choices when they were saved.
        let _ = overrides.issue_choice(time::now(), &pool.as_str().into(), choice);
    }
}

/// Saves the choices in the background if any was issued, inherited or ended since the last call.
pub(super) fn save_changes(file: &ChoiceFile) {
    if file.dir().is_none() {
        return;
    }
    let choices = file.source().overrides.with_store(OverrideStore::choices);
    let mut marked = file.source().marked.lock();
    if *marked != choices {
        *marked = choices;
        file.mark_changed();
    }
}

impl StateSource for Choices {
    fn items(&self) -> &'static [Item] {
        &[ACTIVE_BACKENDS]
    }

    fn write(&self, dir: &Path) -> io::Result<SaveOutcome> {
        let choices = self.overrides.with_store(OverrideStore::choices);
        // An existing file must lose its last choice, or the next start would restore it.
        if choices.is_empty() && !ACTIVE_BACKENDS.path(dir).exists() {
            return Ok(SaveOutcome::NothingToSave);
        }
        let list: Vec<_> =
            choices.iter().map(|(pool, choice)| (pool.to_string(), choice)).collect();
        json::save(dir, &ACTIVE_BACKENDS, &list)?;
        Ok(SaveOutcome::Written)
    }

    fn has_unmarked_changes(&self, _dir: &Path) -> bool {
        false
    }
}
