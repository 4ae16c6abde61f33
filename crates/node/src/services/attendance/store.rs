//! The register's file in `state_dir`.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidegate_config::Plan;

use super::register::Register;
use crate::storage::registry::{Item, MEMBERS};
use crate::storage::state_file::{SaveOutcome, SavePolicy, StateFile, StateSource, json};

const POLICY: SavePolicy = SavePolicy {
    failure_message: "cannot save the expected nodes",
    min_interval: Duration::from_millis(500),
    poll_interval: None,
    retry_delay: Duration::from_secs(10),
    wait_timeout: Duration::from_secs(1),
};

pub(super) type RegisterFile = Arc<StateFile<Mutex<Register>>>;

pub(super) fn create(plan: &Plan) -> RegisterFile {
    StateFile::new(plan.state_dir.clone(), POLICY, Mutex::default())
}

pub(super) fn load(file: &RegisterFile) -> Register {
    Register::restore(file.dir().map(|dir| json::load(dir, &MEMBERS)).unwrap_or_default())
}

impl StateSource for Mutex<Register> {
    fn items(&self) -> &'static [Item] {
        &[MEMBERS]
    }

    fn write(&self, dir: &Path) -> io::Result<SaveOutcome> {
        let records: Vec<_> = self.lock().iter().cloned().collect();
        if records.is_empty() {
            return Ok(SaveOutcome::NothingToSave);
        }
        json::save(dir, &MEMBERS, &records)?;
        Ok(SaveOutcome::Written)
    }

    fn has_unmarked_changes(&self, _dir: &Path) -> bool {
        false
    }
}
