//! Shares health check results (verdicts) between nodes.
//!
//! A node is the only writer of its own verdicts. When one changes, the node sends all of them to
//! every peer as a new version. It then sends a digest with the version number after 300 ms, after
//! 1 s and periodically, and a peer that has an older version pulls the current one. In a large
//! cluster, the versions and digests are further apart.
//!
//! A node's votes expire three intervals after its last digest, or when it leaves or fails. A node
//! that cannot trust its own checks sends an empty version, which withdraws its votes immediately.

mod exchange;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use tidegate_base::common::NodeId;
use tidegate_base::health::{LocalVerdicts, Vote};

use self::exchange::{SelfDiagnosis, VerdictReceiver, VerdictSender, diagnose, is_mostly_down};
use crate::io::{MachineDeps, Output, Setup};
use crate::membership::identity::Identity;
use crate::membership::roster::Roster;
use crate::protocol::{Context, LocalNode, MemberEvent, Protocol, Received};
use crate::wire::Kind;
use crate::wire::records::Record;

/// Log target. It differs from the module path because `log.level` filters may name it.
const LOG_TARGET: &str = "tidegate::cluster::machine";

pub(crate) struct VerdictProtocol {
    local: Arc<LocalVerdicts>,
    sender: VerdictSender,
    receiver: VerdictReceiver,
    diagnosis: SelfDiagnosis,
    /// Whether this node leaves some of the health checks to its peers.
    shares_checks: bool,
}

impl Protocol for VerdictProtocol {
    fn new(_setup: &Setup, deps: &MachineDeps, _now: Instant) -> Self {
        VerdictProtocol {
            local: Arc::clone(&deps.verdicts),
            sender: VerdictSender::default(),
            receiver: VerdictReceiver::default(),
            diagnosis: SelfDiagnosis::Healthy,
            shares_checks: true,
        }
    }

    fn receive(&mut self, cx: &mut Context<'_>, from: Identity, record: &Record) -> Received {
        match record {
            Record::HealthDigest(digest) => {
                if self.receiver.receive_digest(cx.now, from.actor, *digest) {
                    cx.outbox.send(Kind::Health, &[from], Record::PullHealth.to_bytes());
                }
            }
            Record::HealthPart(part) => {
                if self.receiver.receive_part(cx.now, from.actor, part.clone()) {
                    cx.outbox.emit(Output::VotesChanged);
                }
            }
            Record::PullHealth => self.send_all(cx, &[from]),
            _ => return Received::Unrecognized,
        }
        Received::Handled
    }

    fn on_member_event(&mut self, cx: &mut Context<'_>, event: MemberEvent<'_>) {
        if let MemberEvent::Alive(peer) = event {
            self.sender.greet(cx.now, peer.actor, cx.pace);
        }
    }

    /// Expires the peers' health votes.
    fn review(&mut self, cx: &mut Context<'_>) {
        let may_vote = |actor| cx.members.row(actor).is_some_and(|row| row.is_participant());
        if self.receiver.expire(cx.now, may_vote) {
            cx.outbox.emit(Output::VotesChanged);
        }
    }

    /// Checks whether this node's own results can be trusted, and
    /// sends either the changed results or a periodic digest.
    fn maintain(&mut self, cx: &mut Context<'_>) {
        // A node that may itself be the problem does not vote.
        let muted = cx.local.impaired || cx.local.degraded;
        let changed = self.sender.update(cx.now, &self.local, muted, cx.pace);
        self.update_diagnosis(cx.now);
        let shares_checks = self.trusts_peers(cx.local);
        if std::mem::replace(&mut self.shares_checks, shares_checks) != shares_checks {
            cx.outbox.emit(Output::VotesChanged);
        }
        if cx.pace.is_growing() && !changed {
            return;
        }
        let newcomers = self.sender.take_greetings(cx.now);
        if cx.local.has_left || !self.sender.has_published() {
            return;
        }
        if changed {
            return self.send_all(cx, &cx.peers());
        }
        let peer_count = cx.local.cluster_size - 1;
        let recipients = if self.sender.take_due_digest(cx.now, peer_count) {
            cx.peers()
        } else {
            newcomers.iter().filter_map(|peer| Some(cx.members.row(*peer)?.identity)).collect()
        };
        if !recipients.is_empty() {
            cx.outbox.send(Kind::Health, &recipients, self.sender.digest(peer_count).to_bytes());
        }
    }

    fn state_diff(&self, cx: &Context<'_>, _digests: &[Record]) -> Vec<Vec<u8>> {
        if !self.sender.has_published() {
            return Vec::new();
        }
        self.sender.to_parts(cx.now).iter().map(Record::to_bytes).collect()
    }

    fn merge_state(&mut self, cx: &mut Context<'_>, from: Identity, records: &[Record]) {
        for record in records {
            self.receive(cx, from, record);
        }
    }
}

impl VerdictProtocol {
    /// Returns the peers' unexpired votes by backend ID.
    pub(crate) fn votes(&self, members: &Roster) -> HashMap<u64, Vec<Vote>> {
        let mut votes: HashMap<u64, Vec<Vote>> = HashMap::new();
        for (actor, reports) in self.receiver.by_observer() {
            let Some(name) = members.row(actor).map(|row| row.name()) else { continue };
            for (backend, report) in reports {
                let vote = Vote { observer: name.clone(), node: actor.node, report: *report };
                votes.entry(*backend).or_default().push(vote);
            }
        }
        votes
    }

    /// Whether most backends are down only from this node, so that the node itself is likely the
    /// cause.
    pub(crate) fn is_impaired(&self) -> bool {
        self.diagnosis == SelfDiagnosis::Impaired
    }

    /// Returns the nodes that divide the health checks among themselves, this node first. A node
    /// that does not trust its own health returns only itself, and so checks every backend.
    pub(crate) fn checking_nodes(&self, local: LocalNode, members: &Roster) -> Vec<NodeId> {
        let healthy = self.trusts_peers(local);
        let peers = members.rows().filter(|row| healthy && row.is_participant());
        std::iter::once(local.actor.node).chain(peers.map(|row| row.identity.actor.node)).collect()
    }

    /// Whether this node is healthy enough to leave some checks to its peers.
    fn trusts_peers(&self, local: LocalNode) -> bool {
        self.diagnosis == SelfDiagnosis::Healthy && !local.degraded
    }

    /// Sends all of this node's health check results to the peers `to`.
    fn send_all(&self, cx: &mut Context<'_>, to: &[Identity]) {
        for part in self.sender.to_parts(cx.now) {
            cx.outbox.send(Kind::Health, to, part.to_bytes());
        }
    }

    /// Compares the local verdicts with the peers' votes, and logs a changed diagnosis.
    fn update_diagnosis(&mut self, now: Instant) {
        let local = self.sender.local_verdicts();
        // Grouping the votes is expensive, and they matter only if most backends are down.
        let votes = if is_mostly_down(local) { self.receiver.votes() } else { HashMap::new() };
        let diagnosis = diagnose(now, local, self.local.used(), &votes);
        match (std::mem::replace(&mut self.diagnosis, diagnosis), diagnosis) {
            (previous, current) if previous == current => {}
            (_, SelfDiagnosis::Impaired) => tracing::warn!(
                target: LOG_TARGET,
                "most backends are down only from this node; withholding its health votes"
            ),
            (SelfDiagnosis::Impaired, _) => {
                tracing::info!(target: LOG_TARGET, "this node's health checks agree with its peers again");
            }
            (_, SelfDiagnosis::Uncertain) => tracing::info!(
                target: LOG_TARGET,
                "the backends that this node checks are down only from this node; checking all \
                 backends"
            ),
            (_, SelfDiagnosis::Healthy) => {
                tracing::debug!(target: LOG_TARGET, "sharing health checks with peers again");
            }
        }
    }
}
