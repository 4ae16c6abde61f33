//! A node's maintenance records, and their file in `state_dir`.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tidegate_base::common::{NodeName, time};
use tidegate_config::Plan;

use super::records::{MaintenanceRecord, Records};
use crate::peers::exchange::digest_of;
use crate::storage::registry::{Item, MAINTENANCE};
use crate::storage::state_file::{SaveOutcome, SavePolicy, StateFile, StateSource, json};

const POLICY: SavePolicy = SavePolicy {
    failure_message: "cannot save the maintenance state",
    min_interval: Duration::from_millis(100),
    poll_interval: None,
    retry_delay: Duration::from_secs(10),
    wait_timeout: Duration::from_secs(5),
};

pub(crate) struct Maintenance {
    local: String,
    pub(super) file: Arc<StateFile<Mutex<Records>>>,
    /// Held while a command changes this node's state.
    pub(super) switching: tokio::sync::Mutex<()>,
}

impl Maintenance {
    pub(crate) fn new(plan: &Plan, name: &NodeName) -> Maintenance {
        let file = StateFile::new(plan.state_dir.clone(), POLICY, Mutex::default());
        Maintenance { local: name.to_string(), file, switching: tokio::sync::Mutex::default() }
    }

    /// Whether this node is in maintenance.
    pub(crate) fn is_enabled(&self) -> bool {
        self.covers(&self.local)
    }

    /// Whether the node with this name is in maintenance.
    pub(crate) fn covers(&self, node: &str) -> bool {
        self.lock().is_enabled(node)
    }

    /// Whether a command is changing this node's state.
    pub(crate) fn is_switching(&self) -> bool {
        self.switching.try_lock().is_err()
    }

    /// The gossip addresses and names of the nodes in maintenance.
    pub(crate) fn nodes(&self) -> Vec<(SocketAddr, String)> {
        let enabled = self.records().into_iter().filter(|record| record.enabled);
        enabled.filter_map(|record| Some((record.address?, record.node))).collect()
    }

    /// The digest of all records, or `None` if there are none.
    pub(crate) fn digest(&self) -> Option<u64> {
        let records = self.lock();
        let states = records.iter().map(|record| (&record.node, record.enabled, record.version));
        let states = Vec::from_iter(states);
        (!states.is_empty()).then(|| digest_of(&states))
    }

    /// Merges the records that a peer has sent.
    pub(crate) fn merge(&self, records: Vec<MaintenanceRecord>) {
        for record in records {
            if self.lock().merge(record, &self.local) {
                self.file.mark_changed();
            }
        }
    }

    pub(super) fn records(&self) -> Vec<MaintenanceRecord> {
        self.lock().iter().cloned().collect()
    }

    /// Continues with the records of this node's previous process.
    pub(super) fn restore(&self, records: Vec<MaintenanceRecord>) {
        let mut restored = Records::default();
        records.into_iter().for_each(|record| restored.write(record));
        *self.lock() = restored;
    }

    pub(super) fn set(&self, node: &NodeName, address: Option<SocketAddr>, enabled: bool) {
        let (node, version) = (node.to_string(), time::unix_ms());
        self.lock().write(MaintenanceRecord { node, address, enabled, version });
        self.file.mark_changed();
    }

    fn lock(&self) -> MutexGuard<'_, Records> {
        self.file.source().lock()
    }
}

impl StateSource for Mutex<Records> {
    fn items(&self) -> &'static [Item] {
        &[MAINTENANCE]
    }

    fn write(&self, dir: &Path) -> io::Result<SaveOutcome> {
        let records: Vec<_> = self.lock().iter().cloned().collect();
        if records.is_empty() && !MAINTENANCE.path(dir).exists() {
            return Ok(SaveOutcome::NothingToSave);
        }
        json::save(dir, &MAINTENANCE, &records)?;
        Ok(SaveOutcome::Written)
    }
}
