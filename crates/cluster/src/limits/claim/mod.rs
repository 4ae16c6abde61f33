//! This node's pending exchange with the owners of one key of an exact limit.
//!
//! A claim exists while requests wait for tokens, hold tokens, or have been admitted without both
//! owners knowing. Each message carries the claim's complete state, so it can be repeated or sent to
//! another node without counting anything twice.
//!
//! An owner grants single tokens, so it may grant only part of a request's cost. Such a part is
//! released with the next message, because two nodes that kept their parts would block each other.
//! That message requests no tokens, so its response shows how many are really used. The request is
//! rejected if too few are left, and tries again otherwise.

mod lease;
mod replica;
mod rows;

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use smallvec::SmallVec;
use tidegate_base::common::{Actor, LimitId};
use tidegate_limits::cluster_api::{TokenOutcome, TokenUse};
use tidegate_limits::{OwnerReply, TokenTerms, UsageReport};

use self::lease::SpentLease;
use self::replica::{InFlight, Replica, RowId};
pub(super) use self::rows::{RowContext, Targets};
use super::message_queue::Urgency;
use super::requests::RequestId;
use super::supply::ROUNDING_TOLERANCE;
use crate::wire::usage::GrantRow;

/// A granted token is released if its outcome does not arrive within this time and its delay. It
/// must exceed the longest wait for another limit of the same request, which is 2.5 s.
const MAX_HOLD: Duration = Duration::from_secs(3);
/// Held tokens are claimed again at this interval, which keeps their reservation alive.
const RENEW_INTERVAL: Duration = Duration::from_millis(100);
const MIN_RETRY: Duration = Duration::from_millis(1);
const MAX_RETRY: Duration = Duration::from_millis(10);

/// A request that waits for tokens.
#[derive(Clone, Copy, Debug)]
pub(super) struct Waiter {
    pub(super) id: RequestId,
    pub(super) terms: TokenTerms,
    since: Instant,
    /// The row in flight that wants the tokens.
    row: Option<RowId>,
}

#[derive(Debug)]
pub(super) struct Claim {
    /// The key's latest usage on this node.
    pub(super) report: UsageReport,
    /// Requests that wait for a token, oldest first.
    pub(super) waiting: VecDeque<Waiter>,
    /// How long each of them may wait, as of the last call to [`Claim::expire`].
    max_wait: Duration,
    /// When the tokens of each undecided request expire, and their number.
    held: VecDeque<(Instant, u32)>,
    /// The tokens that admitted requests of a metered limit hold until they are settled.
    unsettled: u64,
    /// A request was granted only part of its cost, and the grantor has not responded since.
    is_probing: bool,
    /// Every request so far would use the token that it is granted.
    is_certain: bool,
    /// Tokens admitted since the claim was created.
    admitted: u64,
    /// The admissions that both owners have, or that the grantor will forward to them.
    replicated: u64,
    /// The grantor comes first.
    replicas: SmallVec<[Replica; 2]>,
    /// Tokens refunded since the claim was created.
    refunded: u32,
    /// The owner or the backup is unresponsive, and has yet to learn of any refunds.
    is_owner_missing: bool,
    /// The delay that all of the last waiting requests accepted.
    max_delay: Duration,
    /// The local table may count tokens that were only reserved, or that were refunded.
    pub(super) has_stale_level: bool,
    /// Tokens are not requested again before this time.
    pub(super) retry_at: Instant,
    /// How soon the outcomes that are not yet in a row must reach the owners.
    urgency: Urgency,
    /// When a row that has been held back can be sent.
    paced_until: Option<Instant>,
    last_row: RowId,
    lease: SpentLease,
}

impl Claim {
    pub(super) fn new(now: Instant, report: UsageReport) -> Self {
        Claim {
            report,
            waiting: VecDeque::new(),
            max_wait: Duration::ZERO,
            held: VecDeque::new(),
            unsettled: 0,
            is_probing: false,
            is_certain: true,
            admitted: 0,
            replicated: 0,
            replicas: SmallVec::new(),
            refunded: 0,
            is_owner_missing: false,
            max_delay: Duration::ZERO,
            has_stale_level: false,
            retry_at: now,
            urgency: Urgency::Deferrable,
            paced_until: None,
            last_row: RowId::default(),
            lease: SpentLease::default(),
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
        // A part of a larger cost can be released.
        self.is_certain &= terms.is_certain && terms.cost == 1;
        self.waiting.push_back(Waiter { id, terms, since: now, row: None });
    }

    /// Moves the claim to the limit's new ID after a reload. The new ID selects other owners, so
    /// the state kept for the previous owners is dropped.
    pub(super) fn set_limit_id(&mut self, limit: LimitId) {
        self.report.limit = limit;
        self.replicas.clear();
        self.waiting.iter_mut().for_each(|waiter| waiter.row = None);
    }

    /// Records whether a request was admitted or released its token.
    pub(super) fn record_outcome(&mut self, outcome: TokenOutcome) {
        let was_granted = match outcome.token {
            TokenUse::Taken | TokenUse::Released => true,
            TokenUse::Unreserved | TokenUse::Leased { .. } => false,
            TokenUse::HoldStarted { was_granted } => {
                self.unsettled += u64::from(outcome.cost);
                was_granted
            }
            TokenUse::Refunded => {
                self.refunded = self.refunded.saturating_add(outcome.cost);
                self.report = outcome.report;
                self.mark_outdated();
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
        match outcome.token {
            TokenUse::Leased { report_at, is_awaited: false } => {
                return self.record_leased(report_at);
            }
            TokenUse::Leased { report_at, is_awaited: true } => {
                return self.record_awaited(report_at, outcome.cost);
            }
            _ => {}
        }
        if outcome.token.adds_usage() {
            self.mark_outdated();
        }
        // Requests on other nodes may be waiting for the outcome of the last token.
        let was_last = outcome.report.level.is_some_and(|level| level < outcome.cost as f32);
        if outcome.token != TokenUse::Taken || was_last {
            self.urgency = Urgency::Immediate;
        }
    }

    /// The used tokens that an owner has not acknowledged yet.
    pub(super) fn unreplicated(&self) -> u32 {
        (self.admitted - self.replicated) as u32
    }

    /// Whether all requests are decided, and the owners have all usage. Holds do not matter, because
    /// they can last for minutes and contain no usage.
    pub(super) fn is_reported(&self) -> bool {
        self.unsettled > 0
            && self.waiting.is_empty()
            && self.held.is_empty()
            && self.unreplicated() == 0
    }

    /// Whether any request has waited for at least `duration`.
    pub(super) fn has_waited(&self, now: Instant, duration: Duration) -> bool {
        self.waiting.front().is_some_and(|waiter| now >= waiter.since + duration)
    }

    /// Removes and returns the requests whose queries are tentative.
    pub(super) fn take_tentative(&mut self) -> Vec<RequestId> {
        let tentative = self.waiting.iter().filter(|waiter| waiter.terms.is_tentative);
        let ids = tentative.map(|waiter| waiter.id).collect();
        self.waiting.retain(|waiter| !waiter.terms.is_tentative);
        ids
    }

    /// Drops tokens and requests that have timed out, and returns those requests.
    pub(super) fn expire(
        &mut self,
        now: Instant,
        max_wait: Duration,
    ) -> impl Iterator<Item = RequestId> {
        self.max_wait = max_wait;
        self.held.retain(|(expires_at, _)| now < *expires_at);
        let expired = self.waiting.partition_point(|waiter| now >= waiter.since + max_wait);
        self.waiting.drain(..expired).map(|waiter| waiter.id)
    }

    /// Postpones all timeouts by the time that this node was stalled.
    pub(super) fn postpone(&mut self, stall: Duration) {
        self.waiting.iter_mut().for_each(|waiter| waiter.since += stall);
        self.held.iter_mut().for_each(|(expires_at, _)| *expires_at += stall);
    }

    /// Records the sequence number of the request that carries the row for `node`.
    pub(super) fn record_sent(&mut self, node: Actor, seq: u32) {
        if let Some(replica) = self.replica_mut(node) {
            replica.record_sent(seq);
        }
    }

    /// Records that request `seq` to `node` failed, so that its tokens are requested again.
    pub(super) fn record_failure(&mut self, node: Actor, seq: u32) {
        let Some(sent) = self.replica_mut(node).and_then(|replica| replica.record_failure(seq))
        else {
            return;
        };
        self.waiting.iter_mut().for_each(|waiter| _ = waiter.row.take_if(|row| *row == sent.id));
    }

    /// Records the response of `node` to request `seq`. Returns its row, unless that is obsolete.
    pub(super) fn record_response(
        &mut self,
        node: Actor,
        seq: u32,
        granted: u32,
    ) -> Option<InFlight> {
        let sent = self.replica_mut(node)?.record_response(seq, granted)?;
        if sent.row.forward {
            self.replicated = self.replicated.max(sent.admitted);
        }
        self.update_replicated();
        if sent.to_grantor && sent.row.wanted == 0 {
            self.is_probing = false;
        }
        Some(sent)
    }

    /// Applies the `grant` for the row `sent`. `level` is the number of tokens that the key has
    /// left, and `bookable` more refill within the accepted delay. Returns replies for the waiting
    /// requests, oldest first: each is granted a token or rejected, unless the response says to
    /// retry and it keeps waiting.
    pub(super) fn assign_tokens(
        &mut self,
        now: Instant,
        sent: &InFlight,
        grant: GrantRow,
        level: f64,
        bookable: f64,
    ) -> Vec<(RequestId, OwnerReply)> {
        let granted = grant.granted.min(sent.row.wanted);
        // After a grant, `level` also excludes reservations, which may still be released.
        let is_level_final = sent.to_grantor && granted == 0;
        let (mut assigned, mut replies) = (0, Vec::new());
        self.waiting.retain_mut(|waiter| {
            let was_requested = waiter.row.take_if(|row| *row == sent.id).is_some();
            let Waiter { id, terms, row: None, .. } = *waiter else {
                // The response to another row decides about this request.
                return true;
            };
            let cost = terms.cost;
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
        let must_retry = self.retry_at > now && !self.waiting.is_empty();
        let deadlines = [
            self.is_exchanging().then(|| now + RENEW_INTERVAL),
            must_retry.then_some(self.retry_at),
            self.waiting.front().map(|waiter| waiter.since + self.max_wait),
            self.paced_until,
            self.report_at(),
            self.copy_at(),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Whether requests or owners still wait for a message. A deferred copy has its own timer.
    fn is_exchanging(&self) -> bool {
        !self.waiting.is_empty()
            || !self.held.is_empty()
            || self.unsettled > 0
            || (self.is_owner_missing && self.refunded > 0)
            || (self.copy_at().is_none() && !self.replicas.iter().all(Replica::is_settled))
    }

    fn mark_outdated(&mut self) {
        self.replicas.iter_mut().for_each(|replica| replica.is_outdated = true);
        self.end_deferral();
    }

    fn replica_mut(&mut self, node: Actor) -> Option<&mut Replica> {
        self.replicas.iter_mut().find(|replica| replica.node == node)
    }
}
