//! Cluster-wide bandwidth limits. Each node reports its demand to the key's owner, and applies the
//! share that the owner assigns to its local pacer.

mod shares;

use std::sync::Arc;
use std::time::Instant;

use tidegate_base::common::Actor;
use tidegate_limits::{BandwidthDemand, PacerControl};

use self::shares::{REPORT_INTERVAL, ShareTable};
use crate::io::{MachineDeps, Setup};
use crate::limits::owners::KeyOwners;
use crate::membership::identity::Identity;
use crate::protocol::{Context, MemberEvent, Protocol, Received};
use crate::wire::permits::{BandwidthReport, BandwidthShares, cap_key};
use crate::wire::records::Record;

/// Maximum number of keys reported per round. The others keep their share for a while, and then
/// fall back to an equal share.
const MAX_KEYS_PER_ROUND: usize = 4096;

pub(crate) struct BandwidthProtocol {
    pacers: Arc<dyn PacerControl>,
    /// Shares of the keys that this node owns.
    shares: ShareTable,
    next_report: Instant,
    next_sweep: Instant,
    has_demand: bool,
    /// Index of the first key in the last round, if the keys do not fit into one round.
    offset: usize,
}

impl Protocol for BandwidthProtocol {
    fn new(_setup: &Setup, deps: &MachineDeps, now: Instant) -> Self {
        deps.pacers.set_nodes(1);
        BandwidthProtocol {
            pacers: Arc::clone(&deps.pacers),
            shares: ShareTable::default(),
            next_report: now,
            next_sweep: now,
            has_demand: false,
            offset: 0,
        }
    }

    fn receive(&mut self, cx: &mut Context<'_>, from: Identity, record: &Record) -> Received {
        match record {
            Record::BandwidthReport(report) => self.receive_report(cx, from.actor, report),
            Record::BandwidthShares(shares) => self.receive_shares(cx, from.actor, shares),
            _ => return Received::Unrecognized,
        }
        Received::Handled
    }

    fn on_member_event(&mut self, cx: &mut Context<'_>, event: MemberEvent<'_>) {
        if let MemberEvent::OwnersChanged { .. } = event {
            self.pacers.set_nodes(cx.ownership.nodes().len());
        }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Option<Instant> {
        if cx.now >= self.next_report {
            self.next_report = cx.now + REPORT_INTERVAL;
            if cx.now >= self.next_sweep {
                self.next_sweep = cx.now + REPORT_INTERVAL * 10;
                self.shares.expire(cx.now);
            }
            self.has_demand = self.report_demand(cx);
        }
        // Without demand, the maintenance timer is precise enough.
        self.has_demand.then_some(self.next_report)
    }
}

impl BandwidthProtocol {
    /// Returns the number of keys for which this node assigns shares.
    pub(crate) fn owned_key_count(&self) -> usize {
        self.shares.len()
    }

    /// Reports this node's bandwidth demand for each key to the key's owner. If this node is the
    /// owner, it assigns and applies its share directly. Returns whether any key has demand.
    fn report_demand(&mut self, cx: &mut Context<'_>) -> bool {
        let mut demands = Vec::new();
        self.pacers.sample(cx.now, &mut demands);
        // Successive rounds report different keys, so that every key gets its turn.
        if demands.len() > MAX_KEYS_PER_ROUND {
            self.offset = (self.offset + MAX_KEYS_PER_ROUND) % demands.len();
            demands.rotate_left(self.offset);
            demands.truncate(MAX_KEYS_PER_ROUND);
        }
        let local = cx.local.actor;
        for &demand in &demands {
            let Some(owners) = cx.ownership.owners_of(demand.key) else { continue };
            // The backup needs the reports only if it may have to take over.
            let is_primary_suspect = cx.ownership.unresponsive.is_suspect(owners.primary);
            let backup = if is_primary_suspect { owners.backup } else { None };
            for owner in std::iter::once(owners.primary).chain(backup) {
                if owner != local {
                    cx.ownership.batch(owner).push_demand(demand);
                } else if let Some(share) = self.assign_share(cx, local, &demand) {
                    self.pacers.set_share(cx.now, demand.key, share);
                }
            }
            if owners.primary != local {
                cx.ownership.record_request(cx.now, owners.primary);
            }
        }
        !demands.is_empty()
    }

    /// Records the demand of `node` and returns its share in bytes per second. Returns `None` if
    /// this node is neither the key's owner nor a backup that should take over, or if it has no
    /// room for the key.
    fn assign_share(
        &mut self,
        cx: &mut Context<'_>,
        node: Actor,
        demand: &BandwidthDemand,
    ) -> Option<u64> {
        let KeyOwners { primary, backup } = cx.ownership.owners_of(demand.key)?;
        let responsible = primary == cx.local.actor
            || backup == Some(cx.local.actor) && cx.ownership.should_take_over(cx.now, primary);
        let nodes = cx.ownership.nodes().len();
        responsible.then(|| self.shares.report(cx.now, node, demand, nodes)).flatten()
    }

    /// Assigns a bandwidth share for each key in a peer's demand report, and queues the reply.
    fn receive_report(&mut self, cx: &mut Context<'_>, from: Actor, report: &BandwidthReport) {
        let (limit, mut rows) = (report.limit, Vec::new());
        for &(key, rate, throughput, wants_more) in
            report.rows.iter().filter(|(_, rate, ..)| *rate > 0)
        {
            let demand = BandwidthDemand {
                key: cap_key(limit, key),
                rate,
                moved: throughput,
                hungry: wants_more,
            };
            rows.extend(self.assign_share(cx, from, &demand).map(|share| (key, share)));
        }
        if !rows.is_empty() {
            cx.ownership.batch(from).push(Record::BandwidthShares(BandwidthShares { limit, rows }));
        }
    }

    /// Applies the bandwidth shares that `from` assigned, but only for keys that it owns or backs
    /// up.
    fn receive_shares(&self, cx: &Context<'_>, from: Actor, shares: &BandwidthShares) {
        let is_owner = |owners: KeyOwners| owners.primary == from || owners.backup == Some(from);
        for &(key, share) in &shares.rows {
            let key = cap_key(shares.limit, key);
            if cx.ownership.owners_of(key).is_some_and(is_owner) {
                self.pacers.set_share(cx.now, key, share);
            }
        }
    }
}
