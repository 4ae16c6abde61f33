//! The elections of a node, shared between the gossip thread and the thread that configures the
//! addresses. The state persists across restarts of the gossip agent.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tidegate_base::common::{Actor, NodeId, NodeName};
use tokio::sync::Notify;

use super::connectivity::Observation;
use super::coverage::Pools;
use super::detours::Detours;
use super::election::{Election, poll_group};
use super::groups::{self, Group, Topology};
use super::link_report::LinkReport;
use super::plan::{FloatingIpPlan, aliases};
use super::tenure::{Cause, Holding, MoveError, SavedElection};
use crate::membership::identity::Identity;
use crate::transport::encryptor::Encryptor;
use crate::wire::pack_within;
use crate::wire::records::{
    Fitness, Heartbeat, HeartbeatDetails, HookState, MAX_FLOATING_IPS, MAX_RELAYED_PAYLOAD, Record,
};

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
    /// Whether this node holds the address without knowing that its network works.
    pub is_tentative: bool,
    /// False while an announcement could take the clients of a holder that this node cannot hear.
    pub may_announce: bool,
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
    /// Whether a peer needs an objection, because it does not receive this holder's heartbeats.
    pub must_object: bool,
    /// Whether this node must look for a better holder whose heartbeats it does not receive.
    pub must_inquire: bool,
    /// The report to broadcast on the address's link after each change, and at this interval.
    pub link_report: Option<(LinkReport, Duration)>,
    /// Whether another node on the link holds the address, although its gossip does not arrive.
    pub has_unheard_holder: bool,
    /// Whether another node is better connected to the address's network.
    pub is_cut_off: bool,
    /// Whether another node serves all pools that this node serves, and more.
    pub lacks_pools: bool,
    /// Whether a peer's hook may still change the route.
    pub expects_reroute: bool,
}

/// How well this node can serve one address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rating {
    /// The floating IP.
    pub address: IpAddr,
    /// This node's fitness for the address.
    pub fitness: Fitness,
    /// The number of pools behind the address in which this node reaches no backend.
    pub unreachable_pools: u16,
}

/// Hosts in the networks of the floating IPs, which nodes probe to test their connectivity.
#[derive(Clone, Debug, Default)]
pub struct Hosts {
    /// The addresses of nodes.
    pub nodes: Vec<IpAddr>,
    /// The addresses of other hosts.
    pub neighbors: Vec<IpAddr>,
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
    plans: Vec<FloatingIpPlan>,
    topology: Topology,
    /// Follows from `plans` and `topology`.
    groups: Arc<[Group]>,
    /// The peers that have sent a heartbeat.
    pub(super) senders: BTreeMap<NodeId, Sender>,
    pub(super) is_upgrading: bool,
    /// The holders whose exit has not been passed on to the permit protocol yet.
    pub(super) exits: Vec<Actor>,
    /// The sequence number of the last heartbeat.
    pub(super) seq: u64,
    pub(super) detours: Detours,
    hosts: Hosts,
    /// Set while the agent runs.
    pub(super) socket: Option<GossipSocket>,
    /// The agent's cipher, and the peers that expect heartbeats.
    pub(super) audience: Option<(Encryptor, Vec<Identity>)>,
}

pub(super) struct GossipSocket {
    pub(super) socket: UdpSocket,
    pub(super) is_ipv6: bool,
    pub(super) busy_for: Box<dyn Fn() -> Duration + Send>,
}

pub(super) struct Sender {
    pub(super) actor: Actor,
    pub(super) name: NodeName,
    pub(super) seq: u64,
    pub(super) heard_at: Instant,
    pub(super) is_upgrading: bool,
    pub(super) sync_address: Option<SocketAddr>,
    pub(super) gossip_address: SocketAddr,
    /// Empty until the first details arrive.
    pub(super) details: HeartbeatDetails,
}

impl State {
    /// Advances the elections. Returns the earliest time at which this node may claim an address.
    pub(super) fn poll_elections(&mut self, now: Instant) -> Option<Instant> {
        let turns = self
            .groups
            .iter()
            .filter_map(|group| poll_group(now, &mut members(&mut self.elections, group)));
        turns.min()
    }

    /// Forms the groups, and gives this node one priority for all addresses of a group.
    fn regroup(&mut self) {
        self.groups = groups::form(&self.plans, &self.topology).into();
        let Some((_, name, _)) = &self.agent else { return };
        for group in self.groups.iter() {
            for election in members(&mut self.elections, group) {
                election.configure(group.preference.priority(name).unwrap_or(0), group.preempt);
            }
        }
    }

    /// Returns the payloads of a new heartbeat.
    pub(super) fn next_heartbeat(&mut self, now: Instant) -> Vec<Vec<u8>> {
        self.seq += 1;
        let rows =
            self.elections.values().map(|election| (election.row(now), election.condition(now)));
        let (rows, conditions) = rows.unzip();
        let (seq, Hosts { nodes: addresses, neighbors }) = (self.seq, self.hosts.clone());
        let name = self.agent.as_ref().map(|(_, name, _)| name.to_string()).unwrap_or_default();
        let records = [
            Record::HeartbeatDetails(HeartbeatDetails { seq, conditions, addresses, neighbors }),
            Record::Heartbeat(Heartbeat { seq, name, upgrading: self.is_upgrading, rows }),
        ];
        let reports = self
            .elections
            .iter()
            .filter_map(|(address, election)| election.coverage.report(seq, *address));
        let records = reports.map(Record::PoolReport).chain(records);
        pack_within(MAX_RELAYED_PAYLOAD, records.map(|record| record.to_bytes()))
    }
}

/// Returns the elections of `group`, in its order.
fn members<'a>(
    elections: &'a mut BTreeMap<IpAddr, Election>,
    group: &Group,
) -> Vec<&'a mut Election> {
    let mut members = BTreeMap::new();
    for (address, election) in elections {
        if let Some(position) = group.addresses.iter().position(|member| member == address) {
            members.insert(position, election);
        }
    }
    members.into_values().collect()
}

impl FloatingIps {
    /// Connects the elections to the gossip agent, which `waker` wakes.
    pub fn attach(&self, node: NodeId, name: NodeName, waker: Arc<Notify>) {
        self.state.lock().agent = Some((node, name, waker));
    }

    /// Sets the addresses. An address that stays configured keeps its election.
    pub fn configure(&self, now: Instant, plans: &[FloatingIpPlan]) {
        self.update(|state| {
            let Some((node, ..)) = &state.agent else { return };
            state.elections.retain(|address, _| plans.iter().any(|plan| plan.address == *address));
            for plan in plans {
                let election = state.elections.entry(plan.address);
                election.or_insert_with(|| Election::new(plan.address, *node, now));
            }
            state.plans = plans.to_vec();
            state.regroup();
        });
    }

    /// Sets the gateways, which form groups with their listen addresses.
    pub fn set_topology(&self, topology: Topology) {
        let mut state = self.state.lock();
        if state.topology != topology {
            state.topology = topology;
            state.regroup();
            self.wake_agent(&state);
        }
    }

    /// Returns the groups. Each address is in exactly one.
    pub fn groups(&self) -> Arc<[Group]> {
        Arc::clone(&self.state.lock().groups)
    }

    /// Returns the group that contains `address`.
    pub fn group_of(&self, address: IpAddr) -> Option<Group> {
        self.groups().iter().find(|group| group.addresses.contains(&address)).cloned()
    }

    /// Whether this node has any floating IP.
    pub(crate) fn is_configured(&self) -> bool {
        !self.state.lock().elections.is_empty()
    }

    /// Sets how well this node can serve some addresses. Peers receive all `ratings` in the same
    /// heartbeat, so that the addresses of a group move at the same time.
    pub fn set_fitness(&self, now: Instant, ratings: &[Rating]) {
        let mut state = self.state.lock();
        for rating in ratings {
            let Some(election) = state.elections.get_mut(&rating.address) else { continue };
            election.unreachable_pools = rating.unreachable_pools;
            if election.row(now).fitness != rating.fitness {
                election.set_fitness(now, rating.fitness);
                self.wake_agent(&state);
            }
        }
    }

    /// Whether this node has become eligible for an address, and does not know its holder yet.
    pub fn seeks_holder(&self, now: Instant) -> bool {
        self.state.lock().elections.values().any(|election| election.seeks_holder(now))
    }

    /// Sets which of the pools behind `address` this node can serve.
    pub fn set_pools(&self, address: IpAddr, pools: Pools) {
        if let Some(election) = self.state.lock().elections.get_mut(&address) {
            election.coverage.set_local(pools);
        }
    }

    /// Records the results of probing the network of `address`.
    pub fn observe(&self, address: IpAddr, observation: Observation) {
        if let Some(election) = self.state.lock().elections.get_mut(&address) {
            election.connectivity.observe(observation);
        }
    }

    /// Reports that this host could not send a gossip datagram.
    pub(crate) fn report_send_failure(&self, now: Instant) {
        for election in self.state.lock().elections.values_mut() {
            election.connectivity.record_send_failure(now);
        }
    }

    /// Returns the addresses that identify the gossip network: the bound address, if it is a
    /// specific one, or else the addresses of the peers.
    pub fn gossip_addresses(&self) -> Vec<IpAddr> {
        let state = self.state.lock();
        match state.socket.as_ref().and_then(|gossip| gossip.socket.local_addr().ok()) {
            Some(bound) if !bound.ip().is_unspecified() => vec![bound.ip()],
            _ => state.senders.values().map(|sender| sender.gossip_address.ip()).collect(),
        }
    }

    /// Reports that the interface to the gossip network is down or has no carrier.
    pub fn report_gossip_link_down(&self, now: Instant) {
        for election in self.state.lock().elections.values_mut() {
            election.connectivity.record_gossip_link_down(now);
        }
    }

    /// Sets the hosts that this node advertises, and returns those that its peers advertise.
    pub fn exchange_hosts(&self, mut local: Hosts) -> Hosts {
        local.nodes.truncate(MAX_FLOATING_IPS);
        local.neighbors.truncate(MAX_FLOATING_IPS);
        let (mut state, mut remote) = (self.state.lock(), Hosts::default());
        state.hosts = local;
        let mut senders: Vec<_> = state.senders.values().collect();
        senders.sort_by_key(|sender| std::cmp::Reverse(sender.heard_at));
        for sender in senders {
            remote.nodes.extend(&sender.details.addresses);
            if sender.details.addresses.is_empty() {
                // The details may not have arrived yet.
                remote.nodes.push(sender.gossip_address.ip());
            }
            remote.neighbors.extend(&sender.details.neighbors);
        }
        remote
    }

    /// Reports that a holder of `address` objects to a takeover.
    pub fn receive_objection(&self, now: Instant, address: IpAddr) {
        self.update_election(address, |election| election.receive_objection(now));
    }

    /// Reports that a node is looking for the holder of `address`.
    pub fn receive_inquiry(&self, now: Instant, address: IpAddr) {
        self.update_election(address, |election| election.receive_inquiry(now));
    }

    /// Handles a report that has arrived on the link of `address`.
    pub fn receive_link_report(&self, now: Instant, address: IpAddr, report: LinkReport) {
        self.update_election(address, |election| election.receive_link_report(now, report));
    }

    /// Reports that a call of this node's hook has started or ended. Ended calls are counted, so
    /// that peers notice even a call that runs between two heartbeats.
    pub fn set_hook_running(&self, address: IpAddr, is_running: bool) {
        self.update_election(address, |election| {
            let ended = election.hook.ended.wrapping_add(u8::from(!is_running));
            election.hook = HookState { ended, is_running };
        });
    }

    /// Reports that a holder's process has exited. Unless that `is_certain`, the holder keeps its
    /// addresses if its next heartbeats arrive. It keeps its permits unless its gossip is silent too.
    pub fn report_exit(&self, now: Instant, holder: Actor, is_certain: bool) {
        self.update(|state| {
            let sender = state.senders.get(&holder.node);
            // An upgrade's old process leaves its sockets to the new one, but keeps its connections.
            if !sender.is_some_and(|sender| sender.is_upgrading || sender.actor != holder) {
                state.exits.push(holder);
            }
            if sender.is_some_and(|sender| sender.actor == holder) {
                for election in state.elections.values_mut() {
                    if is_certain {
                        election.remove_peer(now, holder.node, Cause::Exited);
                    } else {
                        election.suspect(now, holder.node);
                    }
                }
            }
        });
    }

    /// Returns the full name of the node that `name` would select in `nodes`, if there is only one.
    pub fn resolve_name(&self, name: &str) -> Option<NodeName> {
        let state = self.state.lock();
        let peers = state.senders.values().map(|sender| &sender.name);
        let nodes = peers.chain(state.agent.iter().map(|(_, local, _)| local));
        let mut matches = nodes.filter(|node| aliases(node).any(|alias| alias == name));
        let first = matches.next()?;
        matches.all(|other| other == first).then(|| first.clone())
    }

    /// Starts handing `address` over to the node named `target`, together with the other addresses
    /// of its group that this node holds.
    ///
    /// # Errors
    /// This node is not the holder, or the target cannot take one of the addresses.
    pub fn move_to(&self, now: Instant, address: IpAddr, target: &str) -> Result<(), MoveError> {
        let group = self.group_of(address).ok_or(MoveError::NotHolder)?;
        self.update(|state| {
            state
                .elections
                .get(&address)
                .and_then(Election::holding)
                .ok_or(MoveError::NotHolder)?;
            // A node without `state_dir` has a new ID after each restart.
            let named = state.senders.values().filter(|sender| &*sender.name.0 == target);
            let target = named.max_by_key(|sender| sender.heard_at);
            let target = target.ok_or(MoveError::NotCandidate)?.actor.node;
            let mut held = members(&mut state.elections, &group);
            held.retain(|election| election.holding().is_some());
            held.iter().try_for_each(|election| election.check_target(now, target))?;
            held.into_iter().try_for_each(|election| election.move_to(now, target))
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
    ///
    /// `expects_reroute` means that the old process still expected to repeat its hook because of a
    /// peer's hook. This process may never learn when that hook ends, so it repeats on a schedule.
    pub fn restore(&self, now: Instant, saved: &SavedElection, expects_reroute: bool) {
        self.update_election(saved.address, |election| {
            election.restore(now, saved);
            if expects_reroute {
                election.reroutes.expect_unreported_call(now);
            }
        });
    }

    /// Whether this node has been elected for any of `addresses`.
    pub fn holds_any(&self, addresses: &[IpAddr]) -> bool {
        let state = self.state.lock();
        let mut elections = addresses.iter().filter_map(|address| state.elections.get(address));
        elections.any(|election| election.holding().is_some())
    }

    /// Returns the state of the election for `address`.
    pub fn view(&self, now: Instant, address: IpAddr) -> Option<ElectionView> {
        Self::view_of(&self.state.lock(), now, address)
    }

    /// Returns the states of several elections at one moment, or `None` if one does not exist.
    pub fn views(&self, now: Instant, addresses: &[IpAddr]) -> Option<Vec<ElectionView>> {
        let state = self.state.lock();
        addresses.iter().map(|address| Self::view_of(&state, now, *address)).collect()
    }

    fn view_of(state: &State, now: Instant, address: IpAddr) -> Option<ElectionView> {
        let election = state.elections.get(&address)?;
        let (local, local_name, _) = state.agent.as_ref()?;
        let name = |node: NodeId| {
            if node == *local {
                return Some(local_name.clone());
            }
            state.senders.get(&node).map(|sender| sender.name.clone())
        };
        let (row, remote_holder) = (election.row(now), election.remote_holder(now));
        let successor_of = if let Some(holder) = remote_holder
            && election.is_successor(now)
            && let Some(sender) = state.senders.get(&holder)
            && let Some(sync_address) = sender.sync_address
        {
            Some(Successor { holder: sender.actor, sync_address })
        } else {
            None
        };
        Some(ElectionView {
            holding: election.holding(),
            is_confirmed: election.is_confirmed(now),
            is_tentative: election.is_tentative(),
            may_announce: election.may_announce(),
            is_upgrading: state.is_upgrading,
            fitness: row.fitness,
            holder: remote_holder.or(row.holds.then_some(*local)).and_then(name),
            term: row.term,
            standbys: election.standbys(now).into_iter().filter_map(name).collect(),
            successor_of,
            must_object: election.must_object(now),
            must_inquire: election.must_inquire(now),
            link_report: election.link_report(now).map(|(report, interval)| {
                (LinkReport { is_upgrading: state.is_upgrading, ..report }, interval)
            }),
            has_unheard_holder: election.has_unheard_holder(now),
            is_cut_off: election.is_cut_off(now),
            lacks_pools: election.coverage.any_serves_more(now),
            expects_reroute: election.expects_reroute(),
        })
    }

    /// Resolves after this node's tenure of any address has changed. Only one task may wait.
    pub async fn changed(&self) {
        self.changed.notified().await;
    }

    fn update_election(&self, address: IpAddr, change: impl FnOnce(&mut Election)) {
        self.update(|state| state.elections.get_mut(&address).map(change));
    }

    /// Applies `change` under the lock, and wakes the gossip agent so that it acts on the change.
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

#[cfg(test)]
mod tests {
    use tidegate_base::common::{BootId, time};

    use super::*;

    #[test]
    fn old_process_of_an_upgrade_has_not_exited() {
        let [old, new] = [1, 2].map(|boot| Actor { node: NodeId(1), boot: BootId::new(boot) });
        for (actor, is_upgrading, exits) in [(old, false, 1), (old, true, 0), (new, false, 0)] {
            let sender = Sender {
                actor,
                name: "n1".into(),
                seq: 1,
                heard_at: time::now(),
                is_upgrading,
                sync_address: None,
                gossip_address: ([127, 0, 0, 1], 9090).into(),
                details: HeartbeatDetails::default(),
            };
            let elections = FloatingIps::default();
            elections.state.lock().senders.insert(actor.node, sender);
            elections.report_exit(time::now(), old, true);
            assert_eq!(elections.state.lock().exits.len(), exits);
        }
    }
}
