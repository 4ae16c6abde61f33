//! Smooth weighted round robin, as in nginx. The sequence is precomputed, and all workers read it
//! through one atomic index.

/// Maximum length of the round-robin sequence. Weights that need more are rounded to multiples of
/// `1 / MAX_SEQUENCE` of the total. Every backend gets at least one turn, even if that exceeds it.
pub const MAX_SEQUENCE: u64 = 4096;

/// Backend indexes in smooth order. In any full cycle each backend appears exactly in proportion to
/// its weight, and it is never more than one turn ahead of its share. Backends with weight 0 are
/// omitted.
pub(super) fn sequence(weights: &[u32]) -> Box<[u32]> {
    let turns = turns(weights);
    let total: i64 = turns.iter().sum();
    // Each backend's share so far minus its turns so far, in units of 1/total.
    let mut credit = vec![0_i64; turns.len()];
    (0..total)
        .map(|_| {
            let mut best = 0;
            for (index, own) in turns.iter().enumerate() {
                credit[index] += own;
                if *own > 0 && (turns[best] == 0 || credit[index] > credit[best]) {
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
fn turns(weights: &[u32]) -> Vec<i64> {
    let divisor = weights.iter().copied().filter(|&w| w > 0).fold(0, gcd).max(1);
    let lowest: Vec<u64> = weights.iter().map(|w| u64::from(w / divisor)).collect();
    let total: u64 = lowest.iter().sum();
    lowest
        .into_iter()
        .map(|own| match own {
            0 => 0,
            own if total <= MAX_SEQUENCE => own as i64,
            own => ((own * MAX_SEQUENCE + total / 2) / total).max(1) as i64,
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
    fn the_textbook_weights_give_the_textbook_sequence() {
        assert_eq!(*sequence(&[5, 1, 1]), [0, 0, 1, 0, 2, 0, 0]);
        assert_eq!(*sequence(&[1, 1, 1]), [0, 1, 2]);
        assert_eq!(*sequence(&[10, 20]), [1, 0, 1]);
    }

    #[test]
    fn weight_zero_never_comes() {
        assert_eq!(*sequence(&[0, 2, 0, 1]), [1, 3, 1]);
        assert!(sequence(&[0, 0]).is_empty());
        assert!(sequence(&[]).is_empty());
    }

    #[test]
    fn huge_weights_are_bounded_and_the_smallest_still_has_its_turn() {
        let sequence = sequence(&[u32::MAX, u32::MAX - 1, 1]);
        assert!(sequence.len() as u64 <= MAX_SEQUENCE + 3);
        assert_eq!(sequence.iter().filter(|&&i| i == 2).count(), 1);
    }

    proptest! {
        #[test]
        fn every_backend_gets_its_exact_share_and_is_never_a_turn_ahead(
            weights in proptest::collection::vec(0_u32..=100, 1..12),
        ) {
            let sequence = sequence(&weights);
            let total: u64 = weights.iter().map(|&w| u64::from(w)).sum();
            let rounds = sequence.len() as u64;
            for (backend, &weight) in weights.iter().enumerate() {
                let mut got = 0;
                for (step, &index) in sequence.iter().enumerate() {
                    got += u64::from(index as usize == backend);
                    // got < share + 1, in whole numbers
                    prop_assert!(got * total < (step as u64 + 1) * u64::from(weight) + total);
                }
                prop_assert_eq!(got * total, rounds * u64::from(weight));
            }
        }
    }
}
