//! Detects two running boots of one node, as when its state directory was copied or it was started
//! twice.
//!
//! When a new boot of a known node appears, the previous boot is challenged again. After a restart
//! it does not respond and is forgotten. If it responds, both are running, and every node that sees
//! this logs it and informs both.
//!
//! Plaintext gossip has no challenges. There, each of the two notices the other among its peers.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::GossipMachine;
use crate::base::{Actor, NodeId};
use crate::cluster::transport::budget::Priority;
use crate::cluster::wire::Kind;
use crate::cluster::wire::records::{DuplicateId, Record};

/// Log target of this file, kept from 0.1.0.
const LOG: &str = "tidegate::cluster::machine::clones";

/// Interval between challenges to a boot that may be dead.
const CHALLENGE_AGAIN: Duration = Duration::from_millis(400);
/// Number of unanswered challenges before a boot is considered dead.
const CHALLENGES: u32 = 8;
/// Duplicates are challenged again this often, so that one that was stopped is no longer reported.
const PROBE_AGAIN: Duration = Duration::from_secs(10);
/// A duplicate expires unless it is confirmed again within this time.
const STANDS: Duration = Duration::from_secs(30);
/// Datagrams from a previous boot may arrive this long after a restart.
const IN_FLIGHT: Duration = Duration::from_secs(2);
/// Minimum interval between log messages about duplicates.
const LOG_EVERY: Duration = Duration::from_secs(60);
/// Maximum number of tracked duplicates, and of pending probes.
const MOST: usize = 64;

/// Nodes that have two running boots.
#[derive(Debug, Default)]
pub(super) struct DuplicateIds {
    probes: Vec<Probe>,
    found: BTreeMap<NodeId, Found>,
}

/// Tracks challenges to a boot that may be dead, because `other` runs with the same node ID.
#[derive(Debug)]
struct Probe {
    boot: Actor,
    other: Actor,
    challenges: u32,
    next: Instant,
}

/// Two running boots of one node.
#[derive(Debug)]
struct Found {
    pair: DuplicateId,
    confirmed: Instant,
    probe_again: Instant,
}

impl DuplicateIds {
    /// Number of nodes known to have two running boots.
    pub(super) fn len(&self) -> usize {
        self.found.len()
    }
}

impl GossipMachine {
    /// If another process runs with this node's ID, returns a description and the fix.
    pub fn duplicate_id(&self) -> Option<String> {
        let own = self.setup.actor;
        let DuplicateId { one, other } = self.duplicate_ids.found.get(&own.node)?.pair;
        let other = if one == own { other } else { one };
        let address = self.sessions.as_ref().and_then(|sessions| sessions.address(other));
        let address = address.or_else(|| Some(self.roster.row(other)?.identity.address));
        let at = address.map(|address: SocketAddr| format!(" at {address}")).unwrap_or_default();
        Some(format!(
            "another process{at} (boot {}) is using this node's ID, {}: its \
             `cluster.state_dir` is a copy of this node's, or the same directory; restart \
             one of the two with an empty directory",
            other.boot, own.node
        ))
    }

    /// A boot passed its first challenge: probes the boots of its node that were known before.
    pub(super) fn check_duplicates(&mut self, now: Instant, new: Actor) {
        let own = self.setup.actor;
        if new.node == own.node {
            self.report_duplicate(now, DuplicateId { one: own, other: new });
        }
        let Some(sessions) = &self.sessions else { return };
        let known = sessions.of_node(new.node).into_iter().map(|(boot, _)| boot);
        let others: Vec<Actor> = known.filter(|boot| *boot != new).collect();
        for boot in others {
            self.probe(now, boot, new);
        }
    }

    /// Without keys, records an active peer that has this node's ID and has sent it a datagram.
    pub(super) fn detect_plaintext_duplicate(&mut self, now: Instant) {
        if self.sessions.is_some() {
            return;
        }
        let (own, settled) = (self.setup.actor, self.began + IN_FLIGHT);
        let duplicate = self.roster.rows().find(|row| {
            row.identity.actor.node == own.node
                && row.state.active()
                && row.last_contact.is_some_and(|contact| contact > settled)
        });
        if let Some(other) = duplicate.map(|row| row.identity.actor) {
            self.record_duplicate(now, DuplicateId { one: own, other });
        }
    }

    fn probe(&mut self, now: Instant, boot: Actor, other: Actor) {
        let probes = &mut self.duplicate_ids.probes;
        if probes.len() < MOST && !probes.iter().any(|probe| probe.boot == boot) {
            probes.push(Probe { boot, other, challenges: 0, next: now });
        }
    }

    /// A known boot passed another challenge.
    pub(super) fn session_confirmed(&mut self, now: Instant, boot: Actor) {
        let probes = &mut self.duplicate_ids.probes;
        let Some(at) = probes.iter().position(|probe| probe.boot == boot) else { return };
        // It was challenged only after the other boot had passed, so both are running.
        let Probe { boot, other, .. } = probes.swap_remove(at);
        if other == self.setup.actor
            || self.sessions.as_ref().is_some_and(|sessions| sessions.knows(other))
        {
            self.report_duplicate(now, DuplicateId { one: other, other: boot });
        }
    }

    /// Handles a peer's report of two boots of this node.
    pub(super) fn receive_duplicate_id(&mut self, now: Instant, pair: DuplicateId) {
        let own = self.setup.actor;
        let ours = pair.one.node == own.node && pair.other.node == own.node;
        if ours && pair.one != pair.other && (pair.one == own || pair.other == own) {
            self.record_duplicate(now, pair);
        }
    }

    fn report_duplicate(&mut self, now: Instant, pair: DuplicateId) {
        self.record_duplicate(now, pair);
        let record = Record::DuplicateId(pair).bytes();
        for boot in [pair.one, pair.other] {
            let address = self.sessions.as_ref().and_then(|sessions| sessions.address(boot));
            if let Some(address) = address {
                self.send_to(now, Kind::Hello, Some(boot), address, &record, Priority::Membership);
            }
        }
    }

    fn record_duplicate(&mut self, now: Instant, pair: DuplicateId) {
        let node = pair.one.node;
        if self.duplicate_ids.len() >= MOST && !self.duplicate_ids.found.contains_key(&node) {
            return;
        }
        let probe_again = now + PROBE_AGAIN;
        self.duplicate_ids.found.insert(node, Found { pair, confirmed: now, probe_again });
        if node == self.setup.actor.node {
            if self.may_log(now, "cloned", LOG_EVERY) {
                tracing::error!(target: LOG, "{}", self.duplicate_id().unwrap_or_default());
            }
        } else if self.may_log(now, "clones", LOG_EVERY) {
            let (one, other) = (pair.one.boot, pair.other.boot);
            tracing::error!(target: LOG, %node, %one, %other, "two processes share a node ID because a `cluster.state_dir` was copied; \
                 restart one of them with an empty directory");
        }
    }

    /// Challenges boots that may be dead, and rechecks known duplicates.
    pub(super) fn probe_duplicates(&mut self, now: Instant) {
        let mut due = Vec::new();
        let mut dead = Vec::new();
        self.duplicate_ids.probes.retain_mut(|probe| {
            if probe.next > now {
                return true;
            }
            if probe.challenges == CHALLENGES {
                dead.push(probe.boot);
                return false;
            }
            probe.challenges += 1;
            probe.next = now + CHALLENGE_AGAIN;
            due.push(probe.boot);
            true
        });
        for boot in due {
            let address = self.sessions.as_ref().and_then(|sessions| sessions.address(boot));
            if let Some(address) = address {
                self.challenge_boot(now, boot, address);
            }
        }
        for boot in dead {
            self.sessions.iter_mut().for_each(|sessions| sessions.forget(boot));
        }
        let mut again = Vec::new();
        self.duplicate_ids.found.retain(|_, found| {
            if found.probe_again <= now {
                found.probe_again = now + PROBE_AGAIN;
                again.push(found.pair);
            }
            now.saturating_duration_since(found.confirmed) < STANDS
        });
        for DuplicateId { one, other } in again {
            for (boot, other) in [(one, other), (other, one)] {
                if self.sessions.as_ref().is_some_and(|sessions| sessions.knows(boot)) {
                    self.probe(now, boot, other);
                }
            }
        }
    }
}
