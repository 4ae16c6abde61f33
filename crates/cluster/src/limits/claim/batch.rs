//! Decides when the batch of a busy key is refilled, reported and returned.

use std::time::{Duration, Instant};

use super::replica::RowId;
use crate::limits::batch_sizes::BATCH_TTL;
use crate::limits::busy_keys::Demand;

/// A batch is returned after this long without a request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);
/// Spent tokens are reported within this time.
const MAX_REPORT_DELAY: Duration = Duration::from_millis(450);
/// Deadlines are multiples of this interval if possible, so that many keys share a datagram.
const SEND_INTERVAL: Duration = Duration::from_millis(50);
/// The same for the deadlines that are too close for `SEND_INTERVAL`.
const SHORT_SEND_INTERVAL: Duration = Duration::from_millis(5);

#[derive(Debug)]
pub(super) struct Batch {
    /// The granted tokens that are not known to be spent.
    tokens: u16,
    /// The row in flight that wants further tokens, and their number.
    requested: Option<(RowId, u16)>,
    /// The workers can spend no more. The outcomes of the remaining `tokens` are still queued.
    is_withdrawn: bool,
    demand: Demand,
    /// A request has arrived since tokens were last requested.
    has_new_demand: bool,
    last_used: Instant,
    terms: BatchTerms,
    /// Set if the batch must end although the owner would extend it.
    return_at: Option<Instant>,
    /// When the spent tokens must be reported.
    pub(super) report_at: Option<Instant>,
    /// The time from which all batches count their `SEND_INTERVAL`.
    origin: Instant,
}

/// The conditions that follow from the owner's last response.
#[derive(Clone, Copy, Debug)]
pub(in crate::limits) struct BatchTerms {
    pub(in crate::limits) max_size: u16,
    pub(in crate::limits) expires_at: Instant,
    /// Set for a token bucket.
    pub(in crate::limits) refill: Option<Refill>,
}

/// The refill of the owner's token bucket.
#[derive(Clone, Copy, Debug)]
pub(in crate::limits) struct Refill {
    /// When the bucket is full, unless further usage is reported.
    pub(in crate::limits) full_at: Instant,
    pub(in crate::limits) token_interval: Duration,
}

impl Batch {
    pub(super) fn new(now: Instant, origin: Instant, demand: Demand, max_size: u16) -> Self {
        Batch {
            tokens: 0,
            requested: None,
            is_withdrawn: false,
            demand,
            has_new_demand: true,
            last_used: now,
            terms: BatchTerms { max_size, expires_at: now + BATCH_TTL, refill: None },
            return_at: None,
            report_at: None,
            origin,
        }
    }

    /// The tokens that the owners must reserve, including those that may have just been granted.
    pub(super) fn reserved(&self) -> u16 {
        self.tokens + self.requested.map_or(0, |(_, wanted)| wanted)
    }

    /// Counts a request that the batch has not covered.
    pub(super) fn record_demand(&mut self, now: Instant, cost: u32) {
        self.demand.add(now, cost);
        self.has_new_demand = true;
        self.last_used = now;
    }

    /// Counts a request that has spent `cost` tokens, and schedules their report.
    pub(super) fn record_spent(&mut self, now: Instant, cost: u32) {
        self.record_demand(now, cost);
        self.tokens = self.tokens.saturating_sub(cost.try_into().unwrap_or(u16::MAX));
        let report_at = self.align(now, now + self.report_delay(now));
        self.report_at = Some(self.report_at.map_or(report_at, |at| at.min(report_at)));
    }

    /// Returns how many tokens to request with `row`, which reports all spent tokens to the grantor.
    pub(super) fn request_tokens(&mut self, now: Instant, row: RowId) -> u16 {
        let size = self.size(now);
        let missing = size.saturating_sub(self.tokens);
        if self.is_ending()
            || self.requested.is_some()
            || !self.has_new_demand
            || missing <= size / 4
        {
            return 0;
        }
        self.has_new_demand = false;
        self.requested = Some((row, missing));
        missing
    }

    /// Applies the response to `row`. Returns the tokens to pass to the workers.
    pub(super) fn record_grant(&mut self, row: RowId, granted: u16, terms: BatchTerms) -> u16 {
        self.terms = terms;
        let request = self.requested.take_if(|(id, _)| *id == row);
        let granted = request.map_or(0, |(_, wanted)| granted.min(wanted));
        self.tokens += granted;
        granted
    }

    /// Returns whether spent tokens wait for a report that is due, or that `is_sending` anyway.
    pub(super) fn take_report(&mut self, now: Instant, is_sending: bool) -> bool {
        self.report_at.take_if(|at| is_sending || now >= *at).is_some()
    }

    pub(super) fn return_by(&mut self, at: Instant) {
        self.return_at = Some(self.return_at.map_or(at, |earlier| earlier.min(at)));
    }

    /// Whether a further `delay` neither empties the batch nor costs the client a token's refill.
    pub(super) fn can_wait(&self, now: Instant, delay: Duration) -> bool {
        let BatchTerms { max_size, expires_at, refill } = self.terms;
        let needed = f64::from(self.demand.batch_size(now)) * delay.as_secs_f64();
        needed < f64::from(max_size) / 4.0
            && refill.is_none_or(|refill| {
                refill.full_at > expires_at || refill.token_interval > 2 * delay
            })
    }

    pub(super) fn is_ending(&self) -> bool {
        self.is_withdrawn || self.return_at.is_some()
    }

    pub(super) fn must_be_withdrawn(&self, now: Instant) -> bool {
        !self.is_withdrawn && now >= self.ends_at()
    }

    pub(super) fn record_withdrawal(&mut self, unspent: u32) {
        self.tokens = self.tokens.saturating_sub(unspent.try_into().unwrap_or(u16::MAX));
        self.requested = None;
        self.is_withdrawn = true;
    }

    /// Whether the batch is withdrawn, and its last outcomes have arrived or are lost.
    pub(super) fn is_finished(&self, now: Instant) -> bool {
        self.is_withdrawn && (self.tokens == 0 || now >= self.terms.expires_at + BATCH_TTL)
    }

    pub(super) fn next_deadline(&self) -> Instant {
        let end =
            if self.is_withdrawn { self.terms.expires_at + BATCH_TTL } else { self.ends_at() };
        self.report_at.map_or(end, |at| at.min(end))
    }

    fn size(&self, now: Instant) -> u16 {
        self.demand.batch_size(now).min(self.terms.max_size)
    }

    fn ends_at(&self) -> Instant {
        let idle_at = self.align(self.last_used, self.last_used + IDLE_TIMEOUT);
        let end = idle_at.min(self.terms.expires_at);
        self.return_at.map_or(end, |at| at.min(end))
    }

    /// How long the report of a token that is spent now can wait.
    fn report_delay(&self, now: Instant) -> Duration {
        if self.is_withdrawn {
            return Duration::ZERO;
        }
        let mut delay = MAX_REPORT_DELAY;
        if self.requested.is_none() && self.tokens <= self.size(now) / 2 {
            // The report also refills the batch, which should happen long before it is empty.
            let seconds_left = f64::from(self.tokens + 1) / self.demand.rate(now);
            delay = Duration::from_secs_f64((seconds_left / 3.0).min(SEND_INTERVAL.as_secs_f64()));
        }
        // A full bucket stops refilling. A late report is therefore exact until the owner's bucket
        // is full, and from then on it costs the client the refill during the delay.
        if let Some(Refill { full_at, token_interval }) = self.terms.refill {
            let tolerated = (token_interval / 3).max(SHORT_SEND_INTERVAL);
            delay = delay.min(full_at.saturating_duration_since(now) + tolerated);
        }
        delay
    }

    /// Rounds `deadline` down to a multiple of a send interval, but not below `earliest`.
    fn align(&self, earliest: Instant, deadline: Instant) -> Instant {
        let elapsed = deadline.saturating_duration_since(self.origin).as_nanos() as u64;
        for interval in [SEND_INTERVAL, SEND_INTERVAL / 2, SHORT_SEND_INTERVAL] {
            let aligned = deadline - Duration::from_nanos(elapsed % interval.as_nanos() as u64);
            if aligned >= earliest {
                return aligned;
            }
        }
        earliest
    }
}
