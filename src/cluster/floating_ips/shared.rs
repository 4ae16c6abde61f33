//! The elections of a node, shared between the gossip thread and the thread that configures the
//! addresses. The state persists across restarts of the gossip agent.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Instant;

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::election::{Cause, Election, Holding, MoveError, SavedElection};
use super::plan::FloatingIpPlan;
use crate::base::{Actor, NodeId, NodeName};
use crate::cluster::wire::records::Fitness;

/// A handle to the elections of a node.
#[derive(Default)]
pub struct FloatingIps {
    pub(super) state: Mutex<State>,
    /// Set when the protocol must run before its next deadline.
    pub(super) needs_poll: AtomicBool,
    /// Notified when this node gains or loses an address, or must announce one again.
    pub(super) changed: Notify,
}

/// The current state of one election.
#[derive(Clone, Debug)]
pub struct ElectionView {
    /// Set if this node is the holder.
    pub holding: Option<Holding>,
    /// False while this node may have been replaced as the holder without knowing it.
    pub is_confirmed: bool,
    /// Whether this node is about to be replaced in a binary upgrade.
    pub is_upgrading: bool,
    /// This node's fitness.
    pub fitness: Fitness,
    /// The holder, which may be this node.
    pub holder: Option<NodeName>,
    /// The current term.
    pub term: u32,
    /// The nodes that could take over, in order of preference.
    pub standbys: Vec<NodeName>,
    /// Set if this node is the first to take over.
    pub successor_of: Option<Successor>,
}

/// The holder that this node would succeed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Successor {
    /// The holder's process.
    pub holder: Actor,
    /// The holder's push/pull listener.
    pub sync_address: SocketAddr,
}

#[derive(Default)]
pub(super) struct State {
    /// This node, and the signal that wakes its gossip agent. `None` outside a cluster.
    agent: Option<(NodeId, NodeName, Arc<Notify>)>,
    pub(super) elections: BTreeMap<IpAddr, Election>,
    /// The peers that have sent a heartbeat.
    pub(super) senders: BTreeMap<NodeId, Sender>,
    pub(super) is_upgrading: bool,
}

pub(super) struct Sender {
    pub(super) actor: Actor,
    pub(super) name: NodeName,
    pub(super) seq: u64,
    pub(super) heard_at: Instant,
    pub(super) sync_address: Option<SocketAddr>,
}

impl FloatingIps {
    /// Connects the elections to the gossip agent, which `waker` wakes.
    pub(in crate::cluster) fn attach(&self, node: NodeId, name: NodeName, waker: Arc<Notify>) {
        self.state.lock().agent = Some((node, name, waker));
    }

    /// Sets the addresses. An address that stays configured keeps its election.
    pub fn configure(&self, now: Instant, plans: &[FloatingIpPlan]) {
        self.update(|state| {
            let Some((node, name, _)) = &state.agent else { return };
            state.elections.retain(|address, _| plans.iter().any(|plan| plan.address == *address));
            for plan in plans {
                let election = state.elections.entry(plan.address);
                let election = election.or_insert_with(|| Election::new(plan.address, *node, now));
                election.configure(plan.priority(name).unwrap_or(0), plan.preempt);
            }
        });
    }

    /// Whether this node has any floating IP.
    pub(in crate::cluster) fn is_configured(&self) -> bool {
        !self.state.lock().elections.is_empty()
    }

    /// Sets how well this node can serve `address`.
    pub fn set_fitness(&self, now: Instant, address: IpAddr, fitness: Fitness) {
        let mut state = self.state.lock();
        let election = state.elections.get_mut(&address);
        if let Some(election) = election.filter(|election| election.row(now).fitness != fitness) {
            election.set_fitness(now, fitness);
            self.wake_agent(&state);
        }
    }

    /// Reports that a holder's process has exited.
    pub fn report_exit(&self, now: Instant, holder: Actor) {
        self.update(|state| {
            if state.senders.get(&holder.node).is_some_and(|sender| sender.actor == holder) {
                for election in state.elections.values_mut() {
                    election.remove_peer(now, holder.node, Cause::Exited);
                }
            }
        });
    }

    /// Starts handing `address` over to the node named `target`.
    ///
    /// # Errors
    /// This node is not the holder, or the target cannot take the address.
    pub fn move_to(&self, now: Instant, address: IpAddr, target: &str) -> Result<(), MoveError> {
        self.update(|state| {
            let election = state.elections.get_mut(&address).ok_or(MoveError::NotHolder)?;
            // A node without `state_dir` has a new ID after each restart.
            let named = state.senders.values().filter(|sender| &*sender.name.0 == target);
            let target = named.max_by_key(|sender| sender.heard_at);
            election.move_to(now, target.ok_or(MoveError::NotCandidate)?.actor.node)
        })
    }

    /// Sets whether peers should tolerate the silence of a binary upgrade.
    pub fn set_upgrading(&self, is_upgrading: bool) {
        self.update(|state| state.is_upgrading = is_upgrading);
    }

    /// Exports the elections for the process that replaces this one.
    pub fn save(&self, now: Instant) -> Vec<SavedElection> {
        self.state.lock().elections.values().map(|election| election.save(now)).collect()
    }

    /// Continues an election of the process that this one replaces.
    pub fn restore(&self, now: Instant, saved: &SavedElection) {
        self.update(|state| {
            if let Some(election) = state.elections.get_mut(&saved.address) {
                election.restore(now, saved);
            }
        });
    }

    /// Returns the state of the election for `address`.
    pub fn view(&self, now: Instant, address: IpAddr) -> Option<ElectionView> {
        let state = self.state.lock();
        let (election, (local, local_name, _)) =
            state.elections.get(&address).zip(state.agent.as_ref())?;
        let name = |node: NodeId| match node == *local {
            true => Some(local_name.clone()),
            false => state.senders.get(&node).map(|sender| sender.name.clone()),
        };
        let (row, remote_holder) = (election.row(now), election.remote_holder(now));
        let watched = remote_holder.filter(|_| election.is_successor(now));
        let successor_of = watched.and_then(|node| state.senders.get(&node)).and_then(|sender| {
            Some(Successor { holder: sender.actor, sync_address: sender.sync_address? })
        });
        Some(ElectionView {
            holding: election.holding(),
            is_confirmed: election.is_confirmed(now),
            is_upgrading: state.is_upgrading,
            fitness: row.fitness,
            holder: remote_holder.or(row.holds.then_some(*local)).and_then(name),
            term: row.term,
            standbys: election.standbys(now).into_iter().filter_map(name).collect(),
            successor_of,
        })
    }

    /// Resolves after this node's tenure of any address has changed. Only one task may wait.
    pub async fn changed(&self) {
        self.changed.notified().await;
    }

    fn update<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.lock();
        let result = change(&mut state);
        self.wake_agent(&state);
        result
    }

    fn wake_agent(&self, state: &State) {
        self.needs_poll.store(true, SeqCst);
        if let Some((_, _, waker)) = &state.agent {
            waker.notify_one();
        }
    }
}
