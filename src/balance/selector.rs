//! The order in which one connection tries the backends.
//!
//! The load of a failing backend is misleading, so the load-aware policies consider it only on
//! trial: for its weighted share of the picks, divided by its penalty. It therefore never gets more
//! than round robin would send it, and it always gets enough to show that it has recovered.

use super::cost::{Cost, RelativeLoad};
use super::parts::PARTS;
use super::pick::{below, mix};
use super::rendezvous::{bound, score};
use super::sampler::WeightedSampler;
use super::smooth_wrr::sequence;
use super::tried::TriedSet;
use super::{PickSeed, Policy, WeightedBackend};

/// Random draws for a retry before the whole sequence is scanned.
const DRAWS: usize = 8;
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

    /// The weight of backend `index` after slow start, given its current `weight`.
    fn whole_weight(&self, _index: usize, weight: u32) -> u32 {
        weight
    }
}

/// A policy compiled for a set of backends. Built when the set or a weight changes.
#[derive(Debug)]
pub struct Selector {
    backends: Box<[WeightedBackend]>,
    total_weight: u64,
    method: Method,
}

#[derive(Debug)]
enum Method {
    Sequence(Box<[u32]>),
    Least,
    TwoChoices(WeightedSampler),
    Quicker(WeightedSampler),
    Rendezvous,
    Random(WeightedSampler),
}

impl Selector {
    /// Compiles `policy` for `backends`. Backends with weight 0 are never selected.
    pub fn new(policy: Policy, backends: &[WeightedBackend]) -> Self {
        let method = match policy {
            Policy::WeightedRoundRobin => {
                let weights: Vec<_> = backends.iter().map(|backend| backend.weight).collect();
                Method::Sequence(sequence(&weights))
            }
            Policy::LeastConnections => Method::Least,
            Policy::PowerOfTwo => Method::TwoChoices(WeightedSampler::new(backends)),
            Policy::PeakEwma => Method::Quicker(WeightedSampler::new(backends)),
            Policy::ConsistentHash => Method::Rendezvous,
            Policy::Random => Method::Random(WeightedSampler::new(backends)),
        };
        let total_weight = backends.iter().map(|backend| u64::from(backend.weight)).sum();
        Selector { backends: backends.into(), total_weight, method }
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
        let chosen = match &self.selector.method {
            Method::Sequence(sequence) => self.next_in(sequence),
            Method::Least => self.least(),
            Method::TwoChoices(sampler) => {
                let draws = [self.bits(), self.bits()];
                let load = |index| self.full_load(index);
                self.two_choices(sampler, draws, |one, two| load(two).less_than(load(one)))
            }
            Method::Quicker(sampler) => {
                let draws = [self.bits(), self.bits()];
                let cost = |index| self.cost(index);
                self.two_choices(sampler, draws, |one, two| cost(two).less_than(cost(one)))
            }
            Method::Rendezvous => self.rendezvous(),
            Method::Random(sampler) => {
                let bits = self.bits();
                sampler.draw(bits, &self.tried)
            }
        }?;
        self.tried.insert(chosen);
        Some(chosen)
    }
}

impl<L: Loads> Candidates<'_, L> {
    fn bits(&mut self) -> u64 {
        self.noise = mix(self.noise);
        self.noise
    }

    /// The backend at this connection's round-robin position. A retry does not advance the
    /// position, so first choices stay exact. It draws a random position instead, because the next
    /// backend in line would otherwise receive a dead backend's whole share.
    fn next_in(&mut self, sequence: &[u32]) -> Option<usize> {
        let length = sequence.len() as u64;
        let mut place = self.seed.number.checked_rem(length)? as usize;
        for _ in 0..DRAWS {
            let index = sequence[place] as usize;
            if !self.tried.contains(index) {
                return Some(index);
            }
            place = below(self.bits(), length) as usize;
        }
        // Nearly all backends were tried, so scan for a remaining one.
        let (before, from) = sequence.split_at(place);
        let mut order = from.iter().chain(before).map(|&index| index as usize);
        order.find(|&index| !self.tried.contains(index))
    }

    /// The index at which a scan starts. It rotates, so that equally loaded backends take turns.
    fn start(&self) -> usize {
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

    fn least(&self) -> Option<usize> {
        let start = self.start_at_healthy();
        self.least_available(start).or_else(|| self.least_with_penalty(start))
    }

    /// As [`Candidates::start`], but the turn of a failing backend goes to a random other one.
    /// Otherwise its neighbor would get two turns.
    fn start_at_healthy(&self) -> usize {
        let count = self.selector.backends.len() as u64;
        let (mut start, mut noise) = (self.start(), self.noise);
        for _ in 0..DRAWS {
            if count == 0 || self.loads.failure_penalty(start) <= PARTS {
                break;
            }
            noise = mix(noise);
            start = below(noise, count) as usize;
        }
        start
    }

    /// The least loaded backend, skipping those that slow start or failures hold back for this pick.
    fn least_available(&self, start: usize) -> Option<usize> {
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
            let is_better = best.is_none_or(|(_, least)| match is_failing {
                true => !least.less_than(load),
                false => load.less_than(least),
            });
            if is_better && !self.is_held_back(index, backend.weight) {
                best = Some((index, load));
            }
        }
        best.map(|(index, _)| index)
    }

    /// The fallback when every remaining backend is held back.
    fn least_with_penalty(&self, start: usize) -> Option<usize> {
        let loads = self.untried(start).map(|(index, _)| {
            let (parts, penalty) =
                (self.loads.effective_load(index), self.loads.failure_penalty(index));
            (index, self.relative_load(index, parts, penalty))
        });
        let least = loads.reduce(|best, next| if next.1.less_than(best.1) { next } else { best });
        least.map(|(index, _)| index)
    }

    /// Whether the failing backend `index` is on trial for this pick. The probability is
    /// `weight / total_weight`, divided by its `penalty`.
    fn wins_trial(&self, index: usize, penalty: u64, weight: u32, total_weight: u64) -> bool {
        let bits = mix(!self.seed.noise ^ index as u64);
        let bound = total_weight.saturating_mul(penalty.min(MAX_TRIAL_PENALTY));
        below(bits, bound) < u64::from(weight) * PARTS
    }

    /// Whether backend `index` is skipped because it is in slow start. With the fewest connections
    /// it would win every pick, so it is limited to 1.5 times its current weighted share.
    fn is_held_back(&self, index: usize, weight: u32) -> bool {
        self.loads.whole_weight(index, weight) > weight && {
            let drawn = below(mix(self.seed.noise ^ index as u64), 2 * self.selector.total_weight);
            drawn >= 3 * u64::from(weight)
        }
    }

    /// Draws two backends by weight, and takes the second if `is_better(first, second)`.
    fn two_choices(
        &self,
        sampler: &WeightedSampler,
        [one, two]: [u64; 2],
        is_better: impl Fn(usize, usize) -> bool,
    ) -> Option<usize> {
        let first = sampler.draw(one, &self.tried)?;
        let Some(second) = sampler.draw_other(two, first, &self.tried) else {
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

    /// Scales existing connections by the current weight, but the next connection by the full
    /// weight. At 10% weight that one connection would count as ten, and a quiet pool would never
    /// warm the backend up.
    fn relative_load(&self, index: usize, parts: u64, penalty: u64) -> RelativeLoad {
        let weight = self.selector.backends[index].weight;
        let whole = self.loads.whole_weight(index, weight).max(weight);
        let parts = match whole > weight {
            true => (u128::from(parts) * u128::from(whole) / u128::from(weight.max(1))) as u64,
            false => parts,
        };
        let factor = self.loads.handicap(index).saturating_mul(penalty) / PARTS;
        RelativeLoad::with_one_more(parts, whole, factor)
    }

    /// The relative load of backend `index`, counting the connections of all nodes.
    fn full_load(&self, index: usize) -> RelativeLoad {
        self.relative_load(index, u64::from(self.loads.load(index)) * PARTS, PARTS)
    }

    fn cost(&self, index: usize) -> Cost {
        Cost {
            load: self.full_load(index),
            under_way: self.loads.load(index),
            latency: self.loads.latency(index),
        }
    }

    /// The highest-scoring backend within its load bound, or else the highest-scoring overall.
    fn rendezvous(&self) -> Option<usize> {
        let count = self.selector.backends.len();
        let load: u64 = (0..count).map(|index| u64::from(self.loads.load(index))).sum();
        let mut best: Option<(usize, (bool, f64))> = None;
        for (index, backend) in self.untried(self.start()) {
            let most = bound(load, backend.weight, self.selector.total_weight);
            let within = u64::from(self.loads.load(index)) < most;
            let rank = (within, score(self.seed.client, &backend));
            if best.is_none_or(|(_, highest)| rank > highest) {
                best = Some((index, rank));
            }
        }
        best.map(|(index, _)| index)
    }
}

#[cfg(test)]
mod tests;
