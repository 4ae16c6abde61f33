//! The order in which one connection tries the backends.
//!
//! The load of a failing backend is misleading, so the load-aware policies consider it only on
//! trial: for its weighted share of the picks, divided by its penalty. It therefore never gets more
//! than round robin would send it, and it always gets enough to show that it has recovered.

use super::cost::{Cost, RelativeLoad};
use super::parts::PARTS;
use super::pick::{mix, random_below};
use super::rendezvous::{HashBalanceFactor, load_bound, score};
use super::sampler::WeightedSampler;
use super::smooth_wrr::build_sequence;
use super::tried::TriedSet;
use super::{PickSeed, Policy, WeightedBackend};

/// Random draws for a retry before the whole sequence is scanned.
const MAX_DRAWS: usize = 8;
/// A failing backend is on trial for at least 1/32 of its weighted share of the picks.
const MAX_TRIAL_PENALTY: u64 = 32 * PARTS;

/// The current load of each backend, by index.
pub trait Loads {
    /// The cluster-wide connection count of backend `index`, as far as it is known.
    fn load(&self, index: usize) -> u32;

    /// The load that least-connections compares, in [`PARTS`] of a connection: see
    /// [`super::BackendLoad`].
    fn effective_load(&self, index: usize) -> u64 {
        u64::from(self.load(index)) * PARTS
    }

    /// The factor by which the load is multiplied, in [`PARTS`].
    fn handicap(&self, _index: usize) -> u64 {
        PARTS
    }

    /// The penalty for failures, in [`PARTS`]. A backend with more than `PARTS` is failing and gets
    /// at most its weighted share of the picks; see [`super::FailureShare`].
    fn failure_penalty(&self, _index: usize) -> u64 {
        PARTS
    }

    /// The latency of backend `index` in microseconds; `None` if unknown.
    fn latency(&self, _index: usize) -> Option<f32> {
        None
    }

    /// The full weight that backend `index` will have once slow start ends, given its current
    /// `weight`.
    fn whole_weight(&self, _index: usize, weight: u32) -> u32 {
        weight
    }
}

/// A policy compiled for a set of backends. Built when the set or a weight changes.
#[derive(Debug)]
pub struct Selector {
    backends: Box<[WeightedBackend]>,
    total_weight: u64,
    compiled: CompiledPolicy,
    hash_factor: Option<HashBalanceFactor>,
}

#[derive(Debug)]
enum CompiledPolicy {
    RoundRobin(Box<[u32]>),
    LeastConnections,
    PowerOfTwo(WeightedSampler),
    PeakEwma(WeightedSampler),
    ConsistentHash,
    Random(WeightedSampler),
}

impl Selector {
    /// Compiles `policy` for `backends`. Backends with weight 0 are never selected.
    pub fn new(policy: Policy, backends: &[WeightedBackend]) -> Self {
        let compiled = match policy {
            Policy::WeightedRoundRobin => {
                let weights: Vec<_> = backends.iter().map(|backend| backend.weight).collect();
                CompiledPolicy::RoundRobin(build_sequence(&weights))
            }
            Policy::LeastConnections => CompiledPolicy::LeastConnections,
            Policy::PowerOfTwo => CompiledPolicy::PowerOfTwo(WeightedSampler::new(backends)),
            Policy::PeakEwma => CompiledPolicy::PeakEwma(WeightedSampler::new(backends)),
            Policy::ConsistentHash => CompiledPolicy::ConsistentHash,
            Policy::Random => CompiledPolicy::Random(WeightedSampler::new(backends)),
        };
        let total_weight = backends.iter().map(|backend| u64::from(backend.weight)).sum();
        Selector { backends: backends.into(), total_weight, compiled, hash_factor: None }
    }

    /// Replaces the default load bound of consistent hashing.
    pub fn set_hash_factor(&mut self, factor: Option<HashBalanceFactor>) {
        self.hash_factor = factor;
    }

    /// The backends for one connection in order of preference, computed lazily.
    pub fn candidates<'a, L: Loads>(&'a self, seed: PickSeed, loads: &'a L) -> Candidates<'a, L> {
        Candidates { selector: self, loads, seed, noise: seed.noise, tried: TriedSet::default() }
    }
}

/// Yields each backend once, in order of preference.
#[derive(Debug)]
pub struct Candidates<'a, L> {
    selector: &'a Selector,
    loads: &'a L,
    seed: PickSeed,
    noise: u64,
    tried: TriedSet,
}

impl<L: Loads> Iterator for Candidates<'_, L> {
    type Item = usize;

    fn next(&mut self) -> Option<usize> {
        let chosen = match &self.selector.compiled {
            CompiledPolicy::RoundRobin(sequence) => self.pick_round_robin(sequence),
            CompiledPolicy::LeastConnections => self.pick_least_loaded(),
            CompiledPolicy::PowerOfTwo(sampler) => {
                let draws = [self.next_random(), self.next_random()];
                let load = |index| self.cluster_load(index);
                self.pick_best_of_two(sampler, draws, |first, second| {
                    load(second).less_than(load(first))
                })
            }
            CompiledPolicy::PeakEwma(sampler) => {
                let draws = [self.next_random(), self.next_random()];
                let cost = |index| self.cost(index);
                self.pick_best_of_two(sampler, draws, |first, second| {
                    cost(second).less_than(cost(first))
                })
            }
            CompiledPolicy::ConsistentHash => self.pick_by_hash(),
            CompiledPolicy::Random(sampler) => {
                let bits = self.next_random();
                sampler.draw(bits, &self.tried)
            }
        }?;
        self.tried.insert(chosen);
        Some(chosen)
    }
}

impl<L: Loads> Candidates<'_, L> {
    fn next_random(&mut self) -> u64 {
        self.noise = mix(self.noise);
        self.noise
    }

    /// The backend at this connection's round-robin position. A retry does not advance the
    /// position, so first choices stay exact. It draws a random position instead, because the next
    /// backend in line would otherwise receive a dead backend's whole share.
    fn pick_round_robin(&mut self, sequence: &[u32]) -> Option<usize> {
        let length = sequence.len() as u64;
        let mut position = self.seed.number.checked_rem(length)? as usize;
        for _ in 0..MAX_DRAWS {
            let index = sequence[position] as usize;
            if !self.tried.contains(index) {
                return Some(index);
            }
            position = random_below(self.next_random(), length) as usize;
        }
        // Nearly all backends were tried, so scan for a remaining one.
        let (head, tail) = sequence.split_at(position);
        let mut order = tail.iter().chain(head).map(|&index| index as usize);
        order.find(|&index| !self.tried.contains(index))
    }

    /// The index at which a scan starts. It rotates, so that equally loaded backends take turns.
    fn scan_start(&self) -> usize {
        self.seed.number.checked_rem(self.selector.backends.len() as u64).unwrap_or(0) as usize
    }

    /// The backends that may still be returned, starting at index `start`.
    fn untried(&self, start: usize) -> impl Iterator<Item = (usize, WeightedBackend)> {
        let backends = &self.selector.backends;
        let count = backends.len();
        (start..count)
            .chain(0..start)
            .map(|index| (index, backends[index]))
            .filter(|(index, backend)| backend.weight > 0 && !self.tried.contains(*index))
    }

    /// The least-connections choice. Failing and slow-starting backends are skipped for most
    /// picks, unless no other backend remains.
    fn pick_least_loaded(&self) -> Option<usize> {
        let start = self.healthy_scan_start();
        self.least_loaded_available(start).or_else(|| self.least_loaded_with_penalty(start))
    }

    /// Like `scan_start`, but draws a random index instead of starting at a failing backend.
    /// Otherwise the backend after the failing one would win ties twice as often.
    fn healthy_scan_start(&self) -> usize {
        let count = self.selector.backends.len() as u64;
        let (mut start, mut noise) = (self.scan_start(), self.noise);
        for _ in 0..MAX_DRAWS {
            if count == 0 || self.loads.failure_penalty(start) <= PARTS {
                break;
            }
            noise = mix(noise);
            start = random_below(noise, count) as usize;
        }
        start
    }

    /// The least loaded backend, skipping any that slow start or failures exclude from this pick.
    fn least_loaded_available(&self, start: usize) -> Option<usize> {
        let mut best: Option<(usize, RelativeLoad)> = None;
        for (index, backend) in self.untried(start) {
            let penalty = self.loads.failure_penalty(index);
            let is_failing = penalty > PARTS;
            let total_weight = self.selector.total_weight;
            if is_failing && !self.wins_trial(index, penalty, backend.weight, total_weight) {
                continue;
            }
            let load = self.relative_load(index, self.loads.effective_load(index), PARTS);
            // A backend on trial wins ties, because trials are its only way to recover.
            let is_better = best.is_none_or(|(_, best_load)| {
                if is_failing { !best_load.less_than(load) } else { load.less_than(best_load) }
            });
            if is_better && !self.is_throttled_by_slow_start(index, backend.weight) {
                best = Some((index, load));
            }
        }
        best.map(|(index, _)| index)
    }

    /// The backend with the lowest load multiplied by its failure penalty. This is the fallback
    /// when every remaining backend is failing or throttled by slow start.
    fn least_loaded_with_penalty(&self, start: usize) -> Option<usize> {
        let loads = self.untried(start).map(|(index, _)| {
            let (load_parts, penalty) =
                (self.loads.effective_load(index), self.loads.failure_penalty(index));
            (index, self.relative_load(index, load_parts, penalty))
        });
        let least_loaded =
            loads.reduce(|best, next| if next.1.less_than(best.1) { next } else { best });
        least_loaded.map(|(index, _)| index)
    }

    /// Decides at random whether the failing backend `index` may compete in this pick, so that it
    /// can show that it has recovered. The probability is `weight / total_weight`, divided by
    /// `penalty`, which is a fixed-point factor in `PARTS`.
    fn wins_trial(&self, index: usize, penalty: u64, weight: u32, total_weight: u64) -> bool {
        let bits = mix(!self.seed.noise ^ index as u64);
        let bound = total_weight.saturating_mul(penalty.min(MAX_TRIAL_PENALTY));
        random_below(bits, bound) < u64::from(weight) * PARTS
    }

    /// Whether backend `index` is skipped because it is in slow start. With the fewest connections
    /// it would win every pick, so it is limited to 1.5 times its current weighted share.
    fn is_throttled_by_slow_start(&self, index: usize, weight: u32) -> bool {
        self.loads.whole_weight(index, weight) > weight && {
            let drawn =
                random_below(mix(self.seed.noise ^ index as u64), 2 * self.selector.total_weight);
            drawn >= 3 * u64::from(weight)
        }
    }

    /// Draws two backends by weight, and takes the second if `is_better(first, second)`. A failing
    /// backend competes only if it is drawn first and `wins_trial`. Otherwise the backend with the
    /// lower failure penalty is taken.
    fn pick_best_of_two(
        &self,
        sampler: &WeightedSampler,
        [first_bits, second_bits]: [u64; 2],
        is_better: impl Fn(usize, usize) -> bool,
    ) -> Option<usize> {
        let first = sampler.draw(first_bits, &self.tried)?;
        let Some(second) = sampler.draw_other(second_bits, first, &self.tried) else {
            return Some(first);
        };
        let penalties = [first, second].map(|index| self.loads.failure_penalty(index));
        let takes_second = match penalties.map(|penalty| penalty > PARTS) {
            [false, false] => is_better(first, second),
            [true, true] if penalties[1] > penalties[0] => false,
            // The first draw is by weight, so a trial here stays within the weighted share.
            [true, _] if self.wins_trial(first, penalties[0], 1, 1) => is_better(first, second),
            [true, false] => true,
            [false, true] => false,
            [true, true] => penalties[1] < penalties[0],
        };
        Some(if takes_second { second } else { first })
    }

    /// The load per weight of backend `index`, including the next connection. `load_parts` and the
    /// `penalty` factor are fixed-point values in `PARTS`.
    ///
    /// During slow start, existing connections are divided by the current weight, but the next
    /// connection by the full weight. At 10% weight that one connection would count as ten, and a
    /// quiet pool would never warm the backend up.
    fn relative_load(&self, index: usize, load_parts: u64, penalty: u64) -> RelativeLoad {
        let weight = self.selector.backends[index].weight;
        let full_weight = self.loads.whole_weight(index, weight).max(weight);
        let load_parts = if full_weight > weight {
            (u128::from(load_parts) * u128::from(full_weight) / u128::from(weight.max(1))) as u64
        } else {
            load_parts
        };
        let factor = self.loads.handicap(index).saturating_mul(penalty) / PARTS;
        RelativeLoad::with_next_connection(load_parts, full_weight, factor)
    }

    /// The relative load of backend `index`, counting the connections of all nodes.
    fn cluster_load(&self, index: usize) -> RelativeLoad {
        self.relative_load(index, u64::from(self.loads.load(index)) * PARTS, PARTS)
    }

    /// The load and latency of backend `index`, as the `peak_ewma` policy compares them.
    fn cost(&self, index: usize) -> Cost {
        Cost {
            load: self.cluster_load(index),
            in_flight: self.loads.load(index),
            latency: self.loads.latency(index),
        }
    }

    /// The highest-scoring backend within its load bound, or else the highest-scoring overall.
    fn pick_by_hash(&self) -> Option<usize> {
        let count = self.selector.backends.len();
        let total_load: u64 = (0..count).map(|index| u64::from(self.loads.load(index))).sum();
        let mut best: Option<(usize, (bool, f64))> = None;
        for (index, backend) in self.untried(self.scan_start()) {
            let max_load = load_bound(
                total_load,
                backend.weight,
                self.selector.total_weight,
                self.selector.hash_factor,
            );
            let is_within_bound = u64::from(self.loads.load(index)) < max_load;
            let rank = (is_within_bound, score(self.seed.client, &backend));
            if best.is_none_or(|(_, highest)| rank > highest) {
                best = Some((index, rank));
            }
        }
        best.map(|(index, _)| index)
    }
}

#[cfg(test)]
mod tests;
