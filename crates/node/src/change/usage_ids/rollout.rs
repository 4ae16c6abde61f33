//! Keeps the transfers of an edit open on all nodes, until no node runs the previous rule.
//!
//! ```text
//! open on all nodes ──▶ activate the edit ──▶ does any node run the old rule? ── no ──▶ end on all nodes
//!                                                        ▲        │ yes
//!                                                        └─ poll ─┘
//! ```
//!
//! Every node that knows of a transfer polls, so the transfer persists if the editing node stops.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use tidegate_base::common::time;
use tidegate_cluster::CallError;
use tidegate_limits::usage_layout::UsageTransfer;
use tokio::sync::watch;
use tokio::time::sleep;

use super::UsageIdSync;
use super::layout::rule_digest;
use crate::peers::peer_calls::{PeerError, PeerQuery, Target};
use crate::state::Tasks;

/// A transfer ends after this time, because the nodes may have different rules on purpose.
const MAX_OPEN_TIME: Duration = Duration::from_secs(3600);
/// The average time between two polls by any nodes.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The time for the last admissions under the old rule to reach their owners.
const REPORT_DELAY: Duration = Duration::from_millis(100);
/// A node that has run for this long is not part of a restart of the whole cluster.
const ESTABLISHED_AFTER: Duration = Duration::from_secs(600);
/// A query must not exceed 4 KiB.
const MAX_ITEMS_PER_QUERY: usize = 40;
/// Maximum number of ended transfers that a node remembers.
const MAX_ENDED_TRANSFERS: usize = 1024;

/// The response to [`PeerQuery::UsageTransfers`]. The field names are a wire format.
#[derive(Serialize, Deserialize)]
pub(crate) struct TransferStatus {
    /// The digests of the node's rules.
    rules: BTreeSet<u64>,
    open: BTreeSet<UsageTransfer>,
    /// The digests of the transfers that have recently ended.
    ended: BTreeSet<u64>,
    is_established: bool,
}

/// The responses of all peers.
#[derive(Default)]
struct Survey {
    peers: Vec<TransferStatus>,
    has_silent_peer: bool,
    /// A peer cannot open transfers, so it would select other owners for as long as they are open.
    has_incapable_peer: bool,
}

impl Survey {
    /// The `transfers` that a node with the status `own` opens for its edit.
    fn transfers_to_open(
        &self,
        own: &TransferStatus,
        transfers: &[UsageTransfer],
    ) -> Vec<UsageTransfer> {
        let mut transfers = transfers.to_vec();
        // The source of a completed transfer has counted other requests since then.
        transfers.retain(|transfer| !has_ended(&self.peers, transfer));
        for transfer in &mut transfers {
            // If the whole cluster restarts with an edit, no node runs the old rule, and each brings
            // its own part of the usage. The end of one node's transfer must not stop the next node.
            let may_run = own.rules.contains(&transfer.rule) || self.has_silent_peer;
            if !may_run && !runs(&self.peers, transfer.rule) {
                transfer.rule = 0;
            }
        }
        transfers
    }
}

impl UsageIdSync {
    pub(crate) fn transfer_status(&self) -> TransferStatus {
        let ended = self.ended_transfers.lock().iter().copied().collect();
        TransferStatus {
            ended,
            rules: self.layout().rules.iter().map(rule_digest).collect(),
            open: self.open_transfers.borrow().keys().copied().collect(),
            is_established: time::now() >= self.node.phase.started + ESTABLISHED_AFTER,
        }
    }

    /// Opens the `transfers` of an edit, except for those that the cluster has completed without this
    /// node. Call it before any request counts under their targets.
    pub(crate) async fn open_for_edit(&self, transfers: &[UsageTransfer]) {
        if !transfers.is_empty() {
            let survey = self.survey().await;
            self.open_everywhere(&survey.transfers_to_open(&self.transfer_status(), transfers))
                .await;
        }
    }

    /// Opens `transfers` on all nodes.
    async fn open_everywhere(&self, transfers: &[UsageTransfer]) {
        if self.node.cluster.is_none() {
            return;
        }
        self.open_here(transfers);
        for part in transfers.chunks(MAX_ITEMS_PER_QUERY) {
            self.node
                .peers
                .call::<IgnoredAny>(Target::All, &PeerQuery::OpenTransfers(part.to_vec()))
                .await;
        }
    }

    pub(crate) fn open_here(&self, transfers: &[UsageTransfer]) {
        let digests = BTreeSet::from_iter(transfers.iter().map(transfer_digest));
        self.ended_transfers.lock().retain(|digest| !digests.contains(digest));
        self.update(|open| {
            for transfer in transfers {
                open.entry(*transfer).or_insert_with(time::now);
            }
        });
    }

    /// Ends the transfers from the `rules` with these digests.
    pub(crate) fn end_here(&self, rules: &[u64]) {
        let mut digests = Vec::new();
        self.update(|open| {
            for (transfer, _) in open.extract_if(.., |transfer, _| rules.contains(&transfer.rule)) {
                // The rule digest 0 cannot show that a node has returned to the rule.
                if transfer.rule != 0 {
                    digests.push(transfer_digest(&transfer));
                }
            }
        });
        let mut ended = self.ended_transfers.lock();
        ended.extend(digests);
        let excess = ended.len().saturating_sub(MAX_ENDED_TRANSFERS);
        ended.drain(..excess);
    }

    /// Opens the transfers of a process that has started with an edited file.
    pub(crate) async fn open_at_startup(&self, transfers: &[UsageTransfer]) {
        if transfers.is_empty() {
            return;
        }
        let (own, survey) = (self.transfer_status(), self.survey().await);
        // The cluster may have made the edit while this node was down, and have restarted since.
        let is_complete =
            survey.peers.iter().any(|peer| peer.is_established && peer.rules == own.rules)
                && !transfers.iter().any(|transfer| runs(&survey.peers, transfer.rule));
        if !is_complete {
            self.open_everywhere(&survey.transfers_to_open(&own, transfers)).await;
            self.review_transfers().await;
        }
    }

    /// Ends the transfers whose edit all nodes have, and repeats the others if a peer lacks any.
    pub(crate) async fn review_transfers(&self) {
        let open = self.open_transfers.borrow().clone();
        if open.is_empty() {
            return;
        }
        let Survey { peers: mut nodes, has_silent_peer, has_incapable_peer } = self.survey().await;
        nodes.push(self.transfer_status());
        let (mut ended, mut missing) = (BTreeSet::new(), Vec::new());
        for (&transfer, &since) in &open {
            let is_needed = runs(&nodes, transfer.rule) && !is_undone(&nodes, &open, &transfer);
            if has_incapable_peer
                || has_ended(&nodes, &transfer)
                || time::now() >= since + MAX_OPEN_TIME
                || !is_needed && !has_silent_peer
            {
                ended.insert(transfer.rule);
            } else if is_needed && nodes.iter().any(|node| !node.open.contains(&transfer)) {
                missing.push(transfer);
            }
        }
        self.open_everywhere(&missing).await;
        if !ended.is_empty() {
            sleep(REPORT_DELAY).await;
        }
        for part in Vec::from_iter(ended).chunks(MAX_ITEMS_PER_QUERY) {
            self.end_here(part);
            self.node
                .peers
                .call::<IgnoredAny>(Target::All, &PeerQuery::EndTransfers(part.to_vec()))
                .await;
        }
    }

    /// Reviews the transfers for as long as any is open.
    pub(crate) fn spawn_reviews(self: &Arc<Self>, tasks: &Tasks) {
        tasks.spawn("usage transfers", poll(Arc::downgrade(self), self.open_transfers.subscribe()));
    }

    async fn survey(&self) -> Survey {
        let mut survey = Survey::default();
        for reply in self.node.peers.call(Target::All, &PeerQuery::UsageTransfers).await {
            match reply.result {
                Ok(status) => survey.peers.push(status),
                Err(PeerError::NoResponse(error)) if error != CallError::NotQueried => {
                    survey.has_silent_peer = true
                }
                Err(_) => survey.has_incapable_peer = true,
            }
        }
        survey
    }

    /// `change` must only add transfers, or only remove them.
    fn update(&self, change: impl FnOnce(&mut BTreeMap<UsageTransfer, Instant>)) {
        self.open_transfers.send_if_modified(|open| {
            let count = open.len();
            change(open);
            let has_changed = open.len() != count;
            if has_changed {
                self.limiters.set_open_transfers(open.keys().copied());
            }
            has_changed
        });
    }
}

fn runs(nodes: &[TransferStatus], rule: u64) -> bool {
    nodes.iter().any(|node| node.rules.contains(&rule))
}

/// Whether all nodes have completed a later transfer in the opposite direction. If an edit is undone
/// during its rollout, the nodes run the old rule for good.
fn is_undone(
    nodes: &[TransferStatus],
    open: &BTreeMap<UsageTransfer, Instant>,
    transfer: &UsageTransfer,
) -> bool {
    let reverse = |rule| UsageTransfer { from: transfer.to, to: transfer.from, rule };
    let mut reverses = open.range(reverse(1)..=reverse(u64::MAX));
    reverses.any(|(reverse, since)| *since > open[transfer] && !runs(nodes, reverse.rule))
}

/// Whether any node has ended `transfer`, and has not returned to its rule.
fn has_ended(nodes: &[TransferStatus], transfer: &UsageTransfer) -> bool {
    let digest = transfer_digest(transfer);
    nodes.iter().any(|node| node.ended.contains(&digest) && !node.rules.contains(&transfer.rule))
}

/// Distinguishes the transfers of different edits of one rule.
fn transfer_digest(transfer: &UsageTransfer) -> u64 {
    transfer.from.0 ^ transfer.to.0.rotate_left(1) ^ transfer.rule.rotate_left(2)
}

async fn poll(
    sync: Weak<UsageIdSync>,
    mut open: watch::Receiver<BTreeMap<UsageTransfer, Instant>>,
) {
    while open.wait_for(|open| !open.is_empty()).await.is_ok() {
        let Some(peers) = sync.upgrade().map(|sync| sync.node.peers.peer_count()) else { return };
        // Each poll queries all nodes. The jitter spreads the polls of different nodes.
        sleep(POLL_INTERVAL.mul_f64(1.0 + 2.0 * peers as f64 * rand::random::<f64>())).await;
        let Some(sync) = sync.upgrade() else { return };
        // After an upgrade, the other process is the member.
        if !sync.node.phase.is_superseded() {
            sync.review_transfers().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use tidegate_base::common::LimitId;

    use super::*;

    #[test]
    fn transfer_stays_ended_until_the_peers_return_to_its_rule() {
        let transfer =
            |rule: u64, to: u64| UsageTransfer { rule, from: LimitId(7), to: LimitId(to) };
        let node = |rule: u64, ended: &[u64]| TransferStatus {
            rules: BTreeSet::from([rule]),
            open: BTreeSet::new(),
            ended: ended.iter().map(|rule| transfer_digest(&transfer(*rule, 8))).collect(),
            is_established: true,
        };
        assert!(
            !has_ended(&[node(2, &[]), node(2, &[])], &transfer(1, 8)),
            "the last node of a rollout"
        );
        assert!(has_ended(&[node(2, &[1]), node(1, &[])], &transfer(1, 8)), "a late node");
        assert!(
            !has_ended(&[node(1, &[1, 2]), node(1, &[1, 2])], &transfer(1, 8)),
            "an edit after its rollback"
        );
        assert!(!has_ended(&[node(2, &[1]), node(1, &[])], &transfer(1, 9)), "another edit");
    }

    #[test]
    fn restart_of_the_whole_cluster_leaves_no_ended_transfer_for_later_nodes() {
        let node = |rule: u64| TransferStatus {
            rules: BTreeSet::from([rule]),
            open: BTreeSet::new(),
            ended: BTreeSet::new(),
            is_established: false,
        };
        let transfer = UsageTransfer { rule: 1, from: LimitId(7), to: LimitId(8) };
        for (own, peer, has_silent_peer, expected) in
            [(2, 2, false, 0), (1, 2, false, 1), (2, 1, false, 1), (2, 2, true, 1)]
        {
            let survey = Survey { peers: vec![node(peer)], has_silent_peer, ..Survey::default() };
            let opened = survey.transfers_to_open(&node(own), &[transfer]);
            assert_eq!(opened, [UsageTransfer { rule: expected, ..transfer }], "{own} {peer}");
        }
    }
}
