//! A request that waits for the owners of its keys, or for tokens.
//!
//! The owners of all keys are queried concurrently, so a decision normally takes one round trip.
//! These queries are *tentative*: they do not wait for tokens that another request has reserved,
//! because that request may be waiting for this one. A contested limit is queried again by itself,
//! after the request has released its tokens of all limits that follow in the query order.

use std::time::{Duration, Instant};

use super::decision::{Progress, TokenState};
use super::{LimitExceeded, RequestDecision, RequestKeys, RequestLimits, ShadowRejections};
use crate::limiter::LockedKey;
use crate::limiter::ticks::Ticks;
use crate::limiter::waiting_line::Ticket;
use crate::{OwnerReply, OwnerRequest, QueuePlace, TokenTerms};

/// A request without a booking sleeps at least this long before it tries again.
const MIN_RETRY: Duration = Duration::from_millis(1);
/// A request with a booking checks this often whether it has moved up.
const LINE_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The state of a waiting request. Its tokens are released if it is rejected or dropped.
#[derive(Debug)]
pub struct PendingAdmission<'a> {
    limits: &'a RequestLimits,
    keys: RequestKeys,
    progress: Box<[Progress]>,
    /// The index of each limit with a booking, and the request's position among its bookings.
    tickets: Vec<(usize, Ticket<'a>)>,
    /// The index of the limit that delays the request, and the slot in its queue.
    queue_slot: Option<(usize, QueuePlace)>,
    /// The first limit that delays the request determines how long it may wait.
    deadline: Option<Instant>,
    /// The time of the last step or reply.
    now: Instant,
}

/// The next thing that the caller of [`PendingAdmission::advance`] must do.
#[derive(Clone, Debug, PartialEq)]
pub enum AdmissionStep {
    /// Serve the request.
    Admit(ShadowRejections),
    /// Reject the request.
    Reject(LimitExceeded),
    /// Send these queries concurrently, record every reply, and advance again.
    QueryOwners(Vec<OwnerQuery>),
    /// Advance again at this time.
    WaitUntil(Instant),
}

/// A query to the owner of a request's key.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct OwnerQuery {
    /// The limit's index for [`RequestLimits::get`].
    pub limit: usize,
    /// The request to the owner.
    pub request: OwnerRequest,
    /// The tokens that the request needs, and how it may wait for them.
    pub terms: TokenTerms,
}

impl<'a> PendingAdmission<'a> {
    /// Starts the admission of a request that has taken no tokens yet.
    pub fn new(limits: &'a RequestLimits, keys: RequestKeys, now: Instant) -> Self {
        let progress = vec![Progress::default(); limits.limits.len()].into();
        PendingAdmission {
            limits,
            keys,
            progress,
            tickets: Vec::new(),
            queue_slot: None,
            deadline: None,
            now,
        }
    }

    /// Decides about the request with the replies and bookings so far.
    pub fn advance(&mut self, now: Instant) -> AdmissionStep {
        self.now = now;
        if let Some(ready_at) = self.move_up()
            && ready_at > now
        {
            return AdmissionStep::WaitUntil(ready_at.min(now + LINE_CHECK_INTERVAL));
        }
        let mut shadow_rejections = ShadowRejections::default();
        let limits = self.limits;
        match limits.decide(&self.keys, Some(&mut self.progress), &mut shadow_rejections, now) {
            RequestDecision::Admit => {
                self.progress.fill(Progress::default());
                self.tickets.drain(..).for_each(|(_, ticket)| ticket.use_tokens());
                if let Some((_, slot)) = self.queue_slot.take() {
                    slot.leave();
                }
                AdmissionStep::Admit(shadow_rejections)
            }
            RequestDecision::QueryOwners => AdmissionStep::QueryOwners(self.take_queries()),
            RequestDecision::Delay(exceeded) if self.enter_queue(exceeded) => {
                // Other requests would wait for these tokens during the whole delay.
                self.release_if(|index| limits.get(index).limiter().max_booking().is_zero());
                self.join_lines();
                AdmissionStep::WaitUntil(now + exceeded.retry_after.min(LINE_CHECK_INTERVAL))
            }
            // The limit delays requests, but could not book their tokens.
            RequestDecision::Reject(exceeded) if self.enter_queue(exceeded) => {
                self.release_if(|_| true);
                AdmissionStep::WaitUntil(now + exceeded.retry_after.max(MIN_RETRY))
            }
            RequestDecision::Delay(exceeded) | RequestDecision::Reject(exceeded) => {
                self.release_if(|_| true);
                AdmissionStep::Reject(exceeded)
            }
        }
    }

    /// Records the reply to one of the queries of the last step.
    pub fn record_reply(&mut self, query: &OwnerQuery, reply: OwnerReply, now: Instant) {
        self.now = now;
        let Some(mut key) = self.lock(query.limit) else { return };
        let TokenTerms { cost, max_delay, is_tentative, .. } = query.terms;
        let progress = &mut self.progress[query.limit];
        match reply {
            OwnerReply::Granted { level } => {
                progress.tokens = TokenState::Granted(key.grant(level, max_delay, now));
            }
            // The tokens are only reserved or held, and not used.
            OwnerReply::Refused { level } if is_tentative && level >= f64::from(cost) => {
                progress.is_contested = true;
            }
            OwnerReply::Refused { level } => {
                progress.tokens = TokenState::Rejected(key.cache_rejection(level, max_delay));
            }
            OwnerReply::Nobody => progress.tokens = TokenState::NoOwner,
        }
    }

    /// Returns the queries to send now: all of them tentatively, or else only the first.
    fn take_queries(&mut self) -> Vec<OwnerQuery> {
        let (limits, keys) = (self.limits, self.keys);
        let is_certain = keys.hashes.iter().flatten().count() == 1;
        let mut queries = Vec::new();
        for (limit, progress) in self.progress.iter_mut().enumerate() {
            if let TokenState::NeedsQuery(request) = progress.tokens {
                progress.tokens = TokenState::Unchecked;
                let max_delay = limits.get(limit).limiter().max_booking();
                let terms = TokenTerms {
                    cost: limits.cost_of(limit),
                    max_delay,
                    is_tentative: true,
                    is_certain,
                };
                queries.push(OwnerQuery { limit, request, terms });
            }
        }
        queries.sort_by_key(|query| query_order(limits, &keys, query.limit));
        let first = queries[0].limit;
        // A delegate cannot take tokens back, so it gets no query that may prove unnecessary.
        let is_delegated = limits.get(first).limiter().active_delegate().is_some();
        if queries.len() == 1 || self.progress[first].is_contested || is_delegated {
            queries.truncate(1);
            queries[0].terms.is_tentative = false;
            let order = query_order(limits, &keys, first);
            // No request waits for a booked token, so a booking cannot cause a deadlock.
            self.release_if(|index| {
                query_order(limits, &keys, index) > order
                    && limits.get(index).limiter().max_booking().is_zero()
            });
        }
        queries
    }

    /// Takes a slot in the queue of the exceeded limit. Returns `false` if the limit has no queue,
    /// the queue is full, or the wait is too long. A slot that is dropped counts the rejection.
    fn enter_queue(&mut self, exceeded: LimitExceeded) -> bool {
        let Some(max_delay) = self.limits.max_delay(exceeded.limit) else { return false };
        if self.queue_slot.as_ref().is_none_or(|(limit, _)| *limit != exceeded.limit) {
            let Some(slot) = self.limits.get(exceeded.limit).limiter().enter_queue() else {
                return false;
            };
            if let Some((_, previous)) = self.queue_slot.replace((exceeded.limit, slot)) {
                previous.leave();
            }
        }
        let deadline = *self.deadline.get_or_insert(self.now + max_delay);
        exceeded.retry_after <= deadline.saturating_duration_since(self.now)
    }

    fn join_lines(&mut self) {
        for (index, progress) in self.progress.iter_mut().enumerate() {
            if let Some(ready_at) = progress.tokens.ready_at()
                && let Some(key) = self.keys.hashes[index]
                && self.tickets.iter().all(|(joined, _)| *joined != index)
            {
                let limiter = self.limits.limiter(&self.keys, index, key);
                self.tickets
                    .push((index, limiter.join_line(key, self.limits.cost_of(index), *ready_at)));
            }
        }
    }

    /// Updates the times of the request's bookings, and returns the latest.
    fn move_up(&mut self) -> Option<Instant> {
        let mut latest = None;
        for (index, ticket) in &self.tickets {
            let ready_at = self.progress[*index].tokens.ready_at()?;
            *ready_at = ticket.ready_at();
            latest = latest.max(Some(*ready_at));
        }
        latest
    }

    /// Releases the tokens of the selected limits, and forgets their owners' replies.
    fn release_if(&mut self, is_selected: impl Fn(usize) -> bool) {
        self.tickets.retain(|(index, _)| !is_selected(*index));
        for index in (0..self.progress.len()).filter(|index| is_selected(*index)) {
            match std::mem::take(&mut self.progress[index].tokens) {
                TokenState::Granted(_) => self.lock(index).iter_mut().for_each(LockedKey::release),
                TokenState::Booked(_) => self.lock(index).iter().for_each(LockedKey::end_booking),
                _ => {}
            }
        }
    }

    fn lock(&self, index: usize) -> Option<LockedKey<'a>> {
        Some(self.limits.lock(&self.keys, index, self.keys.hashes[index]?, self.now))
    }
}

impl Drop for PendingAdmission<'_> {
    fn drop(&mut self) {
        self.release_if(|_| true);
    }
}

fn query_order(limits: &RequestLimits, keys: &RequestKeys, index: usize) -> Option<(Ticks, u64)> {
    Some(limits.limiter(keys, index, keys.hashes[index]?).query_order())
}
