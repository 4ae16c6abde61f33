//! A token bucket that limits bandwidth by delaying reads. The size of a read is not known in
//! advance, so it is charged afterwards, and the next read waits until the debt is repaid.
//!
//! The bucket's state is a single time, `paid_at`, by which all charged bytes are paid for:
//!
//! ```text
//! ── now ──────────── paid_at ──▶   debt: wait until paid_at
//! ── paid_at ──────── now ──────▶   credit: capped at MAX_CREDIT
//! ```

use std::fmt;
use std::num::NonZeroU64;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use super::cap_key::CapKey;

/// Maximum credit for an idle or late reader. It covers timer jitter, yet adds only 1% over 5
/// seconds.
const MAX_CREDIT: Duration = Duration::from_millis(50);
/// How far datagrams may run ahead of the rate. They cannot be delayed, so without this allowance
/// the second of two consecutive datagrams would be dropped.
const MAX_DATAGRAM_DEBT: Duration = Duration::from_millis(200);
/// Deferred bytes are charged up to this debt, which lasts beyond the next sample.
const MAX_REPAYMENT_DEBT: Duration = Duration::from_millis(150);
/// How long a cluster-wide pacer is needed after its last use, at most, to report its traffic and
/// to repay its advance.
const MAX_SETTLEMENT: Duration = Duration::from_secs(15);

/// A bandwidth limit that connections and threads can share.
#[derive(Debug)]
pub struct Pacer {
    rate: NonZeroU64,
    /// The effective rate: either the configured rate or this node's share of it.
    current_rate: AtomicU64,
    start: Instant,
    /// Nanoseconds after `start`.
    paid_at: AtomicU64,
    shared: Option<Box<ClusterState>>,
}

/// Additional state for a cluster-wide limit.
struct ClusterState {
    key: CapKey,
    /// Bytes charged since the last sample.
    bytes_charged: AtomicU64,
    /// Datagram bytes that exceeded the burst of this node's share. They are charged later, because
    /// the share grows only after the burst has been reported.
    bytes_deferred: AtomicU64,
    /// Whether `on_active` has been called since the pacer was last idle.
    active: AtomicBool,
    on_active: Box<dyn Fn() + Send + Sync>,
}

impl fmt::Debug for ClusterState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterState").field("key", &self.key).finish_non_exhaustive()
    }
}

impl Pacer {
    /// Creates a pacer for `rate` bytes per second, with no credit and no debt.
    pub fn new(rate: NonZeroU64, now: Instant) -> Self {
        Pacer {
            rate,
            current_rate: AtomicU64::new(rate.get()),
            start: now,
            paid_at: AtomicU64::new(0),
            shared: None,
        }
    }

    /// Creates a pacer for a cluster-wide limit. `on_active` is called when traffic starts after an
    /// idle period.
    #[doc(hidden)]
    pub fn shared(
        rate: NonZeroU64,
        now: Instant,
        key: CapKey,
        on_active: Box<dyn Fn() + Send + Sync>,
    ) -> Self {
        let (bytes_charged, active) = (AtomicU64::new(0), AtomicBool::new(false));
        let shared = Some(Box::new(ClusterState {
            key,
            bytes_charged,
            bytes_deferred: AtomicU64::new(0),
            active,
            on_active,
        }));
        Pacer { shared, ..Pacer::new(rate, now) }
    }

    /// Returns the configured rate in bytes per second. For a cluster-wide limit, this is the
    /// total.
    pub fn rate(&self) -> NonZeroU64 {
        self.rate
    }

    /// Returns this node's current rate in bytes per second.
    pub fn current_rate(&self) -> u64 {
        self.current_rate.load(Ordering::Relaxed)
    }

    #[doc(hidden)]
    pub fn set_rate(&self, rate: u64) {
        self.current_rate.store(rate.max(1), Ordering::Relaxed);
    }

    /// Returns the key of a cluster-wide limit.
    #[doc(hidden)]
    pub fn key(&self) -> Option<CapKey> {
        self.shared.as_ref().map(|shared| shared.key)
    }

    /// Returns and resets the number of bytes charged since the last call.
    #[doc(hidden)]
    pub fn take_bytes_charged(&self) -> u64 {
        self.shared.as_ref().map_or(0, |shared| shared.bytes_charged.swap(0, Ordering::Relaxed))
    }

    /// Marks the pacer as idle, so that the next charge calls `on_active`.
    #[doc(hidden)]
    pub fn set_idle(&self) {
        if let Some(shared) = &self.shared {
            shared.active.store(false, Ordering::SeqCst);
        }
    }

    /// Returns the maximum size of one read: about 16 ms of traffic, up to 256 KiB. To avoid tiny
    /// reads at low rates, it is at least 1 KiB or 50 ms of traffic, whichever is smaller.
    pub fn quantum(&self) -> usize {
        let rate = self.current_rate();
        let min_quantum = (rate / 20).clamp(1, 1024);
        (rate / 64).clamp(min_quantum, 256 * 1024) as usize
    }

    /// Charges for `bytes` that were transferred, and returns the delay before the next read.
    /// `paid_at`, the time by which the rate covers all charged bytes, advances by their cost.
    pub fn charge(&self, bytes: usize, now: Instant) -> Duration {
        let now = self.since_start(now);
        let cost = (bytes as f64 * (1e9 / self.current_rate() as f64)).round() as u64;
        if let Some(shared) = &self.shared {
            shared.bytes_charged.fetch_add(bytes as u64, Ordering::Relaxed);
            if !shared.active.load(Ordering::Relaxed) && !shared.active.swap(true, Ordering::SeqCst)
            {
                (shared.on_active)();
            }
        }
        let earliest = now.saturating_sub(MAX_CREDIT.as_nanos() as u64);
        let add_cost = |paid_at: u64| paid_at.max(earliest).saturating_add(cost);
        let previous =
            match self.paid_at.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |paid_at| {
                Some(add_cost(paid_at))
            }) {
                Ok(previous) | Err(previous) => previous,
            };
        Duration::from_nanos(add_cost(previous).saturating_sub(now))
    }

    /// Returns the delay before the next read, without charging.
    pub fn wait(&self, now: Instant) -> Duration {
        let paid_at = self.paid_at.load(Ordering::Relaxed);
        Duration::from_nanos(paid_at.saturating_sub(self.since_start(now)))
    }

    /// Whether a datagram may pass. Datagrams cannot be delayed, so they may run ahead of the rate
    /// by `MAX_DATAGRAM_DEBT`. Under a cluster-wide limit, they may also borrow the burst of the
    /// other nodes' shares, which is charged later.
    #[doc(hidden)]
    pub fn admits_datagram(&self, now: Instant) -> bool {
        self.wait(now) <= MAX_DATAGRAM_DEBT
            || self.shared.as_ref().is_some_and(|shared| {
                let remaining_rate = self.rate.get().saturating_sub(self.current_rate());
                let burst = remaining_rate as f64 * (MAX_CREDIT + MAX_DATAGRAM_DEBT).as_secs_f64();
                shared.bytes_deferred.load(Ordering::Relaxed) < burst as u64
            })
    }

    /// Charges for an admitted datagram. Under a cluster-wide limit, bytes beyond this node's
    /// maximum debt are set aside for `charge_deferred`.
    #[doc(hidden)]
    pub fn charge_datagram(&self, bytes: usize, now: Instant) {
        if let Some(shared) = &self.shared
            && self.wait(now) > MAX_DATAGRAM_DEBT
        {
            shared.bytes_deferred.fetch_add(bytes as u64, Ordering::Relaxed);
            // An empty charge marks the pacer as active.
            self.charge(0, now);
        } else {
            self.charge(bytes, now);
        }
    }

    /// Charges deferred bytes to the unused part of the share, and returns whether any remain. Calls
    /// must not be concurrent.
    #[doc(hidden)]
    pub fn charge_deferred(&self, now: Instant) -> bool {
        let Some(shared) = &self.shared else { return false };
        let deferred = shared.bytes_deferred.load(Ordering::Relaxed);
        let unused = MAX_REPAYMENT_DEBT.saturating_sub(self.wait(now)).as_secs_f64();
        let bytes = deferred.min((self.current_rate() as f64 * unused).ceil() as u64);
        if bytes > 0 {
            self.charge(bytes as usize, now);
            shared.bytes_deferred.fetch_sub(bytes, Ordering::Relaxed);
        }
        deferred > bytes
    }

    /// Whether the pacer is limiting traffic. A reader that wakes slightly late still counts.
    #[doc(hidden)]
    pub fn is_busy(&self, now: Instant) -> bool {
        self.unused_for(now) < MAX_CREDIT / 4
    }

    /// Whether a new pacer could replace this one without forgiving any traffic.
    #[doc(hidden)]
    #[inline]
    pub fn is_settled(&self, now: Instant) -> bool {
        match &self.shared {
            Some(shared) if shared.active.load(Ordering::Relaxed) => {
                self.unused_for(now) >= MAX_SETTLEMENT
            }
            _ => self.wait(now).is_zero(),
        }
    }

    /// The time since all charged bytes were paid for.
    fn unused_for(&self, now: Instant) -> Duration {
        let paid_at = self.paid_at.load(Ordering::Relaxed);
        Duration::from_nanos(self.since_start(now).saturating_sub(paid_at))
    }

    /// Whether the pacer has ever been charged, and so could be in debt.
    #[doc(hidden)]
    #[inline]
    pub fn was_used(&self) -> bool {
        self.paid_at.load(Ordering::Relaxed) > 0
    }

    /// Nanoseconds from the pacer's creation to `now`.
    fn since_start(&self, now: Instant) -> u64 {
        now.saturating_duration_since(self.start).as_nanos() as u64
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::common::time;

    const KIB: u64 = 1024;
    const MIB: u64 = 1024 * KIB;

    fn pacer(rate: u64, now: Instant) -> Pacer {
        Pacer::new(NonZeroU64::new(rate).unwrap(), now)
    }

    /// Simulates `readers` that share a pacer for `duration`, with maximum-size reads and timers
    /// that fire `timer_delay` late. Returns the bytes transferred.
    fn simulate_transfer(
        rate: u64,
        readers: usize,
        duration: Duration,
        timer_delay: Duration,
    ) -> u64 {
        let start = time::now();
        let pacer = pacer(rate, start);
        let mut next_read = vec![start; readers];
        let mut transferred = 0;
        loop {
            let reader = (0..readers).min_by_key(|n| next_read[*n]).unwrap();
            let now = next_read[reader];
            if now >= start + duration {
                return transferred;
            }
            transferred += pacer.quantum() as u64;
            let wait = pacer.charge(pacer.quantum(), now);
            let timer_delay = if wait.is_zero() { Duration::from_micros(20) } else { timer_delay };
            next_read[reader] = now + wait + timer_delay;
        }
    }

    #[test]
    fn rate_is_accurate_to_five_percent_with_late_timers() {
        let duration = Duration::from_secs(5);
        for rate in [64 * KIB, 512 * KIB, 10 * MIB, 100 * MIB, 1024 * MIB] {
            for (readers, timer_delay) in [(1, 0), (1, 1_500), (4, 1_500), (50, 3_000)] {
                let timer_delay = Duration::from_micros(timer_delay);
                let share = simulate_transfer(rate, readers, duration, timer_delay) as f64
                    / (5 * rate) as f64;
                // Each reader's first read is not delayed, so allow one extra quantum per reader.
                let first_read_allowance =
                    (readers as u64 * pacer(rate, time::now()).quantum() as u64) as f64
                        / (5 * rate) as f64;
                assert!(
                    (0.95..1.05 + first_read_allowance).contains(&share),
                    "{rate} B/s, {readers} readers: {share}"
                );
            }
        }
    }

    #[test]
    fn idle_credit_is_capped() {
        let start = time::now();
        let pacer = pacer(MIB, start);
        let later = start + Duration::from_secs(60);
        let credit = (MIB as f64 * MAX_CREDIT.as_secs_f64()) as usize;
        assert_eq!(pacer.charge(credit, later), Duration::ZERO);
        let wait = pacer.charge(MIB as usize / 10, later);
        assert!((99..=101).contains(&wait.as_millis()), "{wait:?}");
        assert_eq!(pacer.wait(later), wait);
    }

    #[test]
    fn burst_after_idle_is_small() {
        let start = time::now();
        for rate in [64 * KIB, 10 * MIB, 100 * MIB] {
            let pacer = pacer(rate, start);
            let later = start + Duration::from_secs(60);
            let mut burst = pacer.quantum() as u64;
            while pacer.charge(pacer.quantum(), later).is_zero() {
                burst += pacer.quantum() as u64;
            }
            assert!(burst * 50 <= 5 * rate, "{rate} B/s: {burst} B in one burst");
        }
    }

    #[test]
    fn quantum_scales_with_rate() {
        let quantum = |rate| pacer(rate, time::now()).quantum();
        assert_eq!(quantum(64 * KIB), 1024);
        assert_eq!(quantum(100 * MIB), 256 * 1024);
        assert_eq!(quantum(2 * MIB), 32 * 1024);
        assert_eq!(quantum(1), 1);
        assert_eq!(quantum(2000), 100);
    }

    #[test]
    fn concurrent_charges_are_not_lost() {
        let start = time::now();
        let pacer = Arc::new(pacer(MIB, start));
        std::thread::scope(|scope| {
            for _ in 0..4 {
                let pacer = Arc::clone(&pacer);
                scope.spawn(move || {
                    for _ in 0..10_000 {
                        pacer.charge(1024, start);
                    }
                });
            }
        });
        let debt_seconds = pacer.wait(start).as_secs_f64();
        assert!((debt_seconds - 40_000.0 / 1024.0).abs() < 0.001, "{debt_seconds}");
    }

    #[test]
    fn huge_charge_saturates() {
        let start = time::now();
        let pacer = pacer(1, start);
        pacer.charge(usize::MAX, start);
        assert!(pacer.charge(usize::MAX, start) > Duration::from_secs(1_000_000));
    }
}
