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
//! The diagram shows optimistic limits. Exact limits reserve tokens instead (`claims`, `grants`),
//! and `leases` combines both.
//!
//! Reports are cumulative, so loss, duplication and reordering are harmless. If an owner is silent,
//! the node deducts the estimated usage of other nodes, resends its report, and finally switches to
//! the backup for a while. It keeps reporting to the owner, which may still serve other nodes. A
//! limit that this node lacks is counted with the reporter's parameters, so nodes with different
//! configurations still agree.

mod alignment;
mod batches;
mod catalog;
mod catch_up;
mod claims;
mod exchange;
mod grants;
mod handover;
mod keys;
mod leases;
mod legacy;
mod levels;
mod limit_tables;
mod moves;
mod notices;
mod open_claims;
mod outbox;
mod plans;
mod rate_shares;
mod records;
mod reserving;
mod resets;
mod resizes;
mod tiers;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tidegate_base::common::{Actor, KeyHash, LimitId};
use tidegate_limits::cluster_api::LimitCatalog;
use tidegate_limits::limiter::meter::Meter;
use tidegate_limits::limiter::reload::former_usage::FormerUsage;
use tidegate_limits::limiter::ticks::ticks;
use tidegate_limits::{LevelSink, LevelUpdate, UsageReport, UsageSource};

use self::catch_up::CatchUp;
use self::handover::Handover;
use self::legacy::LegacyRequest;
use self::levels::{Audience, ReportSource};
use self::limit_tables::{ForeignLimits, LimitTable};
use self::moves::Moves;
use self::notices::Notices;
use self::open_claims::Claims;
use self::outbox::{Outbox, PeerQueue};
pub use self::records::{Snapshot, UsageCursor};
use self::resets::Resets;
use self::tiers::TierKeys;
use super::LimitedKey;
use super::announcement::Announcement;
use super::busy_keys::BusyKeys;
use super::links::Links;
use super::newcomers::Newcomers;
use super::owner_link::OwnerLink;
use super::owner_table::{KeySlot, TableTime};
use super::owners::{KeyOwners, Owners};
use super::reporters::Reporters;
use super::requests::RequestId;
use super::reservations::Reservations;
use crate::crdt::CounterReport;
use crate::wire::limits::{
    Levels as LevelRows, LowKeyRow, LowKeys, MAX_LOW_KEY_ROWS, MAX_REPORT_ROWS, ReportRow, Reports,
};

/// Every changed key is reported at least this often (T in `docs/internals/limits.md`).
pub const REPORT_INTERVAL: Duration = Duration::from_millis(200);
/// Interval between polls for urgent reports while there is traffic.
pub const BUSY_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Interval between polls for spent batches and overdue reservations.
const RESERVATION_POLL_INTERVAL: Duration = Duration::from_millis(25);
/// After this long without traffic, usage is polled only once per interval, or when it is urgent.
const IDLE_AFTER: Duration = Duration::from_secs(1);
/// A poll that is this late indicates that this node stalled.
const STALL_THRESHOLD: Duration = Duration::from_millis(50);
/// Maximum number of reports taken from the limiter in one poll.
const MAX_REPORTS_PER_POLL: usize = 8192;
/// Bytes sent per report: one row to the owner and one to the backup.
const BYTES_PER_REPORT: usize = 56;

/// Counters since start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LimitSyncCounts {
    /// Failovers from an unresponsive owner.
    pub failovers: u64,
    /// Reports sent again.
    pub resent: u64,
    /// Reports sent, whether acknowledged or not.
    pub reported: u64,
    /// Admissions that were reported in claims.
    pub claimed: u64,
    /// Levels sent.
    pub levels: u64,
    /// Warnings sent that a key runs low.
    pub low_keys: u64,
}

/// Exchange of reports and levels with the other nodes.
#[derive(Debug)]
pub struct LimitSync {
    local: Actor,
    started_at: Instant,
    unix_ms: u64,
    hash_seed: u64,
    interval: Duration,
    owners: Owners,
    newcomers: Newcomers,
    handover: Handover,
    tables: BTreeMap<LimitId, LimitTable>,
    foreign: ForeignLimits,
    former: FormerUsage,
    alignment: alignment::Alignment,
    /// The node's limits, once they are loaded.
    catalog: Option<Arc<LimitCatalog>>,
    /// Whether a legacy peer was running when the placement of keys was last chosen.
    placed_for_legacy: Option<bool>,
    /// Links of the usage protocol.
    peers: Links,
    claims: Claims,
    busy_keys: BusyKeys,
    /// Until then, a batch cannot wait for the `RESERVATION_POLL_INTERVAL`.
    watch_batches_until: Instant,
    notices: Notices,
    moves: Moves,
    resets: Resets,
    tier_keys: TierKeys,
    /// When each tier became one of the plans of its limit.
    plans_since: BTreeMap<LimitId, Instant>,
    /// The plans that have counted all current usage of their limit, also before a restart.
    complete_plans: BTreeSet<LimitId>,
    legacy_requests: BTreeMap<RequestId, LegacyRequest>,
    reservations: Reservations,
    next_expiry: Instant,
    catch_up: CatchUp,
    last_run: Instant,
    /// The end of this node's last stall.
    resumed_at: Option<Instant>,
    /// When the datagrams sent so far would have been sent at the sustained rate.
    paced_until: Instant,
    /// The largest send budget seen, in bytes. Handover uses only the upper half of it.
    full_budget: usize,
    change_count: u64,
    reporters: Reporters,
    owner_links: BTreeMap<Actor, OwnerLink>,
    seq: u32,
    /// Keys with an outdated reporter whose next level is delayed, because it just received one.
    delayed: BTreeSet<(LimitId, KeySlot)>,
    /// Low keys that kept falling after a warning.
    falling: BTreeMap<(LimitId, KeySlot), Audience>,
    announcements: BTreeMap<LimitedKey, Announcement>,
    outbox: Outbox,
    /// Queued requests and replies by peer, which are batched under load.
    queued: BTreeMap<Actor, PeerQueue>,
    last_poll: Instant,
    next_poll: Instant,
    next_interval: Instant,
    last_traffic: Option<Instant>,
    /// The last poll could not report all usage.
    has_backlog: bool,
    drained: Vec<UsageReport>,
    /// Counters since start.
    pub totals: LimitSyncCounts,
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
            local,
            started_at: now,
            unix_ms,
            hash_seed,
            interval,
            owners: Owners::new([local]),
            newcomers: Newcomers::new(local),
            handover: Handover::default(),
            tables: BTreeMap::new(),
            foreign: ForeignLimits::default(),
            former: FormerUsage::default(),
            alignment: alignment::Alignment::default(),
            catalog: None,
            placed_for_legacy: None,
            peers: Links::new(local, now),
            claims: Claims::new(hash_seed),
            busy_keys: BusyKeys::new(hash_seed),
            watch_batches_until: now,
            notices: Notices::new(now),
            moves: Moves::default(),
            resets: Resets::default(),
            tier_keys: TierKeys::default(),
            plans_since: BTreeMap::new(),
            complete_plans: BTreeSet::new(),
            legacy_requests: BTreeMap::new(),
            reservations: Reservations::new(hash_seed),
            next_expiry: now,
            catch_up: CatchUp::default(),
            last_run: now,
            resumed_at: None,
            paced_until: now,
            full_budget: 0,
            change_count: 0,
            reporters: Reporters::default(),
            owner_links: BTreeMap::new(),
            seq: 0,
            delayed: BTreeSet::new(),
            falling: BTreeMap::new(),
            announcements: BTreeMap::new(),
            outbox: Outbox::default(),
            queued: BTreeMap::new(),
            last_poll: now,
            next_poll: now,
            next_interval: now,
            last_traffic: None,
            has_backlog: false,
            drained: Vec::new(),
            totals: LimitSyncCounts::default(),
        }
    }

    /// Returns when to poll next.
    pub fn next_deadline(&self) -> Instant {
        let queued = self.queued.values().filter(|queued| !queued.records.is_empty());
        let legacy = self.legacy_requests.values().next().map(|request| request.deadline);
        let deadlines = queued
            .map(|queued| queued.next_send)
            .chain(legacy)
            .chain(self.next_exchange_deadline());
        deadlines.fold(self.next_poll, Instant::min)
    }

    /// Schedules the next poll as early as the minimum poll interval allows.
    pub fn poll_soon(&mut self, now: Instant) {
        self.next_poll = self.next_poll.min(now.max(self.last_poll + BUSY_POLL_INTERVAL));
    }

    /// Sets the members that share the limits, each with its start time in Unix milliseconds. The
    /// list includes this node unless it is leaving. A change starts a handover of keys to their
    /// new owners.
    pub fn set_members(&mut self, now: Instant, members: &[(Actor, u64)], levels: &dyn LevelSink) {
        let owners = self.owners.with_members(members.iter().map(|(actor, _)| *actor));
        if owners == self.owners {
            return;
        }
        self.newcomers.set_members(now, members);
        self.change_owners(now, owners);
        let current_members: BTreeSet<Actor> = self.owners.members().iter().copied().collect();
        self.owner_links.retain(|peer, _| current_members.contains(peer));
        self.queued.retain(|peer, _| current_members.contains(peer));
        if !self.has_peers() {
            self.tables
                .keys()
                .for_each(|limit| self.copy_levels_to_local_table(now, *limit, levels));
        }
    }

    /// Switches to new key owners: starts handing keys over to them, assumes that peers may have
    /// newer usage, and reports all local usage immediately.
    fn change_owners(&mut self, now: Instant, owners: Owners) {
        let former = std::mem::replace(&mut self.owners, owners);
        self.handover.start_scan(former, self.tables.keys().copied());
        self.catch_up.mark_all_out_of_sync(now);
        self.reservations.promote_copies();
        self.return_batches(now);
        self.schedule_full_report(now);
    }

    /// Whether all usage has been reported and the owner tables handed over, so this node may
    /// leave.
    pub fn has_sent_all(&self) -> bool {
        // The new owners learn of the batches that this node has granted only by fetching from it.
        let has_granted_batches =
            self.is_leaving() && self.reservations.iter().any(|(.., held)| held.batch.is_some());
        if has_granted_batches || self.claims.has_batches() {
            return false;
        }
        !self.has_peers()
            || !self.has_backlog
                && self.handover.is_done()
                && self.claims.are_reported()
                && self.peers_agree()
                && !self.peers.peers().any(|peer| self.has_resets_for(peer))
    }

    /// Schedules an immediate poll that reports all outstanding usage.
    pub fn schedule_full_report(&mut self, now: Instant) {
        (self.next_poll, self.next_interval) = (self.next_poll.min(now), now);
        self.peers.flush();
    }

    fn is_leaving(&self) -> bool {
        !self.owners.members().contains(&self.local)
    }

    /// Whether other nodes share the limits.
    fn has_peers(&self) -> bool {
        self.owners.members().iter().any(|member| *member != self.local)
    }

    /// The owners of keys.
    pub fn owners(&self) -> &Owners {
        &self.owners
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
        if now < self.next_poll {
            return false;
        }
        let lateness = now.saturating_duration_since(self.next_poll);
        // Time during which this node was stalled must not count as silence of the owners.
        if lateness > STALL_THRESHOLD {
            self.owner_links.values_mut().for_each(|link| link.discount_stall(lateness));
        }
        self.last_poll = now;
        self.full_budget = self.full_budget.max(budget_bytes);
        self.detect_stall(now);
        self.expire_reservations(now, levels);
        self.expire_fetches(now);
        self.continue_moves(now, levels);
        self.expire_moves(now);
        self.resets.log.expire(now);
        let interval_elapsed = now >= self.next_interval;
        let mut has_more = false;
        if budget_bytes > 0 {
            let mut drained = std::mem::take(&mut self.drained);
            let max_reports = (budget_bytes / BYTES_PER_REPORT).clamp(1, MAX_REPORTS_PER_POLL);
            usage.drain(now, interval_elapsed, max_reports, &mut drained);
            has_more = drained.len() == max_reports;
            for report in drained.drain(..) {
                self.last_traffic = Some(now);
                self.route_report(now, report, levels);
            }
            self.drained = drained;
            if !has_more {
                // Handover leaves half of the send budget, so that reports never have to wait.
                self.hand_over(now, levels, budget_bytes.saturating_sub(self.full_budget / 2) / 2);
            }
        }
        self.has_backlog = has_more || budget_bytes == 0;
        self.check_link_timeouts(now, usage, levels);
        self.send_delayed_levels(now, levels);
        if interval_elapsed {
            // Reports that exceeded the budget are sent at the next poll.
            self.next_interval = now + if has_more { BUSY_POLL_INTERVAL } else { self.interval };
            self.realign_windows(now, levels);
            self.send_periodic_levels(now, levels);
            self.announcements.retain(|_, last| now < last.expires_at);
            self.busy_keys.forget_idle(now);
            super::release_spare_capacity(&mut self.claims.open);
            self.sweep(now, levels);
        }
        let busy = self.last_traffic.is_some_and(|at| now.duration_since(at) < IDLE_AFTER)
            || self.owner_links.values().any(OwnerLink::is_waiting)
            || !self.handover.is_done()
            || !self.moves.is_done()
            || now < self.watch_batches_until;
        self.next_poll = if busy {
            now + BUSY_POLL_INTERVAL
        } else if self.reservations.key_count() > 0 || self.claims.has_batches() {
            // Workers do not wake this thread when they spend from a batch.
            now + RESERVATION_POLL_INTERVAL
        } else {
            now + self.interval
        };
        has_more
    }

    /// Merges a peer's usage reports into the keys that this node owns or backs up. A non-zero
    /// `seq` means that the peer wants the resulting levels (tokens left) in response.
    pub fn receive_reports(
        &mut self,
        now: Instant,
        from: Actor,
        reports: &Reports,
        levels: &dyn LevelSink,
    ) {
        self.detect_stall(now);
        let limit = self.resolve_limit_id(reports.limit);
        let Some(meter) = self.ensure_table(now, limit, Some(reports.algorithm), levels) else {
            return;
        };
        if self.must_ignore_reports(now, limit, &meter, levels) {
            return;
        }
        // This node sends levels to busy peers, so it must poll frequently too.
        self.last_traffic = Some(now);
        let source =
            ReportSource { actor: from, seq: reports.seq, wants_response: reports.seq != 0 };
        let offset = self.level_offset(limit, reports.withheld, levels);
        for row in reports.rows.iter().take(MAX_REPORT_ROWS) {
            let counter =
                CounterReport { total: row.total, tenure: row.tenure, recent: row.recent };
            let key = KeyHash::from_be_bytes(row.key);
            // A peer that has missed a reset of the key would bring the old usage back.
            if !self.is_outdated(from, key) {
                let level = row.level.map(|level| level + offset);
                self.apply_report(now, limit, &meter, &source, (key, counter, level), levels);
            }
        }
        self.poll_soon(now);
    }

    /// Applies the levels (tokens left per key) that an owner sent to the local limiter. A non-zero
    /// `seq` also acknowledges this node's reports with that sequence number.
    pub fn receive_levels(
        &mut self,
        now: Instant,
        from: Actor,
        message: &LevelRows,
        levels: &dyn LevelSink,
    ) {
        let limit = self.resolve_limit_id(message.limit);
        let keys: Vec<KeyHash> =
            message.rows.iter().map(|row| KeyHash::from_be_bytes(row.key)).collect();
        if message.seq != 0
            && let Some(link) = self.owner_links.get_mut(&from)
        {
            link.record_response(now, message.seq);
            link.drop_superseded(limit, &keys, message.seq);
        }
        let offset = self.level_offset(limit, message.withheld, levels);
        for (key, row) in keys.into_iter().zip(&message.rows) {
            // Accept levels only from the key's current responder. Another node's level may be
            // stale or incomplete.
            if self.responder(now, limit, key) == Some(from) && !self.is_outdated(from, key) {
                let level =
                    LevelUpdate { level: row.level + offset, acked: row.acked, remote: row.remote };
                levels.apply_level(now, limit, key, level);
            }
        }
    }

    /// Receives an owner's warning that keys run low.
    pub fn receive_low_keys(
        &mut self,
        now: Instant,
        from: Actor,
        low_keys: &LowKeys,
        levels: &dyn LevelSink,
    ) {
        let limit = self.resolve_limit_id(low_keys.limit);
        let offset = self.level_offset(limit, low_keys.withheld, levels);
        let is_leased = levels.lease_sizes(limit).is_some();
        for LowKeyRow { key, level } in low_keys.rows.iter().take(MAX_LOW_KEY_ROWS).copied() {
            let key = KeyHash::from_be_bytes(key);
            if self.is_outdated(from, key) {
                continue;
            }
            // A smaller lease rejects nobody, so any node that grants the key's tokens may demand it.
            if is_leased {
                self.obey_announcement(now, from, (limit, key), level + offset, levels);
            } else if self.responder(now, limit, key) == Some(from) {
                levels.apply_low_level(now, limit, key, level + offset);
                self.last_traffic = Some(now);
            }
        }
        self.poll_soon(now);
    }

    /// The number of keys that this node owns or backs up, and the number of their rows.
    pub fn key_and_row_counts(&self) -> (usize, usize) {
        self.tables
            .values()
            .map(|table| table.keys.counts())
            .fold((0, 0), |sum, table_counts| (sum.0 + table_counts.0, sum.1 + table_counts.1))
    }

    /// Memory used by all owner tables, in bytes.
    pub fn memory_usage(&self) -> usize {
        self.tables.values().map(|table| table.keys.memory_usage()).sum()
    }

    /// Reports that the owner tables had no room for, cumulative.
    pub fn untracked(&self) -> u64 {
        self.tables.values().map(|table| table.keys.untracked).sum()
    }

    /// The level of a key in this node's owner table.
    pub fn level(&self, now: Instant, limit: LimitId, key: KeyHash, meter: &Meter) -> Option<f64> {
        self.tables.get(&limit)?.keys.level_of(self.table_time(now), meter, key)
    }

    /// The highest smoothed round-trip time to a peer, or zero if none is known.
    pub fn rtt(&self) -> Duration {
        self.owner_links.values().map(OwnerLink::rtt).fold(self.peers.slowest_rtt(), Duration::max)
    }

    /// The node that currently responds to reports of a key: its primary, or its backup while the
    /// primary is silent or new.
    pub fn responder(&self, now: Instant, limit: LimitId, key: KeyHash) -> Option<Actor> {
        let KeyOwners { primary, backup } = self.owners.for_key(limit, key)?;
        match backup {
            Some(backup) if self.backup_stands_in(now, primary, backup) => Some(backup),
            _ => Some(primary),
        }
    }

    /// Whether `backup` responds instead of `primary`, because the primary is silent or has not
    /// received its keys yet.
    fn backup_stands_in(&self, now: Instant, primary: Actor, backup: Actor) -> bool {
        let primary_is_new = self.newcomers.defers_to_backup(now, primary, backup);
        self.is_failed_over(now, primary) || (primary_is_new && !self.is_failed_over(now, backup))
    }

    fn is_failed_over(&self, now: Instant, peer: Actor) -> bool {
        self.owner_links.get(&peer).is_some_and(|link| link.is_failed_over(now))
    }

    fn table_time(&self, now: Instant) -> TableTime {
        TableTime::new(ticks(self.started_at, now))
    }

    /// Delivers a report to the owner and the backup of its key. Only one of them is requested to
    /// respond with the key's level.
    fn route_report(&mut self, now: Instant, report: UsageReport, levels: &dyn LevelSink) {
        let UsageReport { limit, key, .. } = report;
        let Some(KeyOwners { primary, backup }) = self.owners.for_key(limit, key) else { return };
        // After a failover the owner still gets all reports, because it may be serving other nodes.
        let (responder, other_owner) = match backup {
            Some(backup) if self.backup_stands_in(now, primary, backup) => (backup, Some(primary)),
            backup => (primary, backup),
        };
        self.deliver_report(now, responder, &report, true, levels);
        if let Some(other_owner) = other_owner {
            self.deliver_report(now, other_owner, &report, false, levels);
        }
    }

    /// Delivers a usage report to the owner `to`. The report is applied directly if that is this
    /// node, and queued for sending otherwise.
    fn deliver_report(
        &mut self,
        now: Instant,
        to: Actor,
        report: &UsageReport,
        wants_response: bool,
        levels: &dyn LevelSink,
    ) {
        let UsageReport { limit, key, total, tenure, recent, level } = *report;
        if to == self.local {
            let Some(meter) = self.ensure_table(now, limit, None, levels) else { return };
            let source = ReportSource { actor: to, seq: 0, wants_response };
            let counter = CounterReport { total: total as u32, tenure, recent };
            self.apply_report(now, limit, &meter, &source, (key, counter, level), levels);
            return;
        }
        if let Entry::Vacant(vacant) = self.outbox.algorithms.entry(limit) {
            let Some(spec) = levels.limit_spec(limit, self.started_at) else { return };
            vacant.insert(spec.algorithm.into());
        }
        let level = level.map(|level| self.outgoing_level(limit, level, levels));
        let row = ReportRow { level, ..ReportRow::from(*report) };
        self.outbox.reports.entry((to, limit, wants_response)).or_default().push(row);
    }

    /// Estimates remote usage, resends reports and counts failovers for owners that are silent.
    fn check_link_timeouts(
        &mut self,
        now: Instant,
        usage: &dyn UsageSource,
        levels: &dyn LevelSink,
    ) {
        let mut to_resend = BTreeSet::new();
        for link in self.owner_links.values_mut().filter(|link| link.is_waiting()) {
            let actions = link.check_timeouts(now);
            for (limit, key, elapsed) in actions.estimate {
                levels.apply_owner_silence(now, limit, key, elapsed);
            }
            to_resend.extend(actions.resend);
            self.totals.failovers += u64::from(actions.failed_over);
        }
        for (limit, key) in to_resend {
            if let Some(report) = usage.report(now, limit, key) {
                self.totals.resent += 1;
                self.route_report(now, report, levels);
            }
        }
    }
}

#[cfg(test)]
mod tests;
