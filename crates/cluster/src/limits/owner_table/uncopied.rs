//! The keys whose usage has changed since they were last taken for their spare copies.

use tidegate_base::common::KeyHash;

use super::{KeySlot, OwnerTable};

const WORD_BITS: usize = u64::BITS as usize;

/// A set of positions in a table, with one bit for each.
#[derive(Debug, Default)]
pub(super) struct Positions {
    words: Vec<u64>,
    count: usize,
    /// The position at which the next search starts, so that busy keys cannot starve the others.
    cursor: usize,
}

impl Positions {
    pub(super) fn insert(&mut self, position: usize) {
        let (index, bit) = (position / WORD_BITS, 1 << (position % WORD_BITS));
        if self.words.len() <= index {
            self.words.resize(index + 1, 0);
        }
        self.count += usize::from(self.words[index] & bit == 0);
        self.words[index] |= bit;
    }

    /// Removes the next position from the cursor on, wrapping around at the end.
    fn pop(&mut self) -> Option<usize> {
        while self.count > 0 {
            let index = self.cursor / WORD_BITS;
            let Some(word) = self.words.get_mut(index) else {
                self.cursor = 0;
                continue;
            };
            let ahead = *word & (u64::MAX << (self.cursor % WORD_BITS));
            if ahead == 0 {
                self.cursor = (index + 1) * WORD_BITS;
                continue;
            }
            let position = index * WORD_BITS + ahead.trailing_zeros() as usize;
            *word ^= 1 << ahead.trailing_zeros();
            (self.count, self.cursor) = (self.count - 1, position + 1);
            return Some(position);
        }
        None
    }
}

impl OwnerTable {
    /// Whether [`OwnerTable::take_uncopied`] may return a key.
    pub fn has_uncopied(&self) -> bool {
        self.uncopied.count > 0
    }

    /// Takes the next key whose usage has changed since it was last taken.
    pub fn take_uncopied(&mut self) -> Option<KeyHash> {
        loop {
            // The key may have been removed since.
            let key = self.entries[self.uncopied.pop()?].key;
            if key != 0 {
                return Some(KeyHash(key));
            }
        }
    }

    /// Makes `key` count as changed.
    pub fn mark_uncopied(&mut self, key: KeyHash) {
        if let Some(index) = self.find(KeySlot::from_key(key)) {
            self.uncopied.insert(index);
        }
    }

    /// Makes all keys count as changed.
    pub fn mark_all_uncopied(&mut self) {
        (0..self.entries.len()).for_each(|index| self.uncopied.insert(index));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn position_that_returns_waits_for_the_others() {
        let mut positions = Positions::default();
        [3, 63, 3, 64, 500].into_iter().for_each(|position| positions.insert(position));
        assert_eq!(positions.pop(), Some(3));
        positions.insert(3);
        assert_eq!(Vec::from_iter(std::iter::from_fn(|| positions.pop())), [63, 64, 500, 3]);
    }
}
