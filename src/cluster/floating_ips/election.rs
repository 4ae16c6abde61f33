//! One node's part in the election for one address, without I/O or a clock.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::base::NodeId;
use crate::cluster::wire::records::{Fitness, HeartbeatRow, Offer};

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
/// Time after which the holder abandons an operator's move.
const MOVE_TIMEOUT: Duration = Duration::from_secs(1);

/// Why this node took an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// No node held the address, or its holder released it.
    Vacant,
    /// The holder's heartbeats stopped.
    Timeout,
    /// The holder's host refused a connection to its process.
    Exited,
    /// The holder offered the address to a fitter or preferred node.
    Handover,
    /// An operator moved the address.
    Manual,
}

/// This node's tenure as the holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Holding {
    /// Between two holders, the higher term wins.
    pub term: u32,
    /// Why this node took the address.
    pub cause: Cause,
    /// Increases whenever neighbors may have learned another hardware address.
    pub disturbances: u64,
    /// Increases whenever another holder is discovered.
    pub rivals: u64,
    confirmed_at: Instant,
    manual_move: Option<(NodeId, Instant)>,
}

/// The state that a binary upgrade passes to the new process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedElection {
    /// The floating IP.
    pub address: IpAddr,
    /// The term of this node's tenure, or else the highest term seen.
    pub term: u32,
    /// Why this node took the address, if it is the holder.
    pub held: Option<Cause>,
}

/// Why an operator's move cannot start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MoveError {
    /// This node does not hold the address.
    NotHolder,
    /// The target is unreachable, ineligible or not configured with the address.
    NotCandidate,
    /// The target is less fit than the holder, and would return the address.
    NotReady,
}

struct Peer {
    row: HeartbeatRow,
    heard_at: Instant,
    /// Until when the peer counts as a holder.
    holds_until: Option<Instant>,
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
    /// Until when heartbeats may be old ones that were queued during a pause.
    stale_until: Instant,
    last_run: Instant,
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
            stale_until: now,
            last_run: now,
        }
    }

    pub(super) fn configure(&mut self, priority: u32, preempt: bool) {
        (self.priority, self.preempt) = (priority, preempt);
    }

    pub(super) fn set_fitness(&mut self, now: Instant, fitness: Fitness) {
        if fitness == Fitness::Ineligible {
            self.holding = None;
        } else if self.fitness == Fitness::Ineligible {
            self.listen_until = now + LISTEN_PERIOD;
        }
        self.fitness = fitness;
    }

    /// Handles a peer's heartbeat. A holder's claim is valid for `timeout`.
    pub(super) fn receive(
        &mut self,
        now: Instant,
        from: NodeId,
        row: HeartbeatRow,
        timeout: Duration,
    ) {
        self.detect_pause(now);
        let holds_until = row.holds.then(|| now + timeout);
        let previous = self.peers.insert(from, Peer { row, heard_at: now, holds_until });
        let recent = previous.as_ref().filter(|peer| now < peer.heard_at + PEER_TIMEOUT);
        let is_current = row.term >= self.term;
        if row.holds {
            let replaced = self.peers.values_mut().filter(|peer| peer.row.term < row.term);
            replaced.for_each(|peer| peer.holds_until = None);
            self.vacancy = (self.last_claim_expiry().unwrap_or(now), Cause::Timeout);
            self.listen_until = self.listen_until.min(now);
        } else if row.term > self.term {
            // The peer knows of a new holder, whose heartbeat has not arrived here yet.
            self.vacancy = (self.vacancy.0.max(now + TAKEOVER_TIMEOUT), Cause::Timeout);
        } else if previous.as_ref().is_some_and(|peer| peer.row.holds) {
            self.expire_claim(now, Cause::Vacant);
        }
        self.term = self.term.max(row.term);

        if let Some(holding) = &mut self.holding {
            let local_claim = (holding.term, self.priority, self.local);
            if row.holds && (row.term, row.priority, from) > local_claim {
                self.holding = None;
            } else if row.holds || recent.is_none() {
                let is_known = recent.is_some_and(|peer| peer.row.holds);
                holding.disturbances += 1;
                // A peer that was cut off may have held the address, and yielded before it was heard.
                let was_cut_off =
                    previous.as_ref().is_some_and(|peer| now >= peer.heard_at + UPGRADE_TIMEOUT);
                holding.rivals += u64::from(row.holds && !is_known || was_cut_off);
            }
        } else if let Some(offer) = row.offer.filter(|offer| offer.to == self.local)
            // A node that held the address only briefly can have raised the term above the holder's.
            && (is_current || self.remote_holder(now) == Some(from))
            && can_claim(self.fitness)
            && now >= self.stale_until
        {
            self.claim(now, if offer.manual { Cause::Manual } else { Cause::Handover });
        }
    }

    /// Removes a peer that has exited or no longer has the address in its configuration.
    pub(super) fn remove_peer(&mut self, now: Instant, node: NodeId, cause: Cause) {
        if self.peers.remove(&node).is_some_and(|peer| peer.row.holds) {
            self.expire_claim(now, cause);
        }
    }

    /// Claims the address if it is this node's turn. Otherwise returns when that turn comes.
    pub(super) fn poll(&mut self, now: Instant) -> Option<Instant> {
        self.detect_pause(now);
        if self.holding.is_some() || !can_claim(self.fitness) {
            return None;
        }
        // In the first election, the preferred node may have started later and still be listening.
        let step = if self.term == 0 { LISTEN_PERIOD + TAKEOVER_STEP } else { TAKEOVER_STEP };
        let start = self.vacancy.0.max(self.listen_until).max(self.stale_until);
        let turn = start + step * self.rank(now);
        if now < turn {
            return Some(turn);
        }
        self.claim(now, self.vacancy.1);
        None
    }

    /// Starts an operator's move to `target`.
    pub(super) fn move_to(&mut self, now: Instant, target: NodeId) -> Result<(), MoveError> {
        let row = self.candidates(now).find(|(node, _)| *node == target).map(|(_, row)| row);
        let holding = self.holding.as_mut().ok_or(MoveError::NotHolder)?;
        if row.ok_or(MoveError::NotCandidate)?.fitness < self.fitness {
            return Err(MoveError::NotReady);
        }
        holding.manual_move = Some((target, now + MOVE_TIMEOUT));
        Ok(())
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

    pub(super) fn holding(&self) -> Option<Holding> {
        self.holding
    }

    /// Whether this node holds the address and cannot have been replaced during a pause.
    pub(super) fn is_confirmed(&self, now: Instant) -> bool {
        self.holding.is_some_and(|holding| now >= holding.confirmed_at)
            && now < self.last_run + TAKEOVER_TIMEOUT
    }

    /// Returns the peer that holds the address.
    pub(super) fn remote_holder(&self, now: Instant) -> Option<NodeId> {
        let holders = self.peers.iter().filter(|(_, peer)| peer.holds_until > Some(now));
        let holder = holders.max_by_key(|(node, peer)| (peer.row.term, peer.row.priority, **node));
        holder.map(|(node, _)| *node).filter(|_| self.holding.is_none())
    }

    /// Whether this node is the first to take over from the holder.
    pub(super) fn is_successor(&self, now: Instant) -> bool {
        self.holding.is_none() && can_claim(self.fitness) && self.rank(now) == 0
    }

    /// Returns the nodes that could take over, including this node, in order of preference.
    pub(super) fn standbys(&self, now: Instant) -> Vec<NodeId> {
        let local = Some((self.local, self.row(now))).filter(|(_, row)| is_standby(row));
        let mut standbys: Vec<_> = self.candidates(now).chain(local).collect();
        standbys.sort_by_key(|(node, row)| std::cmp::Reverse(preference(*node, row)));
        standbys.into_iter().map(|(node, _)| node).collect()
    }

    pub(super) fn save(&self, now: Instant) -> SavedElection {
        let held = self.holding.map(|holding| holding.cause);
        SavedElection { address: self.address, term: self.row(now).term, held }
    }

    /// Continues the election of the process that this one replaces.
    pub(super) fn restore(&mut self, now: Instant, saved: &SavedElection) {
        (self.term, self.last_run) = (saved.term, now);
        // The holder's heartbeats reach this process only after it has rejoined the cluster.
        self.vacancy = (now + UPGRADE_TIMEOUT, Cause::Timeout);
        if let Some(cause) = saved.held {
            self.fitness = Fitness::Ready;
            self.hold(now, cause);
        }
    }

    fn claim(&mut self, now: Instant, cause: Cause) {
        self.term = self.term.saturating_add(1);
        self.hold(now, cause);
    }

    fn hold(&mut self, now: Instant, cause: Cause) {
        self.holding = Some(Holding {
            term: self.term,
            cause,
            disturbances: 0,
            rivals: 0,
            confirmed_at: now,
            manual_move: None,
        });
    }

    /// Chooses the node that should hold the address instead of this one.
    fn offer(&self, now: Instant, holding: &Holding) -> Option<Offer> {
        if let Some((to, _)) = holding.manual_move.filter(|(_, deadline)| now < *deadline) {
            return Some(Offer { to, manual: true });
        }
        let (to, best) = self.candidates(now).max_by_key(|(node, row)| preference(*node, row))?;
        let preempts = self.preempt
            && holding.cause != Cause::Manual
            && preference(to, &best) > (self.fitness, self.priority, self.local);
        (best.fitness > self.fitness || preempts).then_some(Offer { to, manual: false })
    }

    /// Returns the peers that could take over.
    fn candidates(&self, now: Instant) -> impl Iterator<Item = (NodeId, HeartbeatRow)> {
        let live = self.peers.iter().filter(move |(_, peer)| now < peer.heard_at + PEER_TIMEOUT);
        live.map(|(node, peer)| (*node, peer.row)).filter(|(_, row)| is_standby(row))
    }

    /// Returns the number of candidates that are preferred to this node.
    fn rank(&self, now: Instant) -> u32 {
        let local = (self.fitness, self.priority, self.local);
        self.candidates(now).filter(|(node, row)| preference(*node, row) > local).count() as u32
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

    /// Silence during a pause of this process says nothing about the peers.
    fn detect_pause(&mut self, now: Instant) {
        let gap = now.saturating_duration_since(self.last_run);
        self.last_run = self.last_run.max(now);
        if gap > PAUSE_THRESHOLD {
            self.stale_until = now + TAKEOVER_TIMEOUT;
        }
        if let Some(holding) = self.holding.as_mut().filter(|_| gap >= TAKEOVER_TIMEOUT) {
            holding.confirmed_at = now + CONFIRMATION_PERIOD;
        }
    }
}

fn can_claim(fitness: Fitness) -> bool {
    fitness > Fitness::Leaving
}

fn is_standby(row: &HeartbeatRow) -> bool {
    !row.holds && can_claim(row.fitness)
}

fn preference(node: NodeId, row: &HeartbeatRow) -> (Fitness, u32, NodeId) {
    (row.fitness, row.priority, node)
}
