//! Tracks one backend's health from local checks and peer votes, and decides whether this node has
//! to check it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::check_sharing::{CheckDuty, CheckSharing};
use super::checker_zones::{CheckerZones, Predecessors};
use super::peers::{CombinedVerdict, join};
use super::plan::CheckPlan;
use super::rise_fall::RiseFall;
use super::verdicts::{CheckResult, Verdict};
use super::votes::{Vote, majority};

/// How long higher-ranked nodes get to take over a check. They check immediately, and their votes
/// reach all nodes within 500 ms.
const TAKEOVER_GRACE: Duration = Duration::from_secs(2);

/// The health of one backend at one node.
#[derive(Clone, Debug, Default)]
pub struct HealthTracker {
    rise_fall: RiseFall,
    /// When the local verdict expires without a newer result.
    expires_at: Option<Instant>,
    latency: Option<Duration>,
    votes: Vec<Vote>,
    /// After a failed connect, this node checks the backend until this time regardless of its duty.
    forced_checks_until: Option<Instant>,
    /// Other nodes check the backend.
    delegated: bool,
    /// Since when too few nodes have been checking it.
    underchecked_since: Option<Instant>,
    /// Set while zones determine the order of the checkers.
    predecessors: Option<Predecessors>,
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
    /// Applies the result of a check that took `elapsed`.
    pub fn record_check(
        &mut self,
        success: bool,
        elapsed: Duration,
        plan: &CheckPlan,
        now: Instant,
    ) -> CheckEffect {
        // One failure is enough if most peers already report the backend down.
        if !success && self.votes.len() >= 2 && majority(&self.votes) == Some(Verdict::Down) {
            self.rise_fall.reset();
        }
        let first = self.rise_fall.verdict().is_none();
        let transition =
            self.rise_fall.record(success, plan).map(|verdict| Transition { verdict, first });
        if success {
            let smooth = |previous: Duration| (previous * 3 + elapsed) / 4;
            self.latency = Some(self.latency.map_or(elapsed, smooth));
        }
        let result = self.rise_fall.own().map(|verdict| CheckResult {
            verdict,
            streak: self.rise_fall.run(),
            latency: self.latency,
            settled: now + plan.settling(),
            until: now + plan.lasting(),
        });
        self.expires_at = result.map(|result| result.until);
        CheckEffect { transition, result }
    }

    /// Sets the zones over which [`HealthTracker::apply_votes`] spreads the checkers of `backend`.
    /// The nodes are sorted only if `zones` is another allocation than in the previous call.
    pub fn set_zones(&mut self, backend: u64, zones: Option<&Arc<CheckerZones>>) {
        match (zones, &self.predecessors) {
            (Some(zones), Some(known)) if known.is_for(zones) => {}
            _ => self.predecessors = zones.map(|zones| Predecessors::new(zones, backend)),
        }
    }

    /// Applies the peers' check results (`votes`) for `backend`, a `BackendKey::id`. Adopts their
    /// majority if there is no local verdict, and decides whether this node runs the checks or
    /// leaves them to peers. Call it periodically, because results expire.
    pub fn apply_votes(
        &mut self,
        backend: u64,
        votes: Vec<Vote>,
        sharing: &CheckSharing,
        now: Instant,
    ) -> VoteEffect {
        if self.expires_at.is_some_and(|expires_at| expires_at <= now) {
            self.expires_at = None;
            self.rise_fall.expire();
        }
        let previous = self.combined();
        self.votes = votes;
        let first = self.rise_fall.verdict().is_none();
        let (local, peer_verdict) = (self.rise_fall.own(), majority(&self.votes));
        let adopted = peer_verdict.and_then(|peer_verdict| self.rise_fall.adopt(peer_verdict));
        // A node that disagrees with the majority keeps checking: its *down* is final, and its *up*
        // may be correct.
        let disagrees = local.is_some() && peer_verdict.is_some() && local != peer_verdict;
        let is_forced = self.forced_checks_until.is_some_and(|until| until > now);
        let must_check = self.update_duty(backend, sharing, now) || disagrees || is_forced;
        let doubted =
            previous != CombinedVerdict::Doubted && self.combined() == CombinedVerdict::Doubted;
        let taken_over = std::mem::replace(&mut self.delegated, !must_check) && must_check;
        VoteEffect {
            transition: adopted.map(|verdict| Transition { verdict, first }),
            check_now: taken_over || doubted,
            doubted,
        }
    }

    /// Returns whether this node has to check `backend`. If too few nodes check it, higher-ranked
    /// nodes get `TAKEOVER_GRACE` to start before this node does.
    fn update_duty(&mut self, backend: u64, sharing: &CheckSharing, now: Instant) -> bool {
        let duty = sharing.duty_after(self.predecessors.as_ref(), backend, &self.votes);
        if duty != CheckDuty::Spare {
            self.underchecked_since = None;
            return duty == CheckDuty::On;
        }
        // A node that is checking continues until enough others do.
        !self.delegated || now >= *self.underchecked_since.get_or_insert(now) + TAKEOVER_GRACE
    }

    /// Handles a failed connect. If the health checks were left to peers, this node now runs them
    /// for as long as a result stays valid. Returns whether to check immediately.
    pub fn connect_failed(&mut self, plan: &CheckPlan, now: Instant) -> bool {
        if !self.delegated {
            return false;
        }
        self.forced_checks_until = Some(now + plan.lasting());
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
    use crate::common::{NodeId, time};
    use crate::health::HealthReport;

    const SECOND: Duration = Duration::from_secs(1);

    fn votes(now: Instant, verdicts: &[Verdict]) -> Vec<Vote> {
        let to_vote = |(node, &verdict): (u64, &Verdict)| Vote {
            observer: "n".into(),
            node: NodeId(node),
            report: HealthReport::first(verdict, now),
        };
        (0..).zip(verdicts).map(to_vote).collect()
    }

    /// A cluster of 40 nodes in which nodes 0 to 2 outrank this node for backend 7, so their votes
    /// relieve it of checking.
    fn outranked_sharing() -> CheckSharing {
        let votes = votes(time::now(), &[Up; 3]);
        let mut ids = (100..).map(NodeId);
        let sharing = |local| CheckSharing {
            own: local,
            nodes: (0..39).map(NodeId).chain([local]).collect(),
            all_below: 5,
        };
        let local = ids.find(|local| sharing(*local).duty(7, &votes) == CheckDuty::Off).unwrap();
        sharing(local)
    }

    /// Skips the time that other nodes get to take over a check.
    fn after_grace(now: Instant) -> Instant {
        now + TAKEOVER_GRACE
    }

    /// Records a check result that took 10 ms, under the default plan.
    fn record(tracker: &mut HealthTracker, success: bool, now: Instant) -> CheckEffect {
        tracker.record_check(success, SECOND / 100, &CheckPlan::default(), now)
    }

    #[test]
    fn delegated_check_follows_majority_without_local_verdict() {
        let (mut tracker, now) = (HealthTracker::default(), time::now());
        let effect = tracker.apply_votes(7, votes(now, &[Up, Up, Up]), &outranked_sharing(), now);
        assert_eq!(effect.transition, Some(Transition { verdict: Up, first: true }));
        assert!(tracker.delegated() && !effect.check_now);
        assert_eq!((tracker.combined(), tracker.own()), (CombinedVerdict::Good, None));
        let effect =
            tracker.apply_votes(7, votes(now, &[Up, Down, Down]), &outranked_sharing(), now);
        assert_eq!(effect.transition, Some(Transition { verdict: Down, first: false }));
        assert_eq!((tracker.combined(), tracker.own()), (CombinedVerdict::Bad, None));
        assert!(!effect.check_now, "a dead backend is checked by its checkers alone");
    }

    /// When the peers that check a backend disagree or stop reporting, the verdict stays up, and
    /// this node takes over the checks after the grace period.
    #[test]
    fn tied_or_missing_votes_change_only_which_node_checks() {
        let (mut tracker, mut now) = (HealthTracker::default(), time::now());
        tracker.apply_votes(7, votes(now, &[Up, Up, Up]), &outranked_sharing(), now);
        for remaining in [&[Up, Down][..], &[Down, Up], &[]] {
            let effect = tracker.apply_votes(7, votes(now, remaining), &outranked_sharing(), now);
            assert_eq!(effect, VoteEffect::default(), "others are next in rank");
            now = after_grace(now);
            let effect = tracker.apply_votes(7, votes(now, remaining), &outranked_sharing(), now);
            assert_eq!((tracker.combined(), effect.transition), (CombinedVerdict::Good, None));
            assert!(effect.check_now && !tracker.delegated(), "no peer took over");
            let effect =
                tracker.apply_votes(7, votes(now, &[Up, Up, Up]), &outranked_sharing(), now);
            assert!(tracker.delegated() && !effect.check_now);
        }
    }

    #[test]
    fn checker_continues_until_enough_peers_vote() {
        let (mut tracker, now) = (HealthTracker::default(), time::now());
        record(&mut tracker, true, now);
        tracker.apply_votes(7, votes(now, &[Up, Up]), &outranked_sharing(), now);
        assert!(!tracker.delegated());
        tracker.apply_votes(7, votes(now, &[Up, Up, Up]), &outranked_sharing(), now);
        assert!(tracker.delegated());
    }

    #[test]
    fn one_failure_suffices_when_most_peers_report_down() {
        let (mut tracker, now) = (HealthTracker::default(), time::now());
        record(&mut tracker, true, now);
        tracker.apply_votes(7, votes(now, &[Down]), &CheckSharing::alone(), now);
        assert_eq!(record(&mut tracker, false, now).transition, None, "a single peer may be wrong");
        tracker.apply_votes(7, votes(now, &[Down, Down]), &CheckSharing::alone(), now);
        let transition = record(&mut tracker, false, now).transition;
        assert_eq!(transition, Some(Transition { verdict: Down, first: false }));
    }

    /// A node that resumes checking after adopting its peers' verdict needs three failures, not
    /// one, to mark the backend down.
    #[test]
    fn fall_threshold_still_applies_after_takeover() {
        let (mut tracker, mut now) = (HealthTracker::default(), time::now());
        record(&mut tracker, true, now);
        now += CheckPlan::default().lasting();
        tracker.apply_votes(7, votes(now, &[Up, Up, Up]), &outranked_sharing(), now);
        tracker.apply_votes(7, Vec::new(), &outranked_sharing(), now);
        for _ in 0..2 {
            assert_eq!(
                record(&mut tracker, false, now),
                CheckEffect { transition: None, result: None }
            );
            assert_eq!(tracker.combined(), CombinedVerdict::Good);
        }
        let effect = record(&mut tracker, false, now);
        assert_eq!(effect.transition, Some(Transition { verdict: Down, first: false }));
        assert_eq!(effect.result.unwrap().streak, 3);
    }

    #[test]
    fn node_keeps_checking_while_it_disagrees_with_majority() {
        for (success, differing, same) in [(false, Up, Down), (true, Down, Up)] {
            let (mut tracker, now) = (HealthTracker::default(), time::now());
            record(&mut tracker, success, now);
            tracker.apply_votes(7, votes(now, &[differing; 3]), &outranked_sharing(), now);
            assert!(!tracker.delegated(), "{differing:?}");
            tracker.apply_votes(7, votes(now, &[same; 3]), &outranked_sharing(), now);
            assert!(tracker.delegated(), "{same:?}");
        }
    }

    #[test]
    fn failed_connect_temporarily_forces_local_checks() {
        let (mut tracker, now) = (HealthTracker::default(), time::now());
        let plan = CheckPlan::default();
        assert!(!tracker.connect_failed(&plan, now), "the node already checks");
        let all_up = || votes(now, &[Up, Up, Up]);
        tracker.apply_votes(7, all_up(), &outranked_sharing(), now);
        record(&mut tracker, true, now);
        tracker.apply_votes(7, all_up(), &outranked_sharing(), now);
        assert!(tracker.connect_failed(&plan, now));
        assert!(!tracker.connect_failed(&plan, now), "once is enough");
        tracker.apply_votes(7, all_up(), &outranked_sharing(), now + SECOND);
        assert!(!tracker.delegated());
        for _ in 0..3 {
            record(&mut tracker, false, now + SECOND);
        }
        assert_eq!(tracker.combined(), CombinedVerdict::Bad, "a local down is final");
        // Much later, it still checks because its verdict differs from the peers'.
        let later = now + plan.lasting() / 2 * 3;
        record(&mut tracker, false, later);
        tracker.apply_votes(7, all_up(), &outranked_sharing(), later);
        assert!(!tracker.delegated());
        for _ in 0..2 {
            record(&mut tracker, true, later);
        }
        tracker.apply_votes(7, all_up(), &outranked_sharing(), later);
        assert!(tracker.delegated());
    }

    #[test]
    fn expired_local_verdict_yields_to_peer_votes() {
        let (mut tracker, now) = (HealthTracker::default(), time::now());
        record(&mut tracker, false, now);
        let ttl = CheckPlan::default().lasting();
        tracker.apply_votes(7, Vec::new(), &outranked_sharing(), now + ttl);
        assert_eq!(
            (tracker.combined(), tracker.own()),
            (CombinedVerdict::Bad, None),
            "no peer has voted"
        );
        assert!(!tracker.delegated());
        let effect = tracker.apply_votes(7, votes(now, &[Up]), &outranked_sharing(), now + ttl);
        assert_eq!(effect.transition, Some(Transition { verdict: Up, first: false }));
        assert_eq!(tracker.combined(), CombinedVerdict::Good);
    }

    #[test]
    fn peer_disagreement_triggers_one_immediate_check() {
        let (mut tracker, now) = (HealthTracker::default(), time::now());
        record(&mut tracker, true, now);
        let down_votes = || votes(now, &[Down, Down]);
        let effect = tracker.apply_votes(7, down_votes(), &CheckSharing::alone(), now);
        assert!(effect.doubted && effect.check_now);
        assert_eq!(tracker.combined(), CombinedVerdict::Doubted);
        let effect = tracker.apply_votes(7, down_votes(), &CheckSharing::alone(), now);
        assert!(!effect.doubted && !effect.check_now);
    }

    #[test]
    fn latency_is_smoothed_over_successful_checks() {
        let (mut tracker, now, plan) =
            (HealthTracker::default(), time::now(), CheckPlan::default());
        let mut latency = |success, ms| {
            let elapsed = Duration::from_millis(ms);
            tracker.record_check(success, elapsed, &plan, now).result.unwrap().latency
        };
        assert_eq!(latency(true, 40), Some(Duration::from_millis(40)));
        assert_eq!(latency(true, 80), Some(Duration::from_millis(50)));
        assert_eq!(latency(false, 900), Some(Duration::from_millis(50)));
    }
}
