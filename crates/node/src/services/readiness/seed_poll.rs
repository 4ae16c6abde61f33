//! Queries the seeds while the node waits for its cluster's state, and ends the wait.

use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use rand::seq::SliceRandom as _;
use tidegate_base::common::{Endpoint, time};
use tidegate_cluster::{Cluster, ClusterPlan, MemberView};
use tidegate_net::Resolver;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::seed_query::{self, LocalAddresses, SeedQuery};
use super::seed_reports::{Need, Report, SeedList, SeedReports};
use super::state_wait::StateWait;
use crate::peers::fanout;
use crate::services::attendance::Attendance;
use crate::services::credentials::CredentialService;
use crate::services::{Hook, InheritedState, Service, Startup, Upgrade, done};
use crate::state::Tasks;

/// Interval between the checks whether the wait has ended, which send nothing.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The interval between rounds of queries doubles from this value.
const MIN_ROUND_INTERVAL: Duration = Duration::from_millis(250);
const MAX_ROUND_INTERVAL: Duration = Duration::from_secs(2);
/// Limits the queries of a node with many seeds, because all of them may be starting together.
const QUERIES_PER_LARGE_ROUND: usize = 2;

pub(crate) struct SeedPoll {
    pub(crate) wait: Arc<StateWait>,
    pub(crate) attendance: Arc<Attendance>,
    pub(crate) credentials: Arc<CredentialService>,
    pub(crate) resolver: Resolver,
}

/// The rounds for one need and one value of `cluster.peers`. Dropping them cancels their queries.
struct Rounds {
    need: Need,
    peers: Vec<Endpoint>,
    /// `None` while the lookup of a round is in flight.
    next_round: Option<Instant>,
    interval: Duration,
    is_large: bool,
    in_flight: HashSet<SocketAddr>,
    tasks: JoinSet<Outcome>,
}

enum Outcome {
    Resolved(SeedList),
    Reported(SocketAddr, Report),
}

impl Service for Arc<SeedPoll> {
    fn start<'a>(&'a self, tasks: &'a Tasks, step: Startup) -> Hook<'a> {
        let phase = &self.wait.node.phase;
        let first_step = if phase.is_successor { Startup::Serving } else { Startup::Reachable };
        if step != first_step {
            return done();
        }
        if phase.is_awaiting_state() {
            tasks.spawn("seed poll", run(Arc::downgrade(self)));
        } else if phase.is_successor {
            // The previous process may have ended its wait without removing the marker.
            return Box::pin(self.wait.remove_marker());
        }
        done()
    }

    fn upgrade<'a>(&'a self, step: Upgrade<'a>) -> Hook<'a> {
        let node = &self.wait.node;
        if let Upgrade::Import(state) = step {
            node.phase.set_awaiting_state(state.is_awaiting_state && node.cluster.is_some());
            self.credentials.resume_wait();
        }
        done()
    }

    fn export(&self, state: &mut InheritedState) {
        state.is_awaiting_state = self.wait.node.phase.is_awaiting_state();
    }
}

async fn run(weak: Weak<SeedPoll>) {
    let (mut rounds, mut outcome) = (None, None);
    loop {
        let Some(poll) = weak.upgrade() else { return };
        poll.advance(&mut rounds, outcome.take());
        poll.wait.end_if_due().await;
        if !poll.wait.node.phase.is_awaiting_state() {
            return;
        }
        let slowdown = poll.wait.node.cluster.as_deref().map_or(1, Cluster::slowdown);
        // The task must not keep the node alive while it sleeps.
        drop(poll);
        tokio::select! {
            Some(finished) = next_outcome(&mut rounds) => outcome = Some(finished),
            () = sleep(CHECK_INTERVAL * slowdown) => {}
        }
    }
}

async fn next_outcome(rounds: &mut Option<Rounds>) -> Option<Outcome> {
    rounds.as_mut()?.tasks.join_next().await?.ok()
}

impl SeedPoll {
    /// Records the `outcome` of a task, and starts the tasks that are due.
    fn advance(&self, rounds: &mut Option<Rounds>, outcome: Option<Outcome>) {
        let (node, now) = (&self.wait.node, time::now());
        let current = node.config.plan();
        let (Some(cluster), Some(plan), Some(reloaded), Some(need)) =
            (&node.cluster, &node.config.boot_plan.cluster, &current.cluster, self.wait.need())
        else {
            *rounds = None;
            return;
        };
        // A reload drops all reports, so that the operator can remove any seed.
        let is_outdated = rounds
            .take_if(|rounds| rounds.need != need || rounds.peers != reloaded.peers)
            .is_some();
        let rounds = rounds.get_or_insert_with(|| Rounds::new(need, reloaded.peers.clone(), now));
        match outcome {
            _ if is_outdated => *self.wait.reports.lock() = SeedReports::default(),
            Some(Outcome::Resolved(seeds)) => {
                rounds.schedule(seeds.addresses.len(), cluster.slowdown(), now);
                let is_forgotten = |seed| self.attendance.is_forgotten(seed);
                self.wait.reports.lock().set_seeds(need, seeds, is_forgotten);
                self.query_silent_seeds(rounds, cluster, plan);
            }
            Some(Outcome::Reported(seed, report)) => {
                rounds.in_flight.remove(&seed);
                self.wait.reports.lock().record(seed, report);
            }
            None => {}
        }
        if rounds.is_large && self.has_confirmed_members(need) {
            let mut reports = self.wait.reports.lock();
            for seed in similar_members(&cluster.members()) {
                reports.record(seed, Report::Empty);
            }
        }
        if rounds.next_round.take_if(|due| now >= *due).is_some() {
            let (resolver, peers) = (self.resolver.clone(), rounds.peers.clone());
            let local = LocalAddresses { bind: plan.bind, advertised: cluster.address().0 };
            rounds.tasks.spawn(async move {
                Outcome::Resolved(Box::pin(seed_query::resolve(&resolver, &peers, local)).await)
            });
        }
    }

    fn query_silent_seeds(&self, rounds: &mut Rounds, cluster: &Arc<Cluster>, plan: &ClusterPlan) {
        let channel = match rounds.need {
            Need::Rules => self.wait.shared_config.as_ref().map(|shared| &shared.channel),
            Need::Credentials => self.wait.credentials.channel.as_ref(),
        };
        let Some(channel) = channel else { return };
        let members = cluster.members();
        let mut seeds = self.wait.reports.lock().unreported_seeds();
        seeds.retain(|seed| !rounds.in_flight.contains(seed));
        if rounds.is_large {
            let similar = similar_members(&members);
            seeds.shuffle(&mut rand::rng());
            seeds.sort_by_key(|seed| similar.contains(seed));
            seeds.truncate(QUERIES_PER_LARGE_ROUND);
        }
        let running = members.iter().filter(|member| member.state.is_active());
        let running: HashMap<_, _> = running.map(|member| (member.address.0, member)).collect();
        for seed in seeds {
            let member = running.get(&seed);
            let query = SeedQuery {
                need: rounds.need,
                channel: Arc::clone(channel),
                cluster: Arc::downgrade(cluster),
                local: cluster.node_id(),
                sync_address: member
                    .map_or(plan.presumed_sync_address(seed), |member| member.sync_address),
                member: member.map(|member| member.name.clone()),
            };
            rounds.in_flight.insert(seed);
            rounds.tasks.spawn(async move { Outcome::Reported(seed, query.send().await) });
        }
    }

    /// Whether replication has confirmed this node's empty state. In a large cluster, that result
    /// stands in for the reports of the [`similar_members`], which would need a query for each pair.
    fn has_confirmed_members(&self, need: Need) -> bool {
        match need {
            Need::Rules => self.wait.shared_config.iter().any(|shared| shared.is_confirmed_empty()),
            Need::Credentials => self.credentials.is_confirmed_empty(),
        }
    }
}

impl Rounds {
    fn new(need: Need, peers: Vec<Endpoint>, now: Instant) -> Self {
        Rounds {
            need,
            peers,
            next_round: Some(now),
            interval: MIN_ROUND_INTERVAL,
            is_large: false,
            in_flight: HashSet::new(),
            tasks: JoinSet::new(),
        }
    }

    fn schedule(&mut self, seed_count: usize, slowdown: u32, now: Instant) {
        self.is_large = fanout::is_large(seed_count);
        let interval = if self.is_large { MAX_ROUND_INTERVAL } else { self.interval };
        self.next_round = Some(now + interval * slowdown);
        self.interval = MAX_ROUND_INTERVAL.min(2 * interval);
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
    use tidegate_cluster::MemberState;

    use super::*;
    use crate::fixtures::member;

    #[test]
    fn rounds_back_off_and_start_slowly_with_many_seeds() {
        let now = time::now();
        for (seed_count, expected) in [(3, [250, 500, 1000, 2000, 2000]), (99, [2000; 5])] {
            let mut rounds = Rounds::new(Need::Rules, Vec::new(), now);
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
