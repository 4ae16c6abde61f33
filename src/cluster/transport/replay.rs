//! Replay protection: a sliding window of the sequence numbers received from a sender, as in IPsec
//! (RFC 4303, section 3.4.3).

/// How far datagrams may be reordered. A sender uses one sequence for all recipients, so at 10,000
/// datagrams per second the window covers 100 ms.
pub const WINDOW: u64 = 1024;

const WORDS: usize = (WINDOW / 64) as usize;

/// The sequence numbers received from one boot of one sender.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Replay {
    highest: u64,
    /// Bit `n % WINDOW`: whether `n` was received, for the last [`WINDOW`] numbers.
    seen: [u64; WORDS],
}

impl Replay {
    /// Whether `number` can be new: inside the window and not received, or above it.
    pub fn may_be_new(&self, number: u64) -> bool {
        if number > self.highest {
            return true;
        }
        self.highest - number < WINDOW && self.seen[word(number)] & bit(number) == 0
    }

    /// Records that `number` was received. Call this only after authenticating the datagram.
    pub fn record(&mut self, number: u64) {
        if number > self.highest {
            if number - self.highest >= WINDOW {
                self.seen = [0; WORDS];
            } else {
                for passed in self.highest + 1..=number {
                    self.seen[word(passed)] &= !bit(passed);
                }
            }
            self.highest = number;
        }
        self.seen[word(number)] |= bit(number);
    }
}

fn word(number: u64) -> usize {
    (number % WINDOW / 64) as usize
}

fn bit(number: u64) -> u64 {
    1 << (number % 64)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn receive(replay: &mut Replay, number: u64) -> bool {
        let new = replay.may_be_new(number);
        if new {
            replay.record(number);
        }
        new
    }

    #[test]
    fn each_number_is_accepted_once_in_any_order() {
        let mut replay = Replay::default();
        assert!(receive(&mut replay, 5) && !receive(&mut replay, 5));
        assert!(receive(&mut replay, 3) && !receive(&mut replay, 3));
        assert!(receive(&mut replay, 1028) && receive(&mut replay, 6));
        // Receiving 5 + 1024 moves the window just past 5.
        assert!(receive(&mut replay, 1029) && !receive(&mut replay, 5));
        assert!(receive(&mut replay, 1_000_000) && !receive(&mut replay, 1_000_000 - WINDOW));
        assert!(receive(&mut replay, 1_000_001 - WINDOW));
    }

    proptest! {
        #[test]
        fn it_agrees_with_a_set_of_all_numbers_received(
            steps in vec((0..3000u64, any::<bool>()), 1..400)
        ) {
            let (mut replay, mut received) = (Replay::default(), BTreeSet::new());
            let mut base = 0;
            for (step, ahead) in steps {
                let number = if ahead { base + step } else { base.saturating_sub(step) };
                base = base.max(number);
                let highest = received.last().copied().unwrap_or(0);
                let old = number <= highest && highest - number >= WINDOW;
                let new = !old && !received.contains(&number);
                prop_assert_eq!(receive(&mut replay, number), new, "{}", number);
                if new {
                    received.insert(number);
                }
            }
        }
    }
}
