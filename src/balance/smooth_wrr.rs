//! Smooth weighted round robin, as in nginx. The sequence is precomputed, and all workers read it
//! through one atomic index.

/// Maximum length of the round-robin sequence. Weights that need more are rounded to multiples of
/// `1 / MAX_SEQUENCE` of the total. Every backend gets at least one turn, even if that exceeds it.
pub const MAX_SEQUENCE: u64 = 4096;

/// Backend indexes in smooth order. In any full cycle each backend appears exactly in proportion to
/// its weight, and it is never more than one turn ahead of its share. Backends with weight 0 are
/// omitted.
pub(super) fn build_sequence(weights: &[u32]) -> Box<[u32]> {
    let turns = turns_per_cycle(weights);
    let total: i64 = turns.iter().sum();
    // Each backend's share so far minus its turns so far, in units of 1/total.
    let mut credit = vec![0_i64; turns.len()];
    (0..total)
        .map(|_| {
            let mut best = 0;
            for (index, backend_turns) in turns.iter().enumerate() {
                credit[index] += backend_turns;
                if *backend_turns > 0 && (turns[best] == 0 || credit[index] > credit[best]) {
                    best = index;
                }
            }
            credit[best] -= total;
            best as u32
        })
        .collect()
}

/// The turns of each backend per cycle: the weights in lowest terms, scaled down if their sum
/// exceeds [`MAX_SEQUENCE`], but never to zero.
fn turns_per_cycle(weights: &[u32]) -> Vec<i64> {
    let divisor = weights.iter().copied().filter(|&w| w > 0).fold(0, gcd).max(1);
    let reduced: Vec<u64> = weights.iter().map(|w| u64::from(w / divisor)).collect();
    let total: u64 = reduced.iter().sum();
    reduced
        .into_iter()
        .map(|weight| match weight {
            0 => 0,
            weight if total <= MAX_SEQUENCE => weight as i64,
            weight => ((weight * MAX_SEQUENCE + total / 2) / total).max(1) as i64,
        })
        .collect()
}

fn gcd(a: u32, b: u32) -> u32 {
    if b == 0 { a } else { gcd(b, a % b) }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn matches_reference_sequences() {
        assert_eq!(*build_sequence(&[5, 1, 1]), [0, 0, 1, 0, 2, 0, 0]);
        assert_eq!(*build_sequence(&[1, 1, 1]), [0, 1, 2]);
        assert_eq!(*build_sequence(&[10, 20]), [1, 0, 1]);
    }

    #[test]
    fn omits_backends_with_zero_weight() {
        assert_eq!(*build_sequence(&[0, 2, 0, 1]), [1, 3, 1]);
        assert!(build_sequence(&[0, 0]).is_empty());
        assert!(build_sequence(&[]).is_empty());
    }

    #[test]
    fn huge_weights_are_scaled_without_dropping_smallest() {
        let sequence = build_sequence(&[u32::MAX, u32::MAX - 1, 1]);
        assert!(sequence.len() as u64 <= MAX_SEQUENCE + 3);
        assert_eq!(sequence.iter().filter(|&&i| i == 2).count(), 1);
    }

    proptest! {
        #[test]
        fn shares_are_exact_and_evenly_interleaved(
            weights in proptest::collection::vec(0_u32..=100, 1..12),
        ) {
            let sequence = build_sequence(&weights);
            let total: u64 = weights.iter().map(|&w| u64::from(w)).sum();
            let cycle_length = sequence.len() as u64;
            for (backend, &weight) in weights.iter().enumerate() {
                let mut picks = 0;
                for (step, &index) in sequence.iter().enumerate() {
                    picks += u64::from(index as usize == backend);
                    // `picks < share + 1`, in integer arithmetic.
                    prop_assert!(picks * total < (step as u64 + 1) * u64::from(weight) + total);
                }
                prop_assert_eq!(picks * total, cycle_length * u64::from(weight));
            }
        }
    }
}
