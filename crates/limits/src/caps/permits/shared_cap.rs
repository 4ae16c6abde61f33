//! The permits of a long-lived key, such as a rule's total or a backend.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Instant;

use parking_lot::Mutex;

use super::permit_count::PermitCount;
use super::waitlist::{HandoverBudget, PermitQueue, Rank, Waiters, Waitlist};
use super::{AgentLink, CapKey};

/// The permits of a long-lived key. It exists while the configuration or a connection refers to it.
pub struct SharedCap {
    pub(super) key: CapKey,
    pub(super) cap: AtomicU32,
    count: AtomicU64,
    agent: Arc<AgentLink>,
    /// Called when permits are added.
    on_added: OnceLock<Box<dyn Fn() + Send + Sync>>,
    waitlist: Mutex<Waitlist>,
    /// Whether `waitlist` has a request outside this process. If not, a release needs no lock.
    has_outside_waiters: AtomicBool,
    /// Shared by all keys of the limit.
    handovers: Arc<Mutex<HandoverBudget>>,
}

impl SharedCap {
    pub(super) fn new(
        key: CapKey,
        cap: u32,
        agent: Arc<AgentLink>,
        handovers: Arc<Mutex<HandoverBudget>>,
    ) -> Self {
        SharedCap {
            key,
            cap: AtomicU32::new(cap),
            count: AtomicU64::new(0),
            agent,
            on_added: OnceLock::new(),
            waitlist: Mutex::default(),
            has_outside_waiters: AtomicBool::new(false),
            handovers,
        }
    }

    /// Acquires a permit for a connection that is already open, even if that exceeds the limit.
    pub fn force_acquire(&self) {
        self.change(|count| count.acquire_unconfirmed(u32::MAX));
    }

    /// Acquires a permit if this node uses less than its equal share, without a grant from the owner.
    pub fn acquire_share(&self) -> bool {
        let share = self.agent.equal_share(self.cap.load(Ordering::Relaxed));
        self.change(|count| count.acquire_unconfirmed(share).filter(|count| count.used <= share))
            .is_some()
    }

    /// Acquires a held permit. Returns `false` if one must be requested.
    pub fn acquire(&self) -> bool {
        self.change(PermitCount::acquire).is_some()
    }

    /// Releases a permit. If the next request in the cluster waits on another node, this node gives
    /// up the permit in the same step, so that no local request can take it.
    pub fn release(&self) {
        if !self.has_outside_waiters.load(Ordering::Relaxed) || !self.hand_over() {
            self.change(|count| Some(count.release()));
        }
    }

    /// Publishes the requests in `queue` that wait for this key. The cluster agent fetches permits
    /// for them until they are withdrawn with `None`.
    pub fn set_waiters(&self, queue: Weak<dyn PermitQueue>, waiters: Option<Waiters>) {
        let mut waitlist = self.waitlist.lock();
        let needs_agent = match (waitlist.local, waiters) {
            // The owner verifies a rank before it acts on it, so only a better rank is urgent.
            (Some(previous), Some(current)) => current.best < previous.best,
            (previous, current) => previous != current,
        };
        waitlist.local = waiters;
        waitlist.queue = Some(queue);
        drop(waitlist);
        if needs_agent {
            self.agent.mark(self.key);
        }
    }

    /// Returns the queued requests on this node that wait for this key.
    pub fn waiters(&self) -> Option<Waiters> {
        self.waitlist.lock().waiters()
    }

    /// Sets the rank of the best request that waits for this key on another node.
    pub fn set_rival(&self, now: Instant, rival: Option<Rank>) {
        self.handovers.lock().refill(now);
        self.edit_waitlist(|waitlist| waitlist.rival = rival);
    }

    /// Registers a callback for when permits are added. Later calls are ignored.
    pub fn on_more(&self, on_added: Box<dyn Fn() + Send + Sync>) {
        let _ = self.on_added.set(on_added);
    }

    /// Returns the key of the limit.
    pub fn key(&self) -> CapKey {
        self.key
    }

    /// Returns the number of permits in use.
    pub fn used(&self) -> u32 {
        self.count().used
    }

    /// Returns the number of permits that this node holds but does not use.
    pub fn free(&self) -> u32 {
        self.count().free()
    }

    /// Adds granted permits, and offers them to the queue.
    pub(super) fn add(&self, permits: u32) {
        let mut waitlist = self.waitlist.lock();
        let reserved = u32::from(permits > 0 && waitlist.reserve_for_inherited());
        self.update(|count| PermitCount { used: count.used + reserved, ..count.add(permits) });
        drop(waitlist);
        self.notify_queue();
    }

    pub(super) fn notify_queue(&self) {
        // The queue is called without the lock, because it publishes its remaining waiters.
        let queue = self.waitlist.lock().queue.as_ref().and_then(Weak::upgrade);
        if let Some(queue) = queue {
            queue.permits_added();
        }
        if let Some(on_added) = self.on_added.get() {
            on_added();
        }
    }

    pub(super) fn edit_waitlist<T>(&self, edit: impl FnOnce(&mut Waitlist) -> T) -> T {
        let mut waitlist = self.waitlist.lock();
        let result = edit(&mut waitlist);
        let has_outside_waiters = waitlist.rival.is_some() || waitlist.inherited.is_some();
        self.has_outside_waiters.store(has_outside_waiters, Ordering::Relaxed);
        result
    }

    /// Passes a used permit to another node or an old process. Returns `false` if neither is next.
    fn hand_over(&self) -> bool {
        let mut waitlist = self.waitlist.lock();
        if waitlist.has_rival_with_priority()
            || waitlist.is_rival_next() && self.handovers.lock().try_spend()
        {
            drop(waitlist);
            self.update(|count| count.release().keep(count.held.saturating_sub(1)));
            self.agent.mark(self.key);
            return true;
        }
        waitlist.reserve_for_inherited()
    }

    pub(super) fn count(&self) -> PermitCount {
        PermitCount::from_bits(self.count.load(Ordering::SeqCst))
    }

    /// Applies `change` to the permit count atomically, without notifying the cluster agent.
    pub(super) fn update(&self, change: impl Fn(PermitCount) -> PermitCount) {
        let apply = |bits| Some(change(PermitCount::from_bits(bits)).to_bits());
        let _ = self.count.fetch_update(Ordering::SeqCst, Ordering::SeqCst, apply);
    }

    /// Applies `change` to the permit count atomically, or returns `None` if `change` does. Queues
    /// the key for the cluster agent if permits should be fetched or returned. Sequential
    /// consistency prevents lost wakeups in `proxy::upstream::waiting::queue`.
    pub(super) fn change(&self, change: impl Fn(PermitCount) -> Option<PermitCount>) -> Option<()> {
        let reserve = self.agent.reserve(self.cap.load(Ordering::Relaxed));
        let mut should_mark = false;
        let apply = |bits| {
            let mut count = change(PermitCount::from_bits(bits))?;
            should_mark = count.long_lived_needs_agent(reserve) && !count.marked;
            count.marked |= should_mark;
            Some(count.to_bits())
        };
        self.count.fetch_update(Ordering::SeqCst, Ordering::SeqCst, apply).ok()?;
        if should_mark {
            self.agent.mark(self.key);
        }
        Some(())
    }
}

impl Drop for SharedCap {
    fn drop(&mut self) {
        // The agent will find that the key is gone and return its permits to the owner.
        self.agent.mark(self.key);
    }
}

impl fmt::Debug for SharedCap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SharedCap").field("key", &self.key).field("count", &self.count()).finish()
    }
}
