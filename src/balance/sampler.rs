//! Weighted random sampling of backends.

use super::WeightedBackend;
use super::pick::below;
use super::tried::TriedSet;

/// Cumulative weights: backend `i` owns the numbers from `ends[i - 1]` up to `ends[i]`.
#[derive(Debug)]
pub(super) struct WeightedSampler {
    ends: Box<[u64]>,
}

impl WeightedSampler {
    pub(super) fn new(backends: &[WeightedBackend]) -> Self {
        let ends = backends.iter().scan(0_u64, |sum, backend| {
            *sum += u64::from(backend.weight);
            Some(*sum)
        });
        WeightedSampler { ends: ends.collect() }
    }

    fn start(&self, index: usize) -> u64 {
        index.checked_sub(1).map_or(0, |before| self.ends[before])
    }

    fn weight(&self, index: usize) -> u64 {
        self.ends[index] - self.start(index)
    }

    fn total(&self) -> u64 {
        self.ends.last().copied().unwrap_or(0)
    }

    /// Draws an untried backend by weight. Returns `None` if no weight remains.
    pub(super) fn draw(&self, bits: u64, tried: &TriedSet) -> Option<usize> {
        if tried.is_empty() {
            let total = self.total();
            return (total > 0).then(|| self.owner(below(bits, total)));
        }
        // Retries are rare, so a scan is cheaper than maintaining an index.
        self.among(bits, |index| !tried.contains(index))
    }

    /// Draws an untried backend other than `first` by weight.
    pub(super) fn draw_other(&self, bits: u64, first: usize, tried: &TriedSet) -> Option<usize> {
        if !tried.is_empty() {
            return self.among(bits, |index| index != first && !tried.contains(index));
        }
        // Draw from the range without `first`, then shift the result past it.
        let own = self.weight(first);
        let rest = self.total() - own;
        let drawn = below(bits, rest);
        let opened = if drawn < self.start(first) { drawn } else { drawn + own };
        (rest > 0).then(|| self.owner(opened))
    }

    fn owner(&self, number: u64) -> usize {
        self.ends.partition_point(|&end| end <= number)
    }

    fn among(&self, bits: u64, may: impl Fn(usize) -> bool) -> Option<usize> {
        let open = || (0..self.ends.len()).filter(|&index| may(index));
        let total: u64 = open().map(|index| self.weight(index)).sum();
        let mut left = below(bits, total);
        open().find(|&index| {
            let own = self.weight(index);
            let hit = left < own;
            left = left.saturating_sub(own);
            hit
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::pick::mix;
    use super::*;

    fn sampler(weights: &[u32]) -> WeightedSampler {
        let backends: Vec<_> =
            weights.iter().map(|&weight| WeightedBackend { id: 0, weight }).collect();
        WeightedSampler::new(&backends)
    }

    fn counts(draw: impl Fn(u64) -> Option<usize>) -> [u32; 3] {
        let mut counts = [0; 3];
        for number in 0..30_000 {
            counts[draw(mix(number)).unwrap()] += 1;
        }
        counts
    }

    #[test]
    fn draws_follow_the_weights() {
        let sampler = sampler(&[1, 0, 2]);
        let [a, b, c] = counts(|bits| sampler.draw(bits, &TriedSet::default()));
        assert_eq!(b, 0);
        assert!((9_500..10_500).contains(&a) && (19_500..20_500).contains(&c), "{a} {c}");
    }

    #[test]
    fn a_second_draw_is_another_one_by_weight() {
        let sampler = sampler(&[1, 5, 2]);
        let [a, b, c] = counts(|bits| sampler.draw_other(bits, 1, &TriedSet::default()));
        assert_eq!(b, 0);
        assert!((9_500..10_500).contains(&a) && (19_500..20_500).contains(&c), "{a} {c}");
    }

    #[test]
    fn a_draw_among_the_untried_leaves_out_the_tried_and_then_ends() {
        let sampler = sampler(&[1, 5, 2]);
        let mut tried = TriedSet::default();
        tried.insert(1);
        let [a, b, c] = counts(|bits| sampler.draw(bits, &tried));
        assert_eq!(b, 0);
        assert!((9_500..10_500).contains(&a) && (19_500..20_500).contains(&c), "{a} {c}");
        assert_eq!(sampler.draw_other(u64::MAX, 2, &tried), Some(0));
        tried.insert(0);
        assert_eq!(sampler.draw_other(7, 2, &tried), None);
        tried.insert(2);
        assert_eq!(sampler.draw(7, &tried), None);
    }

    #[test]
    fn one_backend_has_no_second() {
        assert_eq!(sampler(&[3]).draw_other(9, 0, &TriedSet::default()), None);
        assert_eq!(sampler(&[]).draw(9, &TriedSet::default()), None);
        assert_eq!(sampler(&[0]).draw(9, &TriedSet::default()), None);
    }
}
