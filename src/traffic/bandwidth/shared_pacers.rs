//! Cluster-wide bandwidth limits. Each pacer runs at this node's share of the total rate, as
//! assigned by the key's owner.
//!
//! ```text
//!   relay ─ charge ─▶ pacer ─ active ─▶ sample ─▶ agent ─▶ the key's owner
//!                       ▲                                      │
//!                       └──────────── set_share ───────────────┘
//! ```
//!
//! Only pacers with significant traffic are reported. A new pacer starts with a small share, so
//! that it need not wait for the owner. If the owner does not respond, the pacer uses an equal
//! share.

use std::collections::HashMap;
use std::fmt;
use std::num::NonZeroU64;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::pacer::Pacer;
use crate::traffic::caps::permits::CapKey;
use crate::traffic::cluster_api::NoCluster;

/// If the owner has not responded for this long, its pacers fall back to an equal share.
const OWNER_TIMEOUT: Duration = Duration::from_secs(1);
/// A new pacer starts with its equal share divided by this.
const INITIAL_SHARE_DIVISOR: u64 = 2;
/// A pacer that uses less than its equal share divided by this is not reported.
const IDLE_DIVISOR: f64 = 64.0;
/// A pacer that uses this fraction of its rate counts as saturated.
const SATURATION: f64 = 0.9;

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
    /// Appends the usage since the last call to `out`, omitting pacers that are almost idle.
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
    sampled: Mutex<Sampled>,
}

#[derive(Default)]
struct Sampled {
    at: Option<Instant>,
    tracked: HashMap<CapKey, TrackedPacer>,
}

struct TrackedPacer {
    pacer: Weak<Pacer>,
    /// When the owner last responded, or when the pacer became active.
    last_reply: Instant,
}

impl Default for SharedPacers {
    fn default() -> Self {
        SharedPacers {
            nodes: AtomicUsize::new(1),
            active: Mutex::default(),
            sampled: Mutex::default(),
        }
    }
}

impl SharedPacers {
    /// Creates a pacer for `key` with a cluster-wide limit of `rate` bytes per second.
    pub fn pacer(self: &Arc<Self>, key: CapKey, rate: NonZeroU64, now: Instant) -> Arc<Pacer> {
        let pacer = Arc::new_cyclic(|weak| {
            let all = Arc::clone(self);
            let weak = Weak::clone(weak);
            Pacer::shared(rate, now, key, Box::new(move || all.active.lock().push(weak.clone())))
        });
        pacer.set_rate(self.initial_rate(rate.get()));
        pacer
    }

    fn nodes(&self) -> u64 {
        self.nodes.load(Ordering::Relaxed).max(1) as u64
    }

    fn even_share(&self, rate: u64) -> u64 {
        rate.div_ceil(self.nodes())
    }

    fn initial_rate(&self, rate: u64) -> u64 {
        match self.nodes() {
            1 => rate,
            _ => self.even_share(rate).div_ceil(INITIAL_SHARE_DIVISOR),
        }
    }
}

impl PacerControl for SharedPacers {
    fn sample(&self, now: Instant, out: &mut Vec<BandwidthDemand>) {
        let mut sampled = self.sampled.lock();
        for pacer in std::mem::take(&mut *self.active.lock()) {
            let Some(key) = pacer.upgrade().and_then(|pacer| pacer.key()) else { continue };
            sampled.tracked.insert(key, TrackedPacer { pacer, last_reply: now });
        }
        let since = sampled.at.replace(now).map(|at| now.saturating_duration_since(at));
        let Some(seconds) = since.map(|since| since.as_secs_f64()).filter(|s| *s > 0.0) else {
            return;
        };
        sampled.tracked.retain(|key, tracked| {
            let Some(pacer) = tracked.pacer.upgrade() else { return false };
            let rate = pacer.rate().get();
            let moved = pacer.take_moved() as f64 / seconds;
            if moved < self.even_share(rate) as f64 / IDLE_DIVISOR {
                // The pacer is almost idle, so reset it to the initial share.
                pacer.set_rate(self.initial_rate(rate));
                if moved == 0.0 {
                    pacer.set_idle();
                    return false;
                }
                tracked.last_reply = now;
                return true;
            }
            if now.saturating_duration_since(tracked.last_reply) >= OWNER_TIMEOUT {
                pacer.set_rate(self.even_share(rate));
            }
            let hungry = moved >= pacer.current_rate() as f64 * SATURATION;
            out.push(BandwidthDemand { key: *key, rate, moved: moved as u64, hungry });
            true
        });
    }

    fn set_share(&self, now: Instant, key: CapKey, rate: u64) {
        let mut sampled = self.sampled.lock();
        let Some(tracked) = sampled.tracked.get_mut(&key) else { return };
        tracked.last_reply = now;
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
    use crate::base::{KeyHash, LimitId, time};

    const KEY: CapKey = CapKey { limit: LimitId(1), key: KeyHash(2) };
    const RATE: NonZeroU64 = NonZeroU64::new(1_000_000).unwrap();
    const TICK: Duration = Duration::from_millis(100);

    fn shared(nodes: usize) -> (Arc<SharedPacers>, Arc<Pacer>, Instant) {
        let (all, now) = (Arc::new(SharedPacers::default()), time::now());
        PacerControl::set_nodes(&*all, nodes);
        let pacer = all.pacer(KEY, RATE, now);
        (all, pacer, now)
    }

    fn sample(all: &SharedPacers, now: Instant) -> Vec<BandwidthDemand> {
        let mut out = Vec::new();
        all.sample(now, &mut out);
        out
    }

    #[test]
    fn only_significant_traffic_is_reported() {
        let (all, pacer, now) = shared(4);
        assert_eq!(pacer.current_rate(), 125_000);
        assert_eq!(sample(&all, now), []);
        pacer.charge(20_000, now);
        let demands = sample(&all, now + TICK);
        let demand = BandwidthDemand { key: KEY, rate: 1_000_000, moved: 200_000, hungry: true };
        assert_eq!(demands, [demand]);
        all.set_share(now + TICK, KEY, 700_000);
        assert_eq!(pacer.current_rate(), 700_000);
        pacer.charge(20_000, now);
        assert!(!sample(&all, now + 2 * TICK)[0].hungry);
        pacer.charge(100, now);
        assert_eq!(sample(&all, now + 3 * TICK), []);
        assert_eq!(pacer.current_rate(), 125_000, "reset to the initial share");
    }

    #[test]
    fn falls_back_to_an_equal_share_without_an_owner() {
        let (all, pacer, started) = shared(4);
        let mut now = started;
        sample(&all, now);
        for _ in 0..12 {
            now += TICK;
            pacer.charge(50_000, now);
            sample(&all, now);
        }
        assert_eq!(pacer.current_rate(), 250_000);
        all.set_share(now, KEY, u64::MAX);
        assert_eq!(pacer.current_rate(), 1_000_000, "never more than the whole");
    }

    #[test]
    fn single_node_gets_the_full_rate_and_dropped_pacers_are_removed() {
        let (all, pacer, now) = shared(1);
        assert_eq!(pacer.current_rate(), 1_000_000);
        sample(&all, now);
        pacer.charge(50_000, now);
        assert_eq!(sample(&all, now + TICK).len(), 1);
        drop(pacer);
        assert_eq!(sample(&all, now + 2 * TICK), []);
        assert!(all.sampled.lock().tracked.is_empty());
    }

    #[test]
    fn idle_pacer_is_reported_again_when_traffic_resumes() {
        let (all, pacer, now) = shared(2);
        sample(&all, now);
        pacer.charge(50_000, now);
        assert_eq!(sample(&all, now + TICK).len(), 1);
        assert_eq!(sample(&all, now + 2 * TICK), []);
        assert!(all.sampled.lock().tracked.is_empty());
        pacer.charge(50_000, now);
        assert_eq!(sample(&all, now + 3 * TICK).len(), 1);
    }
}
