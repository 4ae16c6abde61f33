//! Fetches the cluster's state before a node serves clients.
//!
//! ```text
//! Search ── requests ──▶ probe a peer, fetch a topic from it, check the absent peers
//!    └───── states ────▶ status, `/readyz`, and the probes of other nodes
//! ```
//!
//! `docs/internals/joining.md` describes when a topic is settled.

mod overrides;
pub(crate) mod search;
#[cfg(test)]
mod tests;
mod topic;

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use futures_util::StreamExt as _;
use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use tidegate_base::common::time;
use tidegate_cluster::{CallError, MemberView};
use tokio::time::sleep;

pub(crate) use self::overrides::{OverridesTopic, wait_for_gossip};
use self::search::{Absence, Request, Response, Search};
pub(crate) use self::topic::StartupTopic;
use crate::peers::peer_calls::{PeerError, PeerQuery};
use crate::state::{NodeHandles, TICK, TopicState, TopicStates};

const LOG_TARGET: &str = "tidegate::node::barrier";

/// The members are polled at a quarter of the time waited so far, within these limits.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(2);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Connects to the seeds and saved peers that are not members.
pub(crate) type AbsenceCheck = Box<dyn Fn() -> BoxFuture<'static, Absence> + Send + Sync>;

pub(crate) struct Barrier {
    node: Arc<NodeHandles>,
    topics: Vec<Arc<dyn StartupTopic>>,
    check_absent: AbsenceCheck,
    search: Mutex<Search>,
}

impl Barrier {
    pub(crate) fn new(
        node: Arc<NodeHandles>,
        topics: Vec<Arc<dyn StartupTopic>>,
        check_absent: AbsenceCheck,
    ) -> Self {
        let search = Mutex::new(Search::new([], false, time::now()));
        Barrier { node, topics, check_absent, search }
    }

    /// Returns when every topic of the current plan is settled, or at the deadline. The node
    /// has been waiting for its peers `since` it began to select its rules.
    pub(crate) async fn wait(&self, since: Instant) {
        let (started, plan) = (time::now(), self.node.config.plan());
        let has_peer = self.node.peers.peer_count() > 0;
        self.restart(&TopicStates::default(), search::start_time(since, started, has_peer));
        let needed = Vec::from_iter(self.topics.iter().filter(|topic| topic.is_needed(&plan)));
        self.run(|search, now| {
            let is_busy = needed.iter().any(|topic| topic.is_busy(now - started));
            search.is_over(now) && !is_busy
        })
        .await;
        let topics = self.node.topics.lock().unknown().join(", ");
        if !topics.is_empty() {
            tracing::warn!(target: LOG_TARGET, topics, "serving before the cluster state has arrived");
        }
    }

    /// Continues from the states that the new process of an upgrade has inherited, and fetches the
    /// denials that the previous process has not enforced.
    pub(crate) async fn resume(&self) {
        if self.node.cluster.is_none() {
            // A standalone node is alone, and lists no topics.
            *self.node.topics.lock() = TopicStates::default();
            return;
        }
        let inherited = self.node.topics.lock().clone();
        self.restart(&inherited, time::now());
        let (plan, mut fetches) = (self.node.config.plan(), Vec::new());
        for topic in &self.topics {
            let is_new = topic.is_needed(&plan) && !inherited.listed.contains_key(topic.name());
            if is_new && topic.delays_upgrade() {
                fetches.push(fetch_now(&self.node, &**topic));
            }
        }
        join_all(fetches).await;
    }

    /// Starts the search from these `states`.
    fn restart(&self, states: &TopicStates, started: Instant) {
        let plan = self.node.config.plan();
        let has_seeds = plan.cluster.iter().any(|cluster| !cluster.peers.is_empty());
        let has_saved = self.node.cluster.iter().any(|cluster| !cluster.saved_peers().is_empty());
        // The previous process has not listed a topic that only this configuration needs.
        let known = self.needed().into_iter().map(|name| (name, states.get(name)));
        let known = known.filter(|(name, state)| {
            *state != TopicState::Gathered || states.listed.contains_key(*name)
        });
        let search = Search::new(known, has_seeds || has_saved, started);
        *self.node.topics.lock() = search.states(time::now());
        *self.search.lock() = search;
    }

    /// Keeps fetching the topics that are not current, until the node is dropped.
    pub(crate) async fn follow(weak: Weak<Barrier>) {
        let mut known_plan = Weak::new();
        while let Some(barrier) = weak.upgrade() {
            let plan = Arc::downgrade(&barrier.node.config.plan());
            if !plan.ptr_eq(&known_plan) {
                known_plan = plan;
                let (names, mut search) = (barrier.needed(), barrier.search.lock());
                search.set_topics(&names, time::now());
                *barrier.node.topics.lock() = search.states(time::now());
            }
            let is_current = barrier.search.lock().lowest() == TopicState::Current;
            if !is_current && !barrier.node.phase.is_superseded() {
                barrier.run(|search, _| search.in_flight.is_empty()).await;
            }
            let ticks = barrier.node.ticks;
            drop(barrier);
            ticks.sleep_until_multiple(TICK).await;
        }
    }

    fn needed(&self) -> Vec<&'static str> {
        let plan = self.node.config.plan();
        self.topics.iter().filter(|topic| topic.is_needed(&plan)).map(|t| t.name()).collect()
    }

    async fn run(&self, is_over: impl Fn(&Search, Instant) -> bool + Sync) {
        let topics = Vec::from_iter(self.topics.iter().map(|topic| &**topic));
        let publish = |search: &Search, now| {
            *self.node.topics.lock() = search.states(now);
            is_over(search, now)
        };
        run(&self.node, &topics, Some(&self.check_absent), &self.search, &publish).await;
    }
}

/// Fetches a `topic` that a reload is about to need from the live peers, within the deadline.
pub(crate) async fn fetch_now(node: &NodeHandles, topic: &dyn StartupTopic) {
    let mut search = Search::new([], false, time::now());
    search.set_topics(&[topic.name()], time::now());
    search.queries_all = true;
    run(node, &[topic], None, &Mutex::new(search), &Search::is_over).await;
}

/// Sends the requests of `search` until it `is_over`, and then drops those that are in flight.
async fn run(
    node: &NodeHandles,
    topics: &[&dyn StartupTopic],
    check_absent: Option<&AbsenceCheck>,
    search: &Mutex<Search>,
    is_over: &(dyn Fn(&Search, Instant) -> bool + Sync),
) {
    let Some(cluster) = &node.cluster else { return };
    search.lock().in_flight.clear();
    let (started, mut requests, mut response) = (time::now(), FuturesUnordered::new(), None);
    loop {
        let (members, now) = (cluster.members(), time::now());
        {
            let mut search = search.lock();
            for request in search.step(&members, response.take(), now, &mut rand::rng()) {
                requests.push(send(node, topics, check_absent, Arc::clone(&members), request));
            }
            if is_over(&search, now) {
                return;
            }
        }
        tokio::select! {
            Some(received) = requests.next() => response = Some(received),
            () = sleep(((now - started) / 4).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL)) => {}
        }
    }
}

async fn send(
    node: &NodeHandles,
    topics: &[&dyn StartupTopic],
    check_absent: Option<&AbsenceCheck>,
    members: Arc<Vec<MemberView>>,
    request: Request,
) -> (Request, Response) {
    let member = |id| members.iter().find(|member| member.node_id == id && member.is_live_peer());
    let response = async {
        match request {
            Request::Probe(peer) => Some(probe(node, member(peer)?).await),
            Request::Fetch(peer, name, _) => {
                let topic = topics.iter().find(|topic| topic.name() == name)?;
                topic.fetch(member(peer)?).await.then_some(Response::Fetched)
            }
            Request::CheckAbsent(_) => Some(Response::Absent(check_absent?().await)),
        }
    };
    (request, response.await.unwrap_or(Response::Retry))
}

async fn probe(node: &NodeHandles, peer: &MemberView) -> Response {
    let mut result = node.peers.call_one(&peer.name, &PeerQuery::Topics).await;
    // Version 0.8.0 reports only its readiness.
    if matches!(result, Err(PeerError::Unsupported)) {
        let is_ready = node.peers.call_one(&peer.name, &PeerQuery::StaysReady).await;
        result = is_ready.map(|is_ready: bool| {
            TopicStates::all(if is_ready { TopicState::Current } else { TopicState::Gathered })
        });
    }
    match result {
        Ok(states) => Response::States(states),
        // For about 100 ms after a join, this node lacks the addresses of some members, and the
        // members that have not learned of it close its connections.
        Err(PeerError::NoResponse(
            CallError::AddressUnknown | CallError::Busy | CallError::ClosedByPeer,
        )) => Response::Retry,
        Err(_) => Response::Unreachable,
    }
}
