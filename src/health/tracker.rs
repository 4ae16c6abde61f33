//! Tracks one backend's health from local checks and peer votes, and decides whether this node has
//! to check it.

use std::time::{Duration, Instant};

use super::check_sharing::{CheckDuty, CheckSharing};
use super::peers::{CombinedVerdict, join};
use super::plan::CheckPlan;
use super::rise_fall::RiseFall;
use super::verdicts::{CheckResult, Verdict};
use super::votes::{Vote, majority};

/// How long higher-ranked nodes get to take over a check. They check immediately, and their votes
/// reach all nodes within 500 ms.
const GRACE: Duration = Duration::from_secs(2);

/// The health of one backend at one node.
#[derive(Clone, Debug, Default)]
pub struct HealthTracker {
    rise_fall: RiseFall,
    /// When the local verdict expires without a newer result.
    until: Option<Instant>,
    latency: Option<Duration>,
    votes: Vec<Vote>,
    /// After a failed connect, this node checks the backend until this time regardless of its duty.
    own_checks_until: Option<Instant>,
    /// Other nodes check the backend.
    delegated: bool,
    /// Since when too few nodes have been checking it.
    too_few_since: Option<Instant>,
}

/// A change of the verdict.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Transition {
    /// The new verdict.
    pub verdict: Verdict,
    /// There was no verdict before.
    pub first: bool,
}

/// The effect of a check's result.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct CheckEffect {
    /// The verdict changed.
    pub transition: Option<Transition>,
    /// The entry for [`LocalVerdicts`](super::LocalVerdicts); `None` while the verdict is only
    /// adopted from peers.
    pub result: Option<CheckResult>,
}

/// The effect of the peers' votes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct VoteEffect {
    /// The verdict changed to that of the peers' majority.
    pub transition: Option<Transition>,
    /// The backend must be checked immediately.
    pub check_now: bool,
    /// Most peers have just started to report as down a backend that is up locally.
    pub doubted: bool,
}

impl HealthTracker {
    /// Applies the result of a check that took `took`.
    pub fn record_check(
        &mut self,
        good: bool,
        took: Duration,
        plan: &CheckPlan,
        now: Instant,
    ) -> CheckEffect {
        // One failure is enough if most peers already report the backend down.
        if !good && self.votes.len() >= 2 && majority(&self.votes) == Some(Verdict::Down) {
            self.rise_fall.reset();
        }
        let first = self.rise_fall.verdict().is_none();
        let turned = self.rise_fall.record(good, plan).map(|verdict| Transition { verdict, first });
        if good {
            let smooth = |before: Duration| (before * 3 + took) / 4;
            self.latency = Some(self.latency.map_or(took, smooth));
        }
        let result = self.rise_fall.own().map(|verdict| CheckResult {
            verdict,
            streak: self.rise_fall.run(),
            latency: self.latency,
            settled: now + plan.settling(),
            until: now + plan.lasting(),
        });
        self.until = result.map(|result| result.until);
        CheckEffect { transition: turned, result }
    }

    /// Applies the peers' `votes` on `backend` (its [`crate::base::BackendKey::id`]) and updates
    /// this node's check duty under `sharing`. Call it periodically, because results expire.
    pub fn apply_votes(
        &mut self,
        backend: u64,
        votes: Vec<Vote>,
        sharing: &CheckSharing,
        now: Instant,
    ) -> VoteEffect {
        if self.until.is_some_and(|until| until <= now) {
            self.until = None;
            self.rise_fall.expire();
        }
        let before = self.combined();
        self.votes = votes;
        let first = self.rise_fall.verdict().is_none();
        let (own, peers) = (self.rise_fall.own(), majority(&self.votes));
        let turned = peers.and_then(|peers| self.rise_fall.adopt(peers));
        // A node that disagrees with the majority keeps checking: its *down* is final, and its *up*
        // may be correct.
        let disagrees = own.is_some() && peers.is_some() && own != peers;
        let by_itself = self.own_checks_until.is_some_and(|until| until > now);
        let due = self.on_duty(backend, sharing, now) || disagrees || by_itself;
        let doubted =
            before != CombinedVerdict::Doubted && self.combined() == CombinedVerdict::Doubted;
        let taken_over = std::mem::replace(&mut self.delegated, !due) && due;
        VoteEffect {
            transition: turned.map(|verdict| Transition { verdict, first }),
            check_now: taken_over || doubted,
            doubted,
        }
    }

    fn on_duty(&mut self, backend: u64, sharing: &CheckSharing, now: Instant) -> bool {
        let duty = sharing.duty(backend, &self.votes);
        if duty != CheckDuty::Spare {
            self.too_few_since = None;
            return duty == CheckDuty::On;
        }
        // A node that is checking continues until enough others do.
        !self.delegated || now >= *self.too_few_since.get_or_insert(now) + GRACE
    }

    /// Handles a failed connect. If checks were delegated, this node now runs them for as long as a
    /// result stays valid. Returns whether to check immediately.
    pub fn connect_failed(&mut self, plan: &CheckPlan, now: Instant) -> bool {
        if !self.delegated {
            return false;
        }
        self.own_checks_until = Some(now + plan.lasting());
        self.delegated = false;
        true
    }

    /// Lets the next result decide alone, after the check's settings have changed.
    pub fn reset(&mut self) {
        self.rise_fall.reset();
    }

    /// The verdict from local results and peer votes together.
    pub fn combined(&self) -> CombinedVerdict {
        match (join(self.rise_fall.own(), &self.votes), self.rise_fall.verdict()) {
            // With tied or missing votes, the last verdict applies until a check changes it.
            (CombinedVerdict::Unknown, Some(Verdict::Up)) => CombinedVerdict::Good,
            (CombinedVerdict::Unknown, Some(Verdict::Down)) => CombinedVerdict::Bad,
            (verdict, _) => verdict,
        }
    }

    /// The verdict from local results.
    pub fn own(&self) -> Option<Verdict> {
        self.rise_fall.own()
    }

    /// Whether this node has completed at least one check.
    pub fn checked_once(&self) -> bool {
        self.rise_fall.checked()
    }

    /// Whether other nodes check the backend instead of this one.
    pub fn delegated(&self) -> bool {
        self.delegated
    }

    /// The peers' last votes.
    pub fn votes(&self) -> &[Vote] {
        &self.votes
    }
}

#[cfg(test)]
mod tests {
    use super::Verdict::{Down, Up};
    use super::*;
    use crate::base::{NodeId, time};
    use crate::health::HealthReport;

    const SECOND: Duration = Duration::from_secs(1);

    fn votes(now: Instant, verdicts: &[Verdict]) -> Vec<Vote> {
        let cast = |(node, &verdict): (u64, &Verdict)| Vote {
            observer: "n".into(),
            node: NodeId(node),
            report: HealthReport::first(verdict, now),
        };
        (0..).zip(verdicts).map(cast).collect()
    }

    /// A cluster of 40 nodes in which all voters outrank this node.
    fn last() -> CheckSharing {
        let votes = votes(time::now(), &[Up; 3]);
        let mut ids = (100..).map(NodeId);
        let sharing = |own| CheckSharing {
            own,
            nodes: (0..39).map(NodeId).chain([own]).collect(),
            all_below: 5,
        };
        let own = ids.find(|own| sharing(*own).duty(7, &votes) == CheckDuty::Off).unwrap();
        sharing(own)
    }

    /// Skips the time that other nodes get to take over a check.
    fn wait(now: Instant) -> Instant {
        now + GRACE
    }

    fn record(tracker: &mut HealthTracker, good: bool, now: Instant) -> CheckEffect {
        tracker.record_check(good, SECOND / 100, &CheckPlan::default(), now)
    }

    #[test]
    fn a_delegated_check_follows_the_majority_and_reports_nothing() {
        let (mut tracker, now) = (HealthTracker::default(), time::now());
        let effect = tracker.apply_votes(7, votes(now, &[Up, Up, Up]), &last(), now);
        assert_eq!(effect.transition, Some(Transition { verdict: Up, first: true }));
        assert!(tracker.delegated() && !effect.check_now);
        assert_eq!((tracker.combined(), tracker.own()), (CombinedVerdict::Good, None));
        let effect = tracker.apply_votes(7, votes(now, &[Up, Down, Down]), &last(), now);
        assert_eq!(effect.transition, Some(Transition { verdict: Down, first: false }));
        assert_eq!((tracker.combined(), tracker.own()), (CombinedVerdict::Bad, None));
        assert!(!effect.check_now, "a dead backend is checked by its checkers alone");
    }

    #[test]
    fn tied_or_missing_votes_change_only_which_node_checks() {
        let (mut tracker, mut now) = (HealthTracker::default(), time::now());
        tracker.apply_votes(7, votes(now, &[Up, Up, Up]), &last(), now);
        for left in [&[Up, Down][..], &[Down, Up], &[]] {
            let effect = tracker.apply_votes(7, votes(now, left), &last(), now);
            assert_eq!(effect, VoteEffect::default(), "others are next in rank");
            now = wait(now);
            let effect = tracker.apply_votes(7, votes(now, left), &last(), now);
            assert_eq!((tracker.combined(), effect.transition), (CombinedVerdict::Good, None));
            assert!(effect.check_now && !tracker.delegated(), "no other took it over");
            let effect = tracker.apply_votes(7, votes(now, &[Up, Up, Up]), &last(), now);
            assert!(tracker.delegated() && !effect.check_now);
        }
    }

    #[test]
    fn a_checker_goes_on_until_enough_others_check() {
        let (mut tracker, now) = (HealthTracker::default(), time::now());
        record(&mut tracker, true, now);
        tracker.apply_votes(7, votes(now, &[Up, Up]), &last(), now);
        assert!(!tracker.delegated());
        tracker.apply_votes(7, votes(now, &[Up, Up, Up]), &last(), now);
        assert!(tracker.delegated());
    }

    #[test]
    fn a_failure_that_most_peers_have_seen_need_not_repeat_itself() {
        let (mut tracker, now) = (HealthTracker::default(), time::now());
        record(&mut tracker, true, now);
        tracker.apply_votes(7, votes(now, &[Down]), &CheckSharing::alone(), now);
        assert_eq!(record(&mut tracker, false, now).transition, None, "one may be wrong");
        tracker.apply_votes(7, votes(now, &[Down, Down]), &CheckSharing::alone(), now);
        let turned = record(&mut tracker, false, now).transition;
        assert_eq!(turned, Some(Transition { verdict: Down, first: false }));
    }

    #[test]
    fn taking_over_needs_as_many_failures_as_ever_to_drop_a_backend() {
        let (mut tracker, mut now) = (HealthTracker::default(), time::now());
        record(&mut tracker, true, now);
        now += CheckPlan::default().lasting();
        tracker.apply_votes(7, votes(now, &[Up, Up, Up]), &last(), now);
        tracker.apply_votes(7, Vec::new(), &last(), now);
        for _ in 0..2 {
            assert_eq!(
                record(&mut tracker, false, now),
                CheckEffect { transition: None, result: None }
            );
            assert_eq!(tracker.combined(), CombinedVerdict::Good);
        }
        let checked = record(&mut tracker, false, now);
        assert_eq!(checked.transition, Some(Transition { verdict: Down, first: false }));
        assert_eq!(checked.result.unwrap().streak, 3);
    }

    #[test]
    fn a_node_that_disagrees_with_the_majority_goes_on_checking() {
        for (good, differing, same) in [(false, Up, Down), (true, Down, Up)] {
            let (mut tracker, now) = (HealthTracker::default(), time::now());
            record(&mut tracker, good, now);
            tracker.apply_votes(7, votes(now, &[differing; 3]), &last(), now);
            assert!(!tracker.delegated(), "{differing:?}");
            tracker.apply_votes(7, votes(now, &[same; 3]), &last(), now);
            assert!(tracker.delegated(), "{same:?}");
        }
    }

    #[test]
    fn a_failed_connect_makes_a_node_check_by_itself_for_a_while() {
        let (mut tracker, now) = (HealthTracker::default(), time::now());
        let plan = CheckPlan::default();
        assert!(!tracker.connect_failed(&plan, now), "it checks anyway");
        let all_up = || votes(now, &[Up, Up, Up]);
        tracker.apply_votes(7, all_up(), &last(), now);
        record(&mut tracker, true, now);
        tracker.apply_votes(7, all_up(), &last(), now);
        assert!(tracker.connect_failed(&plan, now));
        assert!(!tracker.connect_failed(&plan, now), "once is enough");
        tracker.apply_votes(7, all_up(), &last(), now + SECOND);
        assert!(!tracker.delegated());
        for _ in 0..3 {
            record(&mut tracker, false, now + SECOND);
        }
        assert_eq!(tracker.combined(), CombinedVerdict::Bad, "own down is final");
        // Much later, it still checks because its verdict differs from the peers'.
        let later = now + plan.lasting() / 2 * 3;
        record(&mut tracker, false, later);
        tracker.apply_votes(7, all_up(), &last(), later);
        assert!(!tracker.delegated());
        for _ in 0..2 {
            record(&mut tracker, true, later);
        }
        tracker.apply_votes(7, all_up(), &last(), later);
        assert!(tracker.delegated());
    }

    #[test]
    fn an_own_verdict_that_is_not_renewed_gives_way_to_the_peers() {
        let (mut tracker, now) = (HealthTracker::default(), time::now());
        record(&mut tracker, false, now);
        let lasting = CheckPlan::default().lasting();
        tracker.apply_votes(7, Vec::new(), &last(), now + lasting);
        assert_eq!(
            (tracker.combined(), tracker.own()),
            (CombinedVerdict::Bad, None),
            "peers have no other"
        );
        assert!(!tracker.delegated());
        let effect = tracker.apply_votes(7, votes(now, &[Up]), &last(), now + lasting);
        assert_eq!(effect.transition, Some(Transition { verdict: Up, first: false }));
        assert_eq!(tracker.combined(), CombinedVerdict::Good);
    }

    #[test]
    fn a_doubt_is_raised_once_and_checked_at_once() {
        let (mut tracker, now) = (HealthTracker::default(), time::now());
        record(&mut tracker, true, now);
        let doubting = || votes(now, &[Down, Down]);
        let effect = tracker.apply_votes(7, doubting(), &CheckSharing::alone(), now);
        assert!(effect.doubted && effect.check_now);
        assert_eq!(tracker.combined(), CombinedVerdict::Doubted);
        let effect = tracker.apply_votes(7, doubting(), &CheckSharing::alone(), now);
        assert!(!effect.doubted && !effect.check_now);
    }

    #[test]
    fn latency_is_smoothed_over_good_checks() {
        let (mut tracker, now, plan) =
            (HealthTracker::default(), time::now(), CheckPlan::default());
        let mut latency = |good, ms| {
            let took = Duration::from_millis(ms);
            tracker.record_check(good, took, &plan, now).result.unwrap().latency
        };
        assert_eq!(latency(true, 40), Some(Duration::from_millis(40)));
        assert_eq!(latency(true, 80), Some(Duration::from_millis(50)));
        assert_eq!(latency(false, 900), Some(Duration::from_millis(50)));
    }
}
