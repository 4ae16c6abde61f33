//! A node's channels, and the file in `state_dir` with their ledgers.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};

use super::channel::Channel;
use super::ledger::Ledger;
use crate::storage::registry::{Item, WEBHOOKS};
use crate::storage::state_file::{SaveOutcome, SavePolicy, StateSource, json};

pub(super) const POLICY: SavePolicy = SavePolicy {
    failure_message: "cannot save the webhook queue",
    min_interval: Duration::from_millis(100),
    poll_interval: None,
    retry_delay: Duration::from_secs(10),
    wait_timeout: Duration::from_secs(5),
};

/// The ID of a webhook, and its ledger.
pub(crate) type SavedLedger = (String, Ledger);

/// The channels by webhook ID.
#[derive(Default)]
pub(super) struct Channels(Mutex<BTreeMap<String, Channel>>);

impl Channels {
    pub(super) fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Channel>> {
        self.0.lock()
    }

    pub(super) fn ledgers(&self) -> Vec<SavedLedger> {
        self.lock().iter().map(|(id, channel)| (id.clone(), channel.ledger.clone())).collect()
    }

    /// Merges the ledgers of this node's previous process.
    pub(super) fn restore(&self, ledgers: Vec<SavedLedger>) {
        for (id, ledger) in ledgers {
            self.lock().entry(id).or_default().ledger.merge(ledger);
        }
    }
}

impl StateSource for Channels {
    fn items(&self) -> &'static [Item] {
        &[WEBHOOKS]
    }

    fn write(&self, dir: &Path) -> io::Result<SaveOutcome> {
        let ledgers = self.ledgers();
        if ledgers.is_empty() && !WEBHOOKS.path(dir).exists() {
            return Ok(SaveOutcome::NothingToSave);
        }
        json::save(dir, &WEBHOOKS, &ledgers)?;
        Ok(SaveOutcome::Written)
    }
}
