//! Dirty bits that mark the table sets which the gossip agent must read. The bitmap has a fixed
//! size, and marking an already marked set is only a read, so it never delays a decision.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

#[derive(Debug)]
pub(in crate::traffic) struct DirtyBits {
    words: Box<[AtomicU64]>,
    /// Where the next scan starts, so that interrupted scans do not starve any set.
    next_word: AtomicUsize,
}

/// The result of visiting a set, which decides whether it stays marked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::traffic) enum Visit {
    /// The set is finished, and its mark is cleared.
    Done,
    /// The set stays marked for a later visit.
    Revisit,
    /// Like [`Visit::Revisit`], and the scan stops.
    Stop,
}

impl DirtyBits {
    pub(in crate::traffic) fn new(sets: usize) -> Self {
        let words = (0..sets.div_ceil(64)).map(|_| AtomicU64::new(0)).collect();
        DirtyBits { words, next_word: AtomicUsize::new(0) }
    }

    /// Marks a set. Call it after the change, while holding the set's lock.
    #[inline]
    pub(in crate::traffic) fn mark(&self, set: usize) {
        let (word, bit) = (&self.words[set / 64], 1 << (set % 64));
        if word.load(Ordering::Relaxed) & bit == 0 {
            word.fetch_or(bit, Ordering::Relaxed);
        }
    }

    /// Calls `visit` with the index of each marked set. Its result decides whether the set stays
    /// marked and whether the scan continues. The mark is cleared before the visit takes the set's
    /// lock, so a concurrent change is never missed.
    pub(in crate::traffic) fn visit(&self, mut visit: impl FnMut(usize) -> Visit) {
        let first = self.next_word.load(Ordering::Relaxed);
        for step in 0..self.words.len() {
            let index = (first + step) % self.words.len();
            if self.words[index].load(Ordering::Relaxed) == 0 {
                continue;
            }
            let mut marked = self.words[index].swap(0, Ordering::AcqRel);
            let mut revisit = 0;
            while marked != 0 {
                let bit = marked & marked.wrapping_neg();
                match visit(index * 64 + bit.trailing_zeros() as usize) {
                    Visit::Done => {}
                    Visit::Revisit => revisit |= bit,
                    Visit::Stop => {
                        self.words[index].fetch_or(revisit | marked, Ordering::Relaxed);
                        self.next_word.store(index, Ordering::Relaxed);
                        return;
                    }
                }
                marked &= marked - 1;
            }
            if revisit != 0 {
                self.words[index].fetch_or(revisit, Ordering::Relaxed);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn collect_visited(bits: &DirtyBits, mut on_visit: impl FnMut(usize) -> Visit) -> Vec<usize> {
        let mut seen = Vec::new();
        bits.visit(|set| {
            seen.push(set);
            on_visit(set)
        });
        seen
    }

    #[test]
    fn each_marked_set_is_visited_once() {
        let bits = DirtyBits::new(200);
        for set in [0, 63, 64, 199, 63] {
            bits.mark(set);
        }
        assert_eq!(collect_visited(&bits, |_| Visit::Done), [0, 63, 64, 199]);
        assert!(collect_visited(&bits, |_| Visit::Done).is_empty());
    }

    #[test]
    fn revisit_keeps_set_marked() {
        let bits = DirtyBits::new(200);
        for set in [1, 2, 150] {
            bits.mark(set);
        }
        let keep_2 = |set| if set == 2 { Visit::Revisit } else { Visit::Done };
        assert_eq!(collect_visited(&bits, keep_2), [1, 2, 150]);
        assert_eq!(collect_visited(&bits, |_| Visit::Done), [2]);
    }

    #[test]
    fn stopped_scan_resumes_at_same_word() {
        let bits = DirtyBits::new(200);
        for set in [1, 100, 150] {
            bits.mark(set);
        }
        let stop = |set| if set == 100 { Visit::Stop } else { Visit::Done };
        assert_eq!(collect_visited(&bits, stop), [1, 100]);
        bits.mark(1);
        assert_eq!(collect_visited(&bits, |_| Visit::Done), [100, 150, 1]);
    }

    #[test]
    fn mark_set_during_visit_is_kept() {
        let bits = DirtyBits::new(64);
        bits.mark(5);
        collect_visited(&bits, |set| {
            bits.mark(set);
            Visit::Done
        });
        assert_eq!(collect_visited(&bits, |_| Visit::Done), [5]);
    }
}
