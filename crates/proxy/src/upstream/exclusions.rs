//! Counts a pool's ejected backends and open circuits, to enforce `max_ejected`.

use crate::health::{OutlierPlan, may_eject, most_out};

/// The counts of one backend, or their sums over a pool.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Exclusions {
    pub(super) undrained: usize,
    pub(super) ejected: usize,
    /// Undrained backends with a positive weight. The following counts are subsets of them.
    pub(super) candidates: usize,
    /// Candidates that are ejected or have an open circuit.
    pub(super) excluded: usize,
    /// Candidates that are neither excluded nor down.
    pub(super) in_use: usize,
}

impl Exclusions {
    pub(super) fn sum(self, other: Exclusions) -> Exclusions {
        Exclusions {
            undrained: self.undrained + other.undrained,
            ejected: self.ejected + other.ejected,
            candidates: self.candidates + other.candidates,
            excluded: self.excluded + other.excluded,
            in_use: self.in_use + other.in_use,
        }
    }

    /// Counts the ejection of `backend`, or returns `false` if `plan` does not allow it.
    pub(super) fn try_eject(&mut self, backend: Exclusions, plan: &OutlierPlan) -> bool {
        let is_allowed = may_eject(plan, self.ejected, self.undrained);
        if is_allowed {
            self.ejected += 1;
            self.exclude(backend);
        }
        is_allowed
    }

    /// Counts an open circuit at `backend`, or returns `false` if `plan` does not allow it. The last
    /// usable backend stays in service unless `max_ejected` is 100%.
    pub(super) fn try_open_circuit(&mut self, backend: Exclusions, plan: &OutlierPlan) -> bool {
        let max_excluded = most_out(plan, self.candidates);
        let is_allowed = backend.candidates > backend.excluded
            && self.excluded < max_excluded
            && (max_excluded == self.candidates || self.in_use > backend.in_use);
        if is_allowed {
            self.exclude(backend);
        }
        is_allowed
    }

    fn exclude(&mut self, backend: Exclusions) {
        self.excluded += backend.candidates - backend.excluded;
        // The backend may have come up since the pool was counted.
        self.in_use = self.in_use.saturating_sub(backend.in_use);
    }
}
