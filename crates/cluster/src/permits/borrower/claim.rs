//! The state of this node's permits for one key.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use tidegate_base::common::Actor;
use tidegate_limits::{PermitUsage, Rank, Waiters, spare_permits};

use crate::limits::requests::RequestId;
use crate::permits::{HolderReport, RANK_TOLERANCE, RECALL_TIMEOUT};

/// Delay before returning idle permits, or the permits of a key that has no new connections.
pub(super) const IDLE_RETURN_DELAY: Duration = Duration::from_secs(1);
/// How long a long-lived key keeps its reserve without new connections. In a large pool, seconds can
/// pass between two requests from one node to the same backend.
pub(super) const RESERVE_RETURN_DELAY: Duration = Duration::from_secs(60);
/// Upper bound on the assumed round-trip time. A request must be rejected before it times out,
/// because it would otherwise fall back to this node's equal share.
const MAX_ROUND_TRIP: Duration = Duration::from_millis(100);

/// This node's claim on the permits of one key.
#[derive(Debug, Default)]
pub(super) struct Claim {
    /// The sequence number at which the claim was created.
    pub(super) created_seq: u64,
    pub(super) cap: u32,
    pub(super) epoch: u64,
    /// The primary and the backup. The arrays below use the same order.
    pub(super) owners: [Option<Actor>; 2],
    pub(super) taken: [u32; 2],
    /// The last reported value of `taken`. An owner considers permits to be in flight until they
    /// are reported as taken.
    pub(super) reported_taken: [u32; 2],
    pub(super) acked: [u64; 2],
    /// The number of the last recall received.
    pub(super) recall_numbers: [u8; 2],
    pub(super) last_report: HolderReport,
    pub(super) reported_at: Option<Instant>,
    pub(super) retries: u32,
    /// Time of the oldest report that the primary has not acknowledged.
    pub(super) unacked_since: Option<Instant>,
    pub(super) waiting: VecDeque<Waiter>,
    pub(super) is_long_lived: bool,
    /// The queued connections, as last read.
    pub(super) queue: Option<Waiters>,
    /// The queue's rank in the last report.
    pub(super) reported_rank: Option<Rank>,
    /// The best rank among the other holders' queues, according to the primary.
    pub(super) rival: Option<Rank>,
    /// The slowest recent round trip to a peer.
    pub(super) round_trip: Duration,
    /// Permits in use, as last read.
    pub(super) last_used: u32,
    /// When the last connection arrived.
    pub(super) last_arrival: Option<Instant>,
    /// Permits reserved for granted requests that have not yet taken them.
    pub(super) reserved: u32,
    pub(super) reserved_until: Option<Instant>,
    pub(super) eager_until: Option<Instant>,
    /// The eager flag as last passed to the permit store.
    pub(super) store_eager: bool,
    pub(super) idle_since: Option<Instant>,
    /// Forces a report even if nothing has changed.
    pub(super) must_report: bool,
    pub(super) dirty: bool,
    pub(super) timer: Option<Instant>,
}

/// A request that waits for a permit.
#[derive(Debug)]
pub(super) struct Waiter {
    pub(super) request: RequestId,
    pub(super) since: Instant,
    /// Reports with a higher sequence number include this request in `needed`.
    pub(super) enqueued_seq: u64,
}

impl Claim {
    /// Records how many permits are in use. Newly opened connections consume the permits that were
    /// reserved for granted requests, and a reservation that has timed out is dropped.
    pub(super) fn update_usage(&mut self, now: Instant, usage: &PermitUsage) {
        let previously_used = std::mem::replace(&mut self.last_used, usage.used);
        // A short request may already have ended, and then shows only as an arrival.
        let opened = usage.used.saturating_sub(previously_used).max(usage.arrived.into());
        self.reserved = self.reserved.saturating_sub(opened);
        if usage.arrived || previously_used.max(usage.used) > 0 {
            self.last_arrival = Some(now);
        }
        if self.reserved == 0 || self.reserved_until.is_some_and(|deadline| deadline <= now) {
            (self.reserved, self.reserved_until) = (0, None);
        }
    }

    /// Returns the permits needed for open and waiting connections, and the number of spare
    /// permits. There are no spares if the key has been idle, or if other nodes are waiting.
    pub(super) fn needed_and_spare(&self, now: Instant, usage: &PermitUsage) -> (u32, u32) {
        let waiting = self.queued().saturating_add(self.waiting.len() as u32);
        let needed = usage.used.saturating_add(self.reserved).saturating_add(waiting);
        let recently_used = self.spares_expire_at(usage).is_some_and(|at| now < at);
        let no_spares = needed == 0 && !recently_used || self.eager_until.is_some();
        (needed, if no_spares { 0 } else { spare_permits(needed, usage.reserve) })
    }

    /// Returns when the spare permits are returned, unless another connection arrives.
    pub(super) fn spares_expire_at(&self, usage: &PermitUsage) -> Option<Instant> {
        let has_reserve = self.is_long_lived && usage.reserve > 0;
        Some(
            self.last_arrival? + if has_reserve { RESERVE_RETURN_DELAY } else { IDLE_RETURN_DELAY },
        )
    }

    pub(super) fn queued(&self) -> u32 {
        self.queue.map_or(0, |queue| queue.count)
    }

    /// Returns the rank of the queue, if its connections outnumber the free permits.
    pub(super) fn queue_rank(&self, usage: &PermitUsage) -> Option<Rank> {
        let queue = self.queue?;
        (queue.count > usage.held - usage.used).then_some(queue.best)
    }

    /// Returns how long requests wait for other nodes to return permits.
    pub(super) fn contention_timeout(&self) -> Duration {
        RECALL_TIMEOUT + 4 * self.round_trip.min(MAX_ROUND_TRIP)
    }

    /// Returns the rival's rank, with a tolerance that favors local waiters. The rival is
    /// disregarded while the primary is silent, because a returned permit would not reach it.
    pub(super) fn effective_rival(&self, now: Instant) -> Option<Rank> {
        let is_silent = self.unacked_since.is_some_and(|since| now >= since + RECALL_TIMEOUT);
        if is_silent || self.eager_until.is_none() {
            return None;
        }
        Some(self.rival?.delayed(RANK_TOLERANCE))
    }

    pub(super) fn has_unacked_report(&self) -> bool {
        self.owners
            .iter()
            .zip(self.acked)
            .any(|(owner, acked)| owner.is_some() && acked < self.last_report.seq)
    }
}
