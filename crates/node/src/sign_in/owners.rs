//! Selects the nodes that own a session, and obtains their permission to refresh it.
//!
//! A refresh needs the lease of a majority of the owners, and no refusal from the others. Its result
//! goes to the same nodes. If one node joins, leaves or restarts, another owner therefore still
//! knows of the refresh.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use tidegate_base::common::weak_map::WeakMap;
use tidegate_base::common::{NodeId, stable_hash, time};
use tidegate_cluster::MemberView;
use tidegate_cluster::replication::channel::Channel;
use tidegate_proxy::sessions::{Session, SessionId, Sessions, SignOut};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::ledger::{Claim, Outcome, Verdict};
use super::saved::SavedSession;
use super::store::{Request, Response, Store};
use crate::replicated::Replica;
use crate::state::NodeHandles;

/// Time limit for a request that a client waits for.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);
/// Time limit for a request that no client waits for.
pub(super) const BACKGROUND_TIMEOUT: Duration = Duration::from_secs(10);
const OWNERS_PER_SESSION: usize = 3;
/// Keeps a burst of refreshes below the number of handshakes that a peer accepts.
const MAX_CONCURRENT_REQUESTS: usize = 32;

/// A node that receives a request.
#[derive(Clone)]
pub(super) enum Target {
    /// This process.
    Local,
    Peer(Arc<MemberView>),
}

/// The combined verdict of the owners.
pub(super) enum Decision {
    Granted,
    Busy {
        age: Duration,
    },
    Known(Outcome),
    /// Too few owners have responded, for the given reason.
    Unreachable(String),
}

/// The owners that must learn when a claim ends.
pub(super) struct Grants {
    claim: Claim,
    granted: Vec<Target>,
    /// These owners have not responded, but may have granted the lease.
    silent: Vec<Target>,
}

/// Sends requests to the stores of all nodes, including this one.
pub(crate) struct Owners {
    pub(super) node: Arc<NodeHandles>,
    pub(super) store: Store,
    pub(super) channel: Option<Arc<Channel>>,
    /// Each peer has its own permits, so that a frozen peer cannot delay requests to the others.
    permits: Mutex<WeakMap<NodeId, Semaphore>>,
}

impl Owners {
    pub(super) fn new(
        node: Arc<NodeHandles>,
        sessions: Arc<Sessions>,
        channel: Option<Arc<Channel>>,
    ) -> Owners {
        let store = Store::new(sessions, Replica::new::<Owners>(&node.config.boot_plan));
        Owners { node, store, channel, permits: Mutex::default() }
    }

    /// All running nodes, in the order of their rendezvous hashes for the session `id`.
    fn ranked(&self, id: &SessionId) -> Vec<Target> {
        let Some(cluster) = &self.node.cluster else { return vec![Target::Local] };
        let mut members = cluster.members().to_vec();
        members.retain(|member| member.is_local || member.state.is_active());
        members.sort_by_cached_key(|member| Reverse(stable_hash(member.node_id.0, id)));
        members.into_iter().map(Arc::new).map(Target::Peer).collect()
    }

    fn owners_of(&self, id: &SessionId) -> Vec<Target> {
        let mut owners = self.ranked(id);
        owners.truncate(OWNERS_PER_SESSION);
        owners
    }

    /// Requests the lease from each owner in turn. The fixed order lets the first owner decide
    /// between concurrent claims.
    pub(super) async fn claim(&self, claim: Claim) -> (Decision, Grants) {
        let owners = self.owners_of(&claim.id);
        let (mut granted, mut silent, mut errors) = (Vec::new(), Vec::new(), Vec::new());
        let (mut refusal, mut has_first) = (None, false);
        for (rank, owner) in owners.iter().enumerate() {
            // A busy owner may have missed the result, so the others are still queried.
            let request = match refusal {
                Some(_) => Request::Lookup { id: claim.id, version: claim.version },
                None => Request::Claim(claim),
            };
            match self.send(owner, request, PEER_TIMEOUT).await {
                Ok(
                    Response::Verdict(Verdict::Known(outcome)) | Response::Outcome(Some(outcome)),
                ) => {
                    refusal = Some(Decision::Known(outcome));
                    break;
                }
                Ok(Response::Verdict(Verdict::Busy { age_ms })) => {
                    refusal = Some(Decision::Busy { age: Duration::from_millis(age_ms) });
                }
                Ok(Response::Verdict(Verdict::Granted)) => {
                    has_first |= rank == 0;
                    granted.push(owner.clone());
                }
                Ok(_) => {}
                Err(error) => {
                    errors.push(error);
                    silent.push(owner.clone());
                }
            }
        }
        let decision = match refusal {
            Some(refusal) => refusal,
            None if is_majority(granted.len(), owners.len(), has_first) => Decision::Granted,
            None => Decision::Unreachable(errors.join("; ")),
        };
        (decision, Grants { claim, granted, silent })
    }

    /// Releases the lease, and has the owners keep any `outcome` for `retention_ms`.
    pub(super) async fn finish(
        self: Arc<Self>,
        grants: Grants,
        outcome: Option<Outcome>,
        retention_ms: u64,
    ) {
        let Grants { claim, granted, mut silent } = grants;
        let request = Request::Finish { claim, outcome, retention_ms };
        // This node may be no owner, but it is likely to receive the client's next request.
        self.store.handle(request.clone());
        let responses = self.broadcast(&granted, &request, PEER_TIMEOUT).await;
        for (owner, response) in granted.into_iter().zip(responses) {
            if response.is_none() {
                silent.push(owner);
            }
        }
        if !silent.is_empty() {
            let retry = async move { self.broadcast(&silent, &request, BACKGROUND_TIMEOUT).await };
            tokio::spawn(Box::pin(retry));
        }
    }

    /// Has the owners keep the result of a finished refresh for `retention_ms`.
    pub(super) async fn keep(self: Arc<Self>, session: Session, retention_ms: u64) {
        // Several cancelled requests can have the same result. The margin covers rounding.
        let until_ms = time::unix_ms().saturating_add(retention_ms).saturating_sub(1000);
        let previous = session.version.saturating_sub(1);
        if self.store.ledger.lock().lookup(&session.id, previous, until_ms).is_some() {
            return;
        }
        // No process has this claim, so no lease is released.
        let claim = Claim { id: session.id, version: session.version, holder: 0 };
        let grants = Grants { claim, granted: self.owners_of(&session.id), silent: Vec::new() };
        self.finish(grants, Some(Outcome::Renewed(session)), retention_ms).await;
    }

    /// Reports a sign-out to all nodes and processes, and returns the newest version of the session
    /// among them.
    pub(super) async fn sign_out(self: Arc<Self>, mut session: Session) -> Session {
        let entry = SignOut::of(&session);
        // The worker has inserted the entry already, so the store would not regard it as new.
        self.store.replica.publish(&[SavedSession::SignOut(entry)]);
        let request = Request::SignOut { entry, version: session.version };
        for response in self.broadcast(&self.ranked(&session.id), &request, PEER_TIMEOUT).await {
            if let Some(Response::Outcome(Some(Outcome::Renewed(newer)))) = response
                && newer.version > session.version
            {
                session = newer;
            }
        }
        self.store.replica.wait_for_other_processes().await;
        session
    }

    /// Sends `request` to all `targets` concurrently, and returns their responses in order.
    async fn broadcast(
        &self,
        targets: &[Target],
        request: &Request,
        limit: Duration,
    ) -> Vec<Option<Response>> {
        let mut requests = Vec::new();
        for target in targets {
            requests.push(self.send(target, request.clone(), limit));
        }
        join_all(requests).await.into_iter().map(Result::ok).collect()
    }

    /// Sends `request`, and waits up to `limit`. The error names the node.
    pub(super) async fn send(
        &self,
        target: &Target,
        request: Request,
        limit: Duration,
    ) -> Result<Response, String> {
        // After an upgrade, the new process has this node's store, and listens on its address.
        let is_current = !self.node.phase.is_superseded();
        let (member, channel) = match (target, &self.channel) {
            (Target::Peer(member), Some(channel)) if !member.is_local || !is_current => {
                (member, channel)
            }
            _ if is_current => return Ok(self.store.handle(request)),
            _ => return Err("this process has been replaced by an upgrade".to_owned()),
        };
        // Messages travel as payloads, because a list of sign-outs can be too large for a header.
        let payload = serde_json::to_vec(&request).map_err(|error| error.to_string())?;
        let permits = self.permits_for(member.node_id);
        let (node, address) = (Some(member.node_id), member.sync_address);
        let sending = Box::pin(async {
            let _permit = permits.acquire().await;
            channel.request_node::<()>(node, address, &(), &payload, limit).await
        });
        let error = match timeout(limit, sending).await {
            Ok(Ok(((), payload))) => match serde_json::from_slice(&payload) {
                Ok(response) => return Ok(response),
                Err(_) => "did not handle the request".to_owned(),
            },
            Ok(Err(error)) => error.to_string(),
            Err(_) => "did not respond in time".to_owned(),
        };
        Err(format!("{} {error}", member.name))
    }

    /// Handles the payload of a peer's request. Returns `None` for an unknown request, and if the
    /// store has passed to a new process.
    pub(super) async fn serve(&self, payload: &[u8]) -> Option<Bytes> {
        let request = serde_json::from_slice(payload).ok()?;
        // A sign-out counts even during a handover, because the processes pass it on to each other.
        let is_sign_out = matches!(request, Request::SignOut { .. });
        if !is_sign_out && (self.node.phase.is_superseded() || self.node.phase.is_taking_over()) {
            return None;
        }
        let response = self.store.handle(request);
        if is_sign_out {
            self.store.replica.wait_for_other_processes().await;
        }
        serde_json::to_vec(&response).ok().map(Bytes::from)
    }

    fn permits_for(&self, peer: NodeId) -> Arc<Semaphore> {
        let mut all = self.permits.lock();
        all.get(&peer).unwrap_or_else(|| {
            let permits = Arc::new(Semaphore::new(MAX_CONCURRENT_REQUESTS));
            all.insert(peer, &permits);
            permits
        })
    }
}

/// The first owner breaks a tie, so that half of the sessions are refreshed while one of two nodes
/// is silent.
fn is_majority(granted: usize, owners: usize, has_first: bool) -> bool {
    2 * granted + usize::from(has_first) > owners
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exactly_one_side_of_any_split_is_a_majority() {
        for owners in 1..=OWNERS_PER_SESSION {
            for with_first in 1..=owners {
                let others = is_majority(owners - with_first, owners, false);
                assert_ne!(is_majority(with_first, owners, true), others);
            }
        }
        assert!(!is_majority(1, 3, true) && is_majority(2, 3, false));
    }
}
