//! Counts the connections of old processes against a local concurrency limit after a binary upgrade.

use std::collections::HashMap;
use std::fmt;
use std::future::Future;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::{CapReached, ConnectionCaps};

/// The connections that one or more processes count against a local limit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CapUsage {
    /// All connections.
    pub total: u32,
    /// The connections of each client. Empty without a per-client limit.
    pub clients: HashMap<IpAddr, u32>,
}

/// Requests current counts from the old processes.
///
/// A client often reconnects as soon as an old process has closed its connection. The last report
/// still includes that connection, so a limit requests a recount before it rejects the client.
pub trait Recount: fmt::Debug + Send + Sync {
    /// Resolves when counts that were taken after this call have been applied, or on a timeout.
    fn recount(self: Arc<Self>) -> Pin<Box<dyn Future<Output = ()> + Send>>;
}

/// The part of a limit's counts that belongs to old processes.
#[derive(Debug, Default)]
pub(super) struct Inherited {
    /// Locked before a shard of the client table, and for as long as an update takes. Workers
    /// therefore never wait for it.
    usage: Mutex<CapUsage>,
    /// Set while `usage` is not empty.
    recount: Mutex<Option<Arc<dyn Recount>>>,
}

impl CapUsage {
    /// Adds the connections of another process.
    pub fn add(&mut self, other: &CapUsage) {
        self.total += other.total;
        for (client, count) in &other.clients {
            *self.clients.entry(*client).or_default() += count;
        }
    }
}

impl ConnectionCaps {
    /// The connections of this process alone.
    pub fn local_usage(&self) -> CapUsage {
        let inherited = self.open.inherited.usage.lock();
        let mut clients = HashMap::new();
        for shard in &self.open.clients {
            for (client, count) in shard.lock().iter() {
                let local = count - inherited.clients.get(client).unwrap_or(&0);
                clients.extend((local > 0).then_some((*client, local)));
            }
        }
        CapUsage { total: self.active() - inherited.total, clients }
    }

    /// Replaces the connections of old processes that count against these limits. The counts may
    /// exceed a limit.
    pub fn set_inherited(&self, usage: CapUsage, recount: &Arc<dyn Recount>) {
        let mut inherited = self.open.inherited.usage.lock();
        let previous = &*inherited;
        if *previous == usage {
            return;
        }
        let added = usage.clients.keys().filter(|client| !previous.clients.contains_key(client));
        for client in previous.clients.keys().chain(added) {
            let count = |usage: &CapUsage| usage.clients.get(client).copied().unwrap_or(0);
            let mut shard = self.open.shard(*client).lock();
            match shard.get(client).unwrap_or(&0) + count(&usage) - count(previous) {
                0 => shard.remove(client),
                total => shard.insert(*client, total),
            };
        }
        // The addition wraps too, so it lowers the count if the total has decreased.
        self.open.active.fetch_add(usage.total.wrapping_sub(previous.total), Ordering::SeqCst);
        *self.open.inherited.recount.lock() = (usage.total > 0).then(|| Arc::clone(recount));
        *inherited = usage;
        drop(inherited);
        self.open.queue.notify_available();
    }

    /// The source of current counts, while old processes have connections under these limits.
    pub(super) fn recount(&self) -> Option<Arc<dyn Recount>> {
        self.open.inherited.recount.lock().clone()
    }

    /// Whether fresh connection counts from the old processes of a binary upgrade could admit
    /// `client`, which has reached `cap`.
    pub(super) fn needs_recount(&self, cap: CapReached, client: IpAddr) -> bool {
        // A worker must not wait for the `usage` lock, so a held lock counts as a possible match.
        self.open.inherited.recount.lock().is_some()
            && (cap == CapReached::Total
                || self
                    .open
                    .inherited
                    .usage
                    .try_lock()
                    .is_none_or(|usage| usage.clients.contains_key(&client)))
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU32;

    use super::*;
    use crate::{CapsPlan, OwnerReply};

    #[derive(Debug)]
    struct Immediate;

    impl Recount for Immediate {
        fn recount(self: Arc<Self>) -> Pin<Box<dyn Future<Output = ()> + Send>> {
            Box::pin(async {})
        }
    }

    #[tokio::test]
    async fn inherited_connections_count_until_they_are_withdrawn() {
        let plan =
            CapsPlan { per_client: NonZeroU32::new(2), total: NonZeroU32::new(3), shared: None };
        let caps = Arc::new(ConnectionCaps::new(plan, 64));
        let recount: Arc<dyn Recount> = Arc::new(Immediate);
        let [a, b] = [1, 2].map(|n| IpAddr::from([192, 0, 2, n]));
        let usage = |count| CapUsage { total: count, clients: [(a, count)].into() };

        caps.set_inherited(usage(2), &recount);
        let denial = caps.acquire(a).unwrap_err();
        assert_eq!(denial.cap, CapReached::PerClient);
        assert_eq!(caps.request_permits(denial).unwrap().await, OwnerReply::Nobody);
        let _local = caps.acquire(b).unwrap();
        assert_eq!(caps.acquire(b).unwrap_err().cap, CapReached::Total);

        caps.set_inherited(usage(1), &recount);
        let second = caps.acquire(b).unwrap();
        let unrelated = caps.acquire(b).unwrap_err();
        assert!(caps.request_permits(unrelated).is_none(), "no old process has this client");
        drop(second);
        let _local = caps.acquire(a).unwrap();
        assert_eq!(caps.local_usage(), CapUsage { total: 2, clients: [(a, 1), (b, 1)].into() });

        caps.set_inherited(CapUsage::default(), &recount);
        let _local = caps.acquire(a).unwrap();
        assert_eq!(caps.active(), 3);
        assert!(caps.request_permits(caps.acquire(b).unwrap_err()).is_none());
    }
}
