//! The task that keeps one name resolved.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use tidegate_base::common::time;
use tidegate_net::Resolver;
use tidegate_net::resolver::CacheUse;
use tokio::sync::Notify;
use tokio::time::{sleep_until, timeout};

use super::claims::{Confirmation, Reassigned};
use super::query::{Answer, Failure, Query};
use super::records::Records;
use super::schedule::{
    MAX_TTL, MIN_TTL, Outcome, SHORT_NAME_REFRESH, Schedule, Trigger, is_short_name,
};
use super::{BackendNames, Channel, Table, Update};

/// How much longer than the last successful lookup the lookup of a short name may take before it
/// counts as failed. Docker responds immediately for a running container, but forwards the query for a
/// stopped container to other name servers, which may never respond.
const CONFIRMATION_GRACE: Duration = Duration::from_millis(500);

/// The state of one name's lookups.
pub(super) struct Task {
    pub(super) names: BackendNames,
    pub(super) query: Query,
    pub(super) channel: Arc<Channel>,
    pub(super) resolver: Resolver,
    pub(super) schedule: Schedule,
    /// The records that fill the gaps of a partial answer.
    pub(super) known: Records,
    pub(super) srv_owner: Option<String>,
    /// When the first lookup that casts doubt on the addresses started, after the last successful one.
    pub(super) failing_since: Option<Instant>,
    /// When the first pool subscribed.
    pub(super) listed_at: Instant,
}

impl Task {
    /// Looks the name up whenever it is due or requested, and publishes every result.
    pub(super) async fn run(mut self) {
        let (mut trigger, mut next_recheck) = (Trigger::Recheck, self.listed_at);
        let (mut is_first, mut usual_duration) = (true, Duration::ZERO);
        loop {
            // This lookup also serves the requests that are still pending.
            if take_request(&self.channel.refresh) && trigger != Trigger::Recheck {
                trigger = Trigger::FailedAddress;
            }
            if take_request(&self.channel.recheck) {
                trigger = Trigger::Recheck;
            }
            let started_at = time::now();
            let since = self.failing_since.unwrap_or(started_at);
            let result = self.look_up(trigger, usual_duration + CONFIRMATION_GRACE, since).await;
            self.failing_since = match &result {
                Ok(_) => None,
                // No container can start and take an address while the daemon is down. A container
                // that had stopped before still expires.
                Err(failure) if failure.is_docker_down => self.failing_since,
                Err(_) => Some(since),
            };
            let now = time::now();
            let outcome = match result {
                Ok(answer) => {
                    let valid_for = answer.valid_for;
                    // Names that are listed together must not challenge each other, whichever
                    // lookup ends first.
                    let acquired_at = if is_first { self.listed_at } else { now };
                    let acquired_at = self.may_acquire(&answer.records).then_some(acquired_at);
                    self.publish_answer(answer, started_at, acquired_at);
                    usual_duration = now - started_at;
                    Outcome::Resolved { valid_for }
                }
                Err(failure) => self.publish_failure(failure),
            };
            // Names with rotating addresses could otherwise challenge each other in a tight loop.
            if trigger == Trigger::Recheck && !is_first {
                next_recheck = started_at + MIN_TTL;
            }
            is_first = false;
            let max_interval = self.max_interval();
            let due = self.schedule.next_lookup(trigger, outcome, max_interval, now);
            trigger = tokio::select! {
                () = sleep_until(due.into()) => Trigger::Due(due),
                () = request_after(next_recheck, &self.channel.recheck) => Trigger::Recheck,
                () = request_after(now + MIN_TTL, &self.channel.refresh) => Trigger::FailedAddress,
            };
        }
    }

    /// Looks the name up. After each `grace` without a response, a short name counts as failing
    /// `since` that time.
    async fn look_up(
        &self,
        trigger: Trigger,
        grace: Duration,
        since: Instant,
    ) -> Result<Answer, Failure> {
        let follows_ttl = matches!(trigger, Trigger::Due(_)) && self.max_interval() == MAX_TTL;
        let cache_use = if follows_ttl { CacheUse::Allow } else { CacheUse::Bypass };
        let owner = self.srv_owner.as_deref();
        // The future is large, and most tasks are idle.
        let start = || Box::pin(self.query.look_up(&self.resolver, &self.known, owner, cache_use));
        // Other names can be slow for harmless reasons, such as a miss in the name server's cache.
        if !is_short_name(self.query.name()) {
            return start().await;
        }
        // The last lookup may have been slow because it waited for the container to start.
        let grace = if self.known.is_container { grace.min(SHORT_NAME_REFRESH) } else { grace };
        let mut lookups = FuturesUnordered::new();
        lookups.push(start());
        let mut last_start = time::now();
        loop {
            if let Ok(Some(result)) = timeout(grace, lookups.next()).await {
                return result;
            }
            self.publish_overdue(since);
            // A container that starts must not wait until every search domain has timed out.
            if self.known.is_container && time::now() >= last_start + SHORT_NAME_REFRESH {
                lookups.push(start());
                last_start = time::now();
            }
        }
    }

    /// Whether `records` can challenge other names. Records from `/etc/hosts` cannot, because they
    /// also resolve during an outage.
    fn may_acquire(&self, records: &Records) -> bool {
        // Most lookups find nothing new, and need not read the file again.
        if *records == self.known && self.lost_count() == 0 {
            return false;
        }
        !matches!(&self.query, Query::Host(name) if self.resolver.is_in_hosts_file(name))
    }

    /// The number of lost addresses in the latest update.
    fn lost_count(&self) -> usize {
        self.channel.updates.borrow().as_ref().map_or(0, |update| update.reassigned.len())
    }

    fn publish_answer(
        &mut self,
        answer: Answer,
        started_at: Instant,
        acquired_at: Option<Instant>,
    ) {
        let Answer { records, confirmed, srv_owner, .. } = answer;
        self.known.clone_from(&records);
        self.srv_owner = srv_owner;
        let listed: HashSet<_> = records.ips().collect();
        let lookup =
            Confirmation { confirmed: &confirmed, listed: &listed, started_at, acquired_at };
        self.with_table(|table| {
            for name in table.claims.confirm(&self.query, &lookup) {
                if let Some(entry) = table.entries.get(&name) {
                    entry.channel.recheck.notify_one();
                }
            }
            self.publish(
                Ok(records),
                table.claims.settle(&self.query, &confirmed),
                Some(started_at),
            );
        });
    }

    fn publish_failure(&mut self, failure: Failure) -> Outcome {
        let outcome = if failure.is_denied { Outcome::Denied } else { Outcome::Failed };
        if failure.is_denied {
            // A later partial answer must not bring back addresses that have expired in the pools.
            self.known.retain(|_| false);
            self.known.srv.clear();
        }
        self.with_table(|table| {
            let reassigned = table.claims.settle(&self.query, &HashSet::new());
            self.publish(Err(failure), reassigned, self.failing_since);
        });
        outcome
    }

    /// Reports the lookup in flight as failed, but only if that can cost the name an address.
    fn publish_overdue(&self, since: Instant) {
        self.with_table(|table| {
            let reassigned = table.claims.settle(&self.query, &HashSet::new());
            if self.known.is_container || reassigned.len() > self.lost_count() {
                let reason = format!("cannot resolve `{}`: no response yet", self.query.name());
                self.publish(Err(Failure::new(reason)), reassigned, Some(since));
            }
        });
    }

    fn publish(
        &self,
        result: Result<Records, Failure>,
        reassigned: Reassigned,
        since: Option<Instant>,
    ) {
        self.channel.updates.send_replace(Some(Arc::new(Update { result, reassigned, since })));
    }

    /// The shortest `dns_refresh` of the subscribers.
    fn max_interval(&self) -> Duration {
        let table = self.names.0.lock();
        let shortest =
            table.entries.get(&self.query).and_then(|entry| entry.intervals.keys().next());
        shortest.copied().unwrap_or(MAX_TTL)
    }

    /// Calls `change` with the locked table, unless another thread has just ended the last subscription.
    fn with_table(&self, change: impl FnOnce(&mut Table)) {
        let mut table = self.names.0.lock();
        let entry = table.entries.get(&self.query);
        if entry.is_some_and(|entry| Arc::ptr_eq(&entry.channel, &self.channel)) {
            change(&mut table);
        }
    }
}

/// Returns whether a lookup has been requested, and clears the request.
fn take_request(request: &Notify) -> bool {
    request.notified().now_or_never().is_some()
}

/// Waits for a request, but at least until `earliest`.
async fn request_after(earliest: Instant, request: &Notify) {
    sleep_until(earliest.into()).await;
    request.notified().await;
}
