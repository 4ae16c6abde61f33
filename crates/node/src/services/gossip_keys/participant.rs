//! A node's side of a rotation. Requests arrive over TLS with ephemeral session keys, so a recording
//! and the old gossip key do not reveal the new key.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tidegate_base::common::NodeId;
use tidegate_cluster::Cluster;
use tidegate_cluster::state::{SavedState, StateDir};
use tidegate_cluster::transport::keyring::{Keyring, Retirements};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::active::GossipKeys;
use crate::services::attendance::Attendance;
use crate::services::invitations::{InvitationService, START_TIMEOUT};
use crate::services::{Hook, Service, Startup, done};
use crate::state::Tasks;
use crate::storage::disk_queue::block_on_disk;

/// Time limit for saving new keys and for gossip to start using them.
const REPLACE_TIMEOUT: Duration = Duration::from_secs(8);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A request from the coordinator. The names are a wire format.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Request {
    /// Change nothing.
    Report,
    /// Use the key file text `keyring`, if the current keys have the summary `expected`.
    Replace { expected: String, keyring: String },
}

/// A node's state after a request. The names are a wire format.
#[derive(Serialize, Deserialize)]
pub(super) struct KeyReport {
    /// The [`Keyring::summary`] of its keys.
    pub(super) keys: String,
    /// The active members that it knows.
    pub(super) members: Vec<NodeId>,
    /// The names of the nodes that may return, and would then lack the new key.
    pub(super) away: BTreeSet<String>,
    /// The retired keys that it remembers.
    pub(super) retirements: Retirements,
}

/// An error is worded to follow the node's name.
pub(super) type Response = Result<KeyReport, String>;

/// Handles the requests of a rotation that any node coordinates.
pub(crate) struct RotationParticipant {
    pub(crate) keys: Arc<GossipKeys>,
    pub(crate) attendance: Arc<Attendance>,
    pub(crate) invitations: Arc<InvitationService>,
}

impl RotationParticipant {
    pub(super) async fn handle(&self, request: Request) -> Response {
        let cluster = self.keys.node.cluster.as_deref().ok_or("is not in a cluster")?;
        if let Request::Replace { expected, keyring } = request {
            let keyring = Keyring::parse(&keyring).map_err(|_| "received invalid keys")?;
            let replaced = timeout(REPLACE_TIMEOUT, self.replace(cluster, expected, keyring)).await;
            replaced.map_err(|_| "did not activate the keys in time")??;
        }
        let (active, state_dir) = self.keys.check_rotatable()?;
        self.check_admitted_nodes(cluster)?;
        let members = cluster.members();
        let running = members.iter().filter(|member| member.state.is_active());
        Ok(KeyReport {
            keys: active.keyring.summary(),
            members: running.map(|member| member.node_id).collect(),
            away: self.away_nodes(cluster, state_dir)?,
            retirements: active.keyring.retirements().clone(),
        })
    }

    async fn replace(
        &self,
        cluster: &Cluster,
        expected: String,
        keyring: Keyring,
    ) -> Result<(), String> {
        let keys = Arc::clone(&self.keys);
        let saved = spawn_blocking(move || keys.replace(&expected, keyring)).await;
        saved.map_err(|_| "is stopping")??;
        // The gossip thread picks up the keys asynchronously.
        let active_ids = || self.keys.store.current().map(|active| active.keyring.ids());
        while active_ids() != Some(cluster.metrics().key_ids) {
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Fails if `tidegate join` has given the current keys to a node that is not a member yet.
    fn check_admitted_nodes(&self, cluster: &Cluster) -> Result<(), String> {
        for name in self.invitations.recently_admitted() {
            let is_member = cluster.members().iter().any(|member| *member.name.0 == *name);
            if !is_member && self.attendance.find_registered(&name).is_empty() {
                return Err(format!(
                    "has admitted {}, which has not started yet; start it, or wait {} minutes",
                    name.escape_debug(),
                    START_TIMEOUT.as_secs() / 60
                ));
            }
        }
        Ok(())
    }

    fn away_nodes(&self, cluster: &Cluster, state_dir: &Path) -> Result<BTreeSet<String>, String> {
        let members = cluster.members();
        let (running, departed): (Vec<_>, Vec<_>) =
            members.iter().partition(|member| member.state.is_active());
        let mut away = BTreeSet::new();
        // A member that has left counts too, because it may only be rebooting.
        for old in departed {
            if !running.iter().any(|new| new.node_id == old.node_id || new.address == old.address) {
                away.insert(old.name.to_string());
            }
        }
        for absent in self.attendance.absent_members() {
            // The list of absent members can be a second old.
            if !running.iter().any(|member| member.address.to_string() == absent.address) {
                away.insert(absent.name);
            }
        }
        // After a crash, only the saved addresses show that this node has peers.
        if away.is_empty()
            && !cluster.has_active_peer()
            && let Some(saved) = read_saved_state(state_dir)?
        {
            let peers = saved.state.peers.keys().filter(|peer| **peer != cluster.address().0);
            away.extend(peers.map(ToString::to_string));
        }
        Ok(away)
    }
}

fn read_saved_state(state_dir: &Path) -> Result<Option<SavedState>, String> {
    let dir = state_dir.to_owned();
    block_on_disk(move || StateDir::peek(&dir))
        .map_err(|error| format!("cannot read its `state_dir`: {error}"))
}

impl Service for Arc<RotationParticipant> {
    fn start<'a>(&'a self, tasks: &'a Tasks, step: Startup) -> Hook<'a> {
        if step == Startup::Reachable
            && let Some(channel) = self.keys.store.channel.clone()
        {
            let weak = Arc::downgrade(self);
            let handler = move |request, _: Bytes| serve(weak.clone(), request);
            tasks.spawn("key rotation", async move { channel.serve(handler).await });
        }
        done()
    }
}

async fn serve(
    participant: Weak<RotationParticipant>,
    request: Option<Request>,
) -> (Response, Bytes) {
    let response = match (participant.upgrade(), request) {
        (Some(participant), Some(request)) => participant.handle(request).await,
        (None, _) => Err("has stopped".to_owned()),
        (_, None) => Err("runs a version that does not support this request".to_owned()),
    };
    (response, Bytes::new())
}
