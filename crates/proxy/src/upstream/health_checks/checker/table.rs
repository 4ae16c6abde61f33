//! The distinct checks of a node, their subscribers and their schedule.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tidegate_net::tls::Originator;
use tokio::task::AbortHandle;

use super::subscriber::{CheckSettings, Demand, Subscriber};
use crate::upstream::health_checks::check::CheckState;

/// Minimum time from the start of a check to an extra check. Pools tend to request extra checks
/// at nearly the same time, and this delay merges their requests.
const EXTRA_CHECK_SPACING: Duration = Duration::from_millis(50);

/// A serial number. Checks that are due together run in this order, which is also the order of their
/// backends in memory.
pub(super) type CheckId = u64;
/// A subscriber's check, and a serial number.
pub(super) type SubscriberId = (CheckId, u64);

#[derive(Default)]
pub(super) struct Table {
    checks: BTreeMap<CheckId, Check>,
    /// Finds the checks by the fingerprint of their settings.
    by_fingerprint: BTreeSet<(u64, CheckId)>,
    /// The checks that are not in flight, by their next start.
    queue: BTreeSet<(Instant, CheckId)>,
    last_serial: u64,
    /// A task is serving the queue.
    pub(super) has_scheduler: bool,
}

/// The inputs of one run of a check.
pub(super) struct CheckRun {
    pub(super) subscribers: Vec<Subscriber>,
    pub(super) tls: Option<Arc<Originator>>,
    pub(super) state: CheckState,
    pub(super) interval: Duration,
    pub(super) due_at: Instant,
}

struct Check {
    /// Sorted by serial number. There is at least one subscriber, which provides the settings.
    subscribers: VecDeque<(u64, Subscriber)>,
    fingerprint: u64,
    tls: Option<Arc<Originator>>,
    state: CheckState,
    interval: Duration,
    /// The start of the next periodic check.
    due_at: Instant,
    earliest_extra_at: Instant,
    progress: Progress,
}

enum Progress {
    Queued(Instant),
    InFlight(AbortHandle),
}

impl Table {
    pub(super) fn len(&self) -> usize {
        self.checks.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.checks.is_empty()
    }

    pub(super) fn next_start(&self) -> Option<Instant> {
        self.queue.first().map(|(at, _)| *at)
    }

    /// Adds `subscriber` to the check with its settings, and creates that check if necessary.
    pub(super) fn insert(&mut self, mut subscriber: Subscriber, now: Instant) -> SubscriberId {
        self.last_serial += 1;
        let settings = subscriber.settings();
        let fingerprint = settings.fingerprint();
        let id = self.find_check(fingerprint, &settings).unwrap_or(self.last_serial);
        let check = self.checks.entry(id).or_insert_with(|| {
            self.by_fingerprint.insert((fingerprint, id));
            subscriber.demand = Demand::NextResult;
            Check {
                subscribers: VecDeque::with_capacity(1),
                fingerprint,
                tls: subscriber.originator(),
                state: CheckState::default(),
                interval: subscriber.pool.plan().check.interval,
                due_at: now,
                earliest_extra_at: now,
                progress: Progress::Queued(now),
            }
        });
        let needs_result = subscriber.demand != Demand::Periodic;
        check.subscribers.push_back((self.last_serial, subscriber));
        if needs_result {
            self.queue_early(id, now);
        }
        (id, self.last_serial)
    }

    /// Removes a subscriber. Its check stops if it has no other subscriber.
    pub(super) fn remove(&mut self, (id, serial): SubscriberId) -> Option<Subscriber> {
        let check = self.checks.get_mut(&id)?;
        let index = check.position(serial)?;
        let subscriber = check.subscribers.remove(index).map(|(_, subscriber)| subscriber);
        if check.subscribers.is_empty() {
            self.by_fingerprint.remove(&(check.fingerprint, id));
            match self.checks.remove(&id)?.progress {
                Progress::Queued(at) => _ = self.queue.remove(&(at, id)),
                Progress::InFlight(task) => task.abort(),
            }
        }
        subscriber
    }

    /// Schedules an extra check for one subscriber.
    pub(super) fn request_check(&mut self, (id, serial): SubscriberId, now: Instant) {
        if let Some(check) = self.checks.get_mut(&id)
            && let Some(index) = check.position(serial)
        {
            check.subscribers[index].1.demand = Demand::NewCheck;
            self.queue_early(id, now);
        }
    }

    /// Passes the first queued check to `spawn` if it is due. The task must call [`Table::finish`].
    pub(super) fn start_next(
        &mut self,
        now: Instant,
        spawn: impl FnOnce(CheckId, CheckRun) -> AbortHandle,
    ) {
        let Some(&(_, id)) = self.queue.first().filter(|(at, _)| *at <= now) else { return };
        self.queue.pop_first();
        let Some(check) = self.checks.get_mut(&id) else { return };
        let run = CheckRun {
            subscribers: check.replace_demand(Demand::NewCheck, Demand::NextResult),
            tls: check.tls.clone(),
            state: std::mem::take(&mut check.state),
            interval: check.interval,
            due_at: check.due_at,
        };
        check.earliest_extra_at = now + EXTRA_CHECK_SPACING;
        check.progress = Progress::InFlight(spawn(id, run));
    }

    /// Returns the subscribers of a check that has a result, and clears the demands that it meets.
    pub(super) fn take_recipients(&mut self, id: CheckId) -> Vec<Subscriber> {
        let Some(check) = self.checks.get_mut(&id) else { return Vec::new() };
        check.replace_demand(Demand::NextResult, Demand::Periodic)
    }

    /// Queues a check again after it has run.
    pub(super) fn finish(&mut self, id: CheckId, state: CheckState, due_at: Instant) {
        let Some(check) = self.checks.get_mut(&id) else { return };
        let needs_extra =
            check.subscribers().any(|subscriber| subscriber.demand != Demand::Periodic);
        let at = if needs_extra { due_at.min(check.earliest_extra_at) } else { due_at };
        (check.state, check.due_at, check.progress) = (state, due_at, Progress::Queued(at));
        self.queue.insert((at, id));
    }

    fn find_check(&self, fingerprint: u64, settings: &CheckSettings<'_>) -> Option<CheckId> {
        for (_, id) in self.by_fingerprint.range((fingerprint, 0)..=(fingerprint, CheckId::MAX)) {
            let first = self.checks.get(id).and_then(|check| check.subscribers().next());
            if first.is_some_and(|subscriber| subscriber.settings() == *settings) {
                return Some(*id);
            }
        }
        None
    }

    /// Queues a check for the earliest possible start, unless it is in flight.
    fn queue_early(&mut self, id: CheckId, now: Instant) {
        let Some(check) = self.checks.get_mut(&id) else { return };
        if let Progress::Queued(at) = &mut check.progress {
            self.queue.remove(&(*at, id));
            *at = now.max(check.earliest_extra_at).min(*at);
            self.queue.insert((*at, id));
        }
    }
}

impl Check {
    fn subscribers(&self) -> impl Iterator<Item = &Subscriber> {
        self.subscribers.iter().map(|(_, subscriber)| subscriber)
    }

    fn position(&self, serial: u64) -> Option<usize> {
        self.subscribers.binary_search_by_key(&serial, |(serial, _)| *serial).ok()
    }

    /// Replaces the demand `old` with `new`, and returns all subscribers as they were before.
    fn replace_demand(&mut self, old: Demand, new: Demand) -> Vec<Subscriber> {
        let previous = self.subscribers().cloned().collect();
        for (_, subscriber) in &mut self.subscribers {
            if subscriber.demand == old {
                subscriber.demand = new;
            }
        }
        previous
    }
}
