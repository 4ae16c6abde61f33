//! Dirty bits that mark the table sets which the gossip agent must read. The bitmap has a fixed
//! size, and marking an already marked set is only a read, so it never delays a decision.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

#[derive(Debug)]
pub(crate) struct DirtyBits {
    words: Box<[AtomicU64]>,
    /// Avoids the scan of an empty bitmap. A node can have thousands of bitmaps, most of them empty.
    has_marks: AtomicBool,
    /// Where the next scan starts, so that interrupted scans do not starve any set.
    next_word: AtomicUsize,
}

/// The result of visiting a set, which decides whether it stays marked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Visit {
    /// The set is finished, and its mark is cleared.
    Done,
    /// The set stays marked for a later visit.
    Revisit,
    /// Like [`Visit::Revisit`], and the scan stops.
    Stop,
}

impl DirtyBits {
    pub(crate) fn new(sets: usize) -> Self {
        let words = (0..sets.div_ceil(64)).map(|_| AtomicU64::new(0)).collect();
        DirtyBits { words, has_marks: AtomicBool::new(false), next_word: AtomicUsize::new(0) }
    }

    /// Marks a set. Call it after the change, while holding the set's lock.
    #[inline]
    pub(crate) fn mark(&self, set: usize) {
        let (index, bit) = (set / 64, 1 << (set % 64));
        if self.words[index].load(Ordering::Relaxed) & bit == 0 {
            self.set_bits(index, bit);
        }
    }

    /// Whether any set may be marked.
    pub(super) fn has_marks(&self) -> bool {
        self.has_marks.load(Ordering::Relaxed)
    }

    /// Calls `visit` with the index of each marked set. Its result decides whether the set stays
    /// marked and whether the scan continues. The mark is cleared before the visit takes the set's
    /// lock, so a concurrent change is never missed.
    pub(super) fn visit(&self, mut visit: impl FnMut(usize) -> Visit) {
        if !self.has_marks() {
            return;
        }
        self.has_marks.swap(false, Ordering::Acquire);
        let first = self.next_word.load(Ordering::Relaxed);
        for index in (first..self.words.len()).chain(0..first) {
            if self.words[index].load(Ordering::Relaxed) == 0 {
                continue;
            }
            let mut marked = self.words[index].swap(0, Ordering::AcqRel);
            let mut revisit = 0;
            while marked != 0 {
                // Isolate the lowest set bit.
                let bit = marked & marked.wrapping_neg();
                match visit(index * 64 + bit.trailing_zeros() as usize) {
                    Visit::Done => {}
                    Visit::Revisit => revisit |= bit,
                    Visit::Stop => {
                        self.set_bits(index, revisit | marked);
                        self.next_word.store(index, Ordering::Relaxed);
                        return;
                    }
                }
                marked &= marked - 1;
            }
            if revisit != 0 {
                self.set_bits(index, revisit);
            }
        }
    }

    /// Marks `bits` in the word at `index`, and then sets `has_marks`. In this order, a scan either
    /// sees the bits or leaves the flag set. The flag is swapped, because a plain store would not
    /// publish the bits of another thread that has just set it.
    fn set_bits(&self, index: usize, bits: u64) {
        self.words[index].fetch_or(bits, Ordering::Relaxed);
        self.has_marks.swap(true, Ordering::Release);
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
    fn bitmap_without_marks_is_not_scanned() {
        let bits = DirtyBits::new(200);
        bits.mark(5);
        assert_eq!(collect_visited(&bits, |_| Visit::Done), [5]);
        // Only a scan would find this bit.
        bits.words[1].store(1, Ordering::Relaxed);
        assert!(collect_visited(&bits, |_| Visit::Done).is_empty());
    }

    #[test]
    fn concurrent_marks_are_never_lost() {
        const SETS: usize = 100_000;
        let (bits, mut seen) = (&DirtyBits::new(SETS), 0);
        std::thread::scope(|scope| {
            let mark_half = |first| move || (first..SETS).step_by(2).for_each(|set| bits.mark(set));
            let markers = [0, 1].map(|first| scope.spawn(mark_half(first)));
            while !markers.iter().all(|marker| marker.is_finished()) {
                seen += collect_visited(bits, |_| Visit::Done).len();
            }
        });
        assert_eq!(seen + collect_visited(bits, |_| Visit::Done).len(), SETS);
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
