//! Holds permits on behalf of old processes after a binary upgrade. Only the current process
//! gossips, so it reports their connections to the key owners as its own.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::permit_count::PermitCount;
use super::waitlist::{InheritedWaiter, Rank};
use super::{CapKey, PermitControl as _, PermitStore, SharedCap};
use crate::OwnerReply;
use crate::caps::inherited::Recount;

/// The permits of one key that are in use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UsedPermits {
    /// The number in use.
    pub used: u32,
    /// The configured limit.
    pub cap: u32,
}

/// The permits that old processes use.
#[derive(Default)]
pub(super) struct InheritedPermits {
    keys: HashMap<CapKey, InheritedKey>,
    recount: Option<Arc<dyn Recount>>,
}

struct InheritedKey {
    used: u32,
    /// `None` for a per-client key.
    shared_cap: Option<Arc<SharedCap>>,
}

impl PermitStore {
    /// Gives up all free permits, and returns those that this process alone uses. Until it gets
    /// more, this process cannot exceed the returned numbers.
    pub fn trim_to_usage(&self) -> HashMap<CapKey, UsedPermits> {
        let inherited = self.inherited.lock();
        let mut usage = HashMap::new();
        let mut add = |key: CapKey, held: u32, cap: u32| {
            let used = held.saturating_sub(inherited.keys.get(&key).map_or(0, |key| key.used));
            if used > 0 {
                usage.insert(key, UsedPermits { used, cap });
            }
        };
        for shard in &self.clients {
            shard.lock().retain(|key, client| {
                client.count = client.count.keep(0);
                add(*key, client.count.held, client.cap);
                !client.count.is_empty()
            });
        }
        let shared_caps: Vec<_> = self.shared.lock().iter().map(|(_, cap)| cap).collect();
        for shared_cap in shared_caps {
            // This process no longer gossips, so its rival would never be updated.
            shared_cap.edit_waitlist(|waitlist| waitlist.rival = None);
            shared_cap.update(|count| count.keep(0));
            add(shared_cap.key, shared_cap.count().held, shared_cap.cap.load(Ordering::Relaxed));
        }
        usage
    }

    /// Lets a request that is queued in an old process wait for `key` with its `rank`, until the
    /// result is dropped. Its permit is reserved for [`PermitStore::acquire_inherited`]. Returns
    /// `None` if another such request is waiting.
    pub fn enqueue_inherited(&self, key: CapKey, rank: Rank) -> Option<impl Send + use<>> {
        let shared_cap = self.find_shared(key)?;
        let is_first = shared_cap.edit_waitlist(|waitlist| {
            let is_first = waitlist.inherited.is_none();
            waitlist.inherited.get_or_insert(InheritedWaiter::Waiting(rank));
            is_first
        });
        if !is_first {
            return None;
        }
        self.agent.mark(key);
        Some(InheritedEntry(shared_cap))
    }

    /// Acquires a free permit for an old process. The next [`PermitStore::set_inherited`] must
    /// include it. Returns `false` if one must be requested from the key's owner.
    pub fn acquire_inherited(&self, key: CapKey, cap: u32) -> bool {
        let mut inherited = self.inherited.lock();
        let shared_cap = match inherited.keys.get(&key) {
            Some(entry) => entry.shared_cap.clone(),
            None => self.find_shared(key),
        };
        let is_acquired = match &shared_cap {
            Some(shared_cap) => take_reserved(shared_cap) || shared_cap.acquire(),
            None => self.acquire(key, cap),
        };
        if is_acquired {
            inherited.keys.entry(key).or_insert(InheritedKey { used: 0, shared_cap }).used += 1;
        }
        is_acquired
    }

    /// Removes the permits of old processes without freeing them, because a newer process holds
    /// them now.
    pub fn forget_inherited(&self) {
        for (key, InheritedKey { used, .. }) in self.inherited.lock().keys.drain() {
            self.update(key, |count| PermitCount {
                used: count.used.saturating_sub(used),
                held: count.held.saturating_sub(used),
                ..count
            });
        }
    }

    /// Replaces the permits that old processes use. They count as held even if no owner has granted
    /// them to this process.
    pub fn set_inherited(&self, usage: &HashMap<CapKey, UsedPermits>, recount: &Arc<dyn Recount>) {
        let mut inherited = self.inherited.lock();
        for key in usage.keys() {
            let new_key = || InheritedKey { used: 0, shared_cap: self.find_shared(*key) };
            inherited.keys.entry(*key).or_insert_with(new_key);
        }
        inherited.keys.retain(|key, entry| {
            let UsedPermits { used, cap } = usage.get(key).copied().unwrap_or_default();
            let previous = std::mem::replace(&mut entry.used, used);
            let acquire = |count: PermitCount| count.acquire_unconfirmed(u32::MAX);
            // Of each two ranges, at most one is not empty: the usage has either grown or shrunk.
            match &entry.shared_cap {
                Some(shared_cap) => {
                    (previous..used).for_each(|_| _ = shared_cap.change(acquire));
                    (used..previous).for_each(|_| shared_cap.release());
                }
                None => {
                    (previous..used).for_each(|_| _ = self.change(*key, cap, acquire));
                    (used..previous).for_each(|_| self.release(*key));
                }
            }
            used > 0
        });
        inherited.recount = Some(Arc::clone(recount));
    }

    /// Requests permits of a key that an old process also uses. Its count may be outdated, so a
    /// rejection is verified first. For example, a client with a limit of one connection closes it
    /// in the old process, and reconnects to this process before the old one has reported that.
    pub(super) async fn request_beside_old_process(
        &self,
        key: CapKey,
        cap: u32,
        recount: Arc<dyn Recount>,
    ) -> OwnerReply {
        let reply = self.query_owner(key, cap).await;
        if !matches!(reply, OwnerReply::Refused { .. }) {
            return reply;
        }
        recount.recount().await;
        if self.usage(key).is_some_and(|usage| usage.held > usage.used) {
            // The level matters only for tokens.
            return OwnerReply::Granted { level: 0.0 };
        }
        self.query_owner(key, cap).await
    }

    /// The source of current counts, while old processes use permits of `key`.
    pub(super) fn recount_for(&self, key: CapKey) -> Option<Arc<dyn Recount>> {
        let inherited = self.inherited.lock();
        let recount = inherited.recount.as_ref()?;
        if !inherited.keys.contains_key(&key) {
            return None;
        }
        Some(Arc::clone(recount))
    }
}

/// Withdraws the request of an old process on drop, and releases a permit that it has not taken.
struct InheritedEntry(Arc<SharedCap>);

impl Drop for InheritedEntry {
    fn drop(&mut self) {
        let state = self.0.edit_waitlist(|waitlist| waitlist.inherited.take());
        if state == Some(InheritedWaiter::Reserved) {
            self.0.release();
            self.0.notify_queue();
        }
    }
}

/// Takes the permit that is reserved for the request of an old process, if there is one.
fn take_reserved(shared_cap: &SharedCap) -> bool {
    shared_cap.edit_waitlist(|waitlist| {
        let is_reserved = waitlist.inherited == Some(InheritedWaiter::Reserved);
        if is_reserved {
            waitlist.inherited = Some(InheritedWaiter::Served);
        }
        is_reserved
    })
}
