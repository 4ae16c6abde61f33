//! The arithmetic of a limit. A key's usage is a single number, [`BucketState`], where smaller
//! always means fuller. This keeps slots small, makes refill free of writes, and lets the table
//! compare buckets without knowing the algorithm.
//!
//! For a token bucket, the number is the time at which the bucket is full again (the theoretical
//! arrival time in the ATM Forum's generic cell rate algorithm). `ticks_per_token` ("token" below) is
//! the refill time of one token.
//!
//! ```text
//!      now                         used            now + capacity
//!       ├─ tokens used × token ─────┤├─ tokens left × token ─┤
//! ```
//!
//! For a fixed window, the high bits hold the window's number and the low bits its admissions. A
//! state from an older window counts as full. Windows are aligned to the wall clock, so nodes agree
//! as far as their clocks do. Otherwise, the key's owner decides.

use std::time::Duration;

use super::calendar::{self, CALENDAR_MONTH, SECONDS_PER_DAY};
use super::ticks::TICKS_PER_NANOSECOND;
pub use super::ticks::{Ticks, duration, ticks, ticks_of};
use crate::plan::{Algorithm, Quota};

const TICKS_PER_SECOND: f64 = 1e9 * TICKS_PER_NANOSECOND as f64;
const TICKS_PER_DAY: Ticks = SECONDS_PER_DAY * 1_000_000_000 * TICKS_PER_NANOSECOND;
/// Maximum refill time of a bucket, which also caps its burst. It keeps sums of ticks far from
/// overflow.
const MAX_REFILL_TICKS: f64 = 3.0 * 366.0 * 86_400.0 * TICKS_PER_SECOND;
/// A bucket's debt is capped at the tokens that refill in this time. Otherwise, a late report of
/// heavy usage would cause a long period of rejections.
const MAX_DEBT: Duration = Duration::from_millis(500);

/// A key's usage. A smaller value is a fuller bucket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct BucketState(u64);

/// The algorithm and parameters of one limit, applied to bucket states.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Meter(Kind);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    Bucket(Bucket),
    Window(Window),
}

#[derive(Clone, Copy, Debug, PartialEq)]
struct Bucket {
    burst: f64,
    /// The configured burst. Usage up to this amount is remembered while `burst` is reduced.
    full_burst: f64,
    /// Refill time of one token, at least 1.
    ticks_per_token: Ticks,
    /// Refill time of an empty bucket, at least `ticks_per_token`.
    capacity: Ticks,
    /// Refill time of a bucket at its maximum debt.
    max_debt_ticks: Ticks,
    /// Maximum time for one token to leak from a node's local usage.
    max_leak_ticks: Ticks,
    /// Debt is not forgiven, because the limit is metered.
    keeps_debt: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
struct Window {
    limit: u64,
    /// For calendar months, this is an upper bound.
    length: Ticks,
    /// Set if the windows are calendar months: the month of window 0, counted from 1970.
    first_month: Option<u64>,
    /// The position within a window at tick 0.
    offset: Ticks,
    /// The number of bits in [`BucketState`] that hold the count, enough for the limit.
    count_bits: u32,
}

impl Meter {
    /// Creates the meter for `algorithm`. `unix_ms` is the wall-clock time at tick 0.
    pub fn new(algorithm: Algorithm, unix_ms: u64) -> Self {
        Meter(match algorithm {
            Algorithm::TokenBucket(quota) => Kind::Bucket(Bucket::new(quota)),
            Algorithm::FixedWindow { limit, window } => {
                Kind::Window(Window::new(u64::from(limit.get()), window, unix_ms))
            }
        })
    }

    /// Returns the meter for `share` of the limit, where `share` is above 0. The rate, the burst
    /// and a window's limit all shrink; the last two never fall below one token.
    pub fn slowed(self, share: f64) -> Self {
        Meter(match self.0 {
            Kind::Bucket(bucket) => Kind::Bucket(bucket.scaled(share)),
            Kind::Window(window) => {
                let limit = share_of(window.limit as f64, share) as u64;
                Kind::Window(Window { limit, ..window })
            }
        })
    }

    /// Returns this meter with room for up to three years of debt, if `is_metered`.
    pub fn metered(self, is_metered: bool) -> Self {
        match self.0 {
            Kind::Bucket(bucket) if is_metered => Meter(Kind::Bucket(bucket.keeping_debt())),
            _ => self,
        }
    }

    /// Returns the part of `tokens`, used under `source`, that counts under this meter. Usage within a
    /// larger quota must not become debt in a smaller bucket.
    pub fn carry_over(&self, source: &Meter, tokens: f64) -> f64 {
        match &self.0 {
            Kind::Bucket(bucket) if bucket.keeps_debt => {
                let source_burst = match &source.0 {
                    Kind::Bucket(source) => source.full_burst,
                    Kind::Window(_) => source.burst(),
                };
                tokens.min(bucket.full_burst + (tokens - source_burst).max(0.0))
            }
            _ => tokens,
        }
    }

    /// Limits a debit from `before` to `after`, so that it at most empties a token bucket.
    pub fn without_new_debt(
        &self,
        before: BucketState,
        after: BucketState,
        now: Ticks,
    ) -> BucketState {
        match &self.0 {
            Kind::Bucket(bucket) => {
                after.min(before.max(self.debit(self.full(now), now, bucket.full_burst)))
            }
            Kind::Window(_) => after,
        }
    }

    /// The number of tokens in a full bucket.
    pub fn burst(&self) -> f64 {
        match &self.0 {
            Kind::Bucket(bucket) => bucket.burst,
            Kind::Window(window) => window.limit as f64,
        }
    }

    /// The refill rate in tokens per second. It is 0 for a fixed window, which resets instead.
    pub fn rate(&self) -> f64 {
        match &self.0 {
            Kind::Bucket(bucket) => TICKS_PER_SECOND / bucket.ticks_per_token as f64,
            Kind::Window(_) => 0.0,
        }
    }

    /// The tokens per second that the limit admits in the long run.
    pub fn average_rate(&self) -> f64 {
        match &self.0 {
            Kind::Bucket(_) => self.rate(),
            Kind::Window(window) => window.limit as f64 * TICKS_PER_SECOND / window.length as f64,
        }
    }

    /// The tokens that become available within `span`. A fixed window ends after `window_left`.
    pub fn refill_within(&self, span: Duration, window_left: Duration) -> f64 {
        if self.refills() {
            return self.rate() * span.as_secs_f64();
        }
        let Some(rest) = span.checked_sub(window_left) else { return 0.0 };
        self.burst() * (1 + ticks_of(rest) / self.period()) as f64
    }

    /// The inverse of [`Meter::refill_within`]: the time until `tokens` more are available.
    pub fn time_to_refill(&self, tokens: f64, window_left: Duration) -> Duration {
        match &self.0 {
            Kind::Bucket(bucket) => duration((tokens * bucket.ticks_per_token as f64) as Ticks),
            Kind::Window(_) if tokens <= 0.0 => Duration::ZERO,
            Kind::Window(window) => {
                let further_windows = ((tokens / self.burst()).ceil() - 1.0) as u64;
                window_left + duration(window.length.saturating_mul(further_windows))
            }
        }
    }

    /// The rate and burst of a token bucket, or `None` for a fixed window.
    pub fn quota(&self) -> Option<Quota> {
        self.refills().then(|| Quota { rate: self.rate(), burst: self.burst() })
    }

    /// Whether tokens refill continuously, as in a token bucket.
    pub fn refills(&self) -> bool {
        matches!(self.0, Kind::Bucket(_))
    }

    /// Tokens used, which is the burst minus the level.
    pub fn tokens_used(&self, used: BucketState, now: Ticks) -> f64 {
        self.burst() - self.level(used, now)
    }

    /// Tokens used, rounded up, at the time when a full bucket has the state `full`.
    pub fn tokens_above(&self, used: BucketState, full: BucketState) -> u64 {
        let difference = used.0.saturating_sub(full.0);
        match &self.0 {
            Kind::Bucket(bucket) => difference.div_ceil(bucket.ticks_per_token),
            Kind::Window(_) => difference,
        }
    }

    /// Time left in the current fixed window, at least 1 ms. Zero means a token bucket.
    pub fn window_left(&self, now: Ticks) -> Duration {
        let remaining = duration(self.until_full(self.full(now), now));
        if self.refills() { remaining } else { remaining.max(Duration::from_millis(1)) }
    }

    /// Whether a peer that has `window_left` in its current window is in the same window as this
    /// node. Clocks differ, so one node can enter the next window before another.
    pub fn same_window(&self, now: Ticks, window_left: Duration) -> bool {
        self.refills()
            || window_left.is_zero()
            || self.window_left(now).abs_diff(window_left) <= duration(self.period() / 2)
    }

    /// Whether a clock correction has moved this meter beyond the end of `old_meter`'s window.
    fn is_past_window_of(&self, old_meter: &Meter, now: Ticks) -> bool {
        matches!((self.0, old_meter.0), (Kind::Window(new), Kind::Window(old)) if new.length == old.length)
            && self.window_left(now) > old_meter.window_left(now) + duration(self.period() / 2)
    }

    /// The state of a bucket or window that has all of its tokens at `now`.
    pub fn full(&self, now: Ticks) -> BucketState {
        match &self.0 {
            Kind::Bucket(_) => BucketState(now),
            Kind::Window(window) => window.pack(window.window_number(now), 0),
        }
    }

    /// A bucket with `level` tokens left, clamped to the possible range.
    pub fn at_level(&self, level: f64, now: Ticks) -> BucketState {
        self.debit(self.full(now), now, self.burst() - level)
    }

    /// Takes one token and returns the new state, or returns the ticks until a token is available.
    pub fn take(&self, used: BucketState, now: Ticks) -> Result<BucketState, Ticks> {
        self.take_tokens(used, now, 1)
    }

    /// Like [`Meter::take`], but takes all of `tokens` or none.
    #[inline]
    pub fn take_tokens(
        &self,
        used: BucketState,
        now: Ticks,
        tokens: u32,
    ) -> Result<BucketState, Ticks> {
        let tokens = u64::from(tokens);
        match &self.0 {
            Kind::Bucket(bucket) => {
                let cost = bucket.ticks_per_token.saturating_mul(tokens);
                let next = used.0.max(now).saturating_add(cost);
                match (next - now).checked_sub(bucket.capacity) {
                    None | Some(0) => Ok(BucketState(next)),
                    Some(wait) => Err(wait),
                }
            }
            Kind::Window(window) => {
                let (number, count) = window.unpack(used, now);
                if count + tokens <= window.limit {
                    Ok(window.pack(number, count + tokens))
                } else {
                    Err(window.ticks_until_end(number, now))
                }
            }
        }
    }

    /// Deducts tokens that have already been used, down to the maximum debt.
    pub fn debit(&self, used: BucketState, now: Ticks, tokens: f64) -> BucketState {
        let tokens = tokens.max(0.0);
        match &self.0 {
            Kind::Bucket(bucket) => {
                let cost = (bucket.ticks_per_token as f64 * tokens) as Ticks;
                let next = used.0.max(now).saturating_add(cost);
                BucketState(next.min(now.saturating_add(bucket.max_debt_ticks)))
            }
            Kind::Window(window) => {
                let (number, count) = window.unpack(used, now);
                window.pack(number, count.saturating_add(tokens.round() as u64))
            }
        }
    }

    /// Like [`Meter::debit`], but free of rounding as long as the bucket has the tokens.
    #[inline]
    pub(super) fn debit_whole(&self, used: BucketState, now: Ticks, tokens: u32) -> BucketState {
        self.take_tokens(used, now, tokens).unwrap_or_else(|_| self.debit(used, now, tokens.into()))
    }

    /// Returns `tokens` to a bucket, up to its size.
    pub fn credit(&self, used: BucketState, now: Ticks, tokens: u32) -> BucketState {
        self.subtract(used, now, tokens, |bucket| bucket.ticks_per_token)
    }

    /// Reverses [`Meter::add_local_usage`].
    pub(super) fn remove_local_usage(
        &self,
        local: BucketState,
        now: Ticks,
        nodes: u32,
        tokens: u32,
    ) -> BucketState {
        self.subtract(local, now, tokens, |bucket| bucket.leak_interval(nodes))
    }

    fn subtract(
        &self,
        state: BucketState,
        now: Ticks,
        tokens: u32,
        ticks_per_token: impl Fn(&Bucket) -> Ticks,
    ) -> BucketState {
        let unit = match &self.0 {
            Kind::Bucket(bucket) => ticks_per_token(bucket),
            Kind::Window(_) => 1,
        };
        BucketState(state.0.saturating_sub(unit.saturating_mul(tokens.into()))).max(self.full(now))
    }

    /// Tokens left; below zero after a debit.
    pub fn level(&self, used: BucketState, now: Ticks) -> f64 {
        match &self.0 {
            Kind::Bucket(bucket) => {
                bucket.burst - used.0.saturating_sub(now) as f64 / bucket.ticks_per_token as f64
            }
            Kind::Window(window) => window.limit as f64 - window.unpack(used, now).1 as f64,
        }
    }

    /// Whole tokens left, which is how many times [`Meter::take`] would succeed at `now`.
    pub(crate) fn tokens_left(&self, used: BucketState, now: Ticks) -> u64 {
        match &self.0 {
            Kind::Bucket(bucket) => {
                bucket.capacity.saturating_sub(used.0.saturating_sub(now)) / bucket.ticks_per_token
            }
            Kind::Window(window) => window.limit.saturating_sub(window.unpack(used, now).1),
        }
    }

    /// The refill time of an empty bucket, or the maximum length of a window.
    pub fn period(&self) -> Ticks {
        match &self.0 {
            Kind::Bucket(bucket) => bucket.capacity,
            Kind::Window(window) => window.length,
        }
    }

    /// Like [`Meter::period`], but with the actual length of the window that contains `now`.
    pub fn period_at(&self, now: Ticks) -> Ticks {
        let Kind::Window(window) = &self.0 else { return self.period() };
        let number = window.window_number(now);
        window.start_of(number + 1) - window.start_of(number)
    }

    /// Whether the period is at least that of `other`, apart from rounding.
    pub fn lasts_as_long_as(&self, other: &Meter) -> bool {
        self.period() >= other.period() - other.period() / 1000
    }

    /// Whether the period is at least `span`, apart from rounding.
    pub fn lasts_for(&self, span: Duration) -> bool {
        self.period() >= ticks_of(span) - ticks_of(span) / 1000
    }

    /// The time until the bucket is full or the window ends.
    pub(super) fn until_full(&self, used: BucketState, now: Ticks) -> Ticks {
        match &self.0 {
            Kind::Bucket(_) => used.0.saturating_sub(now),
            Kind::Window(window) => window.ticks_until_end(window.unpack(used, now).0, now),
        }
    }

    /// Adds `tokens` to `local`, a leaky bucket that tracks only this node's recent admissions.
    /// It drains at `1 / nodes` of the limit's rate, or resets with a fixed window.
    pub(super) fn add_local_usage(
        &self,
        local: BucketState,
        now: Ticks,
        nodes: u32,
        tokens: u32,
    ) -> BucketState {
        match &self.0 {
            Kind::Bucket(bucket) => {
                let added = bucket.leak_interval(nodes).saturating_mul(tokens.into());
                let next = local.0.max(now).saturating_add(added);
                let max_ticks = bucket.capacity.saturating_mul(u64::from(nodes.max(1)));
                BucketState(next.min(now.saturating_add(max_ticks)))
            }
            Kind::Window(window) => {
                let (number, count) = window.unpack(local, now);
                window.pack(number, count + u64::from(tokens))
            }
        }
    }

    /// The number of tokens in `local_usage`, the leaky bucket of this node's recent admissions.
    pub(crate) fn local_usage(&self, local_usage: BucketState, now: Ticks, nodes: u32) -> f64 {
        match &self.0 {
            Kind::Bucket(bucket) => {
                local_usage.0.saturating_sub(now) as f64 / bucket.leak_interval(nodes) as f64
            }
            Kind::Window(window) => window.unpack(local_usage, now).1 as f64,
        }
    }

    /// Converts a state from `old_meter`, preserving the tokens used at `at`. A bucket caps them at
    /// its burst. A window keeps the full count, because its limit may rise again before it ends.
    pub fn rewrite(&self, old_meter: &Meter, used: BucketState, at: Ticks) -> BucketState {
        if self.is_past_window_of(old_meter, at) {
            return self.full(at);
        }
        let tokens = old_meter.burst() - old_meter.level(used, at);
        let max_tokens = match &self.0 {
            Kind::Bucket(bucket) if bucket.keeps_debt => self.carry_over(old_meter, tokens),
            Kind::Bucket(bucket) => bucket.full_burst,
            Kind::Window(_) => f64::INFINITY,
        };
        self.debit(self.full(at), at, tokens.min(max_tokens))
    }

    /// Converts `local`, this node's recent admissions, from the encoding of `old_meter` to this
    /// meter's. The token count at `at` is preserved, up to a token bucket's burst.
    pub(super) fn convert_local_usage(
        &self,
        old_meter: &Meter,
        local: BucketState,
        at: Ticks,
        nodes: u32,
    ) -> BucketState {
        if self.is_past_window_of(old_meter, at) {
            return self.full(at);
        }
        let tokens = old_meter.local_usage(local, at, nodes);
        match &self.0 {
            Kind::Bucket(bucket) => {
                let tokens = tokens.min(bucket.burst);
                BucketState(
                    at.saturating_add((bucket.leak_interval(nodes) as f64 * tokens) as Ticks),
                )
            }
            Kind::Window(window) => window.pack(window.window_number(at), tokens.round() as u64),
        }
    }
}

impl Bucket {
    /// Clamps the quota to a rate of at least one token in three years and a burst of at least 1.
    fn new(quota: Quota) -> Self {
        Bucket::with_token_interval(TICKS_PER_SECOND / quota.rate.max(0.0), quota.burst)
    }

    /// Creates a bucket that refills one token every `ticks_per_token` ticks.
    fn with_token_interval(ticks_per_token: f64, burst: f64) -> Self {
        let ticks_per_token = ticks_per_token.clamp(1.0, MAX_REFILL_TICKS).round();
        let max_burst = MAX_REFILL_TICKS / ticks_per_token;
        let burst = if burst.is_finite() { burst.clamp(1.0, max_burst) } else { 1.0 };
        // Multiply as integers, because float rounding could make the last token unavailable.
        let whole_ticks = (ticks_per_token as Ticks).saturating_mul(burst as u64);
        let capacity = whole_ticks + (ticks_per_token * burst.fract()) as Ticks;
        let ticks_per_token = ticks_per_token as Ticks;
        let max_debt_ticks = capacity + ticks_of(MAX_DEBT).max(ticks_per_token);
        Bucket {
            burst,
            full_burst: burst,
            ticks_per_token,
            capacity,
            max_debt_ticks,
            max_leak_ticks: (MAX_REFILL_TICKS / burst) as Ticks,
            keeps_debt: false,
        }
    }

    fn keeping_debt(self) -> Self {
        let max_debt_ticks = self.max_debt_ticks.max(MAX_REFILL_TICKS as Ticks);
        Bucket { max_debt_ticks, keeps_debt: true, ..self }
    }

    /// Returns this bucket with its rate and burst reduced to `share`. The debt limit still covers
    /// the full burst, so that earlier usage is not forgotten while the share applies.
    fn scaled(self, share: f64) -> Self {
        let share = if share.is_finite() { share.clamp(1e-6, 1.0) } else { 1.0 };
        let ticks_per_token = self.ticks_per_token as f64 / share;
        let Bucket { full_burst, max_debt_ticks, max_leak_ticks, .. } =
            Bucket::with_token_interval(ticks_per_token, self.burst);
        let scaled = Bucket {
            full_burst,
            max_debt_ticks,
            max_leak_ticks,
            ..Bucket::with_token_interval(ticks_per_token, share_of(self.burst, share))
        };
        if self.keeps_debt { scaled.keeping_debt() } else { scaled }
    }

    /// How long one token of local usage takes to leak, at the node's equal share of the rate.
    fn leak_interval(&self, nodes: u32) -> Ticks {
        self.ticks_per_token.saturating_mul(u64::from(nodes.max(1))).min(self.max_leak_ticks)
    }
}

/// The whole tokens in `share` of `tokens`, at least one. The margin makes up for the rounding of
/// `share`, so that a third of 99 is 33.
fn share_of(tokens: f64, share: f64) -> f64 {
    (tokens * share * 1.000_1).floor().clamp(1.0, tokens.max(1.0))
}

impl Window {
    /// Creates a window of `limit` admissions per `length`. `unix_ms` is the wall-clock time at
    /// tick 0, and aligns the window boundaries across nodes.
    fn new(limit: u64, length: Duration, unix_ms: u64) -> Self {
        if length == CALENDAR_MONTH {
            return Window::calendar_month(limit, unix_ms);
        }
        let length = length.max(Duration::from_millis(1));
        let elapsed_nanos = u128::from(unix_ms) * 1_000_000 % length.as_nanos();
        let offset = ticks_of(Duration::from_nanos(u64::try_from(elapsed_nanos).unwrap_or(0)));
        let length = ticks_of(length);
        // The state is one `u64`, with the window number in the high bits and the count in the low
        // `count_bits`. Metered costs and other plans can push the count far above
        // the limit. `.min(32)` is enough for any configured limit (a `u32`), and leaves at least
        // 32 bits for the window number. The count also gets at most the bits that window numbers
        // do not need (`max_bits`). That is 26 bits for a 1 ms window, which caps its limit at
        // about 67 million.
        let max_bits = (u64::MAX / length).leading_zeros();
        let count_bits = max_bits.min(32);
        Window {
            limit: limit.min((1 << count_bits) - 1),
            length,
            first_month: None,
            offset,
            count_bits,
        }
    }

    fn calendar_month(limit: u64, unix_ms: u64) -> Self {
        let month = calendar::month_of(unix_ms / 1000 / SECONDS_PER_DAY);
        let start_ms = calendar::first_day(month) * SECONDS_PER_DAY * 1000;
        Window {
            first_month: Some(month),
            offset: ticks_of(Duration::from_millis(unix_ms - start_ms)),
            ..Window::new(limit, calendar::max_length(CALENDAR_MONTH), 0)
        }
    }

    /// Returns the number of the window that contains `now`, counted from the window of tick 0. If
    /// `first_month` is set, the windows are calendar months and differ in length.
    fn window_number(&self, now: Ticks) -> u64 {
        let elapsed = now.saturating_add(self.offset);
        let Some(first) = self.first_month else { return elapsed / self.length };
        calendar::month_of(calendar::first_day(first) + elapsed / TICKS_PER_DAY) - first
    }

    /// Ticks from the start of window 0 to the start of window `number`.
    fn start_of(&self, number: u64) -> Ticks {
        let Some(first) = self.first_month else { return number.saturating_mul(self.length) };
        let days = calendar::first_day(first + number) - calendar::first_day(first);
        days.saturating_mul(TICKS_PER_DAY)
    }

    /// Ticks until window `number` ends.
    fn ticks_until_end(&self, number: u64, now: Ticks) -> Ticks {
        self.start_of(number + 1).saturating_sub(now.saturating_add(self.offset))
    }

    /// Encodes a window number in the high bits and its admission count in the low bits.
    fn pack(&self, number: u64, count: u64) -> BucketState {
        BucketState(number << self.count_bits | count.min((1 << self.count_bits) - 1))
    }

    /// Returns the effective window number and its admissions. A thread with a slightly stale `now`
    /// still counts in the newest window.
    fn unpack(&self, used: BucketState, now: Ticks) -> (u64, u64) {
        let (number, current) = (used.0 >> self.count_bits, self.window_number(now));
        if number < current {
            (current, 0)
        } else {
            (number, used.0 & ((1 << self.count_bits) - 1))
        }
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU32;

    use super::*;

    const SECOND: Ticks = TICKS_PER_SECOND as u64;

    fn bucket(rate: f64, burst: f64) -> Meter {
        Meter::new(Algorithm::TokenBucket(Quota { rate, burst }), 0)
    }

    fn window(limit: u32, length: Duration) -> Meter {
        let limit = NonZeroU32::new(limit).unwrap();
        Meter::new(Algorithm::FixedWindow { limit, window: length }, 0)
    }

    /// Counts the admissions of `offered` evenly spaced requests per second over `seconds`.
    fn count_admitted(meter: Meter, offered: u64, seconds: u64) -> u64 {
        let mut used = meter.full(0);
        let mut admitted = 0;
        for n in 0..offered * seconds {
            if let Ok(next) =
                meter.take(used, (n as u128 * SECOND as u128 / offered as u128) as u64)
            {
                used = next;
                admitted += 1;
            }
        }
        admitted
    }

    #[test]
    fn bucket_admits_burst_then_rate() {
        assert_eq!(count_admitted(bucket(100.0, 20.0), 10_000, 10), 1000 + 20 - 1);
        assert_eq!(count_admitted(bucket(0.5, 1.0), 10, 10), 5);
        let fast = count_admitted(bucket(3e5, 10.0), 1_000_000, 1);
        assert!((300_000..=300_010).contains(&fast), "{fast}");
    }

    #[test]
    fn demand_below_rate_is_never_rejected() {
        assert_eq!(count_admitted(bucket(1000.0, 1.0), 1000, 5), 5000);
        assert_eq!(count_admitted(bucket(7.0, 1.0), 6, 60), 360);
    }

    #[test]
    fn rejection_returns_exact_wait_for_next_token() {
        let meter = bucket(10.0, 2.0);
        let used = meter.take(meter.take(meter.full(5), 5).unwrap(), 5).unwrap();
        let wait = meter.take(used, 5).unwrap_err();
        assert_eq!(wait, SECOND / 10);
        assert!(meter.take(used, 5 + wait - 1).is_err());
        assert!(meter.take(used, 5 + wait).is_ok());
    }

    #[test]
    fn window_admits_limit_then_resets() {
        let meter = window(3, Duration::from_secs(10));
        let mut used = meter.full(0);
        for n in 0..3 {
            used = meter.take(used, n * SECOND).unwrap();
        }
        assert_eq!(meter.take(used, 4 * SECOND), Err(6 * SECOND));
        assert_eq!(meter.level(meter.take(used, 10 * SECOND).unwrap(), 10 * SECOND), 2.0);
    }

    #[test]
    fn stale_clock_does_not_reopen_old_window() {
        let meter = window(1, Duration::from_secs(1));
        let used = meter.take(meter.full(SECOND), SECOND).unwrap();
        assert!(meter.take(used, SECOND - 1).is_err());
    }

    #[test]
    fn debt_is_capped_at_half_a_second_of_refill() {
        let meter = bucket(100.0, 10.0);
        let used = meter.debit(meter.full(0), 0, 1_000_000.0);
        assert_eq!(meter.level(used, 0), -50.0);
        assert!(meter.take(used, SECOND / 2).is_err());
        assert!(meter.take(used, SECOND / 2 + SECOND / 100).is_ok());
        assert_eq!(meter.debit(used, 0, f64::INFINITY), used);
    }

    #[test]
    fn debit_affects_only_current_window() {
        let meter = window(100, Duration::from_secs(1));
        let used = meter.debit(meter.full(0), 0, 1_000_000.0);
        assert!(meter.take(used, 0).is_err());
        assert_eq!(meter.level(used, SECOND), 100.0);
    }

    #[test]
    fn windows_align_to_wall_clock() {
        let limit = NonZeroU32::new(1).unwrap();
        let algorithm = Algorithm::FixedWindow { limit, window: Duration::from_secs(60) };
        // Tick 0 is 50 s into a minute.
        let meter = Meter::new(algorithm, 120_050_000);
        let used = meter.take(meter.full(0), 0).unwrap();
        assert_eq!(meter.take(used, 4 * SECOND), Err(6 * SECOND));
        assert!(meter.take(used, 10 * SECOND).is_ok());
    }

    #[test]
    fn level_round_trips_and_is_clamped() {
        let now = 100 * SECOND;
        for (meter, levels) in [
            (bucket(100.0, 20.0), [20.0, 7.5, 0.0, -30.0]),
            (window(20, Duration::from_secs(1)), [20.0, 7.0, 0.0, -30.0]),
        ] {
            for level in levels {
                let actual = meter.level(meter.at_level(level, now), now);
                assert!((actual - level).abs() < 1e-6, "{meter:?} {level} {actual}");
            }
            assert_eq!(meter.level(meter.at_level(1e9, now), now), 20.0);
        }
        assert_eq!(bucket(100.0, 20.0).level(bucket(100.0, 20.0).at_level(-1e9, now), now), -50.0);
    }

    #[test]
    fn slowed_meter_scales_burst_and_rate() {
        let scaled = bucket(100.0, 20.0).slowed(0.25);
        assert_eq!(count_admitted(scaled, 10_000, 10), 250 + 5 - 1);
        let scaled = window(20, Duration::from_secs(1)).slowed(0.25);
        assert_eq!(scaled.burst(), 5.0);
    }

    /// A peer's report from just before a window ends belongs to that window, not to the next one.
    #[test]
    fn calendar_months_reset_at_midnight_on_the_first() {
        let monthly =
            Algorithm::FixedWindow { limit: 1.try_into().unwrap(), window: CALENDAR_MONTH };
        let meter = Meter::new(
            monthly,
            tidegate_base::common::time::of_rfc3339("2027-11-30T23:59:59Z").unwrap(),
        );
        let (mut used, mut start) = (meter.take(meter.full(0), 0).unwrap(), SECOND);
        for days in [31, 31, 29, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31, 31, 28, 31] {
            assert_eq!(meter.take(used, start - 1), Err(1));
            assert!(!meter.same_window(start, meter.window_left(start - 1)));
            used = meter.take(used, start).unwrap();
            assert_eq!(meter.period_at(start), days * TICKS_PER_DAY);
            start += days * TICKS_PER_DAY;
        }
    }

    #[test]
    fn same_window_is_correct_at_window_boundary() {
        let meter = window(20, Duration::from_secs(1));
        let left = Duration::from_millis(meter.window_left(SECOND - 1).as_millis() as u64);
        assert!(meter.same_window(SECOND - 1, left) && !meter.same_window(SECOND + 1, left));
    }

    #[test]
    fn fuller_bucket_has_smaller_state() {
        for meter in [bucket(10.0, 5.0), window(5, Duration::from_secs(1))] {
            let now = 10 * SECOND;
            let full = meter.full(now);
            let one_taken = meter.take(full, now).unwrap();
            let two_taken = meter.take(one_taken, now).unwrap();
            let expired = meter.take(meter.full(0), 0).unwrap();
            assert!(full < one_taken && one_taken < two_taken && expired < full, "{meter:?}");
        }
    }

    /// Each of three nodes has a third of 90 per second, so 20 tokens drain at 30 per second.
    #[test]
    fn local_usage_leaks_at_node_share_of_rate() {
        let meter = bucket(90.0, 30.0);
        let mut local = BucketState::default();
        for _ in 0..20 {
            local = meter.add_local_usage(local, 0, 3, 1);
        }
        assert!((meter.local_usage(local, 0, 3) - 20.0).abs() < 1e-6);
        assert!((meter.local_usage(local, SECOND / 3, 3) - 10.0).abs() < 1e-6);
        assert_eq!(meter.local_usage(local, SECOND, 3), 0.0);
    }

    const DAY: Duration = Duration::from_secs(86_400);

    /// Makes `attempts` attempts on a full bucket. Returns the tokens taken and the final state.
    fn take_repeatedly(meter: Meter, now: Ticks, attempts: u32) -> (u32, BucketState) {
        let (mut used, mut taken) = (meter.full(now), 0);
        for _ in 0..attempts {
            if let Ok(next) = meter.take(used, now) {
                (used, taken) = (next, taken + 1);
            }
        }
        (taken, used)
    }

    #[test]
    fn extreme_limits_stay_accurate_after_years_of_uptime() {
        for (limit, window) in [
            (1, 30 * DAY),
            (1, 366 * DAY),
            (10, 366 * DAY),
            (1, Duration::from_millis(1)),
            (1_000_000, Duration::from_secs(1)),
            (100_000_000, DAY),
        ] {
            let rate = f64::from(limit) / window.as_secs_f64();
            let fixed_window =
                Algorithm::FixedWindow { limit: NonZeroU32::new(limit).unwrap(), window };
            for meter in [bucket(rate, f64::from(limit)), Meter::new(fixed_window, 0)] {
                for now in [0, ticks_of(400 * DAY), ticks_of(5 * 365 * DAY)] {
                    let attempts = limit.min(5_000) + 5;
                    let (taken, used) = take_repeatedly(meter, now, attempts);
                    assert_eq!(taken, limit.min(attempts), "{meter:?} at {now}");
                    let expected_level = f64::from(limit - taken);
                    assert!(
                        (meter.level(used, now) - expected_level).abs() < 1e-3,
                        "{meter:?} at {now}"
                    );
                    let refilled_level = meter.level(used, now + ticks_of(window));
                    assert!(
                        (refilled_level - f64::from(limit)).abs() < 1e-3,
                        "{meter:?} at {now}: {refilled_level}"
                    );
                }
            }
        }
    }

    /// A bucket holds at most three years of tokens: 36 at one per month, and fewer at lower rates.
    #[test]
    fn burst_is_capped_by_max_refill_time() {
        let one_per_month = 1.0 / (30.0 * 86_400.0);
        let unscaled = bucket(one_per_month, 1e6);
        for (meter, expected) in
            [(unscaled, 36), (unscaled.slowed(0.1), 3), (unscaled.slowed(1e-6), 1)]
        {
            let (taken, used) = take_repeatedly(meter, 7, 100);
            assert_eq!(taken, expected);
            assert!(meter.level(used, 7) < 1.0, "{meter:?}");
        }
    }

    #[test]
    fn local_usage_of_slow_limit_is_accurate_in_large_cluster() {
        let meter = bucket(10.0 / (30.0 * 86_400.0), 10.0);
        let now = ticks_of(365 * DAY);
        let local = (0..10)
            .fold(BucketState::default(), |local, _| meter.add_local_usage(local, now, 1000, 1));
        assert!((meter.local_usage(local, now, 1000) - 10.0).abs() < 1e-3);
    }

    #[test]
    fn millisecond_window_counts_millions() {
        let meter = window(u32::MAX, Duration::from_millis(1));
        let now = ticks_of(5 * 365 * DAY);
        let used = meter.debit(meter.full(now), now, 1e6);
        assert!(meter.take(used, now).is_ok());
        assert!(meter.take(meter.debit(used, now, 1e12), now).is_err());
        assert_eq!(meter.level(used, now + SECOND), meter.burst());
    }

    #[test]
    fn out_of_range_quotas_are_clamped() {
        for (rate, burst) in [(0.0, 0.0), (-1.0, -5.0), (f64::NAN, f64::NAN), (1e300, 1e300)] {
            let meter = bucket(rate, burst);
            let used = meter.take(meter.full(7), 7).expect("a full bucket has a token");
            meter.debit(used, 7, f64::INFINITY);
        }
        for limit in [1, u32::MAX] {
            let meter = window(limit, Duration::ZERO);
            assert!(meter.take(meter.full(7), 7).is_ok());
            let used = meter.debit(meter.full(7), 7, f64::INFINITY);
            assert!(meter.take(used, 7).is_err());
        }
    }
}
