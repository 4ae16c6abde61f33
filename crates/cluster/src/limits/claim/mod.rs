//! This node's pending exchange with the owners of one key of an exact limit.
//!
//! A claim exists while requests wait for tokens, hold tokens, or have been admitted without both
//! owners knowing. Each message carries the claim's complete state, so it can be repeated or sent
//! to another node without counting anything twice.
//!
//! An owner grants single tokens, so it may grant only part of a request's cost. Such a part is
//! released with the next message, because two nodes that kept their parts would block each other.
//! That message requests no tokens, so its response shows how many are really used. The request is
//! rejected if too few are left, and tries again otherwise.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use tidegate_base::common::{Actor, LimitId};
use tidegate_limits::cluster_api::{TokenOutcome, TokenUse};
use tidegate_limits::{OwnerReply, TokenTerms, UsageReport};

use super::requests::RequestId;
use super::supply::ROUNDING_TOLERANCE;
use crate::wire::usage::{ClaimRow, ClaimTerms, GrantRow};

/// A granted token is released if its outcome does not arrive within this time and its delay.
const MAX_HOLD: Duration = Duration::from_secs(2);
/// A request that has waited this long makes the chosen node decide, even if nodes still disagree
/// about who owns the key.
const FORCE_AFTER: Duration = Duration::from_millis(400);
/// Held tokens are claimed again at this interval, which keeps their reservation alive.
const RENEW_INTERVAL: Duration = Duration::from_millis(100);
/// The same interval for the holds of metered requests, which last much longer.
const METERED_RENEW_INTERVAL: Duration = Duration::from_millis(500);
const MIN_RETRY: Duration = Duration::from_millis(1);
const MAX_RETRY: Duration = Duration::from_millis(10);

/// A request that waits for tokens.
#[derive(Clone, Copy, Debug)]
pub(super) struct Waiter {
    pub(super) id: RequestId,
    pub(super) terms: TokenTerms,
    since: Instant,
}

/// The nodes that a claim deals with at the moment.
#[derive(Clone, Copy, Debug)]
pub(super) struct Targets {
    /// The node that grants tokens, or `None` if that is a legacy node.
    pub(super) grantor: Option<Actor>,
    /// The grantor is standing in for the key's owner.
    pub(super) failover: bool,
    /// The key's owner and backup, if they are responsive.
    pub(super) owners: [Option<Actor>; 2],
    /// The owner or the backup is unresponsive.
    pub(super) owner_missing: bool,
}

#[derive(Debug)]
pub(super) struct Claim {
    /// The key's latest usage on this node.
    pub(super) report: UsageReport,
    /// Requests that wait for a token, oldest first.
    pub(super) waiting: VecDeque<Waiter>,
    /// When the tokens of each undecided request expire, and their number.
    held: VecDeque<(Instant, u32)>,
    /// The tokens that admitted requests of a metered limit hold until they are settled.
    unsettled: u64,
    /// A request was granted only part of its cost, and the grantor has not responded since.
    is_probing: bool,
    /// Tokens admitted since the claim was created.
    admitted: u64,
    /// The admissions that both owners have, or that the grantor will forward to them.
    replicated: u64,
    replicas: Vec<Replica>,
    /// Tokens refunded since the claim was created.
    refunded: u32,
    /// An unresponsive owner has yet to learn of the refunds.
    owes_refund: bool,
    /// The delay that all of the last waiting requests accepted.
    max_delay: Duration,
    /// The local table may count tokens that were only reserved, or that were refunded.
    pub(super) has_stale_level: bool,
    /// Tokens are not requested again before this time.
    pub(super) retry_at: Instant,
    /// Admissions and releases are not reported before this time, so that they can be batched.
    report_at: Option<Instant>,
}

/// One owner's or grantor's view of the claim.
#[derive(Debug)]
struct Replica {
    node: Actor,
    admitted: u64,
    reserved: u32,
    /// The refunded tokens that the node has acknowledged.
    refunded: u32,
    updated_at: Instant,
    in_flight: Option<InFlight>,
}

#[derive(Clone, Copy, Debug)]
struct InFlight {
    /// `None` until the row has been put in a request.
    seq: Option<u32>,
    admitted: u64,
    row: ClaimRow,
    to_grantor: bool,
}

impl Claim {
    pub(super) fn new(now: Instant, report: UsageReport) -> Self {
        Claim {
            report,
            waiting: VecDeque::new(),
            held: VecDeque::new(),
            unsettled: 0,
            is_probing: false,
            admitted: 0,
            replicated: 0,
            replicas: Vec::new(),
            refunded: 0,
            owes_refund: false,
            max_delay: Duration::ZERO,
            has_stale_level: false,
            retry_at: now,
            report_at: None,
        }
    }

    /// Adds a request. `report` is the key's current usage on this node.
    pub(super) fn enqueue_request(
        &mut self,
        now: Instant,
        (id, terms): (RequestId, TokenTerms),
        report: UsageReport,
    ) {
        // While tokens are held, the total may include an admission whose outcome is still queued.
        if self.held.is_empty() && self.replicated == self.admitted {
            self.report = report;
        }
        self.report.level = report.level;
        self.waiting.push_back(Waiter { id, terms, since: now });
    }

    /// Moves the claim to the limit's new ID after a reload. The new ID selects other owners, so
    /// the state kept for the previous owners is dropped.
    pub(super) fn set_limit_id(&mut self, limit: LimitId) {
        self.report.limit = limit;
        self.replicas.clear();
    }

    /// Records that `cost` tokens were passed to a request.
    pub(super) fn hold_tokens(&mut self, now: Instant, cost: u32) {
        self.held.push_back((now + MAX_HOLD, cost));
    }

    /// Records whether a request was admitted or released its token. The outcome is reported to the
    /// key's owners by `report_at`.
    pub(super) fn record_outcome(&mut self, outcome: TokenOutcome, report_at: Instant) {
        let was_granted = match outcome.token {
            TokenUse::Taken | TokenUse::Released => true,
            TokenUse::Unreserved => false,
            TokenUse::HoldStarted { was_granted } => {
                self.unsettled += u64::from(outcome.cost);
                was_granted
            }
            TokenUse::Refunded => {
                self.refunded = self.refunded.saturating_add(outcome.cost);
                self.report = outcome.report;
                false
            }
            TokenUse::HoldEnded => {
                self.unsettled = self.unsettled.saturating_sub(outcome.cost.into());
                false
            }
        };
        if was_granted
            && let Some(index) = self.held.iter().position(|(_, cost)| *cost == outcome.cost)
        {
            self.held.remove(index);
        }
        self.has_stale_level |= matches!(outcome.token, TokenUse::Released | TokenUse::Refunded);
        if outcome.token.adds_usage() {
            self.admitted += u64::from(outcome.cost);
            if outcome.report.total >= self.report.total {
                self.report = outcome.report;
            }
        }
        self.report_at = Some(self.report_at.map_or(report_at, |at| at.min(report_at)));
    }

    /// The used tokens that an owner has not acknowledged yet.
    pub(super) fn unreplicated(&self) -> u32 {
        (self.admitted - self.replicated) as u32
    }

    /// Whether the claim only renews holds. They can last for minutes, and contain no usage.
    pub(super) fn has_only_holds(&self) -> bool {
        self.unsettled > 0
            && self.waiting.is_empty()
            && self.held.is_empty()
            && self.unreplicated() == 0
    }

    /// Drops tokens and requests that have timed out, and returns those requests.
    pub(super) fn expire(
        &mut self,
        now: Instant,
        max_wait: Duration,
    ) -> impl Iterator<Item = RequestId> {
        self.held.retain(|(expires_at, _)| now < *expires_at);
        let expired = self.waiting.partition_point(|waiter| now >= waiter.since + max_wait);
        self.waiting.drain(..expired).map(|waiter| waiter.id)
    }

    /// Postpones all timeouts by the time that this node was stalled.
    pub(super) fn postpone(&mut self, stall: Duration) {
        self.waiting.iter_mut().for_each(|waiter| waiter.since += stall);
        self.held.iter_mut().for_each(|(expires_at, _)| *expires_at += stall);
    }

    /// Returns the messages to send now for this key, each with its recipient. The granting node is
    /// sent the number of tokens wanted, and each owner is sent the admissions that it has not
    /// acknowledged. `cached` is the number of tokens used according to the local table.
    pub(super) fn rows_to_send(
        &mut self,
        now: Instant,
        targets: &Targets,
        is_responsive: impl Fn(Actor) -> bool,
        cached: f32,
    ) -> Vec<(Actor, ClaimRow)> {
        self.update_replicas(now, targets, is_responsive);
        self.report_at = self.report_at.filter(|at| now < *at);
        let overdue = self.waiting.front().is_some_and(|waiter| now >= waiter.since + FORCE_AFTER);
        // After a partial grant, one message (the probe) releases that part and requests nothing,
        // so that two nodes do not block each other with their parts.
        self.is_probing &= !self.waiting.is_empty();
        let may_request = now >= self.retry_at && !self.is_probing;
        let needed =
            self.waiting.iter().map(|waiter| waiter.terms.cost).fold(0, u32::saturating_add);
        let held = self.held.iter().map(|(_, cost)| *cost).fold(0, u32::saturating_add);
        let unsettled = u32::try_from(self.unsettled).unwrap_or(u32::MAX);
        let renew_interval = if held > 0 { RENEW_INTERVAL } else { METERED_RENEW_INTERVAL };
        if let Some(max_delay) = self.waiting.iter().map(|waiter| waiter.terms.max_delay).min() {
            self.max_delay = max_delay;
        }
        let max_delay_ms = self.max_delay.as_millis().try_into().unwrap_or(u32::MAX);
        self.owes_refund = targets.owner_missing && self.refunded > 0;
        let mut rows = Vec::new();
        for replica in &mut self.replicas {
            let is_grantor = Some(replica.node) == targets.grantor;
            let wanted = if is_grantor && may_request { needed } else { 0 };
            // A former grantor must keep its reservation while the tokens are still held. The
            // bookings of a busy key never end, so they move to the new grantor instead.
            let held =
                if is_grantor || (replica.reserved > 0 && max_delay_ms == 0) { held } else { 0 };
            let held = held.saturating_add(if is_grantor { unsettled } else { 0 });
            let row = ClaimRow {
                key: self.report.key.0.to_be_bytes(),
                total: self.report.total as u32,
                unacked: (self.admitted - replica.admitted) as u32,
                recent: self.report.recent.min(self.report.tenure),
                cached,
                held,
                wanted,
                force: targets.failover || overdue,
                forward: is_grantor && targets.owner_missing && self.replicated < self.admitted,
                terms: ClaimTerms { max_delay_ms, refunded: self.refunded - replica.refunded },
            };
            let outdated = row.unacked > 0
                || row.forward
                || row.terms.refunded > 0
                || row.held != replica.reserved
                || (row.held > 0 && now >= replica.updated_at + renew_interval);
            // A request for tokens may replace a pure report, but never another request for tokens.
            let send = match replica.in_flight {
                Some(in_flight) => wanted > 0 && in_flight.row.wanted == 0,
                None => {
                    wanted > 0
                        || (is_grantor && self.is_probing)
                        || (outdated && self.report_at.is_none())
                }
            };
            if send {
                replica.in_flight = Some(InFlight {
                    seq: None,
                    admitted: self.admitted,
                    row,
                    to_grantor: is_grantor,
                });
                rows.push((replica.node, row));
            }
        }
        rows
    }

    /// Records the sequence number of the request that carries the row for `node`.
    pub(super) fn record_sent(&mut self, node: Actor, seq: u32) {
        let replica = self.replicas.iter_mut().find(|replica| replica.node == node);
        if let Some(in_flight) = replica.and_then(|replica| replica.in_flight.as_mut()) {
            in_flight.seq = Some(seq);
        }
    }

    /// Records that a request failed. `node` may have reserved every token that the row requested.
    pub(super) fn record_failure(&mut self, node: Actor, seq: u32) {
        if let Some((replica, InFlight { row, .. })) = take_in_flight(&mut self.replicas, node, seq)
        {
            replica.reserved = replica.reserved.max(row.held.saturating_add(row.wanted));
        }
    }

    /// Applies the response of `node` to token request `seq`. `level` is the number of tokens that
    /// the key has left, and `bookable` more refill within the accepted delay. Returns replies for
    /// the waiting requests, oldest first: each is granted a token or rejected, unless the response
    /// says to retry and it keeps waiting.
    pub(super) fn record_grant(
        &mut self,
        now: Instant,
        (node, seq): (Actor, u32),
        grant: GrantRow,
        level: f64,
        bookable: f64,
    ) -> Vec<(RequestId, OwnerReply)> {
        let Some((replica, sent)) = take_in_flight(&mut self.replicas, node, seq) else {
            return Vec::new();
        };
        let granted = grant.granted.min(sent.row.wanted);
        replica.admitted = sent.admitted;
        replica.refunded += sent.row.terms.refunded;
        replica.reserved = sent.row.held.saturating_add(granted);
        replica.updated_at = now;
        if sent.row.forward {
            self.replicated = self.replicated.max(sent.admitted);
        }
        self.is_probing &= !sent.to_grantor;
        // After a grant, `level` also excludes reservations, which may still be released.
        let is_level_final = sent.to_grantor && granted == 0;
        let (mut undecided, mut assigned, mut replies) = (sent.row.wanted, 0, Vec::new());
        self.waiting.retain(|&Waiter { id, terms, .. }| {
            let cost = terms.cost;
            // Requests that arrived after the message was sent are not covered by its grant.
            let was_requested = undecided > 0;
            undecided = undecided.saturating_sub(cost);
            let is_too_expensive =
                cost > 1 && level + bookable + ROUNDING_TOLERANCE < f64::from(cost);
            if was_requested && cost <= granted - assigned {
                assigned += cost;
                self.held.push_back((now + MAX_HOLD + terms.max_delay, cost));
                replies.push((id, OwnerReply::Granted { level: level - f64::from(assigned) }));
            } else if (was_requested && !grant.retry) || (is_level_final && is_too_expensive) {
                replies.push((id, OwnerReply::Refused { level: level - f64::from(assigned) }));
            } else if was_requested && terms.is_tentative {
                replies.push((id, OwnerReply::CONTESTED));
            } else {
                self.is_probing |= was_requested && cost > 1 && granted > 0;
                return true;
            }
            false
        });
        // The longer the oldest request has waited, the less often it is retried.
        if grant.retry
            && let Some(waiter) = self.waiting.front()
        {
            let waited = now.saturating_duration_since(waiter.since);
            self.retry_at = now + (waited / 8).clamp(MIN_RETRY, MAX_RETRY);
        }
        replies
    }

    /// Returns when the claim must next be processed, or `None` if it is finished.
    pub(super) fn next_deadline(&self, now: Instant) -> Option<Instant> {
        let unfinished = |replica: &Replica| {
            replica.in_flight.is_some() || replica.reserved > 0 || replica.admitted < self.admitted
        };
        let is_open = !self.waiting.is_empty()
            || !self.held.is_empty()
            || self.unsettled > 0
            || self.owes_refund
            || self.report_at.is_some()
            || self.replicas.iter().any(unfinished);
        if !is_open {
            return None;
        }
        let mut deadline = now + RENEW_INTERVAL;
        if self.retry_at > now && !self.waiting.is_empty() {
            deadline = deadline.min(self.retry_at);
        }
        if let Some(report_at) = self.report_at {
            deadline = deadline.min(report_at);
        }
        Some(deadline)
    }

    /// Updates the nodes for which this claim keeps state: the `targets`, and any other responsive
    /// node with reserved tokens or a message in flight. If no owner is missing, it also advances
    /// the count of admissions that all of those nodes have acknowledged.
    fn update_replicas(
        &mut self,
        now: Instant,
        targets: &Targets,
        is_responsive: impl Fn(Actor) -> bool,
    ) {
        let nodes = || targets.owners.into_iter().chain([targets.grantor]).flatten();
        self.replicas.retain(|replica| {
            let engaged = replica.reserved > 0 || replica.in_flight.is_some();
            is_responsive(replica.node) && (engaged || nodes().any(|node| node == replica.node))
        });
        for node in nodes() {
            if self.replicas.iter().all(|replica| replica.node != node) {
                let admitted = self.replicated;
                let replica = Replica {
                    node,
                    admitted,
                    reserved: 0,
                    refunded: 0,
                    updated_at: now,
                    in_flight: None,
                };
                self.replicas.push(replica);
            }
        }
        if !targets.owner_missing {
            let acknowledged = self.replicas.iter().map(|replica| replica.admitted).min();
            self.replicated = self.replicated.max(acknowledged.unwrap_or(self.admitted));
        }
    }
}

/// Takes the in-flight row of `node`, if request `seq` carried it.
fn take_in_flight(
    replicas: &mut [Replica],
    node: Actor,
    seq: u32,
) -> Option<(&mut Replica, InFlight)> {
    let replica = replicas.iter_mut().find(|replica| replica.node == node)?;
    let in_flight = replica.in_flight.take_if(|in_flight| in_flight.seq == Some(seq))?;
    Some((replica, in_flight))
}
