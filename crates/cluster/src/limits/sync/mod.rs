//! Shares rate limit usage between nodes. Rendezvous hashing gives each key an owner and a backup.
//! Both merge the reports of all nodes into one level per key, and the owner sends that level to
//! the reporters.
//!
//! ```text
//!   usage ─drain─▶ report ─┬─▶ the owner's table ─ level ─▶ back to the reporter
//!                          │         ├─ level ─▶ other reporters whose view is outdated
//!                          │         └─ low-level warning ─▶ all members, so that they report
//!                          └─▶ the backup's table (no response)
//! ```
//!
//! The diagram shows optimistic limits. Exact limits reserve tokens instead of reporting them,
//! and leased limits combine both.
//!
//! [`LimitSync`] only dispatches messages and timers to these parts:
//!
//! | Part | Job |
//! | --- | --- |
//! | `holder` | Obtains tokens for this node's workers, and reports their usage. |
//! | `owner` | Counts the reports of all nodes, and grants tokens. |
//! | `terms` | Carries the grants and recalls of leases between both roles of all nodes. |
//! | `tables` | Stores the usage of the keys that this node owns or backs up. |
//! | `handover`, `catch_up`, `resets` | Bring a node's tables up to date after a change or an outage. |
//! | `spare_copies`, `lost_owners` | Keep the usage of keys whose owner and backup are both lost. |
//! | `transport` | Delivers messages, and tracks which peers respond. |

mod api;
mod catalog;
mod catch_up;
mod context;
mod copy_queues;
mod exchange;
mod former_owners;
mod handover;
mod holder;
mod lost_owners;
mod owner;
mod rate_shares;
mod resets;
mod resetting;
mod schedule;
mod spare_copies;
mod tables;
mod terms;
mod transport;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use tidegate_base::common::Actor;
use tidegate_limits::{ClusterSize, LevelSink, UsageSource};

use self::catch_up::CatchUp;
use self::context::Context;
use self::handover::Handover;
use self::holder::Holder;
use self::lost_owners::LostOwners;
use self::owner::Owner;
use self::resets::Resets;
use self::schedule::{RESERVATION_POLL_INTERVAL, Schedule};
use self::spare_copies::SpareCopies;
pub use self::tables::OwnerTables;
pub use self::tables::records::{Snapshot, UsageCursor};
pub use self::transport::LimitSyncCounts;
use self::transport::Transport;
use crate::limits::owners::Owners;
use crate::limits::zones::ZoneNames;
use crate::pace::Pace;

/// Every changed key is reported at least this often (T in `docs/internals/limits.md`).
pub const REPORT_INTERVAL: Duration = Duration::from_millis(200);
/// A poll that is this late indicates that this node stalled.
const LATE_POLL: Duration = Duration::from_millis(50);

/// Exchange of reports and levels with the other nodes.
#[derive(Debug)]
pub struct LimitSync {
    holder: Holder,
    owner: Owner,
    tables: OwnerTables,
    handover: Handover,
    spare_copies: SpareCopies,
    lost_owners: LostOwners,
    catch_up: CatchUp,
    resets: Resets,
    transport: Transport,
    schedule: Schedule,
    /// The largest send budget seen, in bytes. Handover uses only the upper half of it.
    full_budget: usize,
}

impl LimitSync {
    /// Creates the state for the node `local`, without peers. `unix_ms` is the current wall-clock
    /// time, `hash_seed` is private to this node, and `interval` is the maximum time between
    /// reports of a changing key.
    pub fn new(
        local: Actor,
        now: Instant,
        unix_ms: u64,
        hash_seed: u64,
        interval: Duration,
    ) -> Self {
        LimitSync {
            holder: Holder::new(hash_seed),
            owner: Owner::new(local, now, hash_seed),
            tables: OwnerTables::new(local, (now, unix_ms), hash_seed, interval),
            handover: Handover::default(),
            spare_copies: SpareCopies::default(),
            lost_owners: LostOwners::default(),
            catch_up: CatchUp::default(),
            resets: Resets::default(),
            transport: Transport::new(local, now),
            schedule: Schedule::new(now, interval),
            full_budget: 0,
        }
    }

    /// Returns when to poll next.
    pub fn next_deadline(&self) -> Instant {
        self.next_exchange_deadline().into_iter().fold(self.schedule.next_poll(), Instant::min)
    }

    /// Sets how much the background requests are slowed down.
    pub fn set_pace(&mut self, pace: Pace) {
        self.transport.links.set_pace(pace);
    }

    /// Schedules the next poll as early as the minimum poll interval allows.
    pub fn poll_soon(&mut self, now: Instant) {
        self.schedule.poll_soon(now);
    }

    /// Sets the members that share the limits, each with its start time in Unix milliseconds. The
    /// list includes this node unless it is leaving. A change of the members or their `zones` starts a
    /// handover of keys to their new owners.
    pub fn set_members(
        &mut self,
        now: Instant,
        members: &[(Actor, u64)],
        zones: &ZoneNames,
        levels: &dyn LevelSink,
    ) {
        let owners = self.tables.owners().with_members(members.iter().map(|(actor, _)| *actor));
        let owners = owners.with_zones(zones);
        if owners == *self.tables.owners() {
            return;
        }
        self.transport.set_members(now, members);
        // Without the zones, the ranks no longer show which peers were backups.
        if self.tables.owners().has_zones() && !owners.has_zones() {
            self.catch_up.mark_all_out_of_sync(now);
        }
        self.lost_owners.record_change(now, self.tables.owners(), &owners);
        self.hand_over_to(now, owners);
        self.catch_up.record_member_change(now, self.tables.owners());
        if !self.tables.has_peers() {
            self.tables.copy_all_levels(now, levels);
        }
    }

    /// Sets the peers that have failed, after [`LimitSync::set_members`] has removed them. A key that
    /// has lost its owner and its backup continues from the usage that this node has seen.
    pub fn set_failed(&mut self, now: Instant, failed: &BTreeSet<Actor>, levels: &dyn LevelSink) {
        self.lost_owners.recover_usage(&mut self.tables, now, failed, levels);
    }

    /// Splits this node into its two roles, and the state that they share.
    fn roles<'a>(
        &'a mut self,
        levels: &'a dyn LevelSink,
    ) -> (&'a mut Holder, &'a mut Owner, Context<'a>) {
        let LimitSync {
            holder,
            owner,
            tables,
            catch_up,
            resets,
            lost_owners,
            transport,
            schedule,
            ..
        } = self;
        let cx = Context { tables, transport, catch_up, resets, lost_owners, schedule, levels };
        (holder, owner, cx)
    }

    /// Starts handing keys over to new owners, and reports all local usage immediately.
    fn hand_over_to(&mut self, now: Instant, owners: Owners) {
        let former = self.tables.replace_owners(owners);
        self.owner.record_former_owners(now, &former, self.tables.owners());
        self.handover.start_scan(former, self.tables.limits());
        self.spare_copies.restart(&mut self.tables);
        self.owner.start_term(now);
        self.schedule_full_report(now);
    }

    /// Whether all usage has been reported and the owner tables handed over, so this node may
    /// leave.
    pub fn has_sent_all(&self) -> bool {
        !self.tables.has_peers()
            || self.holder.has_reported_all()
                && !self.holder.has_open_leases()
                && !self.owner.has_held_reports()
                && !self.tables.has_forwards()
                && !self.tables.has_pending_transfers()
                && self.handover.is_done()
                && self.peers_agree()
                && !self.transport.links.peers().any(|peer| {
                    self.resets.has_resets_for(&self.tables, &self.transport.links, peer)
                })
    }

    /// Schedules an immediate poll that reports all outstanding usage.
    pub fn schedule_full_report(&mut self, now: Instant) {
        self.schedule.end_interval(now);
        self.transport.links.flush();
    }

    /// Polls this node's usage if a poll is due, and queues up to about `budget_bytes` of reports
    /// for [`LimitSync::take_payloads`]. Returns whether more reports are waiting.
    pub fn poll(
        &mut self,
        now: Instant,
        usage: &dyn UsageSource,
        levels: &dyn LevelSink,
        budget_bytes: usize,
    ) -> bool {
        let Some(lateness) = self.schedule.start_poll(now) else { return false };
        // Time during which this node was stalled must not count as silence of the owners.
        if lateness > LATE_POLL {
            self.transport.discount_stall(lateness);
        }
        self.full_budget = self.full_budget.max(budget_bytes);
        self.detect_stall(now);
        self.catch_up.expire_fetches(&self.transport.links, now);
        let interval_elapsed = self.schedule.has_interval_elapsed(now);
        let (holder, owner, cx) = &mut self.roles(levels);
        owner.expire_reservations(cx, now);
        cx.tables.advance(now, levels);
        owner.review_held_reports(cx, now);
        let has_more = holder.report_usage(cx, owner, now, usage, budget_bytes);
        self.handover.queue_forwards(&mut self.tables);
        // The handover and the recalls leave half of the send budget, so that reports never have to wait.
        let spare_bytes = budget_bytes.saturating_sub(self.full_budget / 2) / 2;
        self.advance_term(now, levels, spare_bytes);
        if budget_bytes > 0 && !has_more {
            self.handover.hand_over(
                &self.tables,
                &mut self.transport.links,
                now,
                levels,
                spare_bytes,
            );
        }
        // Spare copies have the lowest priority.
        let left_over = if self.handover.is_done() && !has_more { spare_bytes } else { 0 };
        self.spare_copies.poll(&mut self.tables, &self.transport.links, now, left_over);
        let (holder, owner, cx) = &mut self.roles(levels);
        holder.check_link_timeouts(cx, owner, now, usage);
        owner.send_delayed_levels(cx, now);
        if interval_elapsed {
            cx.schedule.start_interval(now, has_more);
            if cx.tables.realign_windows(now, levels) {
                // Recalls last until the end of their window.
                owner.start_term(now);
            }
            owner.end_interval(cx, now);
            holder.end_interval();
            cx.tables.sweep(now, levels);
            owner.prune_tier_keys(cx, now);
        }
        self.handover.queue_forwards(&mut self.tables);
        let is_busy = self.transport.awaits_levels()
            || !self.handover.is_done()
            || self.tables.has_pending_moves()
            || self.owner.has_held_reports()
            || self.owner.is_scanning();
        self.schedule.finish_poll(now, is_busy);
        if self.owner.has_reservations() {
            self.schedule.poll_by(now + RESERVATION_POLL_INTERVAL);
        }
        has_more
    }

    /// Whether this node takes part in the usage protocol. A node without limits only responds.
    fn is_active(&self) -> bool {
        self.tables.catalog().is_some_and(|catalog| !catalog.configured.is_empty())
            || self.tables.has_exact_table()
            || self.tables.resets().last_position() > 0
            || self.resets.has_unread_resets(&self.transport.links)
    }

    /// When the handover last advanced.
    pub fn last_handover_progress(&self) -> Option<Instant> {
        self.handover.last_progress()
    }

    /// Whether `peer` has all usage that this node knows for the peer's keys: the handover to it
    /// has finished, and this node has no tokens reserved for those keys. The peer must also have the
    /// recalls that it has missed.
    fn is_synced_to(&self, peer: Actor) -> bool {
        self.handover.is_done_for(peer)
            && !self.tables.has_pending_transfers()
            && !self.owner.recall_log().has_missed_recalls(peer)
            && !self.resets.has_resets_for(&self.tables, &self.transport.links, peer)
            && !self.owner.has_reservations_owned_by(&self.tables, peer)
    }

    /// Whether the limits are loaded, and every responsive peer agrees with this node about the
    /// owners and has no further resets for it.
    pub fn is_ready(&self) -> bool {
        self.tables.catalog().is_some()
            && self.peers_agree()
            && !self.resets.has_unread_resets(&self.transport.links)
    }

    /// Whether every responsive peer has the same owners as this node.
    fn peers_agree(&self) -> bool {
        !self.is_active()
            || self.catch_up.peers_agree(&self.transport.links, self.tables.owners().digest())
    }

    /// Applies this node's share of each limit for the cluster `size`. The local tables, the owner
    /// tables and the open claims change in one step, so that their usage stays the same.
    pub fn set_cluster_size(&mut self, now: Instant, size: ClusterSize, levels: &dyn LevelSink) {
        let (holder, _, cx) = &mut self.roles(levels);
        // Add back the tokens withheld under the old share, then subtract those of the new share.
        holder.shift_levels(|limit| cx.withheld_tokens(limit) as f32);
        levels.set_cluster_size(now, size);
        holder.shift_levels(|limit| -(cx.withheld_tokens(limit) as f32));
        self.tables.apply_rate_shares(now, levels);
        // The local tables accept no levels while `on_isolated: deny` applies, which may have ended.
        if !self.tables.has_peers() {
            self.tables.copy_all_levels(now, levels);
        }
    }
}

#[cfg(test)]
mod tests;
