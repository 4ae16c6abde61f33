//! Rise and fall thresholds: consecutive check results change a verdict.

use super::plan::CheckPlan;
use super::verdicts::Verdict;

/// A backend's verdict and the consecutive results for or against it.
#[derive(Clone, Debug, Default)]
pub struct RiseFall {
    verdict: Option<Verdict>,
    /// The verdict came from peers, and no local result has confirmed it.
    adopted: bool,
    /// Consecutive results that contradict the verdict.
    against: u32,
    /// Consecutive results that agree with it.
    run: u32,
    /// At least one result was recorded.
    checked: bool,
    /// The next result alone decides the verdict.
    restarted: bool,
}

impl RiseFall {
    /// The verdict, local or adopted from peers; `None` before the first result or vote.
    pub fn verdict(&self) -> Option<Verdict> {
        self.verdict
    }

    /// The verdict, if local results have confirmed it.
    pub fn own(&self) -> Option<Verdict> {
        self.verdict.filter(|_| !self.adopted)
    }

    /// The number of consecutive results that agree with the verdict.
    pub fn run(&self) -> u32 {
        self.run
    }

    /// Whether any result was recorded.
    pub fn checked(&self) -> bool {
        self.checked
    }

    /// Lets the next result decide alone.
    pub fn reset(&mut self) {
        self.restarted = true;
        self.against = 0;
    }

    /// Adopts the peers' verdict if there is no local one, and returns it if that is a change. A
    /// node that has checked before still needs `rise` or `fall` results to overturn it, so that
    /// one lost packet after a takeover does not mark the backend down.
    pub fn adopt(&mut self, peers: Verdict) -> Option<Verdict> {
        if self.own().is_some() || self.verdict == Some(peers) {
            return None;
        }
        (self.against, self.run) = (0, 0);
        self.adopted = true;
        self.verdict = Some(peers);
        self.verdict
    }

    /// Marks the local verdict as stale. It applies only until peers report a different one.
    pub fn expire(&mut self) {
        (self.against, self.run) = (0, 0);
        self.adopted = self.verdict.is_some();
    }

    /// Records one result and returns the new verdict if it changed. The first result decides
    /// alone, because waiting for `rise` results would keep a new node out of service for several
    /// intervals.
    pub fn record(&mut self, good: bool, plan: &CheckPlan) -> Option<Verdict> {
        let seen = if good { Verdict::Up } else { Verdict::Down };
        let restarted = std::mem::take(&mut self.restarted);
        let first = !std::mem::replace(&mut self.checked, true) || restarted;
        if self.verdict == Some(seen) {
            self.adopted = false;
            self.against = 0;
            self.run = self.run.saturating_add(1);
            return None;
        }
        self.run = 0;
        self.against += 1;
        let needed = if good { plan.rise } else { plan.fall };
        if !first && self.against < needed {
            return None;
        }
        self.run = std::mem::take(&mut self.against);
        self.adopted = false;
        self.verdict = Some(seen);
        self.verdict
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn changes(results: &[bool]) -> Vec<Option<Verdict>> {
        let plan = CheckPlan { rise: 2, fall: 3, ..CheckPlan::default() };
        let mut rise_fall = RiseFall::default();
        results.iter().map(|&good| rise_fall.record(good, &plan)).collect()
    }

    const UP: Option<Verdict> = Some(Verdict::Up);
    const DOWN: Option<Verdict> = Some(Verdict::Down);

    #[test]
    fn the_first_result_decides_at_once() {
        assert_eq!(changes(&[true]), [UP]);
        assert_eq!(changes(&[false]), [DOWN]);
    }

    #[test]
    fn it_falls_after_fall_failures_in_a_row() {
        assert_eq!(changes(&[true, false, false, false]), [UP, None, None, DOWN]);
        assert_eq!(
            changes(&[true, false, false, true, false, false, false]),
            [UP, None, None, None, None, None, DOWN]
        );
    }

    #[test]
    fn it_rises_after_rise_successes_in_a_row() {
        assert_eq!(changes(&[false, true, false, true, true]), [DOWN, None, None, None, UP]);
    }

    #[test]
    fn a_reset_lets_one_result_decide_again() {
        let plan = CheckPlan { rise: 2, fall: 3, ..CheckPlan::default() };
        let mut rise_fall = RiseFall::default();
        rise_fall.record(true, &plan);
        rise_fall.reset();
        assert_eq!(rise_fall.verdict(), UP);
        assert_eq!(rise_fall.record(false, &plan), DOWN);
        assert_eq!(rise_fall.record(true, &plan), None);
    }

    #[test]
    fn an_adopted_verdict_holds_until_own_results_confirm_or_change_it() {
        let plan = CheckPlan { rise: 2, fall: 3, ..CheckPlan::default() };
        let mut rise_fall = RiseFall::default();
        rise_fall.record(false, &plan);
        rise_fall.expire();
        assert_eq!(rise_fall.adopt(Verdict::Up), UP);
        assert_eq!((rise_fall.verdict(), rise_fall.own()), (UP, None));
        // One failure after a take-over drops no backend, and is not yet an own verdict.
        assert_eq!(rise_fall.record(false, &plan), None);
        assert_eq!((rise_fall.verdict(), rise_fall.own()), (UP, None));
        assert_eq!(rise_fall.record(false, &plan), None);
        assert_eq!(rise_fall.record(false, &plan), DOWN);
        assert_eq!((rise_fall.own(), rise_fall.run()), (DOWN, 3));
        assert_eq!(rise_fall.adopt(Verdict::Up), None, "own results count more than votes");
        rise_fall.expire();
        assert_eq!((rise_fall.verdict(), rise_fall.own()), (DOWN, None));
        assert_eq!(rise_fall.adopt(Verdict::Up), UP);
        assert_eq!(rise_fall.record(true, &plan), None);
        assert_eq!((rise_fall.own(), rise_fall.run()), (UP, 1));
    }

    #[test]
    fn the_first_own_result_counts_more_than_an_adopted_verdict() {
        let mut rise_fall = RiseFall::default();
        rise_fall.adopt(Verdict::Up);
        assert_eq!(rise_fall.record(false, &CheckPlan::default()), DOWN);
        assert_eq!(rise_fall.own(), DOWN);
    }

    #[test]
    fn a_run_counts_what_agrees_and_ends_with_what_does_not() {
        let plan = CheckPlan { rise: 2, fall: 3, ..CheckPlan::default() };
        let mut rise_fall = RiseFall::default();
        let runs = [true, true, false, true, false, false, false, false].map(|good| {
            rise_fall.record(good, &plan);
            rise_fall.run()
        });
        assert_eq!(runs, [1, 2, 0, 1, 0, 0, 3, 4]);
    }
}
