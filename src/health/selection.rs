//! Decides which backends are used: healthy primaries, backups, or all of them in panic mode.

use crate::base::Ratio;

/// What decides whether a backend is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Eligibility {
    /// The configured weight; 0 receives no traffic.
    pub weight: u32,
    /// Used only if no primary backend is usable.
    pub backup: bool,
    /// Its health.
    pub condition: Condition,
}

/// A backend's health for the purpose of selection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// Usable at a percentage of its weight, which slow start and peer doubt reduce.
    Usable {
        /// 1 to 100.
        percent: u32,
    },
    /// Neither this node nor its peers have a result yet.
    Unknown,
    /// Down or ejected.
    Out,
}

/// The indexes and effective weights of the backends to use.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selection {
    /// Tried first.
    pub first: Vec<(usize, u32)>,
    /// Tried after all of `first` have failed.
    pub then: Vec<(usize, u32)>,
    /// Too few are healthy, so all are used.
    pub panic: bool,
}

/// Selects the backends to use.
///
/// If the healthy share of the primaries is below `threshold`, all primaries are used (panic mode),
/// because either the checks are wrong or the healthy few would be overloaded. 0 disables this. If
/// no primary is usable, healthy backups take precedence over panic mode.
pub fn select(backends: &[Eligibility], threshold: Ratio) -> Selection {
    let usable = |backup| tier(backends, backup, |c| matches!(c, Condition::Usable { .. }));
    let unknown = |backup| tier(backends, backup, |c| c == Condition::Unknown);
    let all = |backup| tier(backends, backup, |_| true);

    let primaries = usable(false);
    let backups = usable(true);
    let known = tier(backends, false, |c| c != Condition::Unknown).len();
    let enough = primaries.len() as f32 >= known as f32 * threshold.fraction();
    if !primaries.is_empty() {
        let first = if enough { primaries } else { all(false) };
        return Selection { first, then: backups, panic: !enough };
    }
    if !backups.is_empty() {
        return Selection { first: backups, ..Selection::default() };
    }
    // Unchecked backends are better than none, and do not trigger panic mode.
    let (first, then) = (unknown(false), unknown(true));
    if !first.is_empty() || !then.is_empty() {
        return in_order(first, then, false);
    }
    if threshold.fraction() > 0.0 {
        return in_order(all(false), all(true), true);
    }
    Selection::default()
}

/// Builds a selection, promoting the second tier if the first is empty.
fn in_order(first: Vec<(usize, u32)>, then: Vec<(usize, u32)>, panic: bool) -> Selection {
    let panic = panic && !(first.is_empty() && then.is_empty());
    match first.is_empty() {
        true => Selection { first: then, then: first, panic },
        false => Selection { first, then, panic },
    }
}

fn tier(
    backends: &[Eligibility],
    backup: bool,
    wanted: impl Fn(Condition) -> bool,
) -> Vec<(usize, u32)> {
    let matching = |s: &Eligibility| s.backup == backup && s.weight > 0 && wanted(s.condition);
    let weigh = |s: &Eligibility| {
        let percent = match s.condition {
            Condition::Usable { percent } => percent,
            Condition::Unknown | Condition::Out => 100,
        };
        // In hundredths, so that 10% of weight 1 does not round to zero.
        s.weight.saturating_mul(percent)
    };
    let numbered = backends.iter().enumerate();
    numbered.filter(|(_, s)| matching(s)).map(|(index, s)| (index, weigh(s))).collect()
}

#[cfg(test)]
mod tests {
    use super::Condition::{Out, Unknown};
    use super::*;

    const OK: Condition = Condition::Usable { percent: 100 };

    fn selected(primaries: &[Condition], backups: &[Condition], percent: f32) -> Selection {
        let eligibility = |backup| move |&condition| Eligibility { weight: 1, backup, condition };
        let primaries = primaries.iter().map(eligibility(false));
        let backends: Vec<_> = primaries.chain(backups.iter().map(eligibility(true))).collect();
        select(&backends, Ratio::percent(percent))
    }

    fn indexes(tier: &[(usize, u32)]) -> Vec<usize> {
        tier.iter().map(|(index, _)| *index).collect()
    }

    #[track_caller]
    fn check(selection: Selection, first: &[usize], then: &[usize], panic: bool) {
        let found = (indexes(&selection.first), indexes(&selection.then), selection.panic);
        assert_eq!(found, (first.to_vec(), then.to_vec(), panic));
    }

    #[test]
    fn the_healthy_are_used_and_backups_wait() {
        check(selected(&[OK, Out, OK], &[OK], 50.0), &[0, 2], &[3], false);
        check(selected(&[OK, Out], &[], 50.0), &[0], &[], false);
    }

    #[test]
    fn too_few_healthy_is_a_panic_unless_switched_off() {
        check(selected(&[OK, Out, Out], &[OK], 50.0), &[0, 1, 2], &[3], true);
        check(selected(&[OK, Out, Out], &[OK], 0.0), &[0], &[3], false);
        check(selected(&[Out, Out], &[], 50.0), &[0, 1], &[], true);
        check(selected(&[Out, Out], &[], 0.0), &[], &[], false);
    }

    #[test]
    fn backups_come_before_a_panic() {
        check(selected(&[Out, Out], &[Out, OK], 50.0), &[3], &[], false);
        check(selected(&[Out], &[Out], 50.0), &[0], &[1], true);
        check(selected(&[], &[OK], 50.0), &[0], &[], false);
    }

    #[test]
    fn the_unknown_are_used_only_when_none_is_known_to_be_good() {
        check(selected(&[OK, Unknown, Unknown], &[], 50.0), &[0], &[], false);
        check(selected(&[Out, Unknown], &[Unknown], 0.0), &[1], &[2], false);
        check(selected(&[Out], &[Unknown], 50.0), &[1], &[], false);
    }

    #[test]
    fn weight_zero_takes_nothing_even_in_a_panic() {
        let backend = |weight, condition| Eligibility { weight, backup: false, condition };
        let selection = select(&[backend(0, OK), backend(2, Out)], Ratio::percent(50.0));
        check(selection, &[1], &[], true);
        assert_eq!(select(&[backend(0, Out)], Ratio::percent(50.0)), Selection::default());
    }

    #[test]
    fn a_weight_is_cut_by_percent_and_a_panic_forgets_that() {
        let half = Condition::Usable { percent: 50 };
        assert_eq!(selected(&[half, OK], &[], 50.0).first, [(0, 50), (1, 100)]);
        assert_eq!(select(&[], Ratio::percent(50.0)), Selection::default());
    }
}
