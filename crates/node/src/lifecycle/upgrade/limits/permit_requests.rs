//! Tracks which permit requests of an old process are still pending, for its reports.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// The state of an old process's permit requests. A permit that was granted to a finished request is
/// included in the counts of the same report.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct PermitRequests {
    next_id: u64,
    pending: BTreeSet<u64>,
}

/// Finishes a request when its caller stops waiting.
pub(in crate::lifecycle::upgrade) struct PendingRequest<'a> {
    requests: &'a Mutex<PermitRequests>,
    pub(in crate::lifecycle::upgrade) id: u64,
}

impl PermitRequests {
    pub(in crate::lifecycle::upgrade) fn is_finished(&self, id: u64) -> bool {
        id < self.next_id && !self.pending.contains(&id)
    }
}

impl<'a> PendingRequest<'a> {
    pub(in crate::lifecycle::upgrade) fn start(requests: &'a Mutex<PermitRequests>) -> Self {
        let mut state = requests.lock();
        let id = state.next_id;
        state.next_id += 1;
        state.pending.insert(id);
        PendingRequest { requests, id }
    }

    /// Finishes the request and calls `add_permit`. A report sees either both or neither.
    pub(in crate::lifecycle::upgrade) fn finish(&self, add_permit: impl FnOnce()) {
        let mut requests = self.requests.lock();
        requests.pending.remove(&self.id);
        add_permit();
    }
}

impl Drop for PendingRequest<'_> {
    fn drop(&mut self) {
        self.requests.lock().pending.remove(&self.id);
    }
}
