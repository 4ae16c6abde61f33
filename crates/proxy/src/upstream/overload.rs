//! The signs that a pool receives more traffic than its backends can serve.

use std::time::{Duration, Instant};

use tidegate_base::common::time;
use tidegate_limits::fair_order::Priority;

use super::pool::Pool;
use super::waiting::ticket::Ticket;

/// A pool counts as shedding for this long after its last shed client. Error rates cover the same time.
const SHEDDING_PERIOD: Duration = Duration::from_secs(6);
/// Shedding low priority is an incident too if no backend has responded for this long.
const MAX_SILENCE: Duration = Duration::from_secs(10);

impl Pool {
    /// Whether the backend queue has recently shed a client, except for intended shedding of low priority.
    pub fn is_shedding(&self, now: Instant) -> bool {
        self.queue().shed_at.lock().is_some_and(|shed_at| now < shed_at + SHEDDING_PERIOD)
    }

    /// Whether the backend queue has recently shed requests, all of which had low priority.
    pub fn sheds_only_low_priority(&self, now: Instant) -> bool {
        let shed_at = *self.queue().low_priority_shed_at.lock();
        shed_at.is_some_and(|shed_at| now < shed_at + SHEDDING_PERIOD) && !self.is_shedding(now)
    }

    /// How long the oldest queued client above low priority has waited.
    pub fn longest_wait_above_low_priority(&self, now: Instant) -> Duration {
        let oldest = self.queue().oldest_above_low_priority();
        oldest.map_or(Duration::ZERO, |since| now.saturating_duration_since(since))
    }

    /// Whether the adaptive limit of any backend is holding requests back.
    pub fn has_lowered_limit(&self, now: Instant) -> bool {
        if !self.plan().adaptive {
            return false;
        }
        let set = self.view().load();
        let mut backends = set.inputs().backends.iter();
        backends.any(|backend| backend.is_overloaded() && backend.learned_limit(now).is_some())
    }

    /// Whether any backend has recently responded to an HTTP request.
    fn is_responding(&self, now: Instant) -> bool {
        let set = self.view().load();
        set.inputs().backends.iter().any(|backend| {
            backend.counters.activity.has_responded_within(MAX_SILENCE, backend.counters.age(now))
        })
    }

    /// Records that the queue has shed a client, and notes in `ticket` whether that was intended.
    pub(super) fn record_shedding(&self, ticket: Option<&Ticket>) {
        let now = time::now();
        let mut shed_at = &self.queue().shed_at;
        if let Some(ticket) = ticket {
            let is_intended = ticket.priority == Priority::Low && self.is_responding(now);
            ticket.is_shed_as_intended.get_or_init(|| is_intended);
            if is_intended {
                shed_at = &self.queue().low_priority_shed_at;
            }
        }
        *shed_at.lock() = Some(now);
    }
}
