//! Decides which nodes need a row about a claim, and builds those rows.

use std::time::{Duration, Instant};

use tidegate_base::common::Actor;

use super::replica::{InFlight, Replica};
use super::{Claim, RENEW_INTERVAL};
use crate::limits::message_queue::Urgency;
use crate::wire::usage::{ClaimRow, ClaimTerms};

/// A request that has waited this long makes the chosen node decide, even if nodes still disagree
/// about who owns the key.
const FORCE_AFTER: Duration = Duration::from_millis(400);
/// Like `RENEW_INTERVAL`, for the holds of metered requests, which last much longer.
const METERED_RENEW_INTERVAL: Duration = Duration::from_millis(500);
/// From this round trip on, other requests should not wait for the outcome of a token that will be
/// used. At a shorter distance, that wait is cheaper than the larger rows.
const DISTANT: Duration = Duration::from_millis(10);

/// The nodes that a claim deals with at the moment.
#[derive(Clone, Copy, Debug)]
pub(in crate::limits) struct Targets {
    /// The node that grants tokens, or `None` if this node is leaving and no member responds.
    pub(in crate::limits) grantor: Option<Actor>,
    /// The grantor is standing in for the key's owner.
    pub(in crate::limits) failover: bool,
    /// The key's owner and backup, if they are responsive. An owner that is awaited counts too.
    pub(in crate::limits) owners: [Option<Actor>; 2],
    /// The owner or the backup is unresponsive.
    pub(in crate::limits) owner_missing: bool,
}

/// The circumstances in which rows are sent.
#[derive(Clone, Copy, Debug)]
pub(in crate::limits) struct RowContext {
    pub(in crate::limits) targets: Targets,
    /// The tokens used according to the local table.
    pub(in crate::limits) cached: f32,
    pub(in crate::limits) round_trip: Duration,
    /// Set if this node is the grantor, so that no peer's reservation covers its admissions. It
    /// reports them immediately beyond this number.
    pub(in crate::limits) max_unreported: Option<u16>,
}

impl Targets {
    fn nodes(&self) -> impl Iterator<Item = Actor> {
        [self.grantor].into_iter().chain(self.owners).flatten()
    }
}

impl Claim {
    /// Passes the rows that are due to `send`, each with its recipient. The granting node is sent
    /// the number of tokens wanted, and each owner is sent the admissions that it has not
    /// acknowledged.
    pub(in crate::limits) fn send_rows(
        &mut self,
        now: Instant,
        context: &RowContext,
        is_usable: impl Fn(Actor) -> bool,
        mut send: impl FnMut(Actor, ClaimRow, Urgency),
    ) {
        self.include_leased_tokens(now, context.targets.owner_missing);
        self.update_replicas(now, &context.targets, is_usable);
        // After a partial grant, one message (the probe) releases that part and requests nothing,
        // so that two nodes do not block each other with their parts.
        self.is_probing &= !self.waiting.is_empty();
        if let Some(max_delay) = self.waiting.iter().map(|waiter| waiter.terms.max_delay).min() {
            self.max_delay = max_delay;
        }
        self.paced_until = None;
        for index in 0..self.replicas.len() {
            if let Some(row) = self.next_row(now, index, context) {
                send(self.replicas[index].node, row, self.urgency_of(&row, context));
            }
        }
        if self.deferred_nodes().next().is_none() {
            self.end_deferral();
        }
        if self.replicas.iter().all(|replica| !replica.is_outdated) {
            self.urgency = Urgency::Deferrable;
        }
    }

    /// Whether [`Claim::send_rows`] may have work after a response. It usually has none.
    pub(in crate::limits) fn may_need_rows(&self, now: Instant) -> bool {
        let needs_row = |(index, replica): (usize, &Replica)| {
            replica.is_outdated
                || replica.reserved != self.tokens_to_reserve(replica, index == 0)
                || (replica.reserved > 0 && now >= replica.updated_at + RENEW_INTERVAL)
        };
        self.is_owner_missing
            || self.lease.is_awaited
            || !self.waiting.is_empty()
            || self.replicas.iter().enumerate().any(needs_row)
    }

    /// Builds and records the row for the replica at `index`, if it needs one and may get it now.
    fn next_row(&mut self, now: Instant, index: usize, context: &RowContext) -> Option<ClaimRow> {
        let targets = &context.targets;
        let replica = &self.replicas[index];
        let is_grantor = Some(replica.node) == targets.grantor;
        let wanted = if is_grantor { self.unrequested_tokens(now) } else { 0 };
        let held = self.tokens_to_reserve(replica, is_grantor);
        let forward = is_grantor && targets.owner_missing && self.replicated < self.admitted;
        let renew_interval =
            if self.held.is_empty() { METERED_RENEW_INTERVAL } else { RENEW_INTERVAL };
        let needs_renewal = held > 0 && now >= replica.updated_at + renew_interval;
        let is_awaited = is_grantor && self.lease.is_awaited;
        let has_changed =
            wanted > 0 || is_awaited || replica.is_outdated || held != replica.reserved;
        let needs_exchange = forward || needs_renewal || (is_grantor && self.is_probing);
        if !(has_changed || (needs_exchange && replica.is_idle())) {
            return None;
        }
        let send_at = replica.next_row_at(context.round_trip)?;
        if send_at > now {
            self.paced_until = Some(self.paced_until.map_or(send_at, |at| at.min(send_at)));
            return None;
        }

        self.last_row.0 += 1;
        self.lease.is_awaited &= !is_awaited;
        let mut holdings = replica.holdings();
        holdings.is_certain = self.is_certain && is_grantor && context.round_trip >= DISTANT;
        if wanted > 0 {
            self.waiting.iter_mut().for_each(|waiter| _ = waiter.row.get_or_insert(self.last_row));
        }
        // A new backup would take a forced row for a failover, and adopt the cached level, which
        // includes reservations.
        let is_overdue = is_grantor && self.has_waited(now, FORCE_AFTER);
        let replica = &mut self.replicas[index];
        let row = ClaimRow {
            key: self.report.key.0.to_be_bytes(),
            total: self.report.total as u32,
            unacked: (self.admitted - replica.admitted) as u32,
            recent: self.report.recent.min(self.report.tenure),
            cached: context.cached,
            held: held.saturating_add(holdings.in_flight),
            wanted,
            force: targets.failover || is_overdue,
            forward,
            terms: ClaimTerms {
                max_delay_ms: self.max_delay.as_millis().try_into().unwrap_or(u32::MAX),
                refunded: self.refunded - replica.refunded,
            },
            holdings,
            is_awaited,
        };
        let sent = InFlight {
            id: self.last_row,
            seq: None,
            sent_at: now,
            admitted: self.admitted,
            refunded: self.refunded,
            row,
            to_grantor: is_grantor,
        };
        replica.record_row(sent, held);
        Some(row)
    }

    /// The tokens of the waiting requests that no row in flight covers.
    fn unrequested_tokens(&self, now: Instant) -> u32 {
        if now < self.retry_at || self.is_probing {
            return 0;
        }
        let unrequested = self.waiting.iter().filter(|waiter| waiter.row.is_none());
        unrequested.map(|waiter| waiter.terms.cost).fold(0, u32::saturating_add)
    }

    /// The tokens that `replica` must reserve for requests.
    fn tokens_to_reserve(&self, replica: &Replica, is_grantor: bool) -> u32 {
        let held = self.held.iter().map(|(_, cost)| *cost).fold(0, u32::saturating_add);
        if is_grantor {
            return held.saturating_add(self.unsettled.try_into().unwrap_or(u32::MAX));
        }
        // A former grantor must keep its reservation while the tokens are still held. The bookings
        // of a busy key never end, so they move to the new grantor instead.
        if replica.reserved > 0 && self.max_delay.is_zero() { held } else { 0 }
    }

    fn urgency_of(&self, row: &ClaimRow, context: &RowContext) -> Urgency {
        let is_at_risk = context.max_unreported.is_some_and(|max| row.unacked > max.into());
        if row.is_report() && !is_at_risk { self.urgency } else { Urgency::Immediate }
    }

    /// Updates the nodes for which this claim keeps state: the `targets`, and any other usable
    /// node that may reserve tokens.
    fn update_replicas(
        &mut self,
        now: Instant,
        targets: &Targets,
        is_usable: impl Fn(Actor) -> bool,
    ) {
        self.replicas.retain(|replica| {
            let is_needed =
                replica.may_reserve() || targets.nodes().any(|node| node == replica.node);
            let is_kept = is_needed && is_usable(replica.node);
            if !is_kept {
                for waiter in &mut self.waiting {
                    waiter.row.take_if(|row| replica.has_in_flight(*row));
                }
            }
            is_kept
        });
        for node in targets.nodes() {
            if self.replicas.iter().all(|replica| replica.node != node) {
                let is_outdated =
                    self.replicated + self.lease.deferred < self.admitted || self.refunded > 0;
                self.replicas.push(Replica::new(now, node, self.replicated, is_outdated));
            }
        }
        self.replicas.sort_by_key(|replica| Some(replica.node) != targets.grantor);
        self.is_owner_missing = targets.owner_missing;
        self.update_replicated();
    }

    /// Advances the count of admissions that all replicas have acknowledged, if no owner is missing.
    pub(super) fn update_replicated(&mut self) {
        if !self.is_owner_missing {
            let acknowledged = self.replicas.iter().map(|replica| replica.admitted).min();
            self.replicated = self.replicated.max(acknowledged.unwrap_or(self.admitted));
        }
    }
}
