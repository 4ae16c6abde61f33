//! Sends replication requests to members, and explains why a member does not respond.

use std::time::Duration;

use bytes::Bytes;
use tidegate_base::common::Actor;
use tidegate_cluster::replication::{
    Digest, Objection, PeerStatus, Request, Response, Revision, channel,
};
use tidegate_cluster::{MemberState, MemberView};

use super::activation::Replicator;
use crate::peers::peer_calls::{PeerQuery, Reply, Target};

/// Maximum number of nodes that are contacted concurrently.
pub(super) const MAX_CONCURRENT_REQUESTS: usize = 128;
/// Time limit for a status, which a node returns from memory.
pub(super) const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
/// Time limit for other requests, which may transfer a bundle or wait for health checks.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(45);

impl Replicator {
    /// All members that have not left, this node first.
    pub(super) fn known_members(&self) -> Vec<MemberView> {
        let Some(cluster) = &self.node.cluster else { return Vec::new() };
        let mut members = Vec::clone(&cluster.members());
        // A failed process that shares its ID with a running one has been replaced by it.
        let active = members.iter().filter(|member| member.state.is_active());
        let active: std::collections::HashSet<_> = active.map(|member| member.node_id).collect();
        members.retain(|member| match member.state {
            MemberState::Alive | MemberState::Suspect => true,
            MemberState::Failed => !active.contains(&member.node_id),
            MemberState::Left => false,
        });
        members
    }

    /// The known members, except for those found to lack shared configuration. Also forgets that
    /// finding for processes that are no longer members.
    pub(super) fn replicating_members(&self) -> Vec<MemberView> {
        let mut members = self.known_members();
        let mut unsupported = self.shared.unsupported.lock();
        let actors: std::collections::HashSet<_> = members.iter().map(actor).collect();
        unsupported.retain(|actor, _| actors.contains(actor));
        members.retain(|member| !unsupported.contains_key(&actor(member)));
        members
    }

    /// Sends `request` to `member`, which may be this node.
    pub(super) async fn send(
        &self,
        member: &MemberView,
        request: &Request,
        payload: Bytes,
    ) -> Result<(Response, Bytes), Objection> {
        if member.is_local {
            return Box::pin(self.handle(request.clone(), payload)).await;
        }
        if let Some(objection) = self.shared.unsupported.lock().get(&actor(member)) {
            return Err(objection.clone());
        }
        let timeout = if *request == Request::Status { STATUS_TIMEOUT } else { REQUEST_TIMEOUT };
        let (node, address) = (Some(member.node_id), member.sync_address);
        let sending = self.shared.channel.request_node(node, address, request, &payload, timeout);
        match Box::pin(sending).await {
            Ok((Response::Objection(objection), _)) => Err(objection),
            Ok(response) => Ok(response),
            // A peer without shared configuration also fails the handshake, so check for that
            // cause.
            Err(error @ channel::Error::Handshake(_)) => {
                let objection = self.query_support(member).await;
                Err(objection.unwrap_or_else(|| Objection::Unavailable(error.to_string())))
            }
            Err(error) => Err(Objection::Unavailable(error.to_string())),
        }
    }

    /// Requests the status of `member`.
    pub(super) async fn request_status(
        &self,
        member: &MemberView,
    ) -> Result<PeerStatus, Objection> {
        match self.send(member, &Request::Status, Bytes::new()).await? {
            (Response::Status(status), _) if status.node == member.node_id => Ok(status),
            _ => Err(Objection::Unavailable("has been replaced by another node".to_owned())),
        }
    }

    /// Fetches the payload with `digest` from `member`, if it has it.
    pub(super) async fn fetch_payload(
        &self,
        member: &MemberView,
        digest: &Digest,
    ) -> Option<Bytes> {
        let request = Request::Fetch(digest.clone());
        let (_, payload) = self.send(member, &request, Bytes::new()).await.ok()?;
        (Digest::of(&payload) == *digest).then_some(payload)
    }

    /// Reads the bundle of `revision` from this node's store, or else from a peer.
    pub(super) async fn find_payload(&self, revision: &Revision) -> Result<Bytes, String> {
        for member in self.replicating_members() {
            if member.state.is_active()
                && let Some(payload) = self.fetch_payload(&member, &revision.digest).await
            {
                return Ok(payload);
            }
        }
        Err(format!("no reachable node has the bundle of {revision}"))
    }

    /// Finds out through a peer call whether `member` lacks shared configuration. The result is
    /// kept until the member restarts.
    async fn query_support(&self, member: &MemberView) -> Option<Objection> {
        let replies =
            self.node.peers.call(Target::Peer(&member.name), &PeerQuery::SharedConfig).await;
        // If several members have this name, a reply may not come from `member`.
        let [Reply { result: Ok(false), .. }] = replies[..] else { return None };
        let objection =
            Objection::Unsupported("does not have `cluster.shared_config: true`".to_owned());
        self.shared.unsupported.lock().insert(actor(member), objection.clone());
        Some(objection)
    }
}

fn actor(member: &MemberView) -> Actor {
    Actor { node: member.node_id, boot: member.boot_id }
}
