//! A backend's entry in this node's verdict table, kept while a pool uses the backend.

use std::sync::Arc;
use std::time::Instant;

use crate::base::BackendKey;
use crate::health::{CheckResult, HealthReport, LocalVerdicts};

/// Shared between a pool and its replacement, so that peers do not lose the verdict on a reload.
/// The entry is removed on drop.
#[derive(Debug)]
pub(super) struct VerdictEntry {
    verdicts: Arc<LocalVerdicts>,
    key: BackendKey,
    /// The ID of `key`, which is needed several times per second.
    pub(super) id: u64,
    /// Whether the verdict is reported to peers.
    pub(super) is_shared: bool,
}

impl VerdictEntry {
    /// An entry in the node's `shared` table, or else in a private table.
    pub(super) fn new(shared: Option<&Arc<LocalVerdicts>>, key: BackendKey) -> Self {
        let verdicts = shared.cloned().unwrap_or_default();
        VerdictEntry { verdicts, is_shared: shared.is_some(), id: key.id(), key }
    }

    pub(super) fn key(&self) -> &BackendKey {
        &self.key
    }

    /// Registers the backend as health-checked, by this node or by peers.
    pub(super) fn register(&self) {
        self.verdicts.enroll(&self.key);
    }

    pub(super) fn record(&self, now: Instant, result: CheckResult) {
        self.verdicts.record(&self.key, now, result);
    }

    /// Discards the local verdict because peers have seen a change since the last local check.
    pub(super) fn invalidate(&self) {
        self.verdicts.outdate(&self.key);
    }

    /// This node's last report.
    pub(super) fn report(&self) -> Option<HealthReport> {
        self.verdicts.of(&self.key.rule, self.key.address).map(|local| local.report)
    }
}

impl Drop for VerdictEntry {
    fn drop(&mut self) {
        self.verdicts.forget(&self.key);
    }
}
