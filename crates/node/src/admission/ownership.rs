//! Decides which peers a running node admits, and updates its record accordingly. It does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tidegate_base::common::NodeId;
use tidegate_cluster::MemberView;
use tidegate_cluster::replication::RevisionId;

use super::evidence::{Doubt, Evidence, Outcome};
use super::record::OwnerRecord;
use super::relation::{Relation, Stranger, relate};
use super::standing::Standing;

/// By this time, the gossip agent has resolved the seeds and lists the absent ones.
const MIN_UPTIME: Duration = Duration::from_secs(5);

pub(crate) struct Ownership {
    pub(super) record: OwnerRecord,
    /// The peer whose state this node has agreed to take. It binds the node before the state arrives.
    pub(super) source: Option<Evidence>,
    pub(super) standing: Standing,
    /// Since when the state of each queried peer has existed, in Unix milliseconds.
    pub(super) peer_since_ms: BTreeMap<NodeId, u64>,
}

/// The settings of this node and the state of its other services.
pub(crate) struct LocalNode {
    pub(crate) now: Instant,
    pub(crate) started: Instant,
    pub(crate) unix_ms: u64,
    pub(crate) bind: SocketAddr,
    pub(crate) advertised: SocketAddr,
    /// Starts with this node.
    pub(crate) members: Arc<Vec<MemberView>>,
    pub(crate) has_absent_seed: bool,
    pub(crate) revisions: BTreeSet<RevisionId>,
    pub(crate) has_rules: bool,
    pub(crate) has_shared_config: bool,
    pub(crate) has_keys: bool,
    pub(crate) is_drill: bool,
    pub(crate) ready_when_locked_out: bool,
}

impl Ownership {
    pub(crate) fn record(&self) -> OwnerRecord {
        OwnerRecord { replaced_by: self.replaced_by(), ..self.record.clone() }
    }

    pub(crate) fn replaced_by(&self) -> Option<SocketAddr> {
        self.standing.replaced_by()
    }

    pub(crate) fn is_foreign(&self) -> bool {
        self.record.is_foreign
    }

    /// Whether the key file was replaced rather than rotated, and no peer has followed yet.
    pub(crate) fn has_new_key_file(&self) -> bool {
        self.record.has_new_key_file
    }

    pub(crate) fn is_verified(&self) -> bool {
        self.record.doubt.is_none()
    }

    /// Marks the state as verified once all seeds have joined, and returns whether the quarantine
    /// ends with that. Every seed name must have an address.
    pub(crate) fn verify(&mut self, local: &LocalNode) -> bool {
        let is_early = local.now < local.started + MIN_UPTIME;
        if is_early || local.has_absent_seed || !has_active_peer(&local.members) {
            return false;
        }
        self.record.doubt = None;
        !local.has_shared_config && !self.evidence(local).is_restored()
    }

    pub(crate) fn record_members(&mut self, members: &[MemberView]) {
        self.record.add_members(members);
        if !self.is_verified() && has_active_peer(members) {
            self.record.is_foreign = false;
        }
    }

    /// This node's current evidence, including the state that it has agreed to take from a peer but
    /// may not have received yet.
    pub(crate) fn evidence(&self, local: &LocalNode) -> Evidence {
        let mut record = self.record.clone();
        record.add_members(&local.members);
        let address = local.bind.to_string();
        let has_seeds = record.seeds.iter().any(|seed| *seed != address);
        let stays_ready = self.standing.is_established(local.now) || local.ready_when_locked_out;
        let mut evidence = Evidence {
            address: Some(local.advertised),
            awaits_seed: has_seeds && (record.nodes.len() <= 1 || local.has_absent_seed),
            revisions: local.revisions.clone(),
            has_rules: local.has_rules,
            is_drill: local.is_drill,
            is_serving: local.has_rules && stays_ready,
            peer_age_ms: self.peer_age_ms(&record, local.unix_ms),
            ..record.evidence(local.unix_ms)
        };
        if let Some(source) = &self.source {
            evidence.anticipate(source);
        }
        evidence
    }

    /// Admits the `peer` at `address`, and returns whether the node must check unknown nodes from
    /// now on. `own` is the current [`Ownership::evidence`].
    ///
    /// # Errors
    /// The peer is kept out. The text is worded to follow its address.
    pub(crate) fn evaluate(
        &mut self,
        local: &LocalNode,
        own: &Evidence,
        address: SocketAddr,
        peer: &Evidence,
    ) -> Result<bool, &'static str> {
        let outcome = match relate(own, peer, local.unix_ms) {
            Relation::Open => own.negotiate(peer),
            Relation::Same => Outcome::Join,
            Relation::Separate(stranger) => {
                if stranger == Stranger::Replacement {
                    self.standing.record_rejection(local.now, address);
                }
                return Err(stranger.problem());
            }
        };
        match outcome {
            Outcome::Join => {
                let becomes_unverified = self.follow(local, own, peer);
                Ok(self.adopt_origin(local, own, peer) || becomes_unverified)
            }
            // Only a node without active peers concludes that it has moved. Its next start then
            // sets its state aside.
            Outcome::Leave if !has_active_peer(&local.members) => {
                self.record.is_foreign = true;
                Err(
                    "belongs to another cluster than this node's state; restart this node to set its \
                     state aside and join",
                )
            }
            Outcome::Leave | Outcome::StayApart => Err(
                "has the state of another cluster; stop the node whose state is obsolete, empty \
                     its `state_dir`, and list the other node in its `cluster.peers`",
            ),
        }
    }

    /// Learns from a `member` whether this node's cluster is serving, and whether it has an origin.
    /// Returns whether the node must check unknown nodes from now on.
    pub(crate) fn consult(&mut self, local: &LocalNode, member: &Evidence) -> bool {
        if member.is_serving {
            self.standing = Standing::Established;
        }
        let own = self.evidence(local);
        let is_separate = matches!(relate(&own, member, local.unix_ms), Relation::Separate(_));
        !is_separate && self.adopt_origin(local, &own, member)
    }

    /// Takes on the ages and the previous key file of the state that this node is going to receive
    /// from the admitted `peer`, so that both evaluate other nodes alike. Returns whether this node's
    /// state has become unverified, because the peer's is unverified after a change of keys.
    fn follow(&mut self, local: &LocalNode, own: &Evidence, peer: &Evidence) -> bool {
        let is_new = own.revisions.is_empty();
        let receives_first_rules = is_new && !peer.revisions.is_empty();
        let becomes_unverified = peer.passes_doubt_to(own);
        if is_new && local.has_shared_config {
            self.source = Some(peer.clone());
        }
        let record = &mut self.record;
        // In both cases, the state of this node is about to consist of the state of the peer.
        if becomes_unverified || receives_first_rules {
            record.inherit(peer, local.unix_ms);
        } else if record.previous_keys.is_none() && (is_new || !own.knows_previous_keys()) {
            record.previous_keys.clone_from(&peer.previous_keys);
        }
        if becomes_unverified {
            let unknown = &peer.nodes - &record.nodes;
            record.nodes.extend(&unknown);
            record.unchecked.extend(unknown);
            record.doubt = peer.doubt;
        }
        becomes_unverified
    }

    /// Takes on the origin of a `peer` in the same cluster, if either node has one. Returns whether
    /// a new origin requires a quarantine that the node may lack.
    fn adopt_origin(&mut self, local: &LocalNode, own: &Evidence, peer: &Evidence) -> bool {
        let Some(origin) = peer.origin.as_ref().or(own.origin.as_ref()) else { return false };
        self.record.adopt(origin, local.unix_ms);
        own.origin.is_none() && !local.has_shared_config
    }

    /// The age of the oldest state among the peers in `record`, if all of their ages are known.
    fn peer_age_ms(&self, record: &OwnerRecord, unix_ms: u64) -> Option<u64> {
        let mut earliest_ms = u64::MAX;
        for node in record.nodes.iter().filter(|node| Some(**node) != record.node) {
            earliest_ms = earliest_ms.min(*self.peer_since_ms.get(node)?);
        }
        Some(unix_ms.saturating_sub(earliest_ms))
    }
}

impl LocalNode {
    /// Why the node `id`, which has given no evidence, is kept out. `own` is this node's evidence.
    pub(crate) fn objection_to_silence(
        &self,
        own: &Evidence,
        id: NodeId,
        has_timed_out: bool,
    ) -> Option<&'static str> {
        if own.origin.as_ref().is_some_and(|origin| origin.former_nodes.contains(&id)) {
            Some(Stranger::FormerMember.problem())
        } else if own.is_drill && self.has_keys {
            Some(
                "cannot show that it is a drill, as this node is; isolate the drill, or allow TCP \
                 connections to a host that should join it",
            )
        } else if own.is_restored() && self.has_shared_config {
            Some(
                "cannot show that it has no state from before this cluster was restored; allow TCP \
                 connections to it",
            )
        } else if has_timed_out && self.has_shared_config {
            // Without shared configuration, a cluster can work although a firewall drops TCP.
            Some("does not respond over TCP, so its cluster is unknown; retrying")
        } else if own.doubt.is_some_and(Doubt::needs_evidence) && !own.nodes.contains(&id) {
            Some(
                "cannot confirm that it belongs to the same cluster as this node's state; allow TCP \
                 connections to it, or stop this node and either empty its `state_dir` or, to share \
                 its state, delete only `cluster.json`",
            )
        } else {
            None
        }
    }
}

fn has_active_peer(members: &[MemberView]) -> bool {
    members.iter().any(|member| member.is_live_peer())
}
