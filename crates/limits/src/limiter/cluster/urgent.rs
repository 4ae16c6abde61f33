//! The limits that have urgent reports. The cluster agent polls for such reports every few
//! milliseconds, which is too often to visit thousands of idle limiters.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;

use crate::limiter::Limiter;
use crate::wakeup::CoalescedWakeup;
use tidegate_base::common::LimitId;

#[derive(Debug, Default)]
pub(in crate::limiter) struct UrgentLimits {
    pub(in crate::limiter) ids: Mutex<BTreeSet<LimitId>>,
    /// Notified when a report becomes urgent.
    pub(in crate::limiter) wakeup: CoalescedWakeup,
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

    /// Allows the next urgent report to add this limiter to the list of urgent limits again. Call
    /// it before draining, so that a report that arrives during the drain is not missed.
    pub(super) fn clear_urgent_listing(&self) {
        self.state.is_listed.swap(false, Ordering::AcqRel);
    }
}
