//! Connection permits for cluster-wide limits. Each key's owner lends them to the other nodes.
//!
//! ```text
//!   holder (Borrower)                           owner (Lender), and its backup
//!   used, held, needed ───── HolderReport ────▶ row: held + granted - taken = lent
//!   held += granted - taken ◀── Grant ───────── Σ lent ≤ cap, or nothing is granted
//! ```
//!
//! Both ends send values that are either cumulative or ordered by a sequence number, so lost,
//! duplicated and reordered datagrams are harmless. `granted` counts all permits that the owner has
//! granted to a holder, and `taken` counts the permits that the holder has accepted. The difference
//! counts as lent. A holder lowers `held` before it reports. The permits held across all nodes
//! therefore never exceed the limit, as long as a key has a single owner.
//!
//! Only a key's owner causes connections to be rejected, by sending `full`, or by sending
//! `contended` for longer than a recall takes. An owner that has failed, or does not yet know the
//! existing loans, sends neither. The holder then waits for the replacement owner, and falls back
//! to its equal share only if there is none.
//!
//! A holder needs permits for two reasons. A *request* comes from one connection, and ends with a
//! permit or with `full`. A *queue* keeps waiting, and states the rank of its best waiter. The owner
//! lends in the order of these ranks, and sends each holder its *rival*: the best rank among the
//! other holders' queues.
//!
//! An *epoch* is a period during which a holder reports a key to the same primary and backup. A new
//! epoch starts when the owners change or the claim is recreated. The holder then reports its
//! permits again, and datagrams from the previous epoch are ignored.

pub mod borrower;
pub mod lender;
mod protocol;

use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use tidegate_limits::Rank;

pub(crate) use self::protocol::PermitProtocol;

/// How long a failed node's permits stay on loan if their owner lacks a majority. The failed node
/// may still be serving behind a partition.
pub const FAILED_HOLDER_TIMEOUT: Duration = Duration::from_secs(5);
/// For this long after a membership change, a key's new owner pulls the key's records from the
/// nodes that may have owned it before.
pub const OWNER_CHANGE_WINDOW: Duration = Duration::from_secs(3);
/// How long a key stays contended after a connection was rejected or had to wait. While a key is
/// contended, no node holds more permits than it uses.
pub const CONTENTION_PERIOD: Duration = Duration::from_secs(2);
/// Upper bound for sequence numbers. A datagram that reaches it is forged and is ignored, because
/// genuine datagrams would otherwise appear stale forever.
const MAX_SEQ: u64 = 1 << 62;
/// Requests that arrive within this time count as simultaneous, because network delays blur ranks.
const RANK_TOLERANCE: Duration = Duration::from_millis(10);
/// How long an owner waits for the response to a recall before it proceeds without that holder.
const RECALL_TIMEOUT: Duration = Duration::from_millis(200);
/// Interval at which a queue's need is reported again.
const QUEUE_REFRESH_INTERVAL: Duration = Duration::from_millis(250);
/// Recall numbers wrap around at this value, because the wire format has five bits for them.
const RECALL_NUMBERS: u8 = 32;

/// A [`Rank`] as it is sent. It has an age instead of a time, because the nodes' clocks differ.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RelativeRank {
    /// The class of the waiting request.
    pub class: u32,
    /// How long the request has waited, in milliseconds.
    pub age_ms: u32,
}

impl RelativeRank {
    /// Expresses `rank` relative to the time of sending.
    pub fn new(rank: Rank, now: Instant) -> Self {
        let age = now.saturating_duration_since(rank.since);
        RelativeRank { class: rank.class, age_ms: age.as_millis().try_into().unwrap_or(u32::MAX) }
    }

    /// Returns the rank according to the clock of the recipient.
    pub fn to_rank(self, now: Instant) -> Rank {
        let age = Duration::from_millis(self.age_ms.into());
        Rank { class: self.class, since: now.checked_sub(age).unwrap_or(now) }
    }
}

/// The state of a holder's queue that lacks permits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueReport {
    /// The rank of the queue's best waiter.
    pub best: RelativeRank,
    /// Whether the holder also has requests, which need a `full` reply if no permit is free.
    pub has_requests: bool,
}

/// A holder's report of one key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HolderReport {
    /// The holder's epoch, which increases each time a new epoch starts.
    pub epoch: u64,
    /// The report's sequence number.
    pub seq: u64,
    /// Open connections.
    pub used: u32,
    /// Permits held, including those in use.
    pub held: u32,
    /// Permits needed for open and waiting connections.
    pub needed: u32,
    /// Permits needed, plus spare permits.
    pub wanted: u32,
    /// The limit as configured on the holder.
    pub cap: u32,
    /// Cumulative permits accepted from this owner in this epoch.
    pub taken: u32,
    /// The holder returns permits as soon as they are released.
    pub eager: bool,
    /// The holder suspects that the primary has failed, and requests permits from the backup.
    pub failover: bool,
    /// The number of the last recall received from this owner. `None` if the holder has no claim on
    /// the key.
    pub recall_number: Option<u8>,
    /// Set if `needed` includes queued connections that lack a permit.
    pub queue: Option<QueueReport>,
}

/// An owner's response to a holder of one key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Grant {
    /// The epoch of the holder's last report.
    pub epoch: u64,
    /// The sequence number of the holder's last report, or of the report that `full` refers to.
    pub seq: u64,
    /// Cumulative permits granted in this epoch.
    pub granted: u32,
    /// No more permits are available.
    pub full: bool,
    /// Other holders are waiting, so permits must be returned as soon as they are released.
    pub contended: bool,
    /// The holder must report immediately, and repeat this number.
    pub recall: Option<u8>,
    /// The best rank among the other holders' queues.
    pub rival: Option<RelativeRank>,
}
