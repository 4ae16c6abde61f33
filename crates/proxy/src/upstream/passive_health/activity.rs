//! When a backend last responded, failed or was reachable. All times are the backend's age in
//! milliseconds, so that workers can share them through atomics.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tidegate_base::health::failover::FAILURE_MEMORY;

/// For this long after a backend has closed an idle connection without notice, it may do so again.
const EARLY_CLOSE_MEMORY: Duration = Duration::from_secs(60);
/// Minimum time between two replacements of idle connections to one backend. It bounds their cost in
/// handshakes and local ports.
const REPLACEMENT_SPACING: Duration = Duration::from_millis(10);
/// An ejection within this time of a refused or dropped connection is attributed to a restart.
const DROP_MEMORY: Duration = Duration::from_secs(1);

/// The recent events at one address. While nothing fails, a request writes at most once per
/// millisecond, so the workers keep sharing the cache line.
#[derive(Debug, Default)]
pub(in crate::upstream) struct Activity {
    last_response: Mark,
    /// Cleared by the next success.
    last_failure: Mark,
    /// When the backend last accepted a connection for a client.
    last_accept: Mark,
    /// The first failed connection attempt since one succeeded.
    unreachable_since: Mark,
    /// When the backend last refused a connection, or closed one without a response.
    last_drop: Mark,
    next_sample: Mark,
    /// When the backend was last found to have closed an idle connection without notice.
    last_early_close: Mark,
    next_replacement: Mark,
    /// When the address was last known to belong to its container. Other backends leave it unset.
    owner_confirmed: Mark,
}

impl Activity {
    #[inline]
    pub(in crate::upstream) fn record_response(&self, age: Duration) {
        self.last_response.set(age);
    }

    /// Whether the backend has responded to any request after it had the given `age`.
    pub(in crate::upstream) fn has_responded_since(&self, age: Duration) -> bool {
        self.last_response.get().is_some_and(|response| response > age)
    }

    /// Whether the backend has responded during the `period` that ends at `age`.
    pub(in crate::upstream) fn has_responded_within(
        &self,
        period: Duration,
        age: Duration,
    ) -> bool {
        self.last_response.get().is_some_and(|response| age < response + period)
    }

    pub(in crate::upstream) fn record_failure(&self, age: Duration) {
        self.last_failure.set(age);
    }

    #[inline]
    pub(in crate::upstream) fn record_success(&self) {
        self.last_failure.clear();
    }

    /// Whether the latest result is a recent failure.
    pub(in crate::upstream) fn is_failing(&self, age: Duration) -> bool {
        self.last_failure.get().is_some_and(|failure| age < failure + FAILURE_MEMORY)
    }

    #[inline]
    pub(in crate::upstream) fn record_accept(&self, age: Duration) {
        self.last_accept.set(age);
    }

    /// Whether the backend has accepted a connection during the `period` that ends at `age`.
    pub(in crate::upstream) fn has_accepted_within(&self, period: Duration, age: Duration) -> bool {
        self.last_accept.get().is_some_and(|at| age < at + period)
    }

    pub(in crate::upstream) fn record_unreachable(&self, age: Duration) {
        if !self.is_unreachable() {
            self.unreachable_since.set(age);
        }
    }

    /// Records an accepted connection. Returns whether the backend was unreachable until now.
    pub(in crate::upstream) fn record_reachable(&self) -> bool {
        self.unreachable_since.clear()
    }

    pub(in crate::upstream) fn is_unreachable(&self) -> bool {
        self.unreachable_since.get().is_some()
    }

    /// For how long no connection attempt has succeeded, counted from the first failure.
    pub(in crate::upstream) fn downtime(&self, age: Duration) -> Duration {
        self.unreachable_since.get().map_or(Duration::ZERO, |since| age.saturating_sub(since))
    }

    pub(in crate::upstream) fn record_drop(&self, age: Duration) {
        self.last_drop.set(age);
    }

    /// Whether the backend has just refused or dropped a connection.
    pub(in crate::upstream) fn may_be_restarting(&self, age: Duration) -> bool {
        self.last_drop.get().is_some_and(|at| age < at + DROP_MEMORY)
    }

    pub(in crate::upstream) fn record_early_close(&self, age: Duration) {
        self.last_early_close.set(age);
    }

    /// Whether a request that cannot be resent should replace an idle connection with a new one,
    /// because the backend may close the idle one just as the request is sent. After returning
    /// `true`, this allows no further replacement for `REPLACEMENT_SPACING`.
    pub(in crate::upstream) fn claim_replacement(&self, age: Duration) -> bool {
        let is_due = self.last_early_close.get().is_some_and(|at| age < at + EARLY_CLOSE_MEMORY)
            && self.next_replacement.get().is_none_or(|at| age >= at);
        if is_due {
            self.next_replacement.set(age + REPLACEMENT_SPACING);
        }
        is_due
    }

    /// Records that the address still belonged to its container at `age`.
    pub(in crate::upstream) fn confirm_owner(&self, age: Duration) {
        let encoded = Mark::encode(age);
        if self.owner_confirmed.0.load(Relaxed) < encoded {
            self.owner_confirmed.0.fetch_max(encoded, Relaxed);
        }
    }

    #[inline]
    pub(in crate::upstream) fn owner_confirmed_at(&self) -> Option<Duration> {
        self.owner_confirmed.get()
    }

    #[inline]
    pub(super) fn is_sample_due(&self, age: Duration) -> bool {
        self.next_sample.0.load(Relaxed) <= Mark::encode(age)
    }

    pub(in crate::upstream) fn schedule_sample(&self, age: Duration) {
        self.next_sample.set(age);
    }
}

/// An optional age. It is stored with an offset of 1, so that 0 can mean "none".
#[derive(Debug, Default)]
struct Mark(AtomicU64);

impl Mark {
    /// Converts `age` to milliseconds plus 1, so that 0 can mean "not set".
    #[inline]
    fn encode(age: Duration) -> u64 {
        age.as_secs() * 1000 + u64::from(age.subsec_millis()) + 1
    }

    fn get(&self) -> Option<Duration> {
        self.0.load(Relaxed).checked_sub(1).map(Duration::from_millis)
    }

    #[inline]
    fn set(&self, age: Duration) {
        let encoded = Mark::encode(age);
        if self.0.load(Relaxed) != encoded {
            self.0.store(encoded, Relaxed);
        }
    }

    /// Clears the time, and returns whether it was set. Reading first avoids a write to a cache
    /// line that all workers share.
    #[inline]
    fn clear(&self) -> bool {
        let was_set = self.0.load(Relaxed) != 0;
        if was_set {
            self.0.store(0, Relaxed);
        }
        was_set
    }
}
