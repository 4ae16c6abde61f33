//! Keeps the host names and SRV names of all pools of a node resolved, on the control runtime.
//!
//! ```text
//! pool ─┐                 ┌─ schedule   when the next lookup is due
//! pool ─┼─→ one task ─────┼─ query      one lookup
//! pool ─┘   per name      └─ claims     which addresses have passed to another name
//! ```
//!
//! Each pool subscribes to its names, and applies its own `dns_expire_after` to the results.

mod claims;
mod query;
mod records;
mod schedule;
mod task;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tidegate_base::common::id::stable_hash;
use tidegate_base::common::{Endpoint, spawn_supervised, time};
use tidegate_net::Resolver;
use tokio::sync::{Notify, watch};
use tokio::task::AbortHandle;

use self::claims::Claims;
pub(in crate::upstream) use self::claims::Reassigned;
pub(in crate::upstream) use self::query::{Failure, Query};
pub(in crate::upstream) use self::records::Records;
use self::schedule::{Schedule, max_interval};
use self::task::Task;

/// The DNS lookups that the pools of a node share.
#[derive(Clone, Default)]
pub struct BackendNames(Arc<Mutex<Table>>);

/// A pool's request to follow a name.
pub(in crate::upstream) struct Subscriber<'a> {
    pub(in crate::upstream) name: &'a Endpoint,
    /// The pool's `dns_refresh`.
    pub(in crate::upstream) refresh: Option<Duration>,
    /// The records that the pool has from an earlier pool or process.
    pub(in crate::upstream) inherited: Records,
    /// When those records were last in use, or `None` if that is unknown.
    pub(in crate::upstream) inherited_at: Option<Instant>,
    pub(in crate::upstream) resolver: &'a Resolver,
    pub(in crate::upstream) seed: u64,
}

/// The state of a name after a lookup.
#[derive(Clone, Debug)]
pub(in crate::upstream) struct Update {
    /// The records include the earlier addresses of a family or an SRV target whose lookup failed.
    pub(in crate::upstream) result: Result<Records, Failure>,
    pub(in crate::upstream) reassigned: Reassigned,
    /// When the successful lookup started, or since when the lookups have failed without a break.
    /// The value is `None` while the lookups have failed only because the Docker daemon is down.
    pub(in crate::upstream) since: Option<Instant>,
}

/// Delivers the updates of one name to one pool. The lookups end with the last subscription.
pub(in crate::upstream) struct Subscription {
    names: BackendNames,
    query: Query,
    max_interval: Duration,
    updates: watch::Receiver<Option<Arc<Update>>>,
    refresh: Arc<Notify>,
}

/// Pools take the table's lock while they hold their own, so no pool may be locked under it.
#[derive(Default)]
struct Table {
    entries: HashMap<Query, Entry>,
    claims: Claims,
}

struct Entry {
    channel: Arc<Channel>,
    /// The number of subscriptions with each maximum interval. The shortest interval applies.
    intervals: BTreeMap<Duration, usize>,
    task: AbortHandle,
}

/// Connects the task of a name with the table and the subscriptions.
struct Channel {
    updates: watch::Sender<Option<Arc<Update>>>,
    /// Requests a lookup, because one of the name's addresses has failed.
    refresh: Arc<Notify>,
    /// Requests a lookup without delay, because a pool has subscribed or another name has acquired
    /// one of the addresses.
    recheck: Notify,
}

impl BackendNames {
    /// Joins the lookups of a name, or else starts them on the current runtime. Either way, a lookup
    /// follows. Until it ends, the subscription delivers the previous result if that was a success.
    pub(in crate::upstream) fn subscribe(&self, subscriber: Subscriber<'_>) -> Subscription {
        let query = Query::new(subscriber.name);
        let max_interval = max_interval(query.name(), subscriber.refresh);
        let mut table = self.0.lock();
        let Table { entries, claims } = &mut *table;
        let entry = entries.entry(query.clone()).or_insert_with(|| self.start(&query, &subscriber));
        *entry.intervals.entry(max_interval).or_default() += 1;
        entry.channel.recheck.notify_one();
        let mut updates = entry.channel.updates.subscribe();
        let is_resolved = updates.borrow().as_ref().is_some_and(|update| update.result.is_ok());
        if is_resolved {
            updates.mark_changed();
        } else {
            claims.inherit(&query, subscriber.inherited.ips(), subscriber.inherited_at);
        }
        let refresh = Arc::clone(&entry.channel.refresh);
        Subscription { names: self.clone(), query, max_interval, updates, refresh }
    }

    fn start(&self, query: &Query, subscriber: &Subscriber<'_>) -> Entry {
        let channel = Arc::new(Channel {
            updates: watch::Sender::new(None),
            refresh: Arc::default(),
            recheck: Notify::new(),
        });
        let task = Task {
            names: self.clone(),
            query: query.clone(),
            channel: Arc::clone(&channel),
            resolver: subscriber.resolver.clone(),
            schedule: Schedule::new(stable_hash(subscriber.seed, query.name().as_bytes())),
            known: subscriber.inherited.clone(),
            srv_owner: None,
            failing_since: None,
            listed_at: time::now(),
        };
        let task = spawn_supervised("backend DNS refresh", task.run()).abort_handle();
        Entry { channel, intervals: BTreeMap::new(), task }
    }
}

impl Subscription {
    /// Waits for the next update.
    pub(in crate::upstream) async fn next(&mut self) -> Option<Arc<Update>> {
        self.updates.changed().await.ok()?;
        self.updates.borrow_and_update().clone()
    }

    /// Notify this to request a lookup ahead of the schedule.
    pub(in crate::upstream) fn refresh_signal(&self) -> Arc<Notify> {
        Arc::clone(&self.refresh)
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut table = self.names.0.lock();
        let Some(entry) = table.entries.get_mut(&self.query) else { return };
        let Some(count) = entry.intervals.get_mut(&self.max_interval) else { return };
        *count -= 1;
        if *count == 0 {
            entry.intervals.remove(&self.max_interval);
        }
        if entry.intervals.is_empty() {
            entry.task.abort();
            table.entries.remove(&self.query);
            table.claims.remove(&self.query);
        }
    }
}
