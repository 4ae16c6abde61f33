//! One host: its disk, and a process with the real decision logic.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde_json::json;
use tidegate_base::common::NodeId;
use tidegate_cluster::MemberView;
use tidegate_cluster::replication::RevisionId;

use super::barrier_state::Barrier;
use crate::admission::{Claim, Evidence, LocalNode, OwnerRecord, Ownership, Standing};
use crate::fixtures::member;
use crate::services::readiness::key_evidence::{KeyEvidence, KeySource};
use crate::services::readiness::machine::{Facts, JoinMachine};
use crate::services::readiness::seed_reports::Need;
use crate::services::readiness::survey::{Request, Survey};

/// Every host lists all of them as seeds, and uses shared configuration and a credential store.
pub(super) const HOSTS: usize = 4;

#[derive(Clone, Copy)]
pub(super) struct Clock {
    pub(super) now: Instant,
    pub(super) unix_ms: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct GossipKey {
    /// Changes with `tidegate keys generate`.
    pub(super) file: u64,
    pub(super) rotation: u64,
}

/// Identifies a cluster. A restore keeps the revision, but creates another cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct History {
    pub(super) revision: u64,
    pub(super) restore: u64,
}

pub(super) struct Disk {
    pub(super) id: NodeId,
    pub(super) record: Option<OwnerRecord>,
    pub(super) history: Option<History>,
    pub(super) has_api_keys: bool,
    pub(super) is_waiting: bool,
    /// Whether the node has ended its wait without state, and every seed was indeed empty.
    pub(super) has_found_no_state: bool,
}

pub(super) struct Process {
    pub(super) machine: JoinMachine,
    pub(super) survey: Survey,
    pub(super) barrier: Barrier,
    pub(super) ownership: Ownership,
    pub(super) started: Instant,
    pub(super) next_step: Instant,
    /// The requests in flight, and the times of their responses.
    pub(super) requests: Vec<(Instant, Request)>,
    /// The hosts that are members, and their IDs.
    pub(super) peers: BTreeSet<(usize, NodeId)>,
    pub(super) has_rules: bool,
    pub(super) undecryptable: u64,
    /// The hosts that have lacked a part of the state at some time since this process started.
    pub(super) empty_hosts: BTreeSet<usize>,
    initial_key: GossipKey,
}

pub(super) struct Host {
    pub(super) index: usize,
    pub(super) key: GossipKey,
    pub(super) key_source: KeySource,
    /// Hosts reach each other only within one network segment.
    pub(super) segment: u8,
    pub(super) has_dns: bool,
    pub(super) disk: Disk,
    pub(super) process: Option<Process>,
}

impl Disk {
    pub(super) fn empty(id: u64) -> Disk {
        Disk {
            id: NodeId(id),
            record: None,
            history: None,
            has_api_keys: false,
            is_waiting: true,
            has_found_no_state: false,
        }
    }
}

impl Host {
    pub(super) fn process(&self) -> &Process {
        self.process.as_ref().unwrap()
    }

    pub(super) fn process_mut(&mut self) -> &mut Process {
        self.process.as_mut().unwrap()
    }

    /// The record of a node that starts without state.
    pub(super) fn new_record(&self, clock: Clock) -> OwnerRecord {
        let record = json!({
            "label": "test", "salt_hash": self.key.file.to_string(), "since_ms": clock.unix_ms,
            "seeds": Vec::from_iter((0..HOSTS).map(address)), "nodes": [], "is_foreign": false,
        });
        serde_json::from_value(record).unwrap()
    }

    /// Starts a process. It first replaces foreign state with a `spare` disk.
    pub(super) fn start(&mut self, clock: Clock, seeds: &[Evidence], spare: Disk) {
        let mut claim = Claim::new(self.disk.record.as_ref(), self.new_record(clock), false, false);
        if claim.needs_seeds() {
            claim.record_seeds(seeds, self.local_node(clock).revisions, false, clock.unix_ms);
        }
        if claim.is_foreign {
            self.disk = spare;
        }
        let mut standing = Standing::Created;
        standing.start(clock.now);
        let ownership = claim.finish(standing, clock.unix_ms);
        let keys = KeyEvidence::at_startup(self.key_source, ownership.has_new_key_file());
        self.process = Some(Process {
            machine: JoinMachine::new(keys, clock.now),
            barrier: Barrier::new(self.index, clock.now),
            survey: Survey::new(true, clock.now),
            ownership,
            started: clock.now,
            next_step: clock.now,
            requests: Vec::new(),
            peers: BTreeSet::new(),
            has_rules: self.disk.history.is_some(),
            undecryptable: 0,
            empty_hosts: BTreeSet::new(),
            initial_key: self.key,
        });
        self.save_record();
    }

    pub(super) fn save_record(&mut self) {
        let members = self.members();
        self.process_mut().ownership.record_members(&members);
        self.disk.record = Some(self.process().ownership.record());
    }

    pub(super) fn members(&self) -> Vec<MemberView> {
        let view = |index: usize, node_id| MemberView {
            node_id,
            is_local: index == self.index,
            ..member(index as u8 + 1)
        };
        let peers = self.process.iter().flat_map(|process| &process.peers);
        let mut members = vec![view(self.index, self.disk.id)];
        members.extend(peers.map(|(index, id)| view(*index, *id)));
        members
    }

    pub(super) fn local_node(&self, clock: Clock) -> LocalNode {
        let members = self.members();
        LocalNode {
            now: clock.now,
            started: self.process.as_ref().map_or(clock.now, |process| process.started),
            unix_ms: clock.unix_ms,
            bind: address(self.index),
            advertised: address(self.index),
            has_absent_seed: members.len() < HOSTS,
            members: Arc::new(members),
            revisions: self
                .disk
                .history
                .iter()
                .map(|history| RevisionId(history.revision))
                .collect(),
            has_rules: self.process.iter().any(|process| process.has_rules),
            has_shared_config: true,
            has_keys: true,
            is_drill: false,
            ready_when_locked_out: false,
        }
    }

    pub(super) fn evidence(&self, clock: Clock) -> Evidence {
        self.process().ownership.evidence(&self.local_node(clock))
    }

    pub(super) fn facts(&self, now: Instant) -> Facts {
        let process = self.process();
        let is_confirmed = 2 * (process.peers.len() + 1) > HOSTS;
        let need = match (process.has_rules, self.disk.has_api_keys) {
            _ if !self.disk.is_waiting => None,
            (false, _) => Some(Need::Rules),
            (true, false) => Some(Need::Credentials),
            (true, true) => None,
        };
        Facts {
            now,
            has_started: is_confirmed || now >= process.started + Duration::from_secs(3),
            has_rules: process.has_rules,
            awaits_rules: !process.has_rules,
            is_waiting: self.disk.is_waiting,
            need,
            is_revision_confirmed: is_confirmed,
            has_active_peer: !process.peers.is_empty(),
            key_source: self.key_source,
            has_replaced_keys: self.key != process.initial_key,
            ready_when_locked_out: false,
            replaced_by: process.ownership.replaced_by(),
            is_foreign: process.ownership.is_foreign(),
            is_verified: process.ownership.is_verified(),
        }
    }
}

pub(super) fn address(index: usize) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, index as u8 + 1], 9090))
}
