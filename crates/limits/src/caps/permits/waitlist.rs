//! Decides whether a released permit stays on this node or goes to a request on another node.
//!
//! The local queue publishes its [`Waiters`], and the key's owner sends the *rival*: the rank of the
//! best request that waits on any other node. If the rival is ahead, the permit is handed over.

use std::fmt;
use std::sync::Weak;
use std::time::{Duration, Instant};

/// How long a connection waits before the last attempt to get a permit. A client can receive its
/// response and reach another node before the first node has released the permit.
pub const RELEASE_GRACE: Duration = Duration::from_millis(4);
/// The time in which a node earns one more handover for a limit.
const HANDOVER_INTERVAL: Duration = Duration::from_millis(10);
/// Maximum number of handovers that a node can save up.
const MAX_SAVED_HANDOVERS: u32 = 100;
/// The bits of a rank's class from this position on contain the priority.
pub(crate) const PRIORITY_SHIFT: u32 = 12;

/// The position of a waiting request in the whole cluster. The lowest rank is served first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rank {
    /// The request's class, which the queue's order defines.
    pub class: u32,
    /// The arrival time, which orders the requests of one class.
    pub since: Instant,
}

impl Rank {
    /// The rank of a request that joined a FIFO queue at `since`. It has normal priority, so that it
    /// does not starve the nodes that already have a fair queue.
    pub fn fifo(since: Instant) -> Rank {
        Rank { class: 1 << PRIORITY_SHIFT, since }
    }

    /// The rank that the request would have if it had arrived `delay` later.
    pub fn delayed(self, delay: Duration) -> Rank {
        Rank { since: self.since + delay, ..self }
    }
}

/// The queued requests on this node that can use a permit of one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Waiters {
    /// The number of requests.
    pub count: u32,
    /// The rank of the request that gets the next permit.
    pub best: Rank,
}

/// A queue of requests that wait for permits.
pub trait PermitQueue: fmt::Debug + Send + Sync {
    /// Offers newly granted permits to the queued requests.
    fn permits_added(&self);
}

/// The requests that wait for the permits of one key, on this node and on others.
#[derive(Debug, Default)]
pub(super) struct Waitlist {
    pub(super) local: Option<Waiters>,
    /// The queue that published `local`.
    pub(super) queue: Option<Weak<dyn PermitQueue>>,
    pub(super) rival: Option<Rank>,
    pub(super) inherited: Option<InheritedWaiter>,
}

/// The state of a request that is queued in an old process after a binary upgrade. It is ahead of the
/// queue of the current process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum InheritedWaiter {
    Waiting(Rank),
    /// A permit counts as used, but the request has not taken it yet.
    Reserved,
    Served,
}

impl Waitlist {
    /// Returns the waiters of all processes of this node.
    pub(super) fn waiters(&self) -> Option<Waiters> {
        let Some(InheritedWaiter::Waiting(best)) = self.inherited else { return self.local };
        Some(Waiters { count: 1 + self.local.map_or(0, |local| local.count), best })
    }

    /// Assigns a permit to the request of an old process. Returns whether such a request waited.
    pub(super) fn reserve_for_inherited(&mut self) -> bool {
        let is_waiting = matches!(self.inherited, Some(InheritedWaiter::Waiting(_)));
        if is_waiting {
            self.inherited = Some(InheritedWaiter::Reserved);
        }
        is_waiting
    }

    /// Whether a request on another node has a higher priority than all local waiters.
    pub(super) fn has_rival_with_priority(&self) -> bool {
        self.rival.zip(self.waiters()).is_some_and(|(rival, local)| {
            (rival.class >> PRIORITY_SHIFT) < (local.best.class >> PRIORITY_SHIFT)
        })
    }

    /// Whether the next request in the cluster waits on another node.
    pub(super) fn is_rival_next(&self) -> bool {
        self.rival.is_some_and(|rival| self.waiters().is_none_or(|local| rival < local.best))
    }
}

/// Limits the rate at which a node hands over the permits of one limit. A permit is unused while it
/// moves, so an exact order would cost much of the capacity if requests are very short. Beyond this
/// rate, permits still move to the node that is furthest behind, and then stay there for a while.
#[derive(Debug, Default)]
pub(super) struct HandoverBudget {
    spent: u32,
    refilled_at: Option<Instant>,
}

impl HandoverBudget {
    pub(super) fn try_spend(&mut self) -> bool {
        let is_allowed = self.spent < MAX_SAVED_HANDOVERS;
        self.spent += u32::from(is_allowed);
        is_allowed
    }

    pub(super) fn refill(&mut self, now: Instant) {
        let refilled_at = self.refilled_at.get_or_insert(now);
        while self.spent > 0 && *refilled_at + HANDOVER_INTERVAL <= now {
            *refilled_at += HANDOVER_INTERVAL;
            self.spent -= 1;
        }
        if self.spent == 0 {
            *refilled_at = now;
        }
    }
}
