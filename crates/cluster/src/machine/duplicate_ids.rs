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

use tidegate_base::common::{Actor, NodeId};

use super::GossipMachine;
use crate::transport::budget::Priority;
use crate::wire::Kind;
use crate::wire::records::{DuplicateId, Record};

const LOG: &str = "tidegate::cluster::machine::clones";

/// Interval between challenges to a boot that may be dead.
const CHALLENGE_INTERVAL: Duration = Duration::from_millis(400);
/// Number of unanswered challenges before a boot is considered dead.
const MAX_CHALLENGES: u32 = 8;
/// Duplicates are challenged again this often, so that one that was stopped is no longer reported.
const RECHECK_INTERVAL: Duration = Duration::from_secs(10);
/// A duplicate expires unless it is confirmed again within this time.
const DUPLICATE_TTL: Duration = Duration::from_secs(30);
/// Datagrams from a previous boot may arrive this long after a restart.
const RESTART_GRACE_PERIOD: Duration = Duration::from_secs(2);
/// Minimum interval between log messages about duplicates.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of tracked duplicates, and of pending probes.
const MAX_DUPLICATES: usize = 64;

/// Nodes that have two running boots.
#[derive(Debug, Default)]
pub(super) struct DuplicateIds {
    probes: Vec<Probe>,
    duplicates: BTreeMap<NodeId, Duplicate>,
}

/// Tracks challenges to a boot that may be dead, because `other` runs with the same node ID.
#[derive(Debug)]
struct Probe {
    boot: Actor,
    other: Actor,
    challenges: u32,
    next_challenge: Instant,
}

/// Two running boots of one node.
#[derive(Debug)]
struct Duplicate {
    pair: DuplicateId,
    confirmed_at: Instant,
    next_recheck: Instant,
}

impl DuplicateIds {
    /// Number of nodes known to have two running boots.
    pub(super) fn len(&self) -> usize {
        self.duplicates.len()
    }
}

impl GossipMachine {
    /// If another process runs with this node's ID, returns a description and the fix.
    pub fn duplicate_id_error(&self) -> Option<String> {
        let local = self.setup.actor;
        let DuplicateId { first, second: other } =
            self.diagnostics.duplicate_ids.duplicates.get(&local.node)?.pair;
        let other = if first == local { other } else { first };
        let address = self.datagrams.sessions.as_ref().and_then(|sessions| sessions.address(other));
        let address = address.or_else(|| Some(self.roster.row(other)?.identity.address));
        let location =
            address.map(|address: SocketAddr| format!(" at {address}")).unwrap_or_default();
        Some(format!(
            "another process{location} (boot {}) is using this node's ID, {}: its \
             `cluster.state_dir` is a copy of this node's, or the same directory; restart \
             one of the two with an empty directory",
            other.boot, local.node
        ))
    }

    /// Checks whether `new_boot`, a process that has just established a session, shares its node ID
    /// with this process or another known one. Each other one is probed to see whether it still
    /// runs.
    pub(super) fn check_duplicates(&mut self, now: Instant, new_boot: Actor) {
        let local = self.setup.actor;
        if new_boot.node == local.node {
            self.report_duplicate(now, DuplicateId { first: local, second: new_boot });
        }
        let Some(sessions) = &self.datagrams.sessions else { return };
        let known = sessions.boots_of_node(new_boot.node).into_iter().map(|(boot, _)| boot);
        let others: Vec<Actor> = known.filter(|boot| *boot != new_boot).collect();
        for boot in others {
            self.start_probe(now, boot, new_boot);
        }
    }

    /// Records a duplicate node ID if an active peer has this node's ID and sent a datagram after
    /// the restart grace period. This applies only without gossip keys; with keys, challenges
    /// detect it.
    pub(super) fn detect_plaintext_duplicate(&mut self, now: Instant) {
        if self.datagrams.sessions.is_some() {
            return;
        }
        let (local, grace_end) =
            (self.setup.actor, self.schedule.started_at + RESTART_GRACE_PERIOD);
        let duplicate = self.roster.rows().find(|row| {
            row.identity.actor.node == local.node
                && row.state.is_active()
                && row.last_contact.is_some_and(|contact| contact > grace_end)
        });
        if let Some(other) = duplicate.map(|row| row.identity.actor) {
            self.record_duplicate(now, DuplicateId { first: local, second: other });
        }
    }

    /// Schedules challenges that test whether the process `boot` is still running, because the
    /// process `other` uses the same node ID.
    fn start_probe(&mut self, now: Instant, boot: Actor, other: Actor) {
        let probes = &mut self.diagnostics.duplicate_ids.probes;
        if probes.len() < MAX_DUPLICATES && !probes.iter().any(|probe| probe.boot == boot) {
            probes.push(Probe { boot, other, challenges: 0, next_challenge: now });
        }
    }

    /// Reports a duplicate node ID if the process `boot`, which has just responded to a challenge,
    /// was being probed because another process uses its ID.
    pub(super) fn on_session_confirmed(&mut self, now: Instant, boot: Actor) {
        let probes = &mut self.diagnostics.duplicate_ids.probes;
        let Some(index) = probes.iter().position(|probe| probe.boot == boot) else { return };
        // It was challenged only after the other boot had passed, so both are running.
        let Probe { boot, other, .. } = probes.swap_remove(index);
        if other == self.setup.actor || self.datagrams.has_session(other) {
            self.report_duplicate(now, DuplicateId { first: other, second: boot });
        }
    }

    /// Handles a peer's report that this process and another one are running with the same node ID.
    pub(super) fn receive_duplicate_id(&mut self, now: Instant, pair: DuplicateId) {
        let local = self.setup.actor;
        let has_local_id = pair.first.node == local.node && pair.second.node == local.node;
        if has_local_id
            && pair.first != pair.second
            && (pair.first == local || pair.second == local)
        {
            self.record_duplicate(now, pair);
        }
    }

    /// Records that the two processes in `pair` share a node ID, and notifies those with a session.
    fn report_duplicate(&mut self, now: Instant, pair: DuplicateId) {
        self.record_duplicate(now, pair);
        let record = Record::DuplicateId(pair).to_bytes();
        for boot in [pair.first, pair.second] {
            let address =
                self.datagrams.sessions.as_ref().and_then(|sessions| sessions.address(boot));
            if let Some(address) = address {
                self.datagrams.send(
                    now,
                    Kind::Hello,
                    Some(boot),
                    address,
                    &record,
                    Priority::Membership,
                );
            }
        }
    }

    /// Records and logs that the two processes in `pair` share a node ID, and schedules a recheck.
    fn record_duplicate(&mut self, now: Instant, pair: DuplicateId) {
        let node = pair.first.node;
        if self.diagnostics.duplicate_ids.len() >= MAX_DUPLICATES
            && !self.diagnostics.duplicate_ids.duplicates.contains_key(&node)
        {
            return;
        }
        let next_recheck = now + RECHECK_INTERVAL;
        self.diagnostics
            .duplicate_ids
            .duplicates
            .insert(node, Duplicate { pair, confirmed_at: now, next_recheck });
        if node == self.setup.actor.node {
            if self.should_log(now, "cloned", LOG_INTERVAL) {
                tracing::error!(target: LOG, "{}", self.duplicate_id_error().unwrap_or_default());
            }
        } else if self.should_log(now, "clones", LOG_INTERVAL) {
            let (first, other) = (pair.first.boot, pair.second.boot);
            tracing::error!(target: LOG, %node, one = %first, %other, "two processes share a node ID because a `cluster.state_dir` was copied; \
                 restart one of them with an empty directory");
        }
    }

    /// Challenges each process whose node ID another process also uses, to test whether it still
    /// runs. Removes its session after `MAX_CHALLENGES` without a response. Known duplicates are
    /// probed again periodically, and expire unless they are confirmed.
    pub(super) fn probe_duplicates(&mut self, now: Instant) {
        let mut to_challenge = Vec::new();
        let mut dead = Vec::new();
        self.diagnostics.duplicate_ids.probes.retain_mut(|probe| {
            if probe.next_challenge > now {
                return true;
            }
            if probe.challenges == MAX_CHALLENGES {
                dead.push(probe.boot);
                return false;
            }
            probe.challenges += 1;
            probe.next_challenge = now + CHALLENGE_INTERVAL;
            to_challenge.push(probe.boot);
            true
        });
        for boot in to_challenge {
            let address =
                self.datagrams.sessions.as_ref().and_then(|sessions| sessions.address(boot));
            if let Some(address) = address {
                self.datagrams.challenge(now, boot, address);
            }
        }
        for boot in dead {
            self.datagrams.sessions.iter_mut().for_each(|sessions| sessions.remove(boot));
        }
        let mut to_recheck = Vec::new();
        self.diagnostics.duplicate_ids.duplicates.retain(|_, duplicate| {
            if duplicate.next_recheck <= now {
                duplicate.next_recheck = now + RECHECK_INTERVAL;
                to_recheck.push(duplicate.pair);
            }
            now.saturating_duration_since(duplicate.confirmed_at) < DUPLICATE_TTL
        });
        for DuplicateId { first, second: other } in to_recheck {
            for (boot, other) in [(first, other), (other, first)] {
                if self.datagrams.has_session(boot) {
                    self.start_probe(now, boot, other);
                }
            }
        }
    }
}
