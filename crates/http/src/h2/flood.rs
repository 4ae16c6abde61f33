//! Limits on work that a client can cause without making progress.
//!
//! Flow control and the stream limit bound open requests and their data. Only work that escapes
//! both bounds needs a rate limit.

use std::time::{Duration, Instant};

/// The tokens of a new connection: enough for a browser that cancels hundreds of requests together.
const INITIAL_TOKENS: i64 = 1000;

/// The limits of one client connection.
#[derive(Debug)]
pub struct FloodLimits {
    /// Frames that carry no part of a message, such as PING. Messages in either direction earn
    /// tokens, so clients that send a few such frames per message frame never run out. Many can be
    /// saved, because a client may buffer megabytes of responses before it updates its windows.
    pub overhead: TokenBucket<1000, 100, 1_000_000>,
    /// Streams that ended before they were started: malformed, refused or reset immediately. If the
    /// worker stalls, ordinary cancellations arrive together with their requests and count here, so
    /// the capacity covers 2 s at the refill rate.
    pub unstarted_streams: TokenBucket<5000, 2500>,
    /// Requests that were reset after they were started, but before their response. A backend may
    /// still be working on them, although they no longer count toward the stream limit. Without
    /// tokens, new requests wait. The connection is not closed.
    pub cancellations: TokenBucket<1000, 1000>,
}

/// A token bucket that can go into debt. Time refills it to `CAPACITY`, and work to `MAX_EARNED`.
#[derive(Debug)]
pub struct TokenBucket<const CAPACITY: i64, const PER_SECOND: i64, const MAX_EARNED: i64 = CAPACITY>
{
    tokens: i64,
    refilled_at: Instant,
}

impl FloodLimits {
    /// The limits of a connection that starts at `now`.
    pub fn new(now: Instant) -> Self {
        FloodLimits {
            overhead: TokenBucket::new(now),
            unstarted_streams: TokenBucket::new(now),
            cancellations: TokenBucket::new(now),
        }
    }
}

impl<const CAPACITY: i64, const PER_SECOND: i64, const MAX_EARNED: i64>
    TokenBucket<CAPACITY, PER_SECOND, MAX_EARNED>
{
    const NANOS_PER_TOKEN: u64 = 1_000_000_000 / PER_SECOND as u64;

    fn new(now: Instant) -> Self {
        TokenBucket { tokens: INITIAL_TOKENS.min(CAPACITY), refilled_at: now }
    }

    /// Adds tokens for useful work.
    pub fn earn(&mut self, tokens: u32) {
        self.tokens = (self.tokens + i64::from(tokens)).min(MAX_EARNED);
    }

    /// Takes `tokens`, and returns whether the bucket had that many.
    pub fn spend(&mut self, tokens: u32, now: Instant) -> bool {
        let elapsed = now.saturating_duration_since(self.refilled_at).as_nanos() as u64;
        let refill = elapsed / Self::NANOS_PER_TOKEN;
        self.refilled_at += Duration::from_nanos(refill * Self::NANOS_PER_TOKEN);
        let refilled = (self.tokens + refill as i64).min(CAPACITY);
        // Earned tokens can exceed `CAPACITY`, and a refill must not take them away.
        self.tokens = self.tokens.max(refilled) - i64::from(tokens);
        self.tokens >= 0
    }

    /// When the debt will be repaid, or `None` if there is no debt at `now`.
    pub fn in_debt_until(&self, now: Instant) -> Option<Instant> {
        let debt = u64::try_from(-self.tokens).ok().filter(|debt| *debt > 0)?;
        let repaid_at = self.refilled_at + Duration::from_nanos(debt * Self::NANOS_PER_TOKEN);
        (repaid_at > now).then_some(repaid_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refills_with_work_and_time_up_to_its_capacity() {
        let start = Instant::now();
        let at = |micros| start + Duration::from_micros(micros);
        let mut bucket = TokenBucket::<10, 100>::new(start);
        assert!(bucket.spend(10, at(60_000_000)) && !bucket.spend(2, at(60_000_000)));
        assert_eq!(bucket.in_debt_until(at(60_000_000)), Some(at(60_020_000)));
        assert_eq!(bucket.in_debt_until(at(60_020_000)), None);
        bucket.earn(3);
        assert!(bucket.spend(1, at(60_000_000)));
        // Frequent calls do not lose the fractions of tokens.
        let mut spend_every_tenth = |step: u64| {
            bucket.spend(u32::from(step.is_multiple_of(10)), at(60_000_000 + 1000 * step))
        };
        assert!((1..10_000).all(&mut spend_every_tenth));
    }
}
