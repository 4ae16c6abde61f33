//! A limit that several UDP flow tables share.
//!
//! A table can evict only its own flows. So that a flood on one listener cannot lock out the clients
//! of the others, each table keeps a small reserve, and can borrow a unit from a flooded table. The
//! flooded table then evicts a flow in its next turn.

use std::collections::BTreeMap;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Waker;

use futures_util::task::AtomicWaker;
use parking_lot::RwLock;

/// The reserves of all tables together are at most the limit divided by this.
const RESERVE_DIVISOR: u32 = 8;
const MAX_RESERVE: u32 = 256;
/// Borrowed units exceed the limit by at most the limit divided by this.
const OVERDRAFT_DIVISOR: u32 = 16;

/// The numbers of a table's one-datagram flows and one-way flows.
pub(crate) type EvictableFlows = [u32; 2];

/// The units, such as flows or sockets, that all tables have claimed.
#[derive(Debug, Default)]
pub(crate) struct Budget {
    claimed: AtomicU32,
    tables: AtomicU32,
    members: RwLock<BTreeMap<u64, Arc<Member>>>,
}

// The released `RuleStats` contains a budget and is unwind safe. A panic cannot leave the member list
// half updated.
impl RefUnwindSafe for Budget {}
impl UnwindSafe for Budget {}

/// The state that a table shares with the other tables.
#[derive(Debug, Default)]
#[repr(align(128))]
struct Member {
    evictable: [AtomicU32; 2],
    requested_evictions: AtomicU32,
    task: AtomicWaker,
}

/// One table's part of a budget, released on drop.
pub(crate) struct BudgetShare {
    budget: Arc<Budget>,
    member: Arc<Member>,
    member_key: u64,
    claimed: u32,
    pub(crate) limit: u32,
}

impl BudgetShare {
    pub(crate) fn new(budget: &Arc<Budget>, limit: u32) -> Self {
        budget.tables.fetch_add(1, Relaxed);
        let member = Arc::default();
        let mut members = budget.members.write();
        let member_key = members.last_key_value().map_or(0, |(last, _)| last + 1);
        members.insert(member_key, Arc::clone(&member));
        BudgetShare { budget: Arc::clone(budget), member, member_key, claimed: 0, limit }
    }

    /// Claims one more flow or socket from the shared budget, for a table that already uses `used`.
    /// Returns `false` if that would exceed the limit.
    pub(super) fn try_grow(&mut self, used: usize) -> bool {
        let missing = (used as u32 + 1).saturating_sub(self.claimed);
        let claim = |claimed: u32| claimed.checked_add(missing).filter(|sum| *sum <= self.limit);
        if missing > 0 && self.budget.claimed.fetch_update(Relaxed, Relaxed, claim).is_err() {
            return false;
        }
        self.claimed += missing;
        true
    }

    /// Claims a unit beyond the limit, if another table will evict a flow in exchange.
    pub(super) fn try_borrow(&mut self, local: EvictableFlows) -> bool {
        let overdraft = self.budget.claimed.load(Relaxed).saturating_sub(self.limit);
        let is_granted = overdraft < self.limit / OVERDRAFT_DIVISOR && self.request_eviction(local);
        if is_granted {
            self.budget.claimed.fetch_add(1, Relaxed);
            self.claimed += 1;
        }
        is_granted
    }

    /// Requests an eviction from a table with over twice as many evictable flows as `local`.
    /// Returns whether there is such a table.
    pub(super) fn request_eviction(&self, local: EvictableFlows) -> bool {
        let members = self.budget.members.read();
        for (stage, local) in local.into_iter().enumerate() {
            let available = |member: &Member| {
                let requested = member.requested_evictions.load(Relaxed);
                member.evictable[stage].load(Relaxed).saturating_sub(requested)
            };
            let others = members.values().filter(|member| !Arc::ptr_eq(member, &self.member));
            if let Some(largest) = others.max_by_key(|member| available(member))
                && available(largest) > 2 * local
            {
                largest.requested_evictions.fetch_add(1, Relaxed);
                largest.task.wake();
                return true;
            }
            // This table's own flows of this stage must go before any flow of a later stage.
            if local > 0 {
                break;
            }
        }
        false
    }

    /// Returns the number of evictions that other tables have requested. Later requests wake `task`.
    pub(super) fn take_eviction_requests(&self, task: &Waker) -> u32 {
        self.member.task.register(task);
        let requested = &self.member.requested_evictions;
        if requested.load(Relaxed) == 0 { 0 } else { requested.swap(0, Relaxed) }
    }

    /// Publishes how many flows this table could evict, so that other tables can request evictions.
    pub(super) fn advertise(&self, evictable: EvictableFlows) {
        for (shared, count) in self.member.evictable.iter().zip(evictable) {
            shared.store(count, Relaxed);
        }
    }

    /// Whether the tables use more than the limit, as after a reload that lowers it.
    pub(crate) fn is_exceeded(&self) -> bool {
        self.budget.claimed.load(Relaxed) > self.limit
    }

    /// Whether the tables use less than half of the limit.
    pub(super) fn is_mostly_free(&self) -> bool {
        self.budget.claimed.load(Relaxed) < self.limit / 2
    }

    /// Sets the claim to `used` units, or to the reserve if that is larger.
    pub(crate) fn settle(&mut self, used: usize) {
        let reserve = self.limit / RESERVE_DIVISOR / self.budget.tables.load(Relaxed);
        let claimed = reserve.min(MAX_RESERVE).max(used as u32);
        if claimed != self.claimed {
            // The wrapping difference also subtracts correctly when the claim shrinks.
            self.budget.claimed.fetch_add(claimed.wrapping_sub(self.claimed), Relaxed);
            self.claimed = claimed;
        }
    }
}

impl Drop for BudgetShare {
    fn drop(&mut self) {
        self.budget.claimed.fetch_sub(self.claimed, Relaxed);
        self.budget.tables.fetch_sub(1, Relaxed);
        self.budget.members.write().remove(&self.member_key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fill(share: &mut BudgetShare) -> usize {
        (0..1000).take_while(|used| share.try_grow(*used)).count()
    }

    #[test]
    fn flooded_table_leaves_the_reserve_of_another() {
        let budget = Arc::default();
        let [mut flooded, mut quiet] = [(); 2].map(|()| BudgetShare::new(&budget, 160));
        quiet.settle(0);
        assert_eq!((fill(&mut flooded), fill(&mut quiet)), (150, 10));
        flooded.settle(100);
        assert_eq!(fill(&mut quiet), 60);
        drop(flooded);
        assert_eq!(fill(&mut quiet), 160);
    }

    #[test]
    fn quiet_table_borrows_from_a_flooded_table() {
        let budget = Arc::default();
        let [mut flooded, mut quiet] = [(); 2].map(|()| BudgetShare::new(&budget, 160));
        fill(&mut flooded);
        assert!(!quiet.try_borrow([0, 0]), "two-way flows stay");
        flooded.advertise([0, 160]);
        assert!(!quiet.try_borrow([1, 0]), "one-datagram flows are evicted first");
        flooded.advertise([160, 0]);
        assert_eq!((0..100).filter(|_| quiet.try_borrow([1, 0])).count(), 10);
        assert_eq!(flooded.take_eviction_requests(Waker::noop()), 10);
        flooded.settle(150);
        assert!(!quiet.is_exceeded() && quiet.try_borrow([1, 0]));
    }
}
