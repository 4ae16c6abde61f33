//! Decides which tasks may start, and in which order, within the order budget of each CA.

use std::cmp::Reverse;
use std::collections::HashMap;

use super::Replica;
use crate::budget::{Attempt, OrderBudget};
use crate::entry::{Entry, Queue, Task};
use crate::order::FailureKind;
use crate::plan::OrderLimits;
use crate::record::RecordId;
use crate::schedule::retry_time;

/// The tasks at one point in time.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Agenda {
    /// The records with a due task, most urgent first.
    pub due: Vec<(RecordId, Queue)>,
    /// When the next of the other tasks is due.
    pub next_ms: Option<u64>,
}

impl Replica {
    /// Lists the due tasks by urgency, and finds the time of the next task that is not due yet.
    /// Configured names precede on-demand names. Within each, first attempts come first, in the
    /// order in which their certificates expire, and then starting with the latest addition.
    pub fn agenda(&self, now_ms: u64) -> Agenda {
        let (mut due, mut next_ms) = (Vec::new(), None::<u64>);
        let has_background_budget = self.order_budget(now_ms).allows(true, Attempt::Regular, 1);
        for (id, entry) in self.all() {
            let Some((task, time)) = self.next_task(id, now_ms) else { continue };
            if time > now_ms {
                next_ms = Some(next_ms.map_or(time, |next_ms| next_ms.min(time)));
                continue;
            }
            // A migration can queue thousands of names, which must cause no work while they wait.
            let queue = entry.queue(task);
            if queue == Queue::Background
                && !has_background_budget
                && !entry.record.has_first_order_in_flight()
            {
                continue;
            }
            // Retries come last and take turns, because they may never succeed. A name that has only
            // met a rate limit keeps its place.
            let backoff = entry.record.backoff.as_ref();
            let has_failed =
                backoff.is_some_and(|b| b.kind != FailureKind::RateLimited || b.slow_count > 0);
            let retry_ms = has_failed.then_some(time);
            let served = self.best(&entry.record.key, now_ms).unwrap_or(entry).validity();
            let needed_ms =
                entry.demand().and_then(|demand| demand.needed_at_ms).unwrap_or(u64::MAX);
            let expiry_ms = served.map_or(needed_ms, |validity| validity.not_after_ms);
            let added_ms = Reverse(entry.managed.as_ref().map(|managed| managed.settings.since_ms));
            due.push(((entry.is_on_demand, retry_ms, expiry_ms, added_ms, id), queue, entry));
        }
        due.sort_unstable_by_key(|(urgency, ..)| *urgency);
        // All nodes select the same retries, so the budget applies to the whole cluster.
        let mut room = HashMap::new();
        due.retain(|(_, queue, entry)| {
            if *queue != Queue::FirstOrder || !is_automatic_retry(entry, now_ms) {
                return true;
            }
            let directory = entry.record.key.directory.as_str();
            let left = room
                .entry(directory)
                .or_insert_with(|| self.budget_at(directory, now_ms).room_for_retries());
            let fits = *left > 0;
            *left = left.saturating_sub(1);
            fits
        });
        Agenda { due: due.into_iter().map(|((.., id), queue, _)| (id, queue)).collect(), next_ms }
    }

    /// Whether the attempt for `id` may place another order, for the next challenge type. Once failing
    /// names have used their share, the remaining orders go to the names that have had no attempt.
    pub fn may_fall_back(&self, id: RecordId, now_ms: u64) -> bool {
        let Some(entry) = self.get(id).filter(|entry| is_untried(entry)) else { return true };
        let directory = &entry.record.key.directory;
        let is_waiting = |other: &Entry| {
            is_untried(other)
                && other.record.key.directory == *directory
                && !other.record.has_first_order_in_flight()
        };
        !self.budget_at(directory, now_ms).is_failure_share_used()
            || !self.managed().any(|(_, other)| is_waiting(other))
    }

    /// The order budget of the configured names at one CA.
    fn budget_at(&self, directory: &str, now_ms: u64) -> OrderBudget {
        OrderBudget::new(OrderLimits::default(), self.records_at(directory), now_ms)
    }
}

/// Whether `entry` is a configured name without a certificate or a failure.
fn is_untried(entry: &Entry) -> bool {
    entry.record.key.name.is_some()
        && entry.record.backoff.is_none()
        && entry.queue(Task::Order) == Queue::FirstOrder
}

/// Whether the next order repeats a failed one, without a request or new settings from an operator.
fn is_automatic_retry(entry: &Entry, now_ms: u64) -> bool {
    let (Some(backoff), Some(managed)) = (entry.backoff(now_ms), &entry.managed) else {
        return false;
    };
    Attempt::of(&entry.record, 0) != Attempt::Regular
        && retry_time(&backoff, managed.settings) == backoff.retry_at_ms
        && !entry.record.has_first_order_in_flight()
}
