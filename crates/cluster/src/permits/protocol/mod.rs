//! Connects the borrower and the lender to the network and to the local permit store. Every node
//! has both roles: it borrows permits for its own connections, and lends those of the keys it owns.

mod borrowing;
mod exits;
mod lending;
mod reclaiming;

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tidegate_base::common::Actor;
use tidegate_limits::{CapKey, PermitControl};

use self::exits::ExitChecks;
use self::lending::LoanPull;
use super::borrower::{Borrower, REFRESH_INTERVAL};
use super::lender::Lender;
use super::{Grant, HolderReport, OWNER_CHANGE_WINDOW};
use crate::io::{MachineDeps, Setup};
use crate::limits::owners::Owners;
use crate::membership::identity::Identity;
use crate::metrics::PermitMetrics;
use crate::pace::MAINTENANCE_INTERVAL;
use crate::protocol::{Context, MemberEvent, Protocol, Received};
use crate::wire::records::Record;

/// Minimum interval between rounds. The messages of one round share datagrams.
const ROUND_INTERVAL: Duration = Duration::from_millis(2);
/// The same, while connections wait for a backend's or a rule's permits, which are unused in transit.
const URGENT_ROUND_INTERVAL: Duration = Duration::from_micros(250);
/// Rounds that were not needed during this time may follow each other without a pause, so that the
/// steps of one exchange do not each wait for a timer.
const ROUND_BURST: Duration = Duration::from_millis(4);
const MAX_KEYS_PER_ROUND: usize = 1024;
/// Maximum number of changed keys read from the permit store per round.
const MAX_CHANGES_PER_ROUND: usize = 8192;
/// Interval between removals of expired loans and pulls.
const SWEEP_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum time for which a resumed agent lends nothing, because a former peer is still missing.
const REJOIN_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct PermitProtocol {
    store: Arc<dyn PermitControl>,
    /// Whether `store` may have changed keys.
    store_changed: bool,
    borrower: Borrower,
    lender: Lender,
    /// The owners before the current series of membership changes. Empty if this node was alone.
    former_owners: Owners,
    owners_changed_at: Instant,
    /// Number of members that failed recently and may still be serving behind a partition.
    recently_failed: usize,
    /// The peers that this node has not found again since it resumed.
    missing_peers: Vec<SocketAddr>,
    /// When this node stops waiting for `missing_peers`.
    rejoin_deadline: Instant,
    pulls: HashMap<CapKey, LoanPull>,
    /// Holders that are not members, with the time at which each was first noticed.
    unknown_holders: HashMap<Actor, Instant>,
    exits: ExitChecks,
    loopback: VecDeque<LoopbackMessage>,
    /// The keys whose free permits await the response to a recall.
    open_offers: BTreeSet<CapKey>,
    next_offer_retry: Instant,
    next_round: Instant,
    next_sweep: Instant,
}

/// A message between this node's own borrower and lender.
enum LoopbackMessage {
    Report(CapKey, HolderReport),
    Grant(CapKey, Grant),
}

impl Protocol for PermitProtocol {
    /// Starts as a cluster of one node, without any record of lent or borrowed permits.
    fn new(_setup: &Setup, deps: &MachineDeps, now: Instant) -> Self {
        let store = Arc::clone(&deps.permits);
        store.set_nodes(1);
        // Open connections can still hold permits from before gossip restarted. Marking all keys as
        // changed makes the first rounds report these permits to the nodes that own the keys.
        store.mark_all();
        PermitProtocol {
            store,
            store_changed: true,
            borrower: Borrower::default(),
            lender: Lender::default(),
            former_owners: Owners::default(),
            owners_changed_at: now,
            recently_failed: 0,
            missing_peers: Vec::new(),
            rejoin_deadline: now,
            pulls: HashMap::new(),
            unknown_holders: HashMap::new(),
            exits: ExitChecks::default(),
            loopback: VecDeque::new(),
            open_offers: BTreeSet::new(),
            next_offer_retry: now,
            next_round: now,
            next_sweep: now + SWEEP_INTERVAL,
        }
    }

    fn receive(&mut self, cx: &mut Context<'_>, from: Identity, record: &Record) -> Received {
        let from = from.actor;
        match record {
            Record::PermitReport(report) => {
                for (key, report) in report.reports() {
                    self.receive_report(cx, from, key, &report);
                }
            }
            Record::PermitGrants(grants) => {
                for (key, grant) in grants.grants() {
                    self.receive_grant(cx, from, key, &grant);
                }
            }
            Record::PullPermitRecords(pull) => self.reply_to_pull(cx, from, pull),
            Record::PermitRecords(records) => self.receive_loans(cx, from, records),
            Record::ProcessExit(notice) => self.exits.receive_notice(cx, *notice),
            _ => return Received::Unrecognized,
        }
        Received::Handled
    }

    /// When key owners change, remembers the previous owners so that their loans can be pulled, and
    /// reports all local permits again. After this process was paused, all loans must be pulled
    /// again.
    fn on_member_event(&mut self, cx: &mut Context<'_>, event: MemberEvent<'_>) {
        match event {
            MemberEvent::Alive(_) => return,
            MemberEvent::OwnersChanged { previous } => {
                // During a series of changes, keep the owners from before the first one.
                if cx.now >= self.owners_changed_at + OWNER_CHANGE_WINDOW {
                    // A node that was alone knows nothing about other nodes' permits.
                    let was_alone = previous.members().len() <= 1;
                    self.former_owners =
                        if was_alone { Owners::default() } else { previous.clone() };
                }
                self.count_recently_failed(cx);
                self.lender.handle_owner_change(|key| cx.ownership.is_primary(cx.local.actor, key));
                self.borrower.mark_all_dirty();
                self.store.set_nodes(cx.ownership.nodes().len());
            }
            // Backups may have lent permits during the pause, so pull their loans before lending.
            MemberEvent::Resumed => {
                self.former_owners = Owners::default();
                self.lender.handle_owner_change(|_| false);
            }
        }
        self.owners_changed_at = cx.now;
        self.pulls.clear();
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Option<Instant> {
        if self.exits.poll(cx) {
            self.reclaim_lost_permits(cx);
        }
        self.borrower.expire_timers(cx.now);
        self.retry_offers(cx);
        self.deliver_loopback(cx);
        if cx.now >= self.next_round && self.has_work() {
            let interval = self.report_changed_keys(cx);
            let earliest = cx.now.checked_sub(ROUND_BURST).unwrap_or(cx.now);
            self.next_round = self.next_round.max(earliest) + interval;
        }
        let deadlines = [
            self.has_work().then_some(self.next_round.max(cx.now)),
            (!self.open_offers.is_empty()).then_some(self.next_offer_retry),
            self.borrower.next_deadline(),
            self.exits.next_deadline(),
        ];
        deadlines.into_iter().flatten().min()
    }

    fn maintain(&mut self, cx: &mut Context<'_>) {
        self.store_changed = true;
        // Only a change of the owners can raise this count.
        if self.recently_failed > 0 {
            self.count_recently_failed(cx);
        }
        self.borrower.schedule_refreshes(MAINTENANCE_INTERVAL);
        self.reclaim_lost_permits(cx);
        if cx.now >= self.next_sweep {
            self.next_sweep = cx.now + SWEEP_INTERVAL;
            self.lender.expire(cx.now);
            self.pulls.retain(|_, pull| cx.now < pull.sent_at + SWEEP_INTERVAL);
        }
    }
}

impl PermitProtocol {
    /// Suspends lending until `peers` are members again. A resumed agent starts without members, so
    /// it would otherwise take itself for the owner of every key and lend each limit a second time.
    pub(crate) fn wait_for_peers(&mut self, now: Instant, peers: Vec<SocketAddr>) {
        self.missing_peers = peers;
        self.rejoin_deadline = now + REJOIN_TIMEOUT;
    }

    /// Reports all local permits again, after the owners have declared this node failed and may
    /// have reclaimed them.
    pub(crate) fn report_all_permits(&mut self) {
        self.borrower.schedule_refreshes(REFRESH_INTERVAL);
    }

    /// Makes the next round read the changed keys from the permit store.
    pub(crate) fn mark_store_changed(&mut self) {
        self.store_changed = true;
    }

    /// Returns the metrics, except for the number of bandwidth keys, which is left at 0.
    pub(crate) fn metrics(&self) -> PermitMetrics {
        let counts = self.lender.counts;
        PermitMetrics {
            claimed_keys: self.borrower.len() as u64,
            owned_keys: self.lender.key_count() as u64,
            bandwidth_keys: 0,
            lent: counts.lent,
            recalled: counts.recalled,
            limit_reached: counts.full,
            table_full: counts.dropped_reports,
        }
    }

    fn has_work(&self) -> bool {
        self.store_changed || self.borrower.has_dirty()
    }

    /// Reads the keys whose permit usage has changed, and reports a bounded number to their owners.
    /// Returns the minimum interval until the next round.
    fn report_changed_keys(&mut self, cx: &mut Context<'_>) -> Duration {
        if std::mem::take(&mut self.store_changed) {
            let mut keys = Vec::new();
            self.store.drain(MAX_CHANGES_PER_ROUND, &mut keys);
            for key in keys {
                self.mark_changed(key);
            }
        }
        let mut interval = ROUND_INTERVAL;
        for _ in 0..MAX_KEYS_PER_ROUND {
            let Some(key) = self.borrower.next_dirty() else { break };
            if self.borrower.is_urgent(key) {
                interval = URGENT_ROUND_INTERVAL;
            }
            self.update_claim(cx, key);
            self.deliver_loopback(cx);
        }
        interval
    }

    /// Delivers the permit reports and grants that this node sent to itself, for keys that it owns.
    fn deliver_loopback(&mut self, cx: &mut Context<'_>) {
        let local = cx.local.actor;
        while let Some(message) = self.loopback.pop_front() {
            match message {
                LoopbackMessage::Report(key, report) => {
                    self.receive_report(cx, local, key, &report);
                }
                LoopbackMessage::Grant(key, grant) => self.receive_grant(cx, local, key, &grant),
            }
        }
    }
}
