//! Decides which peers to fetch each topic from, and when a topic is settled. It does no I/O.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::{Duration, Instant};

use rand::Rng;
use rand::seq::SliceRandom as _;
use tidegate_base::common::NodeId;
use tidegate_cluster::MemberView;

use crate::peers::fanout;
use crate::state::{TopicState, TopicStates};

/// How long a starting node waits for its peers.
pub(crate) const DEADLINE: Duration = Duration::from_secs(3);
/// Covers one retransmission of the join request, and the joins of nodes that have this one as a seed.
pub(crate) const CONTACT_TIME: Duration = Duration::from_millis(300);
/// How long the other peers may take after one peer has vouched for a topic.
const GRACE: Duration = Duration::from_millis(500);
/// Replaces `GRACE` for a peer that has not learned of this node, and would ignore its usage.
const JOIN_GRACE: Duration = Duration::from_secs(2);
/// Limits how long a fetch that keeps failing costs a starting node its readiness.
const MAX_TIME_BEHIND: Duration = Duration::from_secs(30);
const MIN_ROUND_INTERVAL: Duration = Duration::from_millis(10);
const MAX_ROUND_INTERVAL: Duration = Duration::from_secs(5);
/// The number of random peers in each round of a large cluster.
const SAMPLE_SIZE: usize = 4;

/// The time from which the deadline counts. Peers that have been absent `since` an earlier wait do not
/// get the full time again. The remainder is for checking whether they are stopped.
pub(super) fn start_time(since: Instant, now: Instant, has_peer: bool) -> Instant {
    match now.checked_sub(DEADLINE.saturating_sub(CONTACT_TIME)) {
        Some(earliest) if !has_peer => since.max(earliest),
        _ => now,
    }
}

/// Each request must get one [`Response`].
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Request {
    /// Query the states of the peer's topics.
    Probe(NodeId),
    /// Fetch a topic, for which the peer has reported this state.
    Fetch(NodeId, &'static str, TopicState),
    /// Check the absent peers. The number identifies the list of members.
    CheckAbsent(u32),
}

pub(crate) enum Response {
    States(TopicStates),
    Fetched,
    Absent(Absence),
    /// The request has failed, for example because the peer has not learned of this node yet.
    Retry,
    /// The peer is a member, but it is unreachable.
    Unreachable,
}

/// The state of the seeds and saved peers that are not members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Absence {
    MayRun,
    /// All of them refuse connections. Some were running when this node stopped, so they may have
    /// newer state, and get the time until the deadline to start.
    MayReturn,
    /// All of them refuse connections, or there are none.
    Stopped,
}

pub(crate) struct Search {
    /// Whether the node queries all peers of a large cluster if a sample is not sufficient.
    /// Otherwise only the node with the lowest ID does so.
    pub(super) queries_all: bool,
    /// The caller must clear this if it drops the requests.
    pub(super) in_flight: HashSet<Request>,
    topics: BTreeMap<&'static str, Progress>,
    started: Instant,
    contact_time: Duration,
    last_round: Option<Instant>,
    peer_count: usize,
    /// The number of changes of `peer_count`, and the time of the last one.
    changes: (u32, Instant),
    /// The peers that get the `GRACE` period.
    awaited: HashSet<NodeId>,
    /// The peers whose last probe has failed. A topic that a reload has added does not wait for them.
    unreachable: HashSet<NodeId>,
    /// The peers that have rejected a probe, and get the `JOIN_GRACE` period.
    unaware: HashSet<NodeId>,
    absence: Absence,
}

#[derive(Default)]
struct Progress {
    state: TopicState,
    /// The state that each peer reported before this node fetched the topic from it.
    fetched: HashMap<NodeId, TopicState>,
    vouched_at: Option<Instant>,
    /// Whether a peer has reported the topic as current before the deadline.
    has_current_peer: bool,
    /// Since when a running node has needed the topic. Such a topic does not wait for absent peers.
    added_at: Option<Instant>,
}

impl Search {
    pub(crate) fn new(
        topics: impl IntoIterator<Item = (&'static str, TopicState)>,
        expects_peers: bool,
        now: Instant,
    ) -> Self {
        let progress = |(name, state)| (name, Progress { state, ..Progress::default() });
        Search {
            queries_all: false,
            in_flight: HashSet::new(),
            topics: topics.into_iter().map(progress).collect(),
            started: now,
            contact_time: if expects_peers { CONTACT_TIME } else { Duration::ZERO },
            last_round: None,
            peer_count: 0,
            changes: (0, now),
            awaited: HashSet::new(),
            unreachable: HashSet::new(),
            unaware: HashSet::new(),
            absence: Absence::MayRun,
        }
    }

    /// Follows a reload, after which the node needs the topics with these `names`.
    pub(super) fn set_topics(&mut self, names: &[&'static str], now: Instant) {
        self.topics.retain(|name, _| names.contains(name));
        for name in names {
            self.topics.entry(name).or_insert_with(|| {
                (self.last_round, self.changes.1) = (None, now);
                self.unreachable.clear();
                Progress { added_at: Some(now), ..Progress::default() }
            });
        }
    }

    /// The lowest state of any topic.
    pub(crate) fn lowest(&self) -> TopicState {
        self.topics.values().map(|topic| topic.state).min().unwrap_or(TopicState::Current)
    }

    /// Whether the listeners may open.
    pub(crate) fn is_over(&self, now: Instant) -> bool {
        self.lowest().is_settled() || now >= self.started + DEADLINE
    }

    /// A topic that a reload has added is omitted while its fetch is within the deadline.
    pub(crate) fn states(&self, now: Instant) -> TopicStates {
        // A node that does not need a topic has nothing to add to it, and cannot vouch for it.
        let mut states = TopicStates::all(TopicState::Gathered);
        for (name, topic) in &self.topics {
            if topic.state.is_settled() || topic.added_at.is_none_or(|at| now >= at + DEADLINE) {
                states.listed.insert((*name).to_owned(), topic.state);
            }
        }
        states
    }

    /// Records the response to a request, and returns the requests that are due. `members` starts
    /// with this node.
    pub(crate) fn step(
        &mut self,
        members: &[MemberView],
        response: Option<(Request, Response)>,
        now: Instant,
        rng: &mut impl Rng,
    ) -> Vec<Request> {
        let peers = Vec::from_iter(members.iter().filter(|member| member.is_live_peer()));
        if std::mem::replace(&mut self.peer_count, peers.len()) != peers.len() {
            (self.changes, self.absence) = ((self.changes.0 + 1, now), Absence::MayRun);
        }
        let mut requests = response.map(|response| self.record(response, now)).unwrap_or_default();
        if self.lowest() < TopicState::Current && self.is_round_due(now) {
            self.last_round = Some(now);
            requests.extend(self.select(members, &peers, now, rng).into_iter().map(Request::Probe));
            if self.needs_absent_peers(&peers, now) {
                requests.push(Request::CheckAbsent(self.changes.0));
            }
        }
        let states = Vec::from_iter(self.topics.values().map(|t| self.evaluate(t, &peers, now)));
        self.topics.values_mut().zip(states).for_each(|(topic, state)| topic.state = state);
        requests.retain(|request| self.in_flight.insert(*request));
        requests
    }

    fn record(&mut self, (request, response): (Request, Response), now: Instant) -> Vec<Request> {
        self.in_flight.remove(&request);
        let mut fetches = Vec::new();
        match (request, response) {
            (Request::Probe(peer), Response::States(states)) => {
                self.awaited.insert(peer);
                self.unreachable.remove(&peer);
                for (name, topic) in &mut self.topics {
                    let state = states.get(name);
                    topic.has_current_peer |=
                        state == TopicState::Current && now < self.started + DEADLINE;
                    // A peer whose state has advanced may have received more in the meantime.
                    let has_news = topic.fetched.get(&peer).is_none_or(|known| *known < state);
                    if has_news && topic.state != TopicState::Current {
                        fetches.push(Request::Fetch(peer, name, state));
                    }
                }
            }
            (Request::Probe(peer), Response::Retry) => {
                self.unaware.insert(peer);
            }
            (Request::Probe(peer), Response::Unreachable) => {
                self.awaited.remove(&peer);
                self.unreachable.insert(peer);
            }
            (Request::Fetch(peer, name, state), Response::Fetched) => {
                if let Some(topic) = self.topics.get_mut(name) {
                    topic.fetched.insert(peer, state);
                    topic.vouched_at = topic.vouched_at.or(state.is_settled().then_some(now));
                }
            }
            (Request::CheckAbsent(list), Response::Absent(absence)) if list == self.changes.0 => {
                self.absence = absence;
            }
            _ => {}
        }
        fetches
    }

    fn evaluate(&self, topic: &Progress, peers: &[&MemberView], now: Instant) -> TopicState {
        if let Some(vouched_at) = topic.vouched_at {
            let is_pending = |peer: &&MemberView| {
                let grace = if self.unaware.contains(&peer.node_id) { JOIN_GRACE } else { GRACE };
                now < vouched_at + grace
                    && self.awaited.contains(&peer.node_id)
                    && !topic.fetched.contains_key(&peer.node_id)
            };
            if !peers.iter().any(is_pending) {
                return TopicState::Current;
            }
        }
        let may_miss_peer = topic.added_at.is_none() && !self.are_absent_peers_stopped(now);
        let mut required = peers.to_vec();
        if topic.added_at.is_some() {
            required.retain(|peer| !self.unreachable.contains(&peer.node_id));
        }
        let state = match topic.lowest_fetched(&required) {
            Some(lowest) if !may_miss_peer => match lowest {
                _ if peers.is_empty() => TopicState::Alone,
                _ if required.is_empty() => TopicState::Unknown,
                // The peers of a large cluster do not gather, because that takes a query for each pair.
                _ if fanout::is_large(peers.len()) => TopicState::Current,
                TopicState::Behind | TopicState::Unknown => TopicState::Gathered,
                _ => TopicState::Current,
            },
            _ if topic.has_current_peer && now < self.started + MAX_TIME_BEHIND => {
                // The last survivor must be ready, even if its peers fail while it starts.
                if peers.is_empty() { TopicState::Unknown } else { TopicState::Behind }
            }
            _ => TopicState::Unknown,
        };
        if topic.state.is_settled() { topic.state.max(state) } else { state }
    }

    fn are_absent_peers_stopped(&self, now: Instant) -> bool {
        self.absence == Absence::Stopped
            || self.absence == Absence::MayReturn && now >= self.started + DEADLINE
    }

    /// Whether any topic lacks nothing except the state of the absent peers.
    fn needs_absent_peers(&self, peers: &[&MemberView], now: Instant) -> bool {
        let is_waiting = |topic: &Progress| match topic.state {
            TopicState::Current => false,
            TopicState::Alone if peers.is_empty() => false,
            _ => topic.lowest_fetched(peers).is_some(),
        };
        let may_be_contacted = peers.is_empty() && now < self.started + self.contact_time;
        !may_be_contacted
            && !self.are_absent_peers_stopped(now)
            && self.topics.values().any(is_waiting)
    }

    /// The rounds slow down with time. An added topic restarts them, and in a small cluster so does
    /// each change of the members.
    fn is_round_due(&self, now: Instant) -> bool {
        let Some(last_round) = self.last_round else { return true };
        let added_at = self.topics.values().filter_map(|topic| topic.added_at).max();
        let interval = match fanout::is_large(self.peer_count) {
            true => (last_round - added_at.unwrap_or(self.started)) / 2,
            false if self.changes.1 > last_round => return true,
            false => (last_round - self.changes.1) / 4,
        };
        now >= last_round + interval.clamp(MIN_ROUND_INTERVAL, MAX_ROUND_INTERVAL)
    }

    /// Selects the peers of a round.
    fn select(
        &mut self,
        members: &[MemberView],
        peers: &[&MemberView],
        now: Instant,
        rng: &mut impl Rng,
    ) -> Vec<NodeId> {
        let ids = Vec::from_iter(peers.iter().map(|peer| peer.node_id));
        if !fanout::is_large(ids.len()) {
            self.awaited.extend(&ids);
            return ids;
        }
        let parent = fanout::parent(members[0].node_id, ids.iter().copied());
        if (self.queries_all || parent.is_none()) && now >= self.started + GRACE {
            return ids;
        }
        // The pool layouts differ between configurations, so the sample covers a few of them.
        let (mut sample, mut configs) = (peers.to_vec(), HashSet::new());
        sample.shuffle(rng);
        let mut selected = Vec::from_iter(parent);
        for (index, peer) in sample.into_iter().enumerate() {
            let has_new_config =
                configs.len() < 2 * SAMPLE_SIZE && configs.insert(&peer.config_digest);
            if index < SAMPLE_SIZE || has_new_config {
                selected.push(peer.node_id);
            }
        }
        selected
    }
}

impl Progress {
    /// The lowest state that the `peers` had at their fetches, or `None` if a fetch is missing.
    fn lowest_fetched(&self, peers: &[&MemberView]) -> Option<TopicState> {
        let states = peers.iter().map(|peer| self.fetched.get(&peer.node_id).copied());
        states.min().unwrap_or(Some(TopicState::Current))
    }
}
