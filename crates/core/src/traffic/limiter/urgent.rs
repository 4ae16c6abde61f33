//! The limits that have urgent reports. The cluster agent polls for such reports every few
//! milliseconds, which is too often to visit thousands of idle limiters.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;

use super::Limiter;
use crate::base::LimitId;
use crate::traffic::wakeup::CoalescedWakeup;

#[derive(Debug, Default)]
pub(super) struct UrgentLimits {
    pub(super) ids: Mutex<BTreeSet<LimitId>>,
    /// Notified when a report becomes urgent.
    pub(super) wakeup: CoalescedWakeup,
}

impl Limiter {
    /// Makes the next drain visit this limiter. Call it after marking or queuing the report.
    pub(super) fn list_as_urgent(&self) {
        if let Some(urgent) = self.urgent_limits.get()
            && !self.state.is_listed.swap(true, Ordering::AcqRel)
        {
            urgent.ids.lock().insert(self.plan.id);
        }
    }

    /// Call this before draining, so that a report that the drain might miss lists the limiter again.
    pub(super) fn clear_urgent_listing(&self) {
        self.state.is_listed.swap(false, Ordering::AcqRel);
    }
}
