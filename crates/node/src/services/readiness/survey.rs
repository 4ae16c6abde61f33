//! Schedules the lookups of the seeds and the requests to them, and records their responses in the
//! [`JoinMachine`]. It does no I/O.

use std::collections::HashSet;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use rand::Rng;
use rand::seq::SliceRandom as _;
use tidegate_base::common::Endpoint;
use tidegate_cluster::MemberView;
use tidegate_cluster::replication::channel::Authentication;

use super::key_evidence::{DATAGRAM_TTL, KeyEvidence};
use super::machine::{Facts, JoinMachine};
use super::seed_reports::{Need, Report, SeedReports};
use crate::peers::fanout;
use crate::peers::seeds::{SeedList, Seeds};

/// Also the delay before the first handshakes, which a node that joins in this time does not need.
const KEY_INTERVAL: Duration = Duration::from_millis(200);
/// Interval between the checks whether the wait has ended, which send nothing.
const WAIT_INTERVAL: Duration = Duration::from_millis(100);
/// The interval between rounds of queries doubles from this value.
const MIN_ROUND_INTERVAL: Duration = Duration::from_millis(250);
const MAX_ROUND_INTERVAL: Duration = Duration::from_secs(2);
const VERIFY_INTERVAL: Duration = Duration::from_secs(1);
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
/// Limits the queries of a node with many seeds, because all of them may be starting together.
const QUERIES_PER_LARGE_ROUND: usize = 2;

pub(super) struct Survey {
    started: Instant,
    key_test: KeyTest,
    /// `None` while a node that needs no state is starting.
    rounds: Option<Rounds>,
}

/// The survey's view of gossip and replication.
pub(super) struct ClusterView<'a> {
    /// `cluster.peers` after the latest reload.
    pub(super) peers: &'a [Endpoint],
    /// `cluster.peers` at startup, which gossip still uses.
    pub(super) initial_peers: &'a [Endpoint],
    /// This node's advertised gossip address.
    pub(super) address: SocketAddr,
    /// Starts with this node.
    pub(super) members: &'a [MemberView],
    pub(super) slowdown: u32,
    pub(super) count_undecryptable: &'a dyn Fn() -> u64,
    /// Whether replication has confirmed that the members lack the needed state too.
    pub(super) is_confirmed_empty: bool,
    pub(super) is_forgotten: &'a dyn Fn(SocketAddr) -> bool,
}

/// Each request must get one [`Response`].
pub(super) enum Request {
    /// Test the gossip keys against the seeds and the saved peers.
    TestKnownPeers,
    Test(Vec<SocketAddr>),
    Resolve(Subject, Vec<Endpoint>),
    Query(Subject, Need, SocketAddr),
}

pub(super) enum Response {
    Tested(Vec<(SocketAddr, Authentication)>),
    Resolved(Subject, SeedList, Seeds),
    /// A seed's report, and the seeds for which that seed is waiting.
    Reported(Subject, SocketAddr, Report, Vec<String>),
}

/// Ties a response to its [`Rounds`], so that a late response is ignored.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Subject {
    pub(super) purpose: Purpose,
    since: Instant,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// Each lookup is followed by queries for the state that the node lacks.
    Wait(Need),
    /// The node's state stays unverified while a seed name has no address.
    Verify,
    /// The list of absent peers follows DNS.
    Refresh,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum KeyTest {
    Due(Instant),
    InFlight,
    Ended,
}

/// The rounds of lookups and queries for one purpose and one value of `cluster.peers`.
struct Rounds {
    subject: Subject,
    peers: Vec<Endpoint>,
    /// `None` while the lookup of a round is in flight.
    next_round: Option<Instant>,
    interval: Duration,
    is_large: bool,
    in_flight: HashSet<SocketAddr>,
}

impl Survey {
    pub(super) fn new(has_keys: bool, now: Instant) -> Self {
        let key_test = if has_keys { KeyTest::Due(now + KEY_INTERVAL) } else { KeyTest::Ended };
        Survey { started: now, key_test, rounds: None }
    }

    /// Records the `response`, and returns the requests that are due.
    pub(super) fn step(
        &mut self,
        machine: &mut JoinMachine,
        facts: &Facts,
        view: &ClusterView<'_>,
        response: Option<Response>,
        rng: &mut impl Rng,
    ) -> Vec<Request> {
        self.follow_purpose(&mut machine.reports, facts, view);
        let mut requests = Vec::new();
        match (response, &mut self.rounds) {
            (Some(Response::Tested(results)), _) => {
                machine.keys.record_handshakes(&results, facts.awaits_rules, facts.now);
                self.key_test = KeyTest::Due(facts.now + KEY_INTERVAL);
            }
            (Some(Response::Resolved(subject, seeds, _)), Some(rounds))
                if subject == rounds.subject =>
            {
                rounds.schedule(seeds.addresses.len(), view.slowdown, facts.now);
                if let Purpose::Wait(need) = subject.purpose {
                    machine.reports.set_seeds(need, seeds, view.is_forgotten);
                    let seeds =
                        rounds.select(machine.reports.unreported_seeds(), view.members, rng);
                    requests.extend(seeds.iter().map(|seed| Request::Query(subject, need, *seed)));
                }
            }
            (Some(Response::Reported(subject, seed, report, awaited)), Some(rounds))
                if subject == rounds.subject =>
            {
                rounds.in_flight.remove(&seed);
                machine.reports.record_response(seed, report, awaited, view.address);
            }
            _ => {}
        }
        if let Some(rounds) = &mut self.rounds {
            // This stands in for the reports of these members, which would need a query for each pair.
            if rounds.is_large && view.is_confirmed_empty {
                for seed in similar_members(view.members) {
                    machine.reports.record(seed, Report::Empty);
                }
            }
            if rounds.next_round.take_if(|due| facts.now >= *due).is_some() {
                requests.push(Request::Resolve(rounds.subject, rounds.peers.clone()));
            }
        }
        if matches!(self.key_test, KeyTest::Due(due) if facts.now >= due) {
            self.key_test = match self.next_key_test(&mut machine.keys, facts, view) {
                None => KeyTest::Ended,
                Some(Request::Test(peers)) if peers.is_empty() => {
                    KeyTest::Due(facts.now + KEY_INTERVAL)
                }
                Some(request) => {
                    requests.push(request);
                    KeyTest::InFlight
                }
            };
        }
        requests
    }

    /// Whether a response about `subject` is still of use.
    pub(super) fn is_current(&self, subject: Subject) -> bool {
        self.rounds.as_ref().is_some_and(|rounds| rounds.subject == subject)
    }

    /// When to call [`Survey::step`] if no response arrives. With `None`, once a second is enough.
    pub(super) fn next_step(&self, facts: &Facts, slowdown: u32) -> Option<Instant> {
        let key_step = match self.key_test {
            KeyTest::Due(due) => Some(due),
            KeyTest::InFlight => Some(facts.now + KEY_INTERVAL),
            KeyTest::Ended => None,
        };
        let is_starting = facts.is_waiting || !facts.has_started;
        let wait_step = is_starting.then(|| facts.now + WAIT_INTERVAL * slowdown);
        key_step.into_iter().chain(wait_step).min()
    }

    fn follow_purpose(&mut self, reports: &mut SeedReports, facts: &Facts, view: &ClusterView<'_>) {
        let mut peers = view.peers.to_vec();
        let purpose = match facts.need {
            Some(need) => Purpose::Wait(need),
            // Seeds that start together with this node may not have an address yet.
            None if !facts.has_started => {
                self.rounds = None;
                return;
            }
            None if !facts.is_verified && facts.has_active_peer => {
                let removed = view.initial_peers.iter().filter(|peer| !view.peers.contains(peer));
                peers.extend(removed.cloned());
                Purpose::Verify
            }
            None => Purpose::Refresh,
        };
        let old = self.rounds.take_if(|old| old.subject.purpose != purpose || old.peers != peers);
        // A reload drops all reports, so that the operator can remove any seed.
        if let (Some(Purpose::Wait(_)), Purpose::Wait(_)) =
            (old.map(|old| old.subject.purpose), purpose)
        {
            *reports = SeedReports::default();
        }
        self.rounds.get_or_insert_with(|| Rounds::new(purpose, peers, facts.now));
    }

    /// Returns `None` when the test of the keys has ended for good.
    fn next_key_test(
        &self,
        keys: &mut KeyEvidence,
        facts: &Facts,
        view: &ClusterView<'_>,
    ) -> Option<Request> {
        let is_confirmed = facts.are_keys_confirmed();
        if !is_confirmed && keys.start_full_round(facts.now) {
            return Some(Request::TestKnownPeers);
        }
        // The members of an existing cluster would have contacted this node by now.
        let is_new_cluster =
            facts.has_active_peer && keys.is_clear() && facts.now >= self.started + DATAGRAM_TTL;
        // Undecryptable datagrams count only for a node without rules.
        let expects_no_evidence = facts.has_rules && !keys.needs_handshakes();
        let is_test_over = is_confirmed || is_new_cluster || expects_no_evidence;
        if is_test_over {
            *keys = KeyEvidence::default();
            return None;
        }
        keys.record_undecryptable((view.count_undecryptable)(), facts.now);
        Some(Request::Test(keys.due_peers(facts.now)))
    }
}

impl Rounds {
    fn new(purpose: Purpose, peers: Vec<Endpoint>, now: Instant) -> Self {
        Rounds {
            subject: Subject { purpose, since: now },
            peers,
            next_round: Some(now),
            interval: MIN_ROUND_INTERVAL,
            is_large: false,
            in_flight: HashSet::new(),
        }
    }

    fn schedule(&mut self, seed_count: usize, slowdown: u32, now: Instant) {
        self.is_large = fanout::is_large(seed_count);
        let interval = if self.is_large { MAX_ROUND_INTERVAL } else { self.interval };
        let delay = match self.subject.purpose {
            Purpose::Wait(_) => interval * slowdown,
            Purpose::Verify => VERIFY_INTERVAL,
            Purpose::Refresh => REFRESH_INTERVAL,
        };
        self.next_round = Some(now + delay);
        self.interval = MAX_ROUND_INTERVAL.min(2 * interval);
    }

    /// Selects the unreported `seeds` to query in this round.
    fn select(
        &mut self,
        mut seeds: Vec<SocketAddr>,
        members: &[MemberView],
        rng: &mut impl Rng,
    ) -> Vec<SocketAddr> {
        seeds.retain(|seed| !self.in_flight.contains(seed));
        if self.is_large {
            let similar = similar_members(members);
            seeds.shuffle(rng);
            seeds.sort_by_key(|seed| similar.contains(seed));
            seeds.truncate(QUERIES_PER_LARGE_ROUND);
        }
        self.in_flight.extend(&seeds);
        seeds
    }
}

/// The addresses of the running `members` that have the same configuration as the first one, which
/// is this node.
fn similar_members(members: &[MemberView]) -> HashSet<SocketAddr> {
    let Some(local) = members.first() else { return HashSet::new() };
    let similar = members
        .iter()
        .filter(|member| member.state.is_active() && member.config_digest == local.config_digest);
    similar.map(|member| member.address.0).collect()
}

#[cfg(test)]
mod tests {
    use tidegate_base::common::time;
    use tidegate_cluster::MemberState;

    use super::*;
    use crate::fixtures::member;

    #[test]
    fn rounds_back_off_and_start_slowly_with_many_seeds() {
        let now = time::now();
        for (seed_count, expected) in [(3, [250, 500, 1000, 2000, 2000]), (99, [2000; 5])] {
            let mut rounds = Rounds::new(Purpose::Wait(Need::Rules), Vec::new(), now);
            for millis in expected {
                rounds.schedule(seed_count, 1, now);
                assert_eq!(rounds.next_round, Some(now + Duration::from_millis(millis)));
            }
        }
    }

    #[test]
    fn failed_member_or_member_with_other_rules_must_report_itself() {
        let mut members = [1, 2, 3, 4].map(member);
        members[2].state = MemberState::Failed;
        members[3].config_digest = "rules".to_owned();
        let expected = HashSet::from([members[0].address.0, members[1].address.0]);
        assert_eq!(similar_members(&members), expected);
    }
}
