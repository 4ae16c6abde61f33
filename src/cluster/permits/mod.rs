//! Permits for connections under caps over the cluster, lent by a key's owner.
//!
//! ```text
//!   holder (Borrower)                           owner (Lender), and its backup
//!   used, held, needed ───── HolderReport ────▶ row: held + given - taken = lent
//!   held += given - taken ◀── Grant ─────────── Σ lent ≤ cap, or nothing is given
//! ```
//!
//! Both ends send numbers that only grow, or that are replaced under a running number, so that
//! datagrams which are lost, doubled or reordered harm nothing: `given` counts what the owner ever
//! gave to this holder, `taken` what the holder took of it, and between the two a permit counts as
//! lent. A holder lowers `held` first and reports then. So the permits that all nodes hold are
//! never more than the cap, as long as one node owns a key.
//!
//! Only a key's owner refuses connections: by `full`, or by `tight` for longer than permits take to
//! come back. An owner that is dead, or does not know yet what was lent, sends neither; then a
//! holder waits for the node that takes its place, and helps itself within its even share only when
//! there is none.
//!
//! A *life* is the time in which a holder reports a key to the same owner and backup: when the key
//! gets another owner, or was forgotten meanwhile, a new life begins, what is held is reported anew,
//! and datagrams of the old life that are still under way are void.

pub mod borrower;
pub mod lender;
mod protocol;

use std::time::Duration;

pub(super) use self::protocol::PermitProtocol;

/// A failed node's permits stay lent for so long: it may only be cut off, and serve on.
pub const HOLD: Duration = Duration::from_secs(5);
/// So long after members came or went, a new owner of a key pulls its records from the nodes that
/// may have owned it before.
pub const SETTLE: Duration = Duration::from_secs(3);
/// A key for which a connection was refused, or had to wait, is tight for so long: no node holds
/// more permits than it uses.
pub const TIGHT: Duration = Duration::from_secs(2);
/// No running number comes near it. A datagram that has one above was forged, and is ignored: else
/// true ones would count as late for ever.
const FORGED: u64 = 1 << 62;

/// A holder's report of one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HolderReport {
    /// Number of the life: grows with each.
    pub life: u64,
    /// Running number of the report.
    pub seq: u64,
    /// Connections.
    pub used: u32,
    /// Permits, those in use included.
    pub held: u32,
    /// Permits for connections that are there or wait.
    pub needed: u32,
    /// Those, and some to spare.
    pub wanted: u32,
    /// The cap, as the holder has it configured.
    pub cap: u32,
    /// Permits that it took, of all that this owner gave in this life.
    pub taken: u32,
    /// It gives back at once all permits that come free.
    pub eager: bool,
    /// It takes the primary for dead.
    pub instead: bool,
}

/// An owner's answer to a holder of one key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Grant {
    /// Of the holder's last report.
    pub life: u64,
    /// Of the holder's last report.
    pub seq: u64,
    /// Permits given in this life, all together.
    pub given: u32,
    /// There are no more.
    pub full: bool,
    /// Others wait: give back all permits that come free.
    pub tight: bool,
    /// And report at once.
    pub recall: bool,
}
