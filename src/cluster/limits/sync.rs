//! Shares rate limit usage between nodes. Rendezvous hashing gives each key an owner and a backup.
//! Both merge the reports of all nodes into one level per key, and the owner sends that level to
//! the reporters.
//!
//! ```text
//!   usage ─drain─▶ report ─┬─▶ the owner's table ─ level ─▶ back to the reporter
//!                          │         ├─ to reporters whose view is wrong by now
//!                          │         └─ runs low: to all members, so that the quiet ones report
//!                          └─▶ the backup's table, without an answer
//! ```
//!
//! The diagram shows optimistic limits. Exact limits reserve tokens instead (`claims`, `grants`).
//!
//! Reports are cumulative, so loss, duplication and reordering are harmless. If an owner is silent,
//! the node deducts the estimated usage of other nodes, resends its report, and finally switches to
//! the backup for a while. It keeps reporting to the owner, which may still serve other nodes. A
//! limit that this node lacks is counted with the reporter's parameters, so nodes with different
//! configurations still agree.

mod catalog;
mod catch_up;
mod claims;
mod exchange;
mod grants;
mod handover;
mod legacy;
mod levels;
mod limit_tables;
mod outbox;
mod records;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use self::catch_up::CatchUp;
use self::claims::Claims;
use self::handover::Handover;
use self::legacy::LegacyRequest;
use self::levels::ReportSource;
use self::limit_tables::{ForeignLimits, LimitTable};
use self::outbox::{Outbox, PeerQueue};
pub use self::records::Snapshot;
use super::links::Links;
use super::newcomers::Newcomers;
use super::owner_link::OwnerLink;
use super::owner_table::{KeySlot, TableTime};
use super::owners::{KeyOwners, Owners};
use super::reporters::Reporters;
use super::requests::RequestId;
use super::reservations::Reservations;
use crate::base::{Actor, KeyHash, LimitId};
use crate::cluster::wire::limits::{
    Levels as LevelRows, LowKeyRow, LowKeys, MOST_LOW_KEYS, MOST_REPORTS, ReportRow, Reports,
};
use crate::crdt::CounterReport;
use crate::traffic::cluster_api::LimitCatalog;
use crate::traffic::limiter::meter::Meter;
use crate::traffic::limiter::ticks::ticks;
use crate::traffic::{LevelSink, LevelUpdate, UsageReport, UsageSource};

/// Every changed key is reported at least this often (T in `docs/internals/limits.md`).
pub const INTERVAL: Duration = Duration::from_millis(200);
/// Interval between polls for urgent reports while there is traffic.
pub const BUSY: Duration = Duration::from_millis(5);
/// After this long without traffic, usage is polled only once per interval, or when it is urgent.
const QUIET_AFTER: Duration = Duration::from_secs(1);
/// A poll that is this late indicates that this node stalled.
const STALL: Duration = Duration::from_millis(50);
/// Maximum number of reports taken from the limiter in one poll.
const MOST_DRAINED: usize = 8192;
/// Bytes sent per report: one row to the owner and one to the backup.
const REPORTED: usize = 56;

/// Counters since start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LimitSyncCounts {
    /// Failovers from an unresponsive owner.
    pub failovers: u64,
    /// Reports sent again.
    pub resent: u64,
    /// Reports sent, whether acknowledged or not.
    pub reported: u64,
    /// Levels sent.
    pub levels: u64,
    /// Warnings sent that a key runs low.
    pub low_keys: u64,
}

/// Exchange of reports and levels with the other nodes.
#[derive(Debug)]
pub struct LimitSync {
    own: Actor,
    began: Instant,
    unix_ms: u64,
    secret: u64,
    interval: Duration,
    owners: Owners,
    newcomers: Newcomers,
    handover: Handover,
    tables: BTreeMap<LimitId, LimitTable>,
    foreign: ForeignLimits,
    /// The node's limits, once they are loaded.
    catalog: Option<Arc<LimitCatalog>>,
    /// Whether a legacy peer was running when the placement of keys was last chosen.
    placed_for_legacy: Option<bool>,
    /// Links of the usage protocol.
    peers: Links,
    claims: Claims,
    legacy_requests: BTreeMap<RequestId, LegacyRequest>,
    reservations: Reservations,
    catch_up: CatchUp,
    last_run: Instant,
    /// When the datagrams sent so far would have been sent at the sustained rate.
    paced_until: Instant,
    /// The largest send budget seen, in bytes. Handover uses only the upper half of it.
    full_budget: usize,
    changes: u64,
    reporters: Reporters,
    links: BTreeMap<Actor, OwnerLink>,
    seq: u32,
    /// Keys with an outdated reporter whose next level is delayed, because it just received one.
    delayed: BTreeSet<(LimitId, KeySlot)>,
    /// Low keys that kept falling after all members were warned.
    falling: BTreeSet<(LimitId, KeySlot)>,
    out: Outbox,
    /// Queued requests and replies by peer, which are batched under load.
    queued: BTreeMap<Actor, PeerQueue>,
    last_poll: Instant,
    next_poll: Instant,
    next_interval: Instant,
    last_traffic: Option<Instant>,
    /// The last poll could not report all usage.
    behind: bool,
    drained: Vec<UsageReport>,
    /// Counters since start.
    pub totals: LimitSyncCounts,
}

impl LimitSync {
    /// Creates the state for the node `own`, without peers. `unix_ms` is the current wall-clock
    /// time, `secret` is a hash seed private to this node, and `interval` is the maximum time
    /// between reports of a changing key.
    pub fn new(own: Actor, now: Instant, unix_ms: u64, secret: u64, interval: Duration) -> Self {
        LimitSync {
            own,
            began: now,
            unix_ms,
            secret,
            interval,
            owners: Owners::new([own]),
            newcomers: Newcomers::new(own),
            handover: Handover::default(),
            tables: BTreeMap::new(),
            foreign: ForeignLimits::default(),
            catalog: None,
            placed_for_legacy: None,
            peers: Links::new(own, now),
            claims: Claims::default(),
            legacy_requests: BTreeMap::new(),
            reservations: Reservations::default(),
            catch_up: CatchUp::default(),
            last_run: now,
            paced_until: now,
            full_budget: 0,
            changes: 0,
            reporters: Reporters::default(),
            links: BTreeMap::new(),
            seq: 0,
            delayed: BTreeSet::new(),
            falling: BTreeSet::new(),
            out: Outbox::default(),
            queued: BTreeMap::new(),
            last_poll: now,
            next_poll: now,
            next_interval: now,
            last_traffic: None,
            behind: false,
            drained: Vec::new(),
            totals: LimitSyncCounts::default(),
        }
    }

    /// When to poll next.
    pub fn due(&self) -> Instant {
        let queued = self.queued.values().filter(|queued| !queued.records.is_empty());
        let legacy = self.legacy_requests.values().next().map(|request| request.deadline);
        let others = queued.map(|queued| queued.next).chain(legacy).chain(self.exchange_due());
        others.fold(self.next_poll, Instant::min)
    }

    /// Schedules the next poll as early as the minimum poll interval allows.
    pub fn poll_soon(&mut self, now: Instant) {
        self.next_poll = self.next_poll.min(now.max(self.last_poll + BUSY));
    }

    /// Sets the members that share the limits, with their generations; this node included, unless
    /// it leaves.
    pub fn set_members(&mut self, now: Instant, members: &[(Actor, u64)], levels: &dyn LevelSink) {
        let owners = self.owners.with_members(members.iter().map(|(actor, _)| *actor));
        if owners == self.owners {
            return;
        }
        self.newcomers.set_members(now, members);
        self.change_owners(now, owners);
        let there: BTreeSet<Actor> = self.owners.members().iter().copied().collect();
        self.links.retain(|peer, _| there.contains(peer));
        self.queued.retain(|peer, _| there.contains(peer));
        if !self.has_peers() {
            self.tables.keys().for_each(|limit| self.apply_own_levels(now, *limit, levels));
        }
    }

    fn change_owners(&mut self, now: Instant, owners: Owners) {
        let former = std::mem::replace(&mut self.owners, owners);
        self.handover.begin(former, self.tables.keys().copied());
        self.catch_up.expect_all(now);
        self.send_all_now(now);
    }

    /// Whether all usage has been reported and the owner tables handed over, so this node may
    /// leave.
    pub fn has_sent_all(&self) -> bool {
        !self.has_peers()
            || !self.behind
                && self.handover.is_done()
                && self.claims.is_empty()
                && self.peers_agree()
    }

    /// Schedules an immediate poll that reports all outstanding usage.
    pub fn send_all_now(&mut self, now: Instant) {
        (self.next_poll, self.next_interval) = (self.next_poll.min(now), now);
    }

    /// Whether other nodes share the limits.
    fn has_peers(&self) -> bool {
        self.owners.members().iter().any(|member| *member != self.own)
    }

    /// The owners of keys.
    pub fn owners(&self) -> &Owners {
        &self.owners
    }

    /// Polls this node's usage if a poll is due, and queues about `bytes` of new reports at most
    /// for [`LimitSync::payloads`]. Returns whether more reports are waiting.
    pub fn poll(
        &mut self,
        now: Instant,
        usage: &dyn UsageSource,
        levels: &dyn LevelSink,
        bytes: usize,
    ) -> bool {
        if now < self.next_poll {
            return false;
        }
        let late = now.saturating_duration_since(self.next_poll);
        if late > STALL {
            self.links.values_mut().for_each(|link| link.discount_stall(late));
        }
        self.last_poll = now;
        self.full_budget = self.full_budget.max(bytes);
        self.detect_stall(now);
        self.expire_reservations(now, levels);
        self.forget_fetches(now);
        let all = now >= self.next_interval;
        let mut more = false;
        if bytes > 0 {
            let mut drained = std::mem::take(&mut self.drained);
            let most = (bytes / REPORTED).clamp(1, MOST_DRAINED);
            usage.drain(now, all, most, &mut drained);
            more = drained.len() == most;
            for report in drained.drain(..) {
                self.last_traffic = Some(now);
                self.route(now, report, levels);
            }
            self.drained = drained;
            if !more {
                // Handover leaves half of the send budget, so that reports never have to wait.
                self.hand_over(now, levels, bytes.saturating_sub(self.full_budget / 2) / 2);
            }
        }
        self.behind = more || bytes == 0;
        self.check_links(now, usage, levels);
        self.correct_delayed(now, levels);
        if all {
            // Reports that exceeded the budget are sent at the next poll.
            self.next_interval = now + if more { BUSY } else { self.interval };
            self.correct_all(now, levels);
            self.sweep(now, levels);
        }
        let busy = self.last_traffic.is_some_and(|at| now.duration_since(at) < QUIET_AFTER)
            || self.links.values().any(OwnerLink::waiting)
            || !self.handover.is_done()
            || self.reservations.iter().next().is_some();
        self.next_poll = now + if busy { BUSY } else { self.interval };
        more
    }

    /// Handles a peer's reports.
    pub fn receive_reports(
        &mut self,
        now: Instant,
        from: Actor,
        reports: &Reports,
        levels: &dyn LevelSink,
    ) {
        let limit = self.resolve(reports.limit);
        let Some(meter) = self.limit_table(now, limit, Some(reports.counts), levels) else {
            return;
        };
        // This node sends levels to busy peers, so it must poll frequently too.
        self.last_traffic = Some(now);
        let source = ReportSource { actor: from, seq: reports.seq, wants: reports.seq != 0 };
        for row in reports.rows.iter().take(MOST_REPORTS) {
            let counter =
                CounterReport { total: row.total, tenure: row.tenure, recent: row.recent };
            let key = KeyHash(u64::from_be_bytes(row.key));
            self.fold(now, limit, &meter, &source, (key, counter, row.level), levels);
        }
        self.poll_soon(now);
    }

    /// Handles levels from an owner.
    pub fn receive_levels(
        &mut self,
        now: Instant,
        from: Actor,
        message: &LevelRows,
        levels: &dyn LevelSink,
    ) {
        let limit = self.resolve(message.limit);
        let keys: Vec<KeyHash> =
            message.rows.iter().map(|row| KeyHash(u64::from_be_bytes(row.key))).collect();
        if message.seq != 0
            && let Some(link) = self.links.get_mut(&from)
        {
            link.record_answer(now, message.seq);
            link.drop_superseded(limit, &keys, message.seq);
        }
        for (key, row) in keys.into_iter().zip(&message.rows) {
            // Accept levels only from the key's current authority. Another node's level may be
            // stale or incomplete.
            if self.authority(now, limit, key) == Some(from) {
                let level = LevelUpdate { level: row.level, acked: row.acked, remote: row.remote };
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
        let limit = self.resolve(low_keys.limit);
        for LowKeyRow { key, level } in low_keys.rows.iter().take(MOST_LOW_KEYS).copied() {
            let key = KeyHash(u64::from_be_bytes(key));
            if self.authority(now, limit, key) == Some(from) {
                levels.apply_low_level(now, limit, key, level);
                self.last_traffic = Some(now);
            }
        }
        self.poll_soon(now);
    }

    /// The number of keys that this node owns or backs up, and the number of their rows.
    pub fn rows(&self) -> (usize, usize) {
        self.tables
            .values()
            .map(|table| table.keys.held())
            .fold((0, 0), |sum, held| (sum.0 + held.0, sum.1 + held.1))
    }

    /// Memory used by all owner tables, in bytes.
    pub fn bytes(&self) -> usize {
        self.tables.values().map(|table| table.keys.bytes()).sum()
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
        self.links.values().map(OwnerLink::rtt).fold(self.peers.slowest_rtt(), Duration::max)
    }

    /// The node that currently responds to reports of a key: its primary, or its backup while the
    /// primary is silent or new.
    pub fn authority(&self, now: Instant, limit: LimitId, key: KeyHash) -> Option<Actor> {
        let KeyOwners { primary, backup } = self.owners.of(limit, key)?;
        match backup {
            Some(backup) if self.stands_in(now, primary, backup) => Some(backup),
            _ => Some(primary),
        }
    }

    /// Whether `backup` responds instead of `primary`, because the primary is silent or has not
    /// received its keys yet.
    fn stands_in(&self, now: Instant, primary: Actor, backup: Actor) -> bool {
        let new = self.newcomers.defers(now, primary, backup);
        self.given_up(now, primary) || (new && !self.given_up(now, backup))
    }

    fn given_up(&self, now: Instant, peer: Actor) -> bool {
        self.links.get(&peer).is_some_and(|link| link.given_up(now))
    }

    fn table_time(&self, now: Instant) -> TableTime {
        TableTime::new(ticks(self.began, now))
    }

    /// Delivers a report to the owner and the backup of its key.
    fn route(&mut self, now: Instant, report: UsageReport, levels: &dyn LevelSink) {
        let UsageReport { limit, key, .. } = report;
        let Some(KeyOwners { primary, backup }) = self.owners.of(limit, key) else { return };
        // After a failover the owner still gets all reports, because it may be serving other nodes.
        let (asked, other) = match backup {
            Some(backup) if self.stands_in(now, primary, backup) => (backup, Some(primary)),
            backup => (primary, backup),
        };
        self.deliver(now, asked, &report, true, levels);
        if let Some(other) = other {
            self.deliver(now, other, &report, false, levels);
        }
    }

    fn deliver(
        &mut self,
        now: Instant,
        to: Actor,
        report: &UsageReport,
        wants: bool,
        levels: &dyn LevelSink,
    ) {
        let UsageReport { limit, key, total, tenure, recent, level } = *report;
        if to == self.own {
            let Some(meter) = self.limit_table(now, limit, None, levels) else { return };
            let source = ReportSource { actor: to, seq: 0, wants };
            let counter = CounterReport { total: total as u32, tenure, recent };
            self.fold(now, limit, &meter, &source, (key, counter, level), levels);
            return;
        }
        if let Entry::Vacant(counts) = self.out.counts.entry(limit) {
            let Some(spec) = levels.limit_spec(limit, self.began) else { return };
            counts.insert(spec.algorithm.into());
        }
        let row = ReportRow::from(*report);
        self.out.reports.entry((to, limit, wants)).or_default().push(row);
    }

    fn check_links(&mut self, now: Instant, usage: &dyn UsageSource, levels: &dyn LevelSink) {
        let mut again = BTreeSet::new();
        for link in self.links.values_mut().filter(|link| link.waiting()) {
            let actions = link.check_timeouts(now);
            for (limit, key, during) in actions.assume {
                levels.apply_owner_silence(now, limit, key, during);
            }
            again.extend(actions.resend);
            self.totals.failovers += u64::from(actions.gave_up);
        }
        for (limit, key) in again {
            if let Some(report) = usage.report(now, limit, key) {
                self.totals.resent += 1;
                self.route(now, report, levels);
            }
        }
    }
}

#[cfg(test)]
mod tests;
