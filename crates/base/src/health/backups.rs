//! Decides which of the usable backups receive traffic.

use super::selection::Selection;

/// How the backups of one rank are used.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BackupPolicy {
    /// They share the traffic.
    #[default]
    All,
    /// Only the first in the list receives traffic.
    First,
}

impl BackupPolicy {
    /// Orders backends by preference: a backend is used only if none with a lower value is usable.
    /// `rank` is 0 for a primary, and `index` is the position in the list.
    pub fn precedence(self, rank: u32, index: usize) -> (u32, usize) {
        (rank, if self == BackupPolicy::First && rank > 0 { index } else { 0 })
    }

    /// Keeps only the preferred backups in `selection`. `rank` returns the rank for an index.
    pub fn apply(self, selection: Selection, rank: impl Fn(usize) -> u32) -> Selection {
        let split_best = |tier: Vec<(usize, u32)>| -> (Vec<_>, Vec<_>) {
            if tier.iter().all(|(index, _)| rank(*index) == 0) {
                return (tier, Vec::new());
            }
            let precedence = |&(index, _): &(usize, u32)| self.precedence(rank(index), index);
            let best = tier.iter().map(precedence).min();
            tier.into_iter().partition(|backend| Some(precedence(backend)) == best)
        };
        let Selection { first, then, panic } = selection;
        let (first, mut fallbacks) = split_best(first);
        // With `First`, a failed connect must not send one client to a second backup while the
        // other clients still use the first.
        if self == BackupPolicy::First {
            fallbacks.clear();
        }
        fallbacks.extend(then);
        Selection { first, then: split_best(fallbacks).0, panic }
    }
}

#[cfg(test)]
mod tests {
    use super::BackupPolicy::{All, First};
    use super::*;
    use crate::common::Ratio;
    use crate::health::selection::{Condition, Eligibility, select};

    /// The indexes of both tiers, for backends given as rank and health.
    fn tiers(policy: BackupPolicy, backends: &[(u32, bool)]) -> [Vec<usize>; 2] {
        let eligibility = |&(rank, is_up): &(u32, bool)| Eligibility {
            weight: 1,
            backup: rank > 0,
            condition: if is_up { Condition::Usable { percent: 100 } } else { Condition::Out },
        };
        let eligibility: Vec<_> = backends.iter().map(eligibility).collect();
        let selection = select(&eligibility, Ratio::percent(0.0));
        let Selection { first, then, .. } = policy.apply(selection, |index| backends[index].0);
        [first, then].map(|tier| tier.iter().map(|(index, _)| *index).collect())
    }

    #[test]
    fn first_uses_one_backup_and_all_primaries() {
        let backends = [(0, true), (0, true), (1, false), (1, true), (1, true)];
        assert_eq!(tiers(First, &backends), [vec![0, 1], vec![3]]);
        assert_eq!(tiers(All, &backends), [vec![0, 1], vec![3, 4]]);
    }

    #[test]
    fn first_has_no_fallback_while_a_backup_is_in_use() {
        let backends = [(0, false), (1, true), (1, true)];
        assert_eq!(tiers(First, &backends), [vec![1], vec![]]);
        assert_eq!(tiers(All, &backends), [vec![1, 2], vec![]]);
    }

    #[test]
    fn ranks_are_used_in_order() {
        let backends = [(3, true), (0, false), (2, true), (1, true), (1, true)];
        assert_eq!(tiers(All, &backends), [vec![3, 4], vec![2]]);
        assert_eq!(tiers(First, &backends), [vec![3], vec![]]);
    }
}
