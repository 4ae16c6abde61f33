//! A set of symbols, each of which is an index into the alphabet of a path search.

/// A set of indexes below 256.
#[derive(Clone, Copy, Default)]
pub(super) struct SymbolSet([u128; 2]);

impl SymbolSet {
    /// The set that contains only `symbol`.
    pub(super) fn of(symbol: usize) -> Self {
        let mut set = SymbolSet::default();
        set.0[symbol / 128] = 1 << (symbol % 128);
        set
    }

    /// The symbols from 0 to `count - 1`.
    pub(super) fn below(count: usize) -> Self {
        let low_bits = |count: usize| if count >= 128 { u128::MAX } else { (1 << count) - 1 };
        SymbolSet([low_bits(count), low_bits(count.saturating_sub(128))])
    }

    pub(super) fn union(self, other: Self) -> Self {
        SymbolSet([self.0[0] | other.0[0], self.0[1] | other.0[1]])
    }

    pub(super) fn intersection(self, other: Self) -> Self {
        SymbolSet([self.0[0] & other.0[0], self.0[1] & other.0[1]])
    }

    pub(super) fn without(self, other: Self) -> Self {
        SymbolSet([self.0[0] & !other.0[0], self.0[1] & !other.0[1]])
    }

    /// The lowest symbol, or `None` if the set is empty.
    pub(super) fn first(self) -> Option<usize> {
        match self.0 {
            [0, 0] => None,
            [0, high] => Some(128 + high.trailing_zeros() as usize),
            [low, _] => Some(low.trailing_zeros() as usize),
        }
    }
}
