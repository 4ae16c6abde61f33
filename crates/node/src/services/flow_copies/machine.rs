//! The state machine of one floating IP, which has no sockets and no clock.
//!
//! ```text
//!               elected in a planned move
//!   Standby ─────────────────────────────▶ Collecting
//!    ▲   │ elected after a failure             │ last batch, failure or timeout
//!    │   └──────────────▶ Holding ◀────────────┘
//!    └───────────────────────┘ replaced: offers its last flows, and later deletes them
//! ```
//!
//! A new process also offers the flows that it has inherited, for a holder that has no copy.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use tidegate_base::common::NodeName;
use tidegate_proxy::{FlowChange, FlowCopy, FlowKey};

use super::flow::Clock;
use super::follower::{Fetch, Fetched, Follower, Progress};
use super::list::{FlowList, Limits, STATUS_LIFETIME, Scope};
use super::recovery::{Recovery, Step};
use super::replica::Replica;
use super::retirement::Retirement;
use super::wire::{Codec, CopyStatus, Request, Response, Sequel};
use crate::services::floating_ips::{Role, Tenure};

/// Interval at which the journal is read and the timers are checked.
const TICK: Duration = Duration::from_millis(100);
/// Maximum time for which a former holder waits for the handshakes of its last flows. A client
/// regards its connection as open one round trip before the node does.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_millis(250);
/// Replaces [`TICK`] while a takeover waits for handshakes or for inherited flows.
const FAST_TICK: Duration = Duration::from_millis(5);
/// Maximum time for which a planned move waits for the previous holder's flows. That node carries
/// them in the meantime, but new clients wait.
pub(super) const COLLECTION_TIMEOUT: Duration = Duration::from_secs(1);
/// A holder that has not been seen for this long has no flows to hand over.
const PREDECESSOR_LIFETIME: Duration = Duration::from_secs(1);

/// A step that the caller takes. It completes all steps, in order, before it passes the machine
/// a role or a message.
pub(super) enum Action {
    Fetch(Fetch),
    /// Start a new journal.
    Watch,
    /// Pass the journal to [`Machine::record`].
    ReadJournal,
    /// Call [`Machine::end_handshakes`] if no flow is in its handshake.
    CheckHandshakes,
    SetAdmitting(bool),
    /// Create these flows in the kernel.
    Import(Box<dyn Iterator<Item = FlowCopy>>),
    /// End the journal, and delete the flows from the kernel. The new holder may lack these flows.
    Release(Vec<FlowKey>),
    /// Let the node add and announce the address in this tenure.
    OpenGate(Tenure),
}

pub(super) struct Machine {
    codec: Codec,
    limits: Limits,
    next_list_id: u64,
    role: Role,
    phase: Phase,
    follower: Follower,
    /// The last other holder, and when it was last seen.
    predecessor: Option<(NodeName, Instant)>,
    /// Exists from the start or from a takeover until the flows are deleted.
    list: Option<FlowList>,
    /// Whether `list` has the flows of an earlier process.
    is_list_inherited: bool,
    /// Whether this process has yet to see a holder, including itself.
    is_cold: bool,
    has_started: bool,
    /// Set in a tenure that began without a copy.
    recovery: Option<Recovery>,
    /// Set while the kernel may have flows although this node is not the holder.
    retirement: Option<Retirement>,
    /// Until when a former holder waits for handshakes before its list is final.
    handshake_deadline: Instant,
    next_tick: Instant,
}

#[derive(Clone, Copy)]
enum Phase {
    Standby,
    /// The node waits for the previous holder's last flows.
    Collecting {
        tenure: Tenure,
        deadline: Instant,
    },
    Holding(Tenure),
}

impl Machine {
    /// `seed` must differ between processes, because it identifies their lists.
    pub(super) fn new(
        now: Instant,
        name: NodeName,
        address: IpAddr,
        limits: Limits,
        seed: u64,
    ) -> Machine {
        let codec = Codec { address, clock: Clock(now) };
        Machine {
            codec,
            limits,
            next_list_id: seed,
            role: Role::default(),
            phase: Phase::Standby,
            follower: Follower::new(now, name, codec),
            predecessor: None,
            list: None,
            is_list_inherited: false,
            is_cold: true,
            has_started: false,
            recovery: None,
            // An earlier process may have left flows behind.
            retirement: Some(Retirement::default()),
            handshake_deadline: now,
            next_tick: now,
        }
    }

    /// Advances the machine. Call it after each input, and at [`Self::next_deadline`]. `peers`
    /// returns the other nodes that are running.
    pub(super) fn poll(
        &mut self,
        now: Instant,
        role: Role,
        peers: impl FnOnce() -> Vec<NodeName>,
    ) -> Vec<Action> {
        let mut actions = Vec::new();
        if !std::mem::replace(&mut self.has_started, true) {
            self.start_list(Scope::Final);
            self.is_list_inherited = true;
            return vec![Action::Watch, Action::ReadJournal];
        }
        self.role = role;
        self.follower.expire(now);
        if self.tenure() != self.role.tenure {
            self.change_tenure(now, &mut actions);
        }
        match self.phase {
            Phase::Standby => self.stand_by(now, &mut actions),
            Phase::Collecting { tenure, deadline } if now >= deadline => {
                self.take_over(now, tenure, peers, &mut actions);
            }
            Phase::Collecting { .. } => {}
            Phase::Holding(tenure) => {
                self.list.iter_mut().for_each(|list| list.set_scope(Scope::Old));
                self.recover(now, tenure, &mut actions);
            }
        }
        if now >= self.next_tick {
            self.tick(now, &mut actions);
        }
        actions.extend(self.follower.poll(now).map(Action::Fetch));
        actions
    }

    pub(super) fn next_deadline(&self) -> Instant {
        self.follower.next_deadline().map_or(self.next_tick, |at| at.min(self.next_tick))
    }

    pub(super) fn record(&mut self, now: Instant, changes: &[FlowChange]) {
        if let Some(list) = &mut self.list {
            list.record(now, changes);
        }
    }

    pub(super) fn end_handshakes(&mut self, now: Instant) {
        (self.handshake_deadline, self.next_tick) = (now, now);
    }

    /// Returns the response to a standby's request, and its payload.
    pub(super) fn respond(&mut self, now: Instant, request: Request) -> (Response, Vec<u8>) {
        match (&mut self.list, self.phase) {
            // The list is from an earlier tenure, and must not replace a newer copy.
            (None, _) | (_, Phase::Collecting { .. }) => (Response::Unavailable, Vec::new()),
            (Some(list), _) => {
                let is_recovering = request.has_inherited_flows
                    && self
                        .recovery
                        .as_mut()
                        .is_some_and(|it| it.offer(now, request.node.as_str().into()));
                let (mut batch, records) = list.respond(now, request);
                batch.is_recovering = is_recovering;
                (Response::Batch(batch), self.codec.encode(now, &records))
            }
        }
    }

    /// Handles the result of the [`Action::Fetch`] with this `id`.
    pub(super) fn receive(&mut self, now: Instant, id: u64, fetched: Fetched<'_>) {
        let must_keep_flows =
            matches!(&fetched, Some((Response::Batch(it), _)) if it.is_recovering);
        match (self.follower.receive(now, id, fetched), &mut self.phase) {
            (
                Progress::Failed | Progress::Applied(Sequel::End),
                Phase::Collecting { deadline, .. },
            ) => *deadline = now,
            (progress, Phase::Holding(_)) => {
                self.recovery.iter_mut().for_each(|recovery| recovery.receive(now, progress));
            }
            // A final list comes from a node that does not act as the holder yet, or no longer does.
            (Progress::Applied(sequel), Phase::Standby)
                if sequel != Sequel::End && !must_keep_flows =>
            {
                self.retirement.iter_mut().for_each(|retirement| retirement.confirm(now));
            }
            _ => {}
        }
    }

    /// Returns the state of the copies, or `None` on a node that cannot hold the address.
    pub(super) fn status(&self, now: Instant) -> Option<CopyStatus> {
        let replica = &self.follower.replica;
        match (self.phase, &self.list, replica.last_batch()) {
            (Phase::Holding(_), Some(list), _) => Some(list.status(now)),
            _ if !self.role.is_candidate => None,
            (_, _, Some((at, status))) if now < *at + STATUS_LIFETIME => Some(status.clone()),
            _ => Some(CopyStatus { flows: replica.len() as u64, up_to_date: Vec::new() }),
        }
    }

    /// Whether this process has flows that it offers to other nodes.
    pub(super) fn has_list(&self) -> bool {
        self.list.is_some()
    }

    fn tenure(&self) -> Option<Tenure> {
        match self.phase {
            Phase::Standby => None,
            Phase::Collecting { tenure, .. } | Phase::Holding(tenure) => Some(tenure),
        }
    }

    fn change_tenure(&mut self, now: Instant, actions: &mut Vec<Action>) {
        if let (Phase::Holding(_), Some(list)) = (self.phase, &mut self.list) {
            // A flow that started after the last batch would be reset by the new holder.
            list.set_scope(Scope::All);
            actions.push(Action::SetAdmitting(false));
            self.retirement = Some(Retirement::default());
            (self.handshake_deadline, self.next_tick) = (now + HANDSHAKE_TIMEOUT, now);
        }
        if self.recovery.take().is_some() {
            // The follower may have a part of a list that is not a holder's.
            self.follower.follow(now, None, false);
            self.follower.replica = Replica::default();
        }
        self.follower.has_inherited_flows = false;
        let Some(tenure) = self.role.tenure else {
            self.phase = Phase::Standby;
            return;
        };
        let deadline = match self.predecessor.take() {
            Some((node, at)) if tenure.is_planned && now < at + PREDECESSOR_LIFETIME => {
                self.follower.follow(now, Some(&node), true);
                now + COLLECTION_TIMEOUT
            }
            _ => now,
        };
        self.phase = Phase::Collecting { tenure, deadline };
    }

    fn stand_by(&mut self, now: Instant, actions: &mut Vec<Action>) {
        let holder = self.role.other_holder.as_ref();
        if let Some(holder) = holder {
            self.predecessor = Some((holder.clone(), now));
        }
        self.follower.follow(now, if self.role.is_candidate { holder } else { None }, false);
        self.is_cold &= !self.role.is_held_elsewhere;
        let has_flows = self.list.as_ref().is_some_and(|list| !list.is_empty());
        self.follower.has_inherited_flows = has_flows && self.is_list_inherited;
        if self.retirement.take_if(|it| it.is_over(now, &self.role, has_flows)).is_some() {
            actions.extend([self.release(), Action::SetAdmitting(true)]);
        }
    }

    fn take_over(
        &mut self,
        now: Instant,
        tenure: Tenure,
        peers: impl FnOnce() -> Vec<NodeName>,
        actions: &mut Vec<Action>,
    ) {
        self.follower.follow(now, None, false);
        let (has_copy, is_leased) = (self.follower.replica.has_whole_list(), self.role.is_leased);
        // A whole list from a later holder supersedes this node's own flows. Without one, they are
        // all that is known, as after a restart of the only node.
        if self.retirement.take().is_some() && has_copy && !is_leased {
            actions.push(self.release());
        }
        // A failover must not wait for the node that has failed.
        let is_cold = std::mem::take(&mut self.is_cold);
        if !has_copy && !is_leased {
            self.recovery = Some(Recovery::new(now, if is_cold { peers() } else { Vec::new() }));
        }
        // The new list offers all flows until the next poll. The standbys already have them, and
        // would delete those whose age is unknown.
        self.start_list(Scope::All);
        (self.phase, self.is_list_inherited) = (Phase::Holding(tenure), false);
        let replica = std::mem::take(&mut self.follower.replica);
        actions
            .extend([Action::Watch, Action::Import(Box::new(replica.into_flows(self.codec, now)))]);
        if self.recovery.as_ref().is_some_and(Recovery::is_delaying) {
            self.next_tick = now;
        } else {
            actions.extend([Action::SetAdmitting(true), Action::OpenGate(tenure)]);
        }
        actions.push(Action::ReadJournal);
    }

    /// Imports the inherited flows of other nodes, one node at a time.
    fn recover(&mut self, now: Instant, tenure: Tenure, actions: &mut Vec<Action>) {
        let (Some(recovery), Some(list)) = (&mut self.recovery, &mut self.list) else { return };
        let was_delaying = recovery.is_delaying();
        let step = recovery.poll(now);
        let peer = if let Step::Fetch(node) = &step { Some(node) } else { None };
        self.follower.follow(now, peer, true);
        match step {
            Step::Idle | Step::Fetch(_) => {}
            Step::Discard => self.follower.replica = Replica::default(),
            Step::Import => {
                let mut replica = std::mem::take(&mut self.follower.replica);
                replica.remove_superseded(list);
                list.set_scope(Scope::All);
                let flows = Box::new(replica.into_flows(self.codec, now));
                actions.extend([Action::Import(flows), Action::ReadJournal]);
            }
        }
        if was_delaying && !recovery.is_delaying() {
            actions.extend([Action::SetAdmitting(true), Action::OpenGate(tenure)]);
        }
    }

    fn start_list(&mut self, scope: Scope) {
        let mut list = FlowList::new(self.next_list_id, self.codec.clock, self.limits);
        list.set_scope(scope);
        self.list = Some(list);
        self.next_list_id = self.next_list_id.wrapping_add(1);
    }

    /// Gives up the list, and compares it with the copy from the later holder.
    fn release(&mut self) -> Action {
        let (list, replica) = (self.list.take(), &self.follower.replica);
        let missing = list.iter().flat_map(FlowList::keys).filter(|key| !replica.contains(key));
        Action::Release(missing.map(|key| key.expand(self.codec.address)).collect())
    }

    fn tick(&mut self, now: Instant, actions: &mut Vec<Action>) {
        let is_recovering = self.recovery.as_ref().is_some_and(Recovery::is_busy);
        self.next_tick = now + if is_recovering { FAST_TICK } else { TICK };
        let Some(list) = &mut self.list else { return };
        if matches!(self.phase, Phase::Standby) && list.scope() == Scope::All {
            if now < self.handshake_deadline {
                self.next_tick = now + FAST_TICK;
                actions.push(Action::CheckHandshakes);
            } else {
                list.set_scope(Scope::Final);
            }
        }
        actions.push(Action::ReadJournal);
    }
}
