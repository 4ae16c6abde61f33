//! The evidence that an expensive move needs. An ejection shifts stateless requests to the other
//! primaries immediately. It moves sessions or activates a backup only once the trouble has lasted.

use std::time::{Duration, Instant};

use super::FailoverPlan;

/// A backend keeps its clients while it refuses connections for this long. The margin lets a restart
/// of one second pass.
const RESTART_GRACE: Duration = Duration::from_millis(1250);
/// Refusals that are further apart may belong to separate restarts.
const MAX_REFUSAL_GAP: Duration = Duration::from_secs(1);

/// A backend keeps its clients while all its requests fail for this long.
const FAILURE_GRACE: Duration = Duration::from_secs(10);
const MIN_FAILURES: u32 = 3;
/// Failures within this time count once, because a single event can fail many requests.
const MIN_FAILURE_GAP: Duration = Duration::from_millis(500);
/// Failures that are further apart are unrelated.
const MAX_FAILURE_GAP: Duration = Duration::from_secs(15);

impl FailoverPlan {
    /// How long a client waits for a refusing backend before it makes an expensive move.
    pub fn restart_grace(&self) -> Duration {
        if self.refusals_are_free { RESTART_GRACE.min(self.retry_for) } else { Duration::ZERO }
    }
}

/// The refusals of a backend since it last accepted a connection.
#[derive(Clone, Copy, Debug, Default)]
pub struct RefusalRun {
    first_and_last: Option<(Instant, Instant)>,
    has_lasted: bool,
}

impl RefusalRun {
    /// Records a refusal. The run has lasted once it spans `grace`.
    pub fn record(&mut self, grace: Duration, now: Instant) {
        let first = match self.first_and_last {
            Some((first, last)) if now <= last + MAX_REFUSAL_GAP => first,
            _ => now,
        };
        self.first_and_last = Some((first, now));
        self.has_lasted |= now >= first + grace;
    }

    /// Whether the backend has been away for longer than a quick restart takes.
    pub fn has_lasted(&self) -> bool {
        self.has_lasted
    }
}

/// The failed requests of a backend since its last success.
#[derive(Clone, Copy, Debug, Default)]
pub struct FailureRun {
    first_and_last: Option<(Instant, Instant)>,
    count: u32,
}

impl FailureRun {
    /// Records a failure. Returns the length of the run if it justifies an expensive move, but at
    /// most twice per second.
    pub fn record(&mut self, now: Instant) -> Option<u32> {
        let (first, count) = match self.first_and_last {
            Some((_, last)) if now < last + MIN_FAILURE_GAP => return None,
            Some((first, _)) if self.is_current(now) => (first, self.count.saturating_add(1)),
            _ => (now, 1),
        };
        *self = FailureRun { first_and_last: Some((first, now)), count };
        (count >= MIN_FAILURES && now >= first + FAILURE_GRACE).then_some(count)
    }

    /// Whether the run has a recent failure.
    pub fn is_current(&self, now: Instant) -> bool {
        self.first_and_last.is_some_and(|(_, last)| now <= last + MAX_FAILURE_GAP)
    }
}

/// Returns the rank of the working backends that would take the clients of a failing backend, or
/// `None` if those clients would fare no better. `peers` has the rank of each other usable backend,
/// and whether it is failing too.
pub fn replacement_rank(peers: &[(u32, bool)], max_ejected: usize) -> Option<u32> {
    let working = peers.iter().filter(|(_, is_failing)| !is_failing);
    let best_rank = working.map(|(rank, _)| *rank).min()?;
    // A backup gets clients only after every backend before it has been ejected.
    let preceding = peers.iter().filter(|(rank, _)| *rank < best_rank).count();
    (preceding < max_ejected).then_some(best_rank)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::time;

    /// The first of the failures at `millis` that justifies a move.
    fn moves_at(millis: impl IntoIterator<Item = u64>) -> Option<u64> {
        let (mut run, start) = (FailureRun::default(), time::now());
        millis.into_iter().find(|at| run.record(start + Duration::from_millis(*at)).is_some())
    }

    #[test]
    fn failures_must_repeat_for_ten_seconds() {
        assert_eq!(moves_at(0..20_000), Some(10_000));
        assert_eq!(moves_at([0, 6_000, 12_000]), Some(12_000));
        assert_eq!(moves_at((0..100).chain(12_000..12_100)), None, "two bursts");
        assert_eq!(moves_at([0, 1_000, 2_000, 60_000, 61_000]), None, "two incidents");
    }

    #[test]
    fn separate_restarts_do_not_add_up() {
        let has_lasted = |millis: &[u64]| {
            let (mut run, start) = (RefusalRun::default(), time::now());
            for at in millis {
                run.record(RESTART_GRACE, start + Duration::from_millis(*at));
            }
            run.has_lasted()
        };
        assert!(!has_lasted(&[0, 500, 1_000]) && !has_lasted(&[0, 500, 2_000, 2_500]));
        assert!(has_lasted(&[0, 700, 1_400]) && has_lasted(&[0, 700, 1_400, 60_000]));
    }

    #[test]
    fn clients_move_only_if_they_would_reach_a_working_backend() {
        assert_eq!(replacement_rank(&[(0, true), (0, false)], 1), Some(0));
        assert_eq!(replacement_rank(&[(0, true), (0, true)], 1), None);
        assert_eq!(replacement_rank(&[(1, false)], 1), Some(1));
        assert_eq!(replacement_rank(&[(0, true), (1, false)], 1), None);
        assert_eq!(replacement_rank(&[(0, true), (1, false), (1, false)], 2), Some(1));
    }
}
