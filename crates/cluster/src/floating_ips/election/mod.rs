//! One node's part in the election for one address, without I/O or a clock.

mod arrival;
mod disputes;
mod group;
mod link;
mod ranking;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use tidegate_base::common::NodeId;

use self::arrival::{Arrival, TENTATIVE_TERM};
pub(super) use self::group::poll_group;
use self::group::{GROUP_DELAY, Ties, Turn};
use self::link::LinkPeers;
use super::connectivity::Connectivity;
use super::coverage::Coverage;
use super::reroutes::Reroutes;
use super::tenure::{Cause, Holding, SavedElection};
use crate::wire::records::{
    Attachment, Condition, Fitness, HeartbeatRow, HookState, PoolReport, Reach,
};

/// Interval between a holder's heartbeats. An election must be polled at least this often.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(50);
/// Interval between the heartbeats of a node that holds no address.
pub(super) const STANDBY_INTERVAL: Duration = Duration::from_millis(200);
/// Silence after which the first candidate takes over.
pub(super) const TAKEOVER_TIMEOUT: Duration = Duration::from_millis(350);
/// Replaces [`TAKEOVER_TIMEOUT`] during the holder's binary upgrade, and equals the kernel lease.
pub(super) const UPGRADE_TIMEOUT: Duration = Duration::from_secs(2);
/// Each candidate waits this much longer than the previous one.
pub(super) const TAKEOVER_STEP: Duration = Duration::from_millis(150);
/// Time for which a node that has just become eligible listens for a holder.
pub(super) const LISTEN_PERIOD: Duration = Duration::from_secs(1);
/// Silence after which a peer no longer counts as a candidate.
const PEER_TIMEOUT: Duration = Duration::from_secs(1);
/// A longer interval between two calls means that this process was paused.
const PAUSE_THRESHOLD: Duration = Duration::from_millis(150);
/// Time for which a holder that was paused looks for a successor before it uses the address again.
const CONFIRMATION_PERIOD: Duration = Duration::from_millis(100);
/// Replaces [`TAKEOVER_TIMEOUT`] for one heartbeat after the holder's process seems to have exited.
const SUSPICION_TIMEOUT: Duration = Duration::from_millis(125);

#[derive(Clone, Copy)]
struct Peer {
    row: HeartbeatRow,
    condition: Option<Condition>,
    heard_at: Instant,
    /// Until when the peer counts as a holder.
    holds_until: Option<Instant>,
    /// Since when the peer's attachment to the network has been worse than this node's.
    detached_since: Option<Instant>,
    /// Since when the peer has held the address although this node would serve it better.
    inferior_since: Option<Instant>,
    /// Since when the peer has held the address alongside this node, and served it as well.
    rival_since: Option<Instant>,
}

impl Peer {
    fn is_live(&self, now: Instant) -> bool {
        now < self.heard_at + PEER_TIMEOUT
    }

    /// Whether the peer could take over the address.
    fn is_candidate(&self, now: Instant) -> bool {
        self.is_live(now) && !self.row.holds && can_claim(self.row.fitness)
    }

    /// Returns whether the peer's hook was running, and forgets that.
    fn take_running_hook(&mut self) -> bool {
        self.condition.as_mut().is_some_and(|known| std::mem::take(&mut known.hook.is_running))
    }
}

pub(super) struct Election {
    address: IpAddr,
    local: NodeId,
    priority: u32,
    preempt: bool,
    fitness: Fitness,
    /// The highest term seen.
    term: u32,
    holding: Option<Holding>,
    peers: BTreeMap<NodeId, Peer>,
    /// When the first candidate may claim the address unless a holder is heard, and why.
    vacancy: (Instant, Cause),
    listen_until: Instant,
    arrival: Option<Arrival>,
    /// When `preempt` applies again after an upgrade, whose new process must first compare pools.
    preempts_from: Instant,
    /// Until when heartbeats may be old ones that were queued during a pause.
    stale_until: Instant,
    last_run: Instant,
    /// Like `last_run`, but includes the heartbeats sent while the gossip thread was busy.
    last_alive: Instant,
    /// Until when a holder that this node cannot hear is known to exist.
    objected_until: Instant,
    /// Until when a node that cannot hear the holder is known to exist.
    inquired_until: Instant,
    link: LinkPeers,
    ties: Ties,
    /// The number of other members that are alive, and the number that have not left.
    pub(super) members: (usize, usize),
    pub(super) reroutes: Reroutes,
    pub(super) connectivity: Connectivity,
    pub(super) coverage: Coverage,
    pub(super) unreachable_pools: u16,
    pub(super) hook: HookState,
}

impl Election {
    /// Creates the election of a node that is not eligible yet.
    pub(super) fn new(address: IpAddr, local: NodeId, now: Instant) -> Self {
        Election {
            address,
            local,
            priority: 0,
            preempt: false,
            fitness: Fitness::Ineligible,
            term: 0,
            holding: None,
            peers: BTreeMap::new(),
            vacancy: (now, Cause::Vacant),
            listen_until: now,
            arrival: None,
            preempts_from: now,
            stale_until: now,
            last_run: now,
            last_alive: now,
            objected_until: now,
            inquired_until: now,
            link: LinkPeers::default(),
            ties: Ties::default(),
            members: (0, 0),
            reroutes: Reroutes::default(),
            connectivity: Connectivity::default(),
            coverage: Coverage::default(),
            unreachable_pools: 0,
            hook: HookState::default(),
        }
    }

    pub(super) fn configure(&mut self, priority: u32, preempt: bool) {
        (self.priority, self.preempt) = (priority, preempt);
    }

    /// Sets how well this node can serve the address. An ineligible node gives up the address, and
    /// a node that has just become eligible listens for an existing holder before it claims it.
    pub(super) fn set_fitness(&mut self, now: Instant, fitness: Fitness) {
        if fitness == Fitness::Ineligible {
            (self.holding, self.arrival) = (None, None);
        } else if self.fitness == Fitness::Ineligible {
            self.listen_until = now + LISTEN_PERIOD;
            self.arrival = self.remote_holder(now).is_none().then(|| Arrival::new(now));
        }
        self.fitness = fitness;
    }

    /// Handles a peer's heartbeat: records its state, updates when the address becomes vacant,
    /// settles a conflict if both nodes hold the address, and accepts a handover offered to this
    /// node. A holder's claim is valid for `timeout`. The `condition` is `None` if the details were
    /// lost.
    pub(super) fn receive(
        &mut self,
        now: Instant,
        from: NodeId,
        (row, condition): (HeartbeatRow, Option<Condition>),
        timeout: Duration,
    ) {
        self.detect_pause(now);
        let was_offered = self.row(now).offer.is_some_and(|offer| offer.to == from);
        let previous = self.peers.get(&from).copied();
        let recent = previous.filter(|peer| peer.is_live(now));
        let peer = self.assess(now, recent, (row, condition), timeout);
        self.peers.insert(from, peer);
        self.link.supersede(from);
        match (previous.and_then(|peer| peer.condition), condition) {
            (Some(previous), Some(current)) => self.reroutes.observe(previous.hook, current.hook),
            // Without the details, this node cannot know when the holder's hook runs.
            (_, None) if row.holds => self.reroutes.expect_unreported_call(now),
            _ => {}
        }
        let is_current = row.term >= self.term;
        if row.holds {
            // A claim replaces all claims with a lower term.
            for replaced in self.peers.values_mut().filter(|peer| peer.row.term < row.term) {
                replaced.holds_until = None;
            }
            self.vacancy = (self.last_claim_expiry().unwrap_or(self.vacancy.0), Cause::Timeout);
            self.listen_until = self.listen_until.min(now);
        } else if row.term > self.term {
            // The peer knows of a new holder, whose heartbeat has not arrived here yet.
            self.vacancy = (self.vacancy.0.max(now + TAKEOVER_TIMEOUT), Cause::Timeout);
        } else if previous.as_ref().is_some_and(|peer| peer.row.holds) {
            // The peer has released the address.
            self.expire_claim(now, Cause::Vacant);
        }
        self.term = self.term.max(row.term);

        if row.holds {
            self.end_arrival(now);
        }
        if self.holding.is_some() {
            if row.holds {
                self.settle_dispute(now, from, &peer, was_offered, recent.is_some());
            }
            // A rival, or a peer that was out of contact, may have announced the address, so this
            // node must announce it again.
            if let Some(holding) = &mut self.holding
                && (row.holds || recent.is_none())
            {
                let is_known = recent.is_some_and(|peer| peer.row.holds);
                holding.disturbances += 1;
                // A peer that was cut off may have held the address, and yielded before it was heard.
                let was_cut_off =
                    previous.as_ref().is_some_and(|peer| now >= peer.heard_at + UPGRADE_TIMEOUT);
                let is_new_rival = row.holds && !is_known;
                if is_new_rival || was_cut_off {
                    holding.rivals += 1;
                }
            }
        } else if let Some(offer) = row.offer.filter(|offer| offer.to == self.local)
            // A node that held the address only briefly can have raised the term above the holder's.
            && (is_current || self.remote_holder(now) == Some(from))
            && can_claim(self.fitness)
            && now >= self.stale_until
        {
            // An offer that unites a group can be marked as manual although no operator made it.
            let is_manual = offer.manual && !self.ties.holds_anchor;
            self.claim(now, if is_manual { Cause::Manual } else { Cause::Handover });
        }
    }

    /// Handles the pool report of the heartbeat that was just received.
    pub(super) fn receive_pools(&mut self, now: Instant, from: NodeId, report: &PoolReport) {
        // A node is also unready until its first health checks have ended.
        let has_started = self.peers.get(&from).is_some_and(|peer| {
            peer.row.fitness == Fitness::Ready
                || peer.condition.is_some_and(|known| known.unreachable_pools > 0)
        });
        self.coverage.receive(now, from, report, has_started);
    }

    /// Removes a peer that has exited or no longer has the address in its configuration.
    pub(super) fn remove_peer(&mut self, now: Instant, node: NodeId, cause: Cause) {
        self.coverage.remove(node);
        let Some(mut peer) = self.peers.remove(&node) else { return };
        self.link.remove(now, node);
        // A holder that drops the address from its configuration is about to run `release`.
        if peer.take_running_hook() || (peer.row.holds && cause == Cause::Vacant) {
            self.reroutes.expect_unreported_call(now);
        }
        if peer.row.holds {
            self.expire_claim(now, cause);
        }
    }

    /// Discards the condition and pool report of a peer that has restarted. If its hook was
    /// running, the new process will not report the end, so repeats of the local hook are
    /// scheduled.
    pub(super) fn peer_restarted(&mut self, now: Instant, node: NodeId) {
        self.coverage.peer_restarted(node);
        let condition = self.peers.get_mut(&node).and_then(|peer| peer.condition.take());
        if condition.is_some_and(|condition| condition.hook.is_running) {
            self.reroutes.expect_unreported_call(now);
        }
    }

    /// Shortens the claim of a holder that may have exited. Its next heartbeat restores the claim.
    pub(super) fn suspect(&mut self, now: Instant, node: NodeId) {
        if let Some(peer) = self.peers.get_mut(&node).filter(|peer| peer.holds_until.is_some()) {
            peer.holds_until = peer.holds_until.min(Some(peer.heard_at + SUSPICION_TIMEOUT));
            self.vacancy = (self.last_claim_expiry().unwrap_or(now), Cause::Exited);
        }
    }

    /// Claims the address if it is this node's turn. Otherwise returns when that turn comes.
    /// Returns `None` if this node holds the address or cannot claim it.
    pub(super) fn poll(&mut self, now: Instant) -> Option<Instant> {
        self.detect_pause(now);
        self.poll_reroutes(now);
        self.poll_arrival(now);
        self.poll_link(now);
        if self.holding.is_some() || !can_claim(self.fitness) {
            return None;
        }
        // In the first election, the preferred node may have started later and still be listening.
        let step = if self.term == 0 { LISTEN_PERIOD + TAKEOVER_STEP } else { TAKEOVER_STEP };
        let start = self.vacancy.0.max(self.listen_until).max(self.stale_until);
        let start = start.max(self.objected_until).max(self.link.claim_expiry().unwrap_or(start));
        let ranked = start + step * (self.rank(now) + self.link_rank(now));
        let turn = match self.ties.turn {
            Turn::First => start,
            Turn::Ranked => ranked,
            Turn::Deferred => ranked + GROUP_DELAY,
        };
        if now < turn {
            return Some(turn);
        }
        self.claim(now, self.vacancy.1);
        None
    }

    /// Returns this node's heartbeat.
    pub(super) fn row(&self, now: Instant) -> HeartbeatRow {
        HeartbeatRow {
            address: self.address,
            term: self.holding.map_or(self.term, |holding| holding.term),
            holds: self.holding.is_some(),
            fitness: self.fitness,
            priority: self.priority,
            offer: self.holding.and_then(|holding| self.offer(now, &holding)),
        }
    }

    pub(super) fn condition(&self, now: Instant) -> Condition {
        let (reach, attachment) = self.rate_connectivity(now);
        let (max_reach, max_attachment) = self.ties.ceiling.unwrap_or((reach, attachment));
        Condition {
            reach: reach.min(max_reach),
            attachment: attachment.min(max_attachment),
            unreachable_pools: self.unreachable_pools,
            hook: self.hook,
            is_deaf: self.connectivity.is_deaf(self.last_run),
        }
    }

    /// Whether a peer's hook may still change the route.
    pub(super) fn expects_reroute(&self) -> bool {
        let mut conditions = self.peers.values().filter_map(|peer| peer.condition);
        self.reroutes.is_pending() || conditions.any(|condition| condition.hook.is_running)
    }

    /// Records that this process is sending heartbeats. After a silence long enough for a takeover,
    /// a holder waits briefly for a successor's heartbeat before it uses the address again.
    pub(super) fn mark_alive(&mut self, now: Instant) {
        let was_silent = now >= self.last_alive + TAKEOVER_TIMEOUT;
        self.last_alive = self.last_alive.max(now);
        if was_silent && let Some(holding) = &mut self.holding {
            holding.confirmed_at = now + CONFIRMATION_PERIOD;
        }
    }

    pub(super) fn holding(&self) -> Option<Holding> {
        self.holding
    }

    /// Whether this node holds the address and cannot have been replaced during a pause.
    pub(super) fn is_confirmed(&self, now: Instant) -> bool {
        self.holding.is_some_and(|holding| now >= holding.confirmed_at)
            && now < self.last_alive + TAKEOVER_TIMEOUT
    }

    /// Returns the peer with the strongest unexpired claim to the address. Returns `None` if there
    /// is no such peer, or if this node is the holder.
    pub(super) fn remote_holder(&self, now: Instant) -> Option<NodeId> {
        if self.holding.is_some() {
            return None;
        }
        let holders = self.peers.iter().filter(|(_, peer)| peer.holds_until > Some(now));
        let holder = holders.max_by_key(|(node, peer)| (peer.row.term, peer.row.priority, **node));
        holder.map(|(node, _)| *node)
    }

    pub(super) fn save(&self, now: Instant) -> SavedElection {
        let held = self.holding.map(|holding| holding.cause);
        SavedElection { address: self.address, term: self.row(now).term, held }
    }

    /// Continues the election of the process that this one replaces.
    ///
    /// A holder keeps the address and its term, so peers see no move. A standby allows the holder
    /// `UPGRADE_TIMEOUT` to be heard. Otherwise, upgrading a standby would look like a failure of
    /// the holder, and the standby would claim the address.
    pub(super) fn restore(&mut self, now: Instant, saved: &SavedElection) {
        (self.term, self.last_run, self.last_alive) = (saved.term, now, now);
        // The holder's heartbeats reach this process only after it has rejoined the cluster.
        self.vacancy = (now + UPGRADE_TIMEOUT, Cause::Timeout);
        self.preempts_from = now + UPGRADE_TIMEOUT;
        if let Some(cause) = saved.held {
            (self.fitness, self.arrival) = (Fitness::Ready, None);
            self.connectivity.assume_attached(now);
            self.hold(now, saved.term, cause);
        }
    }

    /// Makes this node the holder with a new term. If it is still searching for an existing holder,
    /// it uses the lowest term instead, so that it yields to any holder that it finds.
    fn claim(&mut self, now: Instant, cause: Cause) {
        if cause == Cause::Handover {
            self.coverage.record_handover(now);
        }
        if self.arrival.is_some_and(|arrival| !arrival.has_searched(now)) {
            self.hold(now, TENTATIVE_TERM, cause);
        } else {
            (self.term, self.arrival) = (self.term.saturating_add(1), None);
            self.hold(now, self.term, cause);
        }
    }

    fn hold(&mut self, now: Instant, term: u32, cause: Cause) {
        self.holding = Some(Holding {
            term,
            first_term: term,
            cause,
            disturbances: 0,
            rivals: 0,
            confirmed_at: now,
            manual_move: None,
        });
    }

    /// Makes the holder repeat its hook when a peer's hook may have changed the route. The repeat
    /// is requested by increasing `rivals`.
    fn poll_reroutes(&mut self, now: Instant) {
        for peer in self.peers.values_mut() {
            // A peer that went silent during its hook will not report when the hook ends.
            if !peer.is_live(now) && peer.take_running_hook() {
                self.reroutes.expect_unreported_call(now);
            }
        }
        if self.reroutes.take_due(now)
            && let Some(holding) = &mut self.holding
        {
            holding.rivals += 1;
        }
    }

    /// Rates this node's connection to the network of this address alone.
    fn rate_connectivity(&self, now: Instant) -> (Reach, Attachment) {
        let connectivity = &self.connectivity;
        (connectivity.reach(now, self.last_run), connectivity.attachment(now, self.last_run))
    }

    fn last_claim_expiry(&self) -> Option<Instant> {
        self.peers.values().filter_map(|peer| peer.holds_until).max()
    }

    /// Makes the address vacant after a holder has gone, unless another holder remains.
    fn expire_claim(&mut self, now: Instant, cause: Cause) {
        self.vacancy = match self.last_claim_expiry().filter(|expiry| *expiry > now) {
            Some(expiry) => (expiry, Cause::Timeout),
            None => (now, cause),
        };
    }

    /// Detects that this process was paused since the last call, and if so postpones any takeover.
    /// Missing heartbeats during a local pause do not mean that a peer has failed.
    fn detect_pause(&mut self, now: Instant) {
        let gap = now.saturating_duration_since(self.last_run);
        self.last_run = self.last_run.max(now);
        if gap > PAUSE_THRESHOLD {
            self.stale_until = now + TAKEOVER_TIMEOUT;
        }
        self.mark_alive(now);
    }
}

fn can_claim(fitness: Fitness) -> bool {
    fitness > Fitness::Leaving
}
