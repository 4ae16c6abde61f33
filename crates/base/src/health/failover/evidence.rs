//! The evidence that an expensive move needs. An ejection shifts stateless requests to the other
//! primaries immediately. It moves sessions or activates a backup only once the trouble has lasted.

use std::time::{Duration, Instant};

use super::FailoverPlan;
use super::streaks::{MIN_DISTINCT_REQUESTS, Origin};

/// Keeps deadlines from overflowing.
const MAX_RESTART_GRACE: Duration = Duration::from_secs(24 * 3600);
/// Refusals that are further apart may belong to separate restarts.
const MAX_REFUSAL_GAP: Duration = Duration::from_secs(1);

/// A backend keeps its clients while all its requests fail for this long.
const FAILURE_GRACE: Duration = Duration::from_secs(10);
const MIN_FAILURES: u32 = 5;
/// Applies if the backend has served nothing yet, so that a broken URL looks like a broken backend.
const MIN_UNCONFIRMED_FAILURES: u32 = 20;
/// The number of different requests that are remembered as working.
const MAX_SERVED_REQUESTS: usize = 16;
/// If more clients fail than this, the backend loses all of its clients.
const MAX_FAILING_CLIENTS: usize = 3;
/// Failures within this time count once, because a single event can fail many requests.
const MIN_FAILURE_GAP: Duration = Duration::from_millis(500);
/// Failures that are further apart are unrelated.
const MAX_FAILURE_GAP: Duration = Duration::from_secs(15);

impl FailoverPlan {
    /// How long a client waits for a refusing backend before it makes an expensive move.
    pub fn restart_grace(&self) -> Duration {
        if self.refusals_are_free { self.retry_for.min(MAX_RESTART_GRACE) } else { Duration::ZERO }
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

/// The failed requests of a backend since its last success. Samples, which are identified by their
/// [`Origin::request`], distinguish a broken backend from a broken URL.
#[derive(Clone, Debug, Default)]
pub struct FailureRun {
    first_and_last: Option<(Instant, Instant)>,
    count: u32,
    /// The first few different samples that were not served during the run.
    unserved: Vec<u32>,
    /// The first few different clients that were not served. `None` stands for stateless requests.
    clients: Vec<Option<u32>>,
    /// The latest different samples that were served, oldest first. They persist across runs.
    served: Vec<u32>,
}

impl FailureRun {
    /// Records a failure. Returns the length of the run if it justifies an expensive move, but at
    /// most twice per second.
    pub fn record(&mut self, now: Instant) -> Option<u32> {
        let (first, count) = match self.first_and_last {
            Some((_, last)) if now < last + MIN_FAILURE_GAP => return None,
            Some((first, _)) if self.is_current(now) => (first, self.count.saturating_add(1)),
            _ => {
                self.unserved.clear();
                self.clients.clear();
                (now, 1)
            }
        };
        (self.first_and_last, self.count) = (Some((first, now)), count);
        (count >= self.required_failures()? && now >= first + FAILURE_GRACE).then_some(count)
    }

    /// Ends the run, so that the next failure starts a new one.
    pub fn end(&mut self) {
        self.first_and_last = None;
    }

    /// Remembers that `request` works at this backend.
    pub fn record_served(&mut self, request: u32) {
        self.served.retain(|other| *other != request);
        if self.served.len() == MAX_SERVED_REQUESTS {
            self.served.remove(0);
        }
        self.served.push(request);
    }

    /// Remembers that a sample failed or got no response. This does not lengthen the run.
    pub fn record_unserved(&mut self, Origin { request, tied_client, .. }: Origin) {
        if self.unserved.len() < MIN_DISTINCT_REQUESTS && !self.unserved.contains(&request) {
            self.unserved.push(request);
        }
        if self.clients.len() <= MAX_FAILING_CLIENTS && !self.clients.contains(&tied_client) {
            self.clients.push(tied_client);
        }
    }

    /// Returns the clients of the run if they are few, and all of them are tied to the backend.
    pub fn few_failing_clients(&self) -> Option<Vec<u32>> {
        if !(1..=MAX_FAILING_CLIENTS).contains(&self.clients.len()) {
            return None;
        }
        self.clients.iter().copied().collect()
    }

    /// Whether the run has a recent failure.
    pub fn is_current(&self, now: Instant) -> bool {
        self.first_and_last.is_some_and(|(_, last)| now <= last + MAX_FAILURE_GAP)
    }

    /// The length that the run needs, or `None` if broken URLs explain it.
    fn required_failures(&self) -> Option<u32> {
        let has_few_urls = (1..MIN_DISTINCT_REQUESTS).contains(&self.unserved.len());
        if !has_few_urls || self.unserved.iter().any(|request| self.served.contains(request)) {
            return Some(MIN_FAILURES);
        }
        self.served.is_empty().then_some(MIN_UNCONFIRMED_FAILURES)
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
        assert_eq!(moves_at([0, 3_000, 6_000, 9_000, 12_000]), Some(12_000));
        assert_eq!(moves_at([0, 6_000, 12_000, 18_000]), None, "too few");
        assert_eq!(moves_at((0..100).chain(12_000..12_100)), None, "two bursts");
        assert_eq!(moves_at([0, 1_000, 2_000, 60_000, 61_000]), None, "two incidents");
    }

    #[test]
    fn broken_url_is_not_evidence() {
        let moves_after = |served: &[u32], failing: &[u32]| {
            let (mut run, start) = (FailureRun::default(), time::now());
            served.iter().for_each(|request| run.record_served(*request));
            (0..100).find(|second| {
                let request = failing[second % failing.len()];
                run.record_unserved(Origin { backend: 0, request, tied_client: None });
                run.record(start + Duration::from_secs(*second as u64)).is_some()
            })
        };
        assert_eq!(moves_after(&[1], &[2]), None);
        assert_eq!(moves_after(&[1, 2], &[1]), Some(10), "the URL used to work");
        assert_eq!(moves_after(&[1], &[2, 3, 4]), Some(10), "many URLs fail");
        assert_eq!(moves_after(&[], &[1]), Some(19), "nothing has ever worked");
    }

    #[test]
    fn each_run_names_its_clients_if_they_are_few_and_tied() {
        let mut run = FailureRun::default();
        let mut few_of = |clients: &[Option<u32>]| {
            run.end();
            run.record(time::now());
            for &tied_client in clients {
                run.record_unserved(Origin { backend: 0, request: 0, tied_client });
            }
            run.few_failing_clients()
        };
        assert_eq!(few_of(&[1, 2, 3, 4].map(Some)), None);
        assert_eq!(few_of(&[Some(1), None]), None);
        assert_eq!(few_of(&[5, 6, 5].map(Some)), Some(vec![5, 6]));
    }

    #[test]
    fn restart_grace_is_the_retry_time() {
        for (seconds, millis) in [(0, 0), (1, 1_000), (3, 3_000), (10, 10_000)] {
            let plan =
                FailoverPlan { retry_for: Duration::from_secs(seconds), ..FailoverPlan::NODE };
            assert_eq!(plan.restart_grace(), Duration::from_millis(millis));
        }
    }

    #[test]
    fn separate_restarts_do_not_add_up() {
        let has_lasted = |millis: &[u64]| {
            let (mut run, start) = (RefusalRun::default(), time::now());
            for at in millis {
                run.record(Duration::from_millis(1_250), start + Duration::from_millis(*at));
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
