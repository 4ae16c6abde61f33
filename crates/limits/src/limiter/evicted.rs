//! The usage of the keys that a full table has evicted most recently.
//!
//! After a flood, new keys are the least used ones, so they evict each other. A key that returns
//! resumes its usage from here, until it has used enough to displace the keys of the flood.
//! Keys are grouped by their usage, so a flood displaces only keys that have used about as much as
//! each of its own.

use std::collections::HashMap;

use super::meter::BucketState;

/// The token counts at which the next usage class starts.
const CLASS_BOUNDS: [u64; 5] = [2, 8, 32, 128, 512];

/// Bucket states by key hash.
#[derive(Debug, Default)]
pub struct EvictedKeys {
    /// The newer and the older generation of each usage class.
    classes: Vec<[HashMap<u64, BucketState>; 2]>,
}

impl EvictedKeys {
    /// Remembers `key`, which has used `tokens`, for at least `generation_size` further insertions
    /// into its usage class, and at most twice as many.
    pub fn insert(&mut self, key: u64, used: BucketState, tokens: u64, generation_size: usize) {
        self.take(key);
        let class = CLASS_BOUNDS.partition_point(|bound| *bound <= tokens);
        if self.classes.len() <= class {
            self.classes.resize_with(class + 1, Default::default);
        }
        let [newer, older] = &mut self.classes[class];
        if newer.len() >= generation_size {
            std::mem::swap(newer, older);
            newer.clear();
        }
        newer.insert(key, used);
    }

    /// The state with which `key` was evicted.
    pub fn get(&self, key: u64) -> Option<BucketState> {
        self.classes.iter().flatten().find_map(|keys| keys.get(&key)).copied()
    }

    /// Like [`EvictedKeys::get`], and forgets the key.
    pub fn take(&mut self, key: u64) -> Option<BucketState> {
        self.classes.iter_mut().flatten().find(|keys| keys.contains_key(&key))?.remove(&key)
    }

    /// The remembered keys, in no particular order.
    pub fn keys(&self) -> impl Iterator<Item = u64> {
        self.classes.iter().flatten().flat_map(HashMap::keys).copied()
    }

    /// Memory usage in bytes.
    pub fn bytes(&self) -> usize {
        let slots: usize = self.classes.iter().flatten().map(HashMap::capacity).sum();
        slots * size_of::<(u64, BucketState)>()
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;
    use std::time::Duration;

    use crate::{Algorithm, Decision, LimitPlan, Limiter, Quota, test_support};
    use tidegate_base::common::time;

    #[test]
    fn sustained_flood_does_not_renew_a_quota() {
        let (limit, window) = (20.try_into().unwrap(), Duration::from_secs(3600));
        let bucket = Algorithm::TokenBucket(Quota { rate: 0.01, burst: 20.0 });
        for algorithm in [bucket, Algorithm::FixedWindow { limit, window }] {
            let (plan, now) = (test_support::plan(algorithm), time::now());
            let limiter = Limiter::new(LimitPlan { max_keys: 8, ..plan }, 1, 2, now);
            let admitted = |client: u32, requests: usize| {
                let client = IpAddr::V4(client.into());
                (0..requests).filter(|_| limiter.admit(client, now) == Decision::Admit).count()
            };
            assert!((100..500).all(|client| admitted(client, 20) == 20));
            assert_eq!(admitted(1, 19), 19);
            assert!((1000..5000).all(|client| admitted(client, 1) == 1));
            assert_eq!(admitted(1, 19), 1);
        }
    }
}
