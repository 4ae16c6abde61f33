//! Shared test helpers: health check results, keyrings and a mock limiter.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tidegate_base::common::{KeyHash, LimitId};
use tidegate_base::health::{CheckResult, Verdict};
use tidegate_cluster::transport::keyring::{Key, KeyId, Keyring};
use tidegate_limits::limiter::meter::Meter;
use tidegate_limits::{
    Algorithm, ClusterSize, LevelSink, LevelUpdate, LimitSpec, Quota, UsageReport, UsageSource,
};

/// A health check result with `verdict` that practically never expires. Peers that run the same
/// check are expected to agree within three seconds.
pub(crate) fn check_result(verdict: Verdict, now: Instant) -> CheckResult {
    let (settled, until) = (now + Duration::from_secs(3), now + Duration::from_secs(100_000));
    CheckResult { verdict, streak: 1, latency: None, settled, until }
}

/// A keyring of predictable test keys with these IDs. The first is the primary key.
pub(crate) fn test_keyring(ids: &[u8]) -> Arc<Keyring> {
    let key = |id: u8| Key::new(KeyId::new(id).unwrap(), [id; 32]);
    let mut keyring = Keyring::new([7; 16], key(ids[0]));
    ids[1..].iter().for_each(|id| keyring.install(key(*id)).unwrap());
    Arc::new(keyring)
}

pub(crate) const LIMIT: LimitId = LimitId(7);
/// The bucket size. Refill is negligible during a test.
pub(crate) const BURST: u64 = 10_000;

pub(crate) const ALGORITHM: Algorithm =
    Algorithm::TokenBucket(Quota { rate: 0.0005, burst: BURST as f64 });

/// A mock limiter that reports whatever usage a test gives it, and records the levels it receives.
#[derive(Debug, Default)]
pub(crate) struct FakeLimiter(Mutex<FakeUsage>);

#[derive(Debug, Default)]
struct FakeUsage {
    local_usage: BTreeMap<u64, u64>,
    dirty: BTreeSet<u64>,
    levels: BTreeMap<u64, LevelUpdate>,
    cluster_size: Option<ClusterSize>,
}

impl FakeLimiter {
    /// Records that this node admitted `tokens` for `key`.
    pub(crate) fn spend(&self, key: u64, tokens: u64) {
        let mut usage = self.0.lock();
        *usage.local_usage.entry(key).or_default() += tokens;
        usage.dirty.insert(key);
    }

    /// The cluster-wide usage of `key`, according to the last level from its owner.
    pub(crate) fn cluster_usage(&self, key: u64) -> u64 {
        let usage = self.0.lock();
        usage.levels.get(&key).map_or(0, |levels| BURST - levels.level.round() as u64)
    }

    /// The number of nodes that are expected to share the limits, including failed ones.
    pub(crate) fn known_nodes(&self) -> usize {
        self.0.lock().cluster_size.map_or(0, |cluster_size| cluster_size.known)
    }

    /// The number of live nodes that share the limits.
    pub(crate) fn alive_nodes(&self) -> usize {
        self.0.lock().cluster_size.map_or(0, |cluster_size| cluster_size.alive)
    }
}

impl FakeUsage {
    /// This node's usage report for `key`, or `None` if the key is unused. The reported bucket
    /// level is the owner's last level, minus the local usage that the owner has not acknowledged.
    fn report(&self, key: u64) -> Option<UsageReport> {
        let total = *self.local_usage.get(&key)?;
        let wrapped_total = u32::try_from(total).unwrap();
        let adjusted_level =
            |levels: &LevelUpdate| levels.level - wrapped_total.wrapping_sub(levels.acked) as f32;
        let level = self.levels.get(&key).map(adjusted_level);
        Some(UsageReport {
            limit: LIMIT,
            key: KeyHash(key),
            total,
            tenure: wrapped_total,
            recent: wrapped_total,
            level,
        })
    }
}

impl UsageSource for FakeLimiter {
    /// Reports up to `max_reports` keys whose usage has changed, but only if `include_all` is set.
    fn drain(&self, _: Instant, include_all: bool, max_reports: usize, out: &mut Vec<UsageReport>) {
        let mut usage = self.0.lock();
        if !include_all {
            return;
        }
        for key in usage.dirty.iter().take(max_reports).copied().collect::<Vec<_>>() {
            usage.dirty.remove(&key);
            out.extend(usage.report(key));
        }
    }

    fn report(&self, _: Instant, _: LimitId, key: KeyHash) -> Option<UsageReport> {
        self.0.lock().report(key.0)
    }
}

impl LevelSink for FakeLimiter {
    fn apply_level(&self, _: Instant, limit: LimitId, key: KeyHash, levels: LevelUpdate) {
        assert_eq!(limit, LIMIT);
        self.0.lock().levels.insert(key.0, levels);
    }

    fn apply_low_level(&self, _: Instant, _: LimitId, _: KeyHash, _: f32) {}

    fn apply_owner_silence(&self, _: Instant, _: LimitId, _: KeyHash, _: Duration) {}

    fn set_cluster_size(&self, _: Instant, cluster_size: ClusterSize) {
        self.0.lock().cluster_size = Some(cluster_size);
    }

    fn limit_spec(&self, limit: LimitId, _: Instant) -> Option<LimitSpec> {
        let meter = Meter::new(ALGORITHM, 0);
        (limit == LIMIT).then_some(LimitSpec { algorithm: ALGORITHM, meter, keys: 65_536 })
    }
}
