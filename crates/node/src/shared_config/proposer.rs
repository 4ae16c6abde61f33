//! Runs rounds of Paxos: surveys the members, and has the voters decide on a revision or on a change
//! of the voters.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use tidegate_base::common::{NodeId, time};
use tidegate_cluster::MemberView;
use tidegate_cluster::replication::quorum::{
    Acceptor, Ballot, Decision, QuorumRequest, Round, Survey, Voter, VoterId,
};
use tidegate_cluster::replication::{Failure, History, Objection, PeerStatus, Revision};
use tokio::time::{sleep, timeout};

use super::activation::Replicator;
use super::peers::{MAX_CONCURRENT_REQUESTS, STATUS_TIMEOUT};

const LOG_TARGET: &str = "tidegate::node::shared_config::proposer";

/// Maximum number of rounds for one purpose. Concurrent proposers make each other's rounds fail.
const MAX_ROUNDS: u32 = 8;
/// No round for a revision starts after this time, so that the command gets a timely result.
const DECISION_TIMEOUT: Duration = Duration::from_secs(20);
/// The maximum of the random pause before a round grows by this much with each failed round.
const RETRY_STEP: Duration = Duration::from_millis(100);

/// The statuses of all known members, and what they imply for the quorum.
pub(super) struct Poll {
    pub(super) requested_at: Instant,
    pub(super) statuses: Vec<(MemberView, Result<PeerStatus, Objection>)>,
    pub(super) survey: Survey,
}

/// A history that an operator's command needs the voters to decide on.
pub(super) struct Proposal<'a> {
    pub(super) history: &'a History,
    /// The revision that must still be the newest. It is the head of `history` if nothing changes.
    pub(super) parent: Option<&'a Revision>,
    /// The nodes that have stored the bundle.
    pub(super) holders: BTreeSet<NodeId>,
    pub(super) force: bool,
}

/// How far an unsuccessful round got.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RoundFailure {
    /// No voter has received the proposer's own value.
    NotProposed,
    /// Some voters may have accepted it.
    NotChosen,
}

impl Replicator {
    /// Requests the status of all known members, and learns the newest decision among them.
    pub(super) async fn poll(&self) -> Poll {
        let requested_at = time::now();
        let mut requests = Vec::new();
        for member in self.known_members() {
            requests.push(async move {
                let status = self.poll_member(&member).await;
                (member, status)
            });
        }
        let mut statuses: Vec<_> =
            stream::iter(requests).buffered(MAX_CONCURRENT_REQUESTS).collect().await;
        let mut survey = Survey { expected: self.expected_nodes(), ..Survey::default() };
        for (member, result) in &mut statuses {
            let Ok(status) = result else { continue };
            let _ = timeout(STATUS_TIMEOUT, self.learn_from(member, status)).await;
            if self.has_newer_decision(status) {
                // It must not count toward the quorum of an outdated decision.
                *result = Err(Objection::Unavailable("did not send its decision".to_owned()));
            } else {
                let voter = voter(member, status.voter.disk);
                survey.responders.insert(voter.id, (voter, status.voter));
            }
        }
        survey.listed = self.replicating_members().iter().map(|member| member.node_id).collect();
        survey.base = self.shared.acceptor.current().decision.clone();
        Poll { requested_at, statuses, survey }
    }

    /// Requests the status of `member`, unless it is known to have failed.
    async fn poll_member(&self, member: &MemberView) -> Result<PeerStatus, Objection> {
        if !member.state.is_active() {
            let message = "has failed; if it is gone for good, run `tidegate forget`";
            return Err(Objection::Unavailable(message.to_owned()));
        }
        match timeout(STATUS_TIMEOUT, self.request_status(member)).await {
            Ok(status) => status,
            Err(_) => Err(Objection::Unavailable("did not respond in time".to_owned())),
        }
    }

    /// Brings the voters up to date, and completes any round that was interrupted. It gives up if no
    /// quorum responds in time.
    pub(super) async fn reconcile(&self) {
        for failed_rounds in 0..MAX_ROUNDS {
            pause(failed_rounds).await;
            let known = self.shared.acceptor.current().rank();
            let poll = self.poll().await;
            let base = poll.survey.base.as_ref();
            // A status that predates the decision could bring back a voter that has just left.
            if base.map(Decision::rank) != known {
                continue;
            }
            let Some(voters) = self.due_voters(&poll) else { return };
            let history = self.shared.replica.lock().history().cloned();
            let own = Decision::after(base, rand::random(), voters, history.as_ref());
            let id = own.id;
            if let Ok(chosen) = self.run_round(&poll, own, &BTreeSet::new()).await
                && chosen.id == id
            {
                return;
            }
        }
    }

    /// The voters to propose, if [`Replicator::reconcile`] has work to do.
    pub(super) fn due_voters(&self, poll: &Poll) -> Option<Vec<Voter>> {
        // An unconfirmed node may know only a part of the members.
        if poll.survey.base.is_none() && !self.shared.replica.lock().is_confirmed() {
            return None;
        }
        poll.survey.due_voters()
    }

    /// Runs Paxos rounds until the voters choose `proposal` or a competing revision. It gives up
    /// after [`MAX_ROUNDS`] or [`DECISION_TIMEOUT`]. A forced proposal is then announced without a
    /// vote, which also happens as soon as no quorum is reachable.
    pub(super) async fn decide(&self, proposal: Proposal<'_>) -> Result<(), Failure> {
        let id = rand::random();
        let deadline = time::now() + DECISION_TIMEOUT;
        let mut failure = Failure::NoMajority;
        let mut failed_rounds = 0;
        loop {
            pause(failed_rounds).await;
            let poll = self.poll().await;
            let last_decision = poll.survey.base.as_ref();
            // Another proposer may have completed this proposal, or replaced it.
            if let Some(last_decision) = last_decision
                && let Some(outcome) = proposal.outcome(id, last_decision)
            {
                return outcome;
            }
            let must_give_up = failed_rounds >= MAX_ROUNDS || time::now() >= deadline;
            if proposal.force && (must_give_up || !poll.survey.has_quorum()) {
                let voters = poll.survey.desired_voters();
                let forced = Decision::after(last_decision, id, voters, Some(proposal.history));
                return self.impose(&poll, forced).await;
            }
            if must_give_up {
                return Err(failure);
            }
            // Each decision names the voters for the next one, so a vote needs an earlier decision.
            let Some(Decision { voters, .. }) = last_decision else { return Err(failure) };
            let proposed =
                Decision::after(last_decision, id, voters.clone(), Some(proposal.history));
            match self.run_round(&poll, proposed, &proposal.holders).await {
                Ok(chosen) if chosen.id == id => return Ok(()),
                // This round chose another value, or ended before any voter received the proposal.
                Ok(_) | Err(RoundFailure::NotProposed) => {}
                // Some voters may have accepted the proposal, so it can still take effect later.
                Err(RoundFailure::NotChosen) => failure = Failure::InDoubt,
            }
            failed_rounds += 1;
        }
    }

    /// Runs both phases, and announces the chosen value. That is `own`, unless an earlier round has
    /// left another value behind. The `holders` already have the bundle of `own`.
    pub(super) async fn run_round(
        &self,
        poll: &Poll,
        own: Decision,
        holders: &BTreeSet<NodeId>,
    ) -> Result<Decision, RoundFailure> {
        let own_id = own.id;
        let electorate = poll.survey.electorate();
        let round = Round::new(poll.survey.clone(), self.next_ballot());
        let promises = self.broadcast(poll, &electorate, round.prepare(), |_| Bytes::new()).await;
        let value = round.select(&promises, own).ok_or(RoundFailure::NotProposed)?;
        let is_own = value.id == own_id;
        // A node with a bad disk sends its status but no promise. New voters must not depend on it.
        let unable = electorate.iter().copied().filter(|id| !promises.contains_key(id)).collect();
        let has_new_voters =
            poll.survey.base.as_ref().is_none_or(|base| base.voters != value.voters);
        if is_own && has_new_voters && !poll.survey.has_working_majority(&value.voters, &unable) {
            return Err(RoundFailure::NotProposed);
        }

        // Every voter stores a new bundle, so that it is as durable as the decision.
        let decided = poll.survey.base.as_ref().and_then(Decision::head);
        let needs_payload = |id: VoterId| !(is_own && holders.contains(&id.node));
        let mut payload = Bytes::new();
        if let Some(head) = value.head()
            && head.outranks(decided)
            && electorate.iter().copied().any(needs_payload)
        {
            payload = self.find_payload(head).await.map_err(|_| RoundFailure::NotProposed)?;
        }
        let payload_for = |id| if needs_payload(id) { payload.clone() } else { Bytes::new() };
        let votes =
            self.broadcast(poll, &electorate, round.accept(value.clone()), payload_for).await;
        if !round.is_chosen(&votes) {
            return Err(if is_own { RoundFailure::NotChosen } else { RoundFailure::NotProposed });
        }
        self.announce(poll, &value).await;
        Ok(value)
    }

    /// A ballot that outranks all ballots that this node has seen.
    fn next_ballot(&self) -> Ballot {
        let promised = self.shared.acceptor.current().promised.map_or(0, |ballot| ballot.round);
        let highest = self.shared.highest_round.load(Relaxed).max(promised);
        Ballot { round: highest.saturating_add(1), nonce: rand::random() }
    }

    /// Announces `decision` although no quorum has chosen it, which only `--force` may do.
    async fn impose(&self, poll: &Poll, decision: Decision) -> Result<(), Failure> {
        let absent = poll.survey.absent_voters().join(", ");
        tracing::warn!(target: LOG_TARGET, absent, "forcing a decision without a quorum");
        if self.announce(poll, &decision).await { Ok(()) } else { Err(Failure::InDoubt) }
    }

    /// Sends `decision` to all responders. Returns whether any of them has stored it.
    pub(super) async fn announce(&self, poll: &Poll, decision: &Decision) -> bool {
        if poll.survey.base.as_ref().is_none_or(|base| base.voters != decision.voters) {
            let names: Vec<_> = decision.voters.iter().map(|voter| voter.name.as_str()).collect();
            tracing::info!(target: LOG_TARGET, voters = names.join(", "), "voting members changed");
        }
        let responders = poll.survey.responders.keys().copied().collect();
        let request = QuorumRequest::Learn(decision.clone());
        let responses = self.broadcast(poll, &responders, request, |_| Bytes::new()).await;
        responses.values().any(|acceptor| acceptor.rank() == Some(decision.rank()))
    }

    /// Sends `request` to the responders in `to`, and returns the responses that arrive in time.
    async fn broadcast(
        &self,
        poll: &Poll,
        to: &BTreeSet<VoterId>,
        request: QuorumRequest,
        payload_for: impl Fn(VoterId) -> Bytes,
    ) -> BTreeMap<VoterId, Acceptor> {
        let mut members = HashMap::new();
        for (member, status) in &poll.statuses {
            if status.is_ok() {
                members.insert(member.node_id, member.clone());
            }
        }
        let mut requests = Vec::new();
        for &id in to {
            let Some(member) = members.get(&id.node) else { continue };
            let (request, payload) = (&request, payload_for(id));
            requests.push(async move {
                // A request that stores a bundle holds a lock, and must not be canceled.
                let limit = if payload.is_empty() { STATUS_TIMEOUT } else { Duration::MAX };
                let response = timeout(limit, self.request_vote(member, request.clone(), payload));
                match response.await {
                    Ok(Some(acceptor)) => Some((id, acceptor)),
                    Ok(None) | Err(_) => None,
                }
            });
        }
        let responses: Vec<_> =
            stream::iter(requests).buffer_unordered(MAX_CONCURRENT_REQUESTS).collect().await;
        let responses: BTreeMap<_, _> = responses.into_iter().flatten().collect();
        for ballot in responses.values().filter_map(|acceptor| acceptor.promised) {
            self.shared.highest_round.fetch_max(ballot.round, Relaxed);
        }
        responses
    }

    /// Estimates the size of the cluster: the members in any state, plus the seeds that have not
    /// joined.
    fn expected_nodes(&self) -> usize {
        let Some(cluster) = &self.node.cluster else { return 1 };
        let members: BTreeSet<_> = cluster.members().iter().map(|member| member.node_id).collect();
        let absent_seeds = cluster.absent_peers().iter().filter(|peer| !peer.failed).count();
        // One entry of `cluster.peers` can resolve to several addresses of the same node, so absent
        // seeds raise the estimate only up to the number of entries plus this node.
        let entries =
            self.node.config.boot_plan.cluster.as_ref().map_or(0, |plan| plan.peers.len());
        members.len().max((members.len() + absent_seeds).min(entries + 1))
    }
}

impl Proposal<'_> {
    /// Returns the proposal's result given the chosen `decision`, or `None` if it is still open. It
    /// has succeeded if the decision is its own (with the ID `id`) or includes its new revision. It
    /// is superseded if any other newer revision was decided.
    fn outcome(&self, id: u64, decision: &Decision) -> Option<Result<(), Failure>> {
        if decision.id == id {
            return Some(Ok(()));
        }
        let history = decision.history.as_ref()?;
        if !history.head().outranks(self.parent) {
            // No newer revision has been decided, so the proposal can still succeed.
            return None;
        }
        let head = self.history.head();
        let is_included = self.parent != Some(head) && history.revisions().contains(head);
        Some(if is_included { Ok(()) } else { Err(Failure::Superseded) })
    }
}

/// The record of `member` as a voter.
pub(super) fn voter(member: &MemberView, disk: u64) -> Voter {
    let id = VoterId { node: member.node_id, disk };
    Voter { id, name: member.name.to_string(), address: member.address.0 }
}

/// Waits for a random time that grows with `failed_rounds`, so that competing proposers stop
/// interrupting each other.
pub(super) async fn pause(failed_rounds: u32) {
    sleep((RETRY_STEP * failed_rounds).mul_f64(rand::random())).await;
}
