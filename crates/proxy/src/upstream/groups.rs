//! Splits requests, connections and flows among backend groups by weight.

use std::sync::Arc;

use tidegate_base::balance::Policy;
use tidegate_base::common::ClientAddr;
use tidegate_base::common::id::address_hash;

use super::Pool;

/// Keeps a client's group independent of the hash that selects its backend within the group.
const CLIENT_SALT: u64 = 0x6772_6f75_7073_0000;

/// The pools of a route or of an upstream with groups. Only pools with a weight are selected.
pub struct Groups {
    all: Vec<(u32, Arc<Pool>)>,
    weighted: Vec<(u32, Arc<Pool>)>,
}

impl Groups {
    /// Creates the groups from each weight and pool, in the order of the configuration.
    pub fn new(groups: impl Iterator<Item = (u32, Arc<Pool>)>) -> Self {
        let all = Vec::from_iter(groups);
        Groups { weighted: all.iter().filter(|(weight, _)| *weight > 0).cloned().collect(), all }
    }

    /// Every pool with its weight, including the pools with weight 0.
    pub fn all(&self) -> impl Iterator<Item = (u32, &Arc<Pool>)> {
        self.all.iter().map(|(weight, pool)| (*weight, pool))
    }

    /// The pools that have a weight.
    pub(crate) fn pools(&self) -> impl ExactSizeIterator<Item = &Arc<Pool>> {
        self.weighted.iter().map(|(_, pool)| pool)
    }

    /// The weight of `pool`, which is 0 if it receives no requests.
    pub(crate) fn weight_of(&self, pool: &Arc<Pool>) -> u32 {
        let group = self.weighted.iter().find(|(_, other)| Arc::ptr_eq(other, pool));
        group.map_or(0, |(weight, _)| *weight)
    }

    /// Whether `other` gives the same weights to the same backends.
    pub(crate) fn is_same_split(&self, other: &Groups) -> bool {
        let mut pairs = self.weighted.iter().zip(&other.weighted);
        self.weighted.len() == other.weighted.len()
            && pairs.all(|((weight, pool), (other_weight, other_pool))| {
                weight == other_weight
                    && (Arc::ptr_eq(pool, other_pool)
                        || pool.plan().backends == other_pool.plan().backends)
            })
    }

    /// Whether `pool` takes its share of the requests.
    pub(crate) fn can_serve(&self, pool: &Pool) -> bool {
        pool.has_available_backend() && !pool.yields_to(self.pools().map(Arc::as_ref))
    }

    /// Picks the pool for one request, or `None` if there is no group. The share of a group whose
    /// backends are all down goes to the others by weight. `random_below` returns a number below its
    /// argument, and is called only if there is a choice.
    pub(crate) fn pick(&self, mut random_below: impl FnMut(u32) -> u32) -> Option<&Arc<Pool>> {
        if let [(_, only)] = &self.weighted[..] {
            return Some(only);
        }
        let chosen = pick_by_weight(self.weighted.iter(), &mut random_below)?;
        match self.can_serve(chosen) {
            true => Some(chosen),
            false => self.pick_except(&[], random_below).or(Some(chosen)),
        }
    }

    /// Like [`Groups::pick`], but equal hashes get the same pool.
    pub(crate) fn pick_by_hash(&self, hash: u64) -> Option<&Arc<Pool>> {
        self.pick(numbers_from(hash))
    }

    /// The pool for a TCP connection or a UDP flow, among those that are not in `tried`. The client's
    /// address and port decide, so repeated calls agree. With consistent hashing, only the address
    /// does, so that the client keeps its backend across connections.
    pub(crate) fn pick_for_client(
        &self,
        client: ClientAddr,
        tried: &[Arc<Pool>],
    ) -> Option<&Arc<Pool>> {
        let is_tied = self.pools().any(|pool| pool.plan().policy == Policy::ConsistentHash);
        let port = if is_tied { 0 } else { client.0.port() };
        let hash = address_hash(CLIENT_SALT | u64::from(port), client.ip());
        if tried.is_empty() {
            return self.pick_by_hash(hash);
        }
        self.pick_except(tried, numbers_from(hash)).or_else(|| self.last_resort(tried))
    }

    /// Picks by weight among the pools that are not in `tried` and have a usable backend.
    fn pick_except(
        &self,
        tried: &[Arc<Pool>],
        random_below: impl FnMut(u32) -> u32,
    ) -> Option<&Arc<Pool>> {
        // Collected, because health can change between two passes.
        let usable =
            self.weighted.iter().filter(|(_, pool)| !contains(tried, pool) && self.can_serve(pool));
        pick_by_weight(Vec::from_iter(usable).into_iter(), random_below)
    }

    /// Another pool to use when none of the pools in `tried` has a connection.
    pub(crate) fn fallback(
        &self,
        tried: &[Arc<Pool>],
        random_below: impl FnMut(u32) -> u32,
    ) -> Option<Arc<Pool>> {
        self.pick_except(tried, random_below).or_else(|| self.last_resort(tried)).cloned()
    }

    /// The number of backends in all groups.
    pub(crate) fn backend_count(&self) -> usize {
        self.pools().map(|pool| pool.members().len()).sum()
    }

    /// If every group is down, returns a pool that is not in `tried` and whose backends may have
    /// restarted since they were marked down. Returns `None` while any group is usable.
    fn last_resort(&self, tried: &[Arc<Pool>]) -> Option<&Arc<Pool>> {
        if self.pools().any(|pool| pool.has_available_backend()) {
            return None;
        }
        self.pools().find(|pool| pool.is_last_resort() && !contains(tried, pool))
    }
}

/// Derives the numbers of a pick from `hash`, in place of a random generator.
fn numbers_from(mut hash: u64) -> impl FnMut(u32) -> u32 {
    move |bound| {
        // The upper 32 bits are scaled to `0..bound`. A second pick uses the lower 32 bits.
        let index = ((hash >> 32) * u64::from(bound)) >> 32;
        hash = hash.rotate_left(32);
        index as u32
    }
}

/// Picks a pool at random, in proportion to its weight. Returns `None` if there are no pools.
fn pick_by_weight<'g>(
    mut weighted: impl Iterator<Item = &'g (u32, Arc<Pool>)> + Clone,
    mut random_below: impl FnMut(u32) -> u32,
) -> Option<&'g Arc<Pool>> {
    let total = weighted.clone().map(|(weight, _)| *weight).reduce(u32::saturating_add)?;
    let (point, mut sum) = (random_below(total), 0_u32);
    weighted.find_map(|(weight, pool)| {
        sum = sum.saturating_add(*weight);
        (point < sum).then_some(pool)
    })
}

fn contains(pools: &[Arc<Pool>], pool: &Arc<Pool>) -> bool {
    pools.iter().any(|other| Arc::ptr_eq(other, pool))
}
