//! Cluster-wide bandwidth limits. Each pacer runs at this node's share of the total rate, as
//! assigned by the key's owner.
//!
//! ```text
//!   relay ─ charge ─▶ pacer ─ active ─▶ sample ─▶ agent ─▶ the key's owner
//!                       ▲                                      │
//!                       └──────────── set_share ───────────────┘
//! ```
//!
//! Only pacers with significant traffic are reported. An idle pacer starts at the full rate, so
//! that a short transfer need not wait for the owner. The bytes that it transfers without a share
//! are an *advance*. The pacer keeps its share until it has left as many bytes unused, so pausing
//! gains a client nothing. If the owner does not respond, the pacer uses an equal share.

use std::collections::HashMap;
use std::fmt;
use std::num::NonZeroU64;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::caps::permits::CapKey;
use crate::cluster_api::NoCluster;
use tidegate_base::pacing::Pacer;

/// If the owner has not responded for this long, its pacers fall back to an equal share.
const OWNER_TIMEOUT: Duration = Duration::from_secs(1);
/// The same timeout for a pacer that has no share yet.
const FIRST_SHARE_TIMEOUT: Duration = Duration::from_millis(150);
/// A pacer starts with at most this many equal shares, which bounds the burst of a large cluster.
const MAX_INITIAL_SHARES: u64 = 10;
/// A pacer that uses less than its equal share divided by this is not reported.
const IDLE_DIVISOR: f64 = 64.0;

/// This node's bandwidth usage for one key.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct BandwidthDemand {
    /// The key of the limit.
    pub key: CapKey,
    /// The cluster-wide limit in bytes per second.
    pub rate: u64,
    /// The throughput since the last sample, in bytes per second.
    pub moved: u64,
    /// Whether the node is saturating its share and could use more.
    pub hungry: bool,
}

/// The cluster agent's interface to the shared pacers.
pub trait PacerControl: Send + Sync {
    /// Appends each pacer's throughput since the last call to `out`, omitting almost idle pacers.
    fn sample(&self, now: Instant, out: &mut Vec<BandwidthDemand>);

    /// Sets this node's share of `key` to `rate` bytes per second.
    fn set_share(&self, now: Instant, key: CapKey, rate: u64);

    /// Sets the number of live nodes.
    fn set_nodes(&self, alive: usize);
}

impl PacerControl for NoCluster {
    fn sample(&self, _: Instant, _: &mut Vec<BandwidthDemand>) {}

    fn set_share(&self, _: Instant, _: CapKey, _: u64) {}

    fn set_nodes(&self, _: usize) {}
}

/// Tracks a node's active cluster-wide pacers.
pub struct SharedPacers {
    nodes: AtomicUsize,
    /// Pacers that became active since the last sample.
    active: Mutex<Vec<Weak<Pacer>>>,
    sampler: Mutex<SamplerState>,
}

#[derive(Default)]
struct SamplerState {
    sampled_at: Option<Instant>,
    tracked: HashMap<CapKey, TrackedPacer>,
}

struct TrackedPacer {
    pacer: Weak<Pacer>,
    /// When the pacer falls back to an equal share. `None` while it is not being reported.
    reply_deadline: Option<Instant>,
    has_share: bool,
    /// The bytes that were transferred without a share, and have not been repaid.
    advance: f64,
    was_busy: bool,
}

impl TrackedPacer {
    fn new(pacer: Weak<Pacer>) -> Self {
        TrackedPacer {
            pacer,
            reply_deadline: None,
            has_share: false,
            advance: 0.0,
            was_busy: false,
        }
    }

    /// Accounts for the last `seconds` of traffic. Returns whether the pacer must be reported.
    fn record(&mut self, pacer: &Pacer, throughput: f64, seconds: f64, equal_share: u64) -> bool {
        let idle_rate = equal_share as f64 / IDLE_DIVISOR;
        let excess = if self.has_share {
            // The pacer itself delays traffic beyond its share.
            (throughput - pacer.current_rate() as f64).min(0.0)
        } else {
            throughput - idle_rate
        };
        self.advance = (self.advance + excess * seconds).max(0.0);
        // The owner must learn that a busy node has become idle.
        throughput >= idle_rate || self.advance > 0.0 || self.was_busy
    }
}

impl Default for SharedPacers {
    fn default() -> Self {
        SharedPacers {
            nodes: AtomicUsize::new(1),
            active: Mutex::default(),
            sampler: Mutex::default(),
        }
    }
}

impl SharedPacers {
    /// Creates a pacer for `key` with a cluster-wide limit of `rate` bytes per second.
    pub fn pacer(self: &Arc<Self>, key: CapKey, rate: NonZeroU64, now: Instant) -> Arc<Pacer> {
        let pacer = Arc::new_cyclic(|weak| {
            let pacers = Arc::clone(self);
            let weak = Weak::clone(weak);
            Pacer::shared(rate, now, key, Box::new(move || pacers.active.lock().push(weak.clone())))
        });
        pacer.set_rate(self.initial_rate(rate.get()));
        pacer
    }

    fn nodes(&self) -> u64 {
        self.nodes.load(Ordering::Relaxed).max(1) as u64
    }

    fn equal_share(&self, rate: u64) -> u64 {
        rate.div_ceil(self.nodes())
    }

    /// A pacer's rate until the owner assigns it a share of the cluster-wide `rate`.
    fn initial_rate(&self, rate: u64) -> u64 {
        self.equal_share(rate).saturating_mul(MAX_INITIAL_SHARES).min(rate)
    }
}

impl PacerControl for SharedPacers {
    fn sample(&self, now: Instant, out: &mut Vec<BandwidthDemand>) {
        let mut sampler = self.sampler.lock();
        for pacer in std::mem::take(&mut *self.active.lock()) {
            let Some(key) = pacer.upgrade().and_then(|pacer| pacer.key()) else { continue };
            sampler.tracked.insert(key, TrackedPacer::new(pacer));
        }
        let elapsed = sampler.sampled_at.replace(now).map(|at| now.saturating_duration_since(at));
        let Some(seconds) = elapsed.map(|elapsed| elapsed.as_secs_f64()).filter(|s| *s > 0.0)
        else {
            return;
        };
        sampler.tracked.retain(|key, tracked| {
            let Some(pacer) = tracked.pacer.upgrade() else { return false };
            let rate = pacer.rate().get();
            let has_deferred_bytes = pacer.charge_deferred(now);
            let throughput = pacer.take_bytes_charged() as f64 / seconds;
            if !tracked.record(&pacer, throughput, seconds, self.equal_share(rate)) {
                // The pacer is almost idle, so its next transfer can start with an advance.
                pacer.set_rate(self.initial_rate(rate));
                (tracked.reply_deadline, tracked.has_share) = (None, false);
                if throughput == 0.0 && !has_deferred_bytes {
                    pacer.set_idle();
                    return false;
                }
                return true;
            }
            if now >= *tracked.reply_deadline.get_or_insert(now + FIRST_SHARE_TIMEOUT) {
                pacer.set_rate(self.equal_share(rate));
                tracked.has_share = true;
            }
            tracked.was_busy = pacer.is_busy(now);
            out.push(BandwidthDemand {
                key: *key,
                rate,
                moved: throughput as u64,
                hungry: tracked.was_busy,
            });
            true
        });
    }

    fn set_share(&self, now: Instant, key: CapKey, rate: u64) {
        let mut sampler = self.sampler.lock();
        let Some(tracked) = sampler.tracked.get_mut(&key) else { return };
        (tracked.reply_deadline, tracked.has_share) = (Some(now + OWNER_TIMEOUT), true);
        if let Some(pacer) = tracked.pacer.upgrade() {
            pacer.set_rate(rate.min(pacer.rate().get()));
        }
    }

    fn set_nodes(&self, alive: usize) {
        self.nodes.store(alive.max(1), Ordering::Relaxed);
    }
}

impl fmt::Debug for SharedPacers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SharedPacers").field("nodes", &self.nodes).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tidegate_base::common::{KeyHash, LimitId, time};

    const KEY: CapKey = CapKey { limit: LimitId(1), key: KeyHash(2) };
    const RATE: NonZeroU64 = NonZeroU64::new(1_000_000).unwrap();
    const TICK: Duration = Duration::from_millis(100);

    fn setup(nodes: usize) -> (Arc<SharedPacers>, Arc<Pacer>, Instant) {
        let (pacers, now) = (Arc::new(SharedPacers::default()), time::now());
        PacerControl::set_nodes(&*pacers, nodes);
        let pacer = pacers.pacer(KEY, RATE, now);
        (pacers, pacer, now)
    }

    fn sample(pacers: &SharedPacers, now: Instant) -> Vec<BandwidthDemand> {
        let mut out = Vec::new();
        pacers.sample(now, &mut out);
        out
    }

    #[test]
    fn only_significant_traffic_is_reported() {
        let (pacers, pacer, now) = setup(4);
        assert_eq!(sample(&pacers, now), []);
        pacer.charge(100, now);
        assert_eq!(sample(&pacers, now + TICK), []);
        pacer.charge(20_000, now + TICK);
        let demand = BandwidthDemand { key: KEY, rate: 1_000_000, moved: 200_000, hungry: false };
        assert_eq!(sample(&pacers, now + 2 * TICK), [demand]);
    }

    #[test]
    fn pacer_starts_at_the_full_rate_on_up_to_ten_nodes() {
        let rates = [3, 10, 20].map(|nodes| setup(nodes).1.current_rate());
        assert_eq!(rates, [1_000_000, 1_000_000, 500_000]);
    }

    #[test]
    fn full_rate_returns_only_after_the_advance_is_repaid() {
        let (pacers, pacer, now) = setup(10);
        sample(&pacers, now);
        pacer.charge(100_000, now);
        for round in 1..=10 {
            assert_eq!(sample(&pacers, now + round * TICK)[0].hungry, round == 1);
            assert!(round == 1 || pacer.current_rate() == 100_000);
            pacers.set_share(now + round * TICK, KEY, 100_000);
        }
        assert_eq!(sample(&pacers, now + 11 * TICK), []);
        assert_eq!(pacer.current_rate(), 1_000_000);
    }

    /// If no node assigns a share, each of the four nodes uses a quarter.
    #[test]
    fn falls_back_to_an_equal_share_without_an_owner() {
        let (pacers, pacer, started) = setup(4);
        let mut now = started;
        sample(&pacers, now);
        for _ in 0..3 {
            now += TICK;
            pacer.charge(50_000, now);
            sample(&pacers, now);
        }
        assert_eq!(pacer.current_rate(), 250_000);
        pacers.set_share(now, KEY, u64::MAX);
        assert_eq!(pacer.current_rate(), 1_000_000, "capped at the configured rate");
    }

    #[test]
    fn single_node_gets_the_full_rate_and_dropped_pacers_are_removed() {
        let (pacers, pacer, now) = setup(1);
        assert_eq!(pacer.current_rate(), 1_000_000);
        sample(&pacers, now);
        pacer.charge(50_000, now);
        assert_eq!(sample(&pacers, now + TICK).len(), 1);
        drop(pacer);
        assert_eq!(sample(&pacers, now + 2 * TICK), []);
        assert!(pacers.sampler.lock().tracked.is_empty());
    }

    #[test]
    fn idle_pacer_is_reported_again_when_traffic_resumes() {
        let (pacers, pacer, now) = setup(2);
        sample(&pacers, now);
        pacer.charge(50_000, now);
        assert_eq!(sample(&pacers, now + TICK).len(), 1);
        pacers.set_share(now + TICK, KEY, RATE.get());
        assert_eq!(sample(&pacers, now + 6 * TICK), []);
        assert!(pacers.sampler.lock().tracked.is_empty());
        pacer.charge(50_000, now);
        assert_eq!(sample(&pacers, now + 7 * TICK).len(), 1);
    }
}
