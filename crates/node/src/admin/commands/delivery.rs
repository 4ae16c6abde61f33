//! Waits until a command's overrides are on the local disk and on the peers.
//!
//! The override is already in effect, so a failure is only a warning. Each warning is a line to
//! append to the command's response.

use std::sync::Arc;
use std::time::Duration;

use serde::de::DeserializeOwned;
use tidegate_admin::humanize::natural_order;
use tidegate_base::common::{NodeName, time};
use tidegate_cluster::MemberState;
use tidegate_cluster::overrides::{OverrideKey, OverrideReceipt, Overrides};

use super::confirmations::{Confirmations, Unconfirmed};
use crate::change::snapshots::SnapshotPublisher;
use crate::overrides::bans::BanEnforcer;
use crate::peers::peer_calls::{PeerError, PeerQuery, Reply, Target};
use crate::services::attendance::Attendance;
use crate::state::NodeHandles;

/// How long a node waits for an override to arrive. This is shorter than the timeout of a peer call.
const ARRIVAL_TIMEOUT: Duration = Duration::from_millis(1500);
const ARRIVAL_POLL_INTERVAL: Duration = Duration::from_millis(2);

pub(crate) struct OverrideDelivery {
    pub(crate) node: Arc<NodeHandles>,
    pub(crate) confirmations: Option<Arc<Confirmations>>,
    pub(crate) overrides: Arc<Overrides>,
    pub(crate) attendance: Arc<Attendance>,
    pub(crate) bans: Arc<BanEnforcer>,
    pub(crate) snapshots: Arc<SnapshotPublisher>,
}

impl OverrideDelivery {
    /// Saves the overrides of `keys`, and returns a warning if that fails.
    pub(crate) async fn save(&self, keys: Vec<OverrideKey>) -> Option<String> {
        let error = self.node.save_overrides(keys).await.err()?;
        Some(format!(
            "\nwarning: this node cannot write to its `state_dir`: {error}; unless a peer has \
             this change, it will be lost if the node restarts"
        ))
    }

    /// Waits for the peers to confirm the overrides of `keys`, and warns about the other members.
    pub(super) async fn confirm(&self, keys: &[OverrideKey]) -> String {
        // The receipt of the last key also covers the command's other pools.
        let receipt = self.overrides.with_store(|store| OverrideReceipt::new(store, keys.last()?));
        let (Some(confirmations), Some(receipt)) = (&self.confirmations, receipt) else {
            return String::new();
        };
        let mut unconfirmed = confirmations.collect(receipt).await;
        unconfirmed.extend(self.absent_members());
        format_warnings(&unconfirmed)
    }

    /// Warns about the members that no query reaches.
    pub(crate) fn absence_warnings(&self) -> String {
        format_warnings(&self.absent_members())
    }

    /// Waits until this node has received a peer's overrides, and applies them.
    ///
    /// # Errors
    /// A phrase to display after this node's name.
    pub(crate) async fn await_arrival(&self, receipts: &[OverrideReceipt]) -> Result<(), String> {
        let deadline = time::now() + ARRIVAL_TIMEOUT;
        while !self
            .overrides
            .with_store(|store| receipts.iter().all(|receipt| receipt.is_in(store)))
        {
            if time::now() >= deadline {
                return Err("has not received the change yet".to_owned());
            }
            tokio::time::sleep(ARRIVAL_POLL_INTERVAL).await;
        }
        if receipts.iter().any(OverrideReceipt::is_for_client) {
            self.bans.publish_bans();
        }
        if !receipts.iter().all(OverrideReceipt::is_for_client) {
            self.snapshots.apply_backends_now();
        }
        Ok(())
    }

    /// Runs `query` on the peers, and `local` on this node. Returns a reply for every node that may be
    /// running: first this node, then the peers by name, and then those that no query reaches.
    pub(crate) async fn query_every_node<T: DeserializeOwned>(
        &self,
        query: &PeerQuery,
        local: impl Future<Output = Result<T, String>>,
    ) -> Vec<Reply<T>> {
        // A node that fails or returns during the query must appear in one of the lists.
        let mut unreached = self.unreached_nodes();
        let (local, mut replies) = tokio::join!(local, self.node.peers.call(Target::All, query));
        replies.sort_by(|a, b| natural_order(&a.node.0, &b.node.0));
        let result = local.map_err(PeerError::Refused);
        replies.insert(0, Reply { node: self.node.name.clone(), result });
        unreached.extend(self.unreached_nodes());
        for reply in &replies {
            unreached.remove(&*reply.node.0);
        }
        for (node, why) in unreached {
            let node = NodeName::from(node.as_str());
            replies.push(Reply { node, result: Err(PeerError::Refused(why)) });
        }
        replies
    }

    /// Removes the errors of failed and absent nodes, provided that the other nodes are a majority.
    /// The minority side of a partition therefore never speaks for the cluster.
    pub(crate) fn omit_missing_nodes<T>(&self, replies: &mut Vec<Reply<T>>) {
        let unreached = self.unreached_nodes();
        let is_missing =
            |reply: &Reply<T>| reply.result.is_err() && unreached.contains_key(&*reply.node.0);
        if replies.iter().filter(|&reply| is_missing(reply)).count() * 2 < replies.len() {
            replies.retain(|reply| !is_missing(reply));
        }
    }

    /// The nodes that no query reaches, although they may be running. A node that has left is not
    /// among them, because it has closed its connections first.
    fn unreached_nodes(&self) -> Unconfirmed {
        let mut nodes = self.absent_members();
        for absent in self.attendance.absent_members() {
            if !self.attendance.may_be_running(&absent) {
                nodes.remove(&absent.name);
            }
        }
        nodes
    }

    /// The expected nodes that are not active members. They may be partitioned and still serving.
    fn absent_members(&self) -> Unconfirmed {
        let mut absent = Unconfirmed::new();
        let Some(cluster) = &self.node.cluster else { return absent };
        let members = cluster.members();
        for node in self.attendance.absent_members() {
            // Absences are updated periodically, so `node` may have joined since.
            let has_joined = members.iter().any(|member| {
                member.state.is_active() && member.address.0.to_string() == node.address
            });
            if !has_joined {
                absent
                    .insert(node.name, "is absent; it applies the change if it rejoins".to_owned());
            }
        }
        for member in members.iter().filter(|member| member.state == MemberState::Failed) {
            let reason = "has failed; it applies the change if it rejoins (if it is gone for good, \
                          run `tidegate forget`)";
            absent.insert(member.name.to_string(), reason.to_owned());
        }
        if absent.is_empty() && members.iter().all(|member| member.is_local) {
            for seed in cluster.absent_peers() {
                let reason = "is a configured peer that this node has not reached yet";
                absent.insert(seed.name.to_string(), reason.to_owned());
            }
        }
        absent
    }
}

fn format_warnings(unconfirmed: &Unconfirmed) -> String {
    let mut text = String::new();
    for (node, reason) in unconfirmed {
        text += &format!("\nwarning: not confirmed: {node} {reason}");
    }
    text
}
