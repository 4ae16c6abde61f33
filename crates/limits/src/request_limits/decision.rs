//! The decision about a request under all of its limits.
//!
//! The keys of all limits are locked and checked before any token is taken, so a rejected request
//! takes nothing. No lock is held while the request waits.

use std::time::{Duration, Instant};

use tidegate_base::common::KeyHash;

use super::accounts::Account;
use super::{
    BLOCKED_RETRY_AFTER, LimitExceeded, MAX_REQUEST_LIMITS, RequestDecision, RequestKeys,
    RequestLimit, RequestLimits, ShadowRejections,
};
use crate::OwnerRequest;
use crate::limiter::table::TableKey;
use crate::limiter::{Grant, LockedKey, Verdict};

/// How far a waiting request has got with one limit.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Progress {
    pub(super) tokens: TokenState,
    /// Other requests had reserved the tokens when the owner was queried tentatively.
    pub(super) is_contested: bool,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) enum TokenState {
    #[default]
    Unchecked,
    NeedsQuery(OwnerRequest),
    Granted(Grant),
    /// The tokens are booked in the local table, and are available at this time.
    Booked(Instant),
    /// The owner has rejected the request, which may be retried after this time.
    Rejected(Duration),
    /// No owner has responded, so the local table decides.
    NoOwner,
}

impl TokenState {
    /// A booking is debited as of its time, so that a late timer does not lower the rate.
    fn debit_time(&self, now: Instant) -> Instant {
        if let TokenState::Booked(ready_at) = self { now.min(*ready_at) } else { now }
    }

    /// When the request's tokens are available, if it has any.
    pub(super) fn ready_at(&mut self) -> Option<&mut Instant> {
        match self {
            TokenState::Granted(Grant { ready_at, .. }) | TokenState::Booked(ready_at) => {
                Some(ready_at)
            }
            _ => None,
        }
    }
}

/// One limit's part in a decision. It holds the limit's locks.
struct LockedLimit<'a> {
    key: LockedKey<'a>,
    account: Option<Account<'a>>,
    hash: TableKey,
    verdict: Verdict,
}

impl RequestLimits {
    /// Decides about a request, and takes its tokens if all limits admit it. A request that has
    /// `progress` can also book tokens, and learns which owners to query.
    pub(super) fn decide(
        &self,
        keys: &RequestKeys,
        progress: Option<&mut [Progress]>,
        shadow_rejections: &mut ShadowRejections,
        now: Instant,
    ) -> RequestDecision {
        let progress = progress.unwrap_or_default();
        let mut locked = [const { None }; MAX_REQUEST_LIMITS];
        let locked = &mut locked[..self.limits.len()];
        let mut decision = RequestDecision::Admit;
        for (index, slot) in locked.iter_mut().enumerate() {
            let Some(hash) = keys.hashes[index] else { continue };
            let tokens = token_state(progress, index);
            let account = self.get(index).accounts().map(|accounts| accounts.lock(hash));
            let key = self.lock(keys, index, hash, tokens.debit_time(now));
            let limit = slot.insert(LockedLimit { key, account, hash, verdict: Verdict::Admit });
            limit.verdict = limit.check(self.get(index), tokens, now);
            // A shadow limit never rejects a request.
            if !matches!(limit.verdict, Verdict::Admit) && !self.get(index).plan().limit.shadow {
                decision = decision.combine(index, limit.verdict);
            }
        }
        match decision {
            RequestDecision::Admit => {
                // Taking tokens can lock other tiers of a limit, so later limits are unlocked first.
                for (index, slot) in locked.iter_mut().enumerate().rev() {
                    let Some(limit) = slot else { continue };
                    if !matches!(limit.verdict, Verdict::Admit) {
                        self.get(index).limiter().count_rejection();
                        shadow_rejections.add(index);
                    }
                    let has_used_tokens = limit.take(self.get(index), token_state(progress, index));
                    if has_used_tokens && (limit.account.is_some() || self.get(index).is_outdated())
                    {
                        self.mirror(keys, index, slot, now);
                    }
                    *slot = None;
                }
            }
            RequestDecision::QueryOwners => record_queries(locked, progress),
            RequestDecision::Delay(_) => book(locked, progress, now),
            RequestDecision::Reject(exceeded) => {
                return RequestDecision::Reject(self.reject(exceeded, locked, progress));
            }
        }
        decision
    }

    /// Counts an admission in the other tiers of the limit at `index`. The key is unlocked first, and
    /// its account afterward.
    #[inline(never)]
    fn mirror(
        &self,
        keys: &RequestKeys,
        index: usize,
        slot: &mut Option<LockedLimit<'_>>,
        now: Instant,
    ) {
        let Some(LockedLimit { key, account: _account, hash, .. }) = slot.take() else { return };
        drop(key);
        let limiter = self.limiter(keys, index, hash);
        self.get(index).mirror(limiter, KeyHash(hash.hash()), self.costs[index], now);
    }

    /// Completes a rejection, and counts it unless the request may still wait in a queue.
    #[cold]
    fn reject(
        &self,
        mut exceeded: LimitExceeded,
        locked: &mut [Option<LockedLimit<'_>>],
        progress: &[Progress],
    ) -> LimitExceeded {
        // `Retry-After` also covers the limits that are known to be exhausted, although their
        // owners were not queried.
        for (index, limit) in locked.iter_mut().enumerate() {
            if let Some(LockedLimit { key, verdict: Verdict::QueryOwner(_), .. }) = limit
                && !progress.get(index).is_some_and(|progress| progress.is_contested)
                && let Verdict::Reject(retry_after) = key.skip_owner().check()
                && retry_after > exceeded.retry_after
            {
                exceeded = LimitExceeded { limit: index, retry_after };
            }
        }
        if self.max_delay(exceeded.limit).is_none() {
            self.get(exceeded.limit).limiter().count_rejection();
        }
        exceeded
    }
}

impl LockedLimit<'_> {
    #[inline]
    fn check(&mut self, limit: &RequestLimit, tokens: &TokenState, now: Instant) -> Verdict {
        let account = self.account.as_ref();
        match *tokens {
            _ if limit.is_blocked(self.hash) => Verdict::Reject(BLOCKED_RETRY_AFTER),
            TokenState::Granted(Grant { ready_at, .. }) | TokenState::Booked(ready_at) => {
                if ready_at > now {
                    Verdict::Delay(ready_at - now)
                } else {
                    Verdict::Admit
                }
            }
            TokenState::Rejected(retry_after) => Verdict::Reject(retry_after),
            TokenState::NoOwner => check_table(self.key.skip_owner(), account),
            TokenState::Unchecked | TokenState::NeedsQuery(_) => {
                check_table(&mut self.key, account)
            }
        }
    }

    /// Takes the tokens of an admitted request. Returns whether they count as used.
    #[inline]
    fn take(&mut self, limit: &RequestLimit, tokens: &TokenState) -> bool {
        // A metered limit only holds tokens for now, because the response determines the cost.
        if let Some(account) = &mut self.account
            && let Some(reserve) = limit.reserve()
        {
            let grant = if let TokenState::Granted(grant) = tokens { Some(grant) } else { None };
            account.hold(reserve);
            self.key.start_hold(grant);
            return false;
        }
        match tokens {
            // A shadow limit would have rejected the request.
            _ if !matches!(self.verdict, Verdict::Admit) => return false,
            TokenState::Granted(grant) => _ = self.key.take_granted(grant),
            TokenState::Booked(_) => {
                self.key.end_booking();
                self.key.take_checked();
            }
            _ => self.key.take_checked(),
        }
        true
    }
}

impl RequestDecision {
    /// Adds the verdict of `limit`. A rejection outranks a query, and a query outranks a delay. Of
    /// two rejections or two delays, the longer one applies.
    fn combine(self, limit: usize, verdict: Verdict) -> Self {
        let other = match verdict {
            Verdict::Admit => RequestDecision::Admit,
            Verdict::Delay(retry_after) => {
                RequestDecision::Delay(LimitExceeded { limit, retry_after })
            }
            Verdict::QueryOwner(_) => RequestDecision::QueryOwners,
            Verdict::Reject(retry_after) => {
                RequestDecision::Reject(LimitExceeded { limit, retry_after })
            }
        };
        if other.rank() > self.rank() { other } else { self }
    }

    fn rank(self) -> (u8, Duration) {
        match self {
            RequestDecision::Admit => (0, Duration::ZERO),
            RequestDecision::Delay(exceeded) => (1, exceeded.retry_after),
            RequestDecision::QueryOwners => (2, Duration::ZERO),
            RequestDecision::Reject(exceeded) => (3, exceeded.retry_after),
        }
    }
}

fn token_state(progress: &[Progress], index: usize) -> &TokenState {
    progress.get(index).map_or(&TokenState::Unchecked, |progress| &progress.tokens)
}

#[inline]
fn check_table(key: &mut LockedKey<'_>, account: Option<&Account<'_>>) -> Verdict {
    let verdict = match account {
        Some(account) => key.check_with_holds(account.held()),
        None => key.check(),
    };
    match verdict {
        Verdict::Reject(wait) => Verdict::Reject(wait + key.booked_at_owner()),
        verdict => verdict,
    }
}

fn record_queries(locked: &[Option<LockedLimit<'_>>], progress: &mut [Progress]) {
    for (limit, progress) in locked.iter().zip(progress) {
        if let Some(LockedLimit { verdict: Verdict::QueryOwner(request), .. }) = limit {
            progress.tokens = TokenState::NeedsQuery(*request);
        }
    }
}

/// Books the tokens of every local limit with `action: delay`. This includes the tokens that are
/// available now, because another request could take them during the wait.
fn book(locked: &[Option<LockedLimit<'_>>], progress: &mut [Progress], now: Instant) {
    for (limit, progress) in locked.iter().zip(progress) {
        if let Some(LockedLimit { key, verdict, .. }) = limit
            && key.can_book()
            && progress.tokens.ready_at().is_none()
        {
            key.book();
            let ready_at = if let Verdict::Delay(wait) = verdict { now + *wait } else { now };
            progress.tokens = TokenState::Booked(ready_at);
        }
    }
}
