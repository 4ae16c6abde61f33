//! This node's part as a voter: responds to proposers, learns decisions, and stores their revisions.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use tidegate_cluster::MemberView;
use tidegate_cluster::replication::quorum::{Acceptor, Lifecycle, QuorumRequest, VoterStatus};
use tidegate_cluster::replication::{Objection, PeerStatus, Request, Response};

use super::activation::Replicator;

const LOG_TARGET: &str = "tidegate::node::shared_config::voting";

impl Replicator {
    /// The summary of this node's acceptor that its status contains.
    pub(super) fn voter_status(&self) -> VoterStatus {
        let acceptor = self.shared.acceptor.current();
        let lifecycle = if self.node.phase.is_draining() {
            Lifecycle::Stopping
        } else if self.node.phase.is_serving() && self.shared.acceptor_error.lock().is_none() {
            Lifecycle::Running
        } else {
            // A new voter that cannot store its votes would only raise the size of a quorum.
            Lifecycle::Starting
        };
        let has_vote = acceptor.accepted.is_some();
        VoterStatus { disk: acceptor.disk, lifecycle, decision: acceptor.rank(), has_vote }
    }

    /// Whether this process may change its votes. A successor reads them once, when it starts, and
    /// its predecessor resumes with its own copy if the upgrade fails.
    pub(super) fn owns_votes(&self) -> bool {
        let is_successor_starting = self.node.phase.is_successor && !self.node.phase.is_serving();
        !is_successor_starting
            && !self.node.phase.is_upgrading()
            && !self.node.phase.is_superseded()
    }

    /// Applies `request` to this node's acceptor. It does not wait for reloads or activations, unless
    /// there is a `payload` to store.
    pub(super) async fn vote(
        &self,
        request: QuorumRequest,
        payload: Bytes,
    ) -> Result<Acceptor, Objection> {
        if request == QuorumRequest::Read {
            return Ok(Acceptor::clone(&self.shared.acceptor.current()));
        }
        let check_owner = || match self.owns_votes() {
            true => Ok(()),
            false => Err(Objection::Unavailable("is being upgraded".to_owned())),
        };
        // The lock keeps the payload from being deleted as unused before the vote refers to it.
        let guard = if payload.is_empty() { None } else { Some(self.lock().await?) };
        if guard.is_some() {
            let saved = self.write_store(move |store| store.save_payload(&payload)).await;
            saved.map_err(Objection::Unavailable)?;
        }
        check_owner()?;
        let acceptor = Arc::clone(&self.shared.acceptor);
        let previous = acceptor.current().rank();
        let result = self.shared.disk.write_votes(move || acceptor.handle(request)).await;
        let result = result.map_err(|error| format!("cannot store its votes: {error}"));
        if self.shared.acceptor.current().rank() != previous {
            // If the write has failed, the new decision exists only in memory.
            self.record_vote_error(result.as_ref().err().cloned());
            self.shared.needs_cleanup.store(true, Relaxed);
            self.shared.wake.notify_one();
        }
        // A successor that has started in the meantime may not have read this vote.
        check_owner()?;
        result.map_err(Objection::Unavailable)
    }

    /// Publishes why the acceptor's file is outdated, and logs the start of that state.
    pub(super) fn record_vote_error(&self, error: Option<String>) {
        let previous = std::mem::replace(&mut *self.shared.acceptor_error.lock(), error.clone());
        if let (None, Some(error)) = (previous, error) {
            tracing::error!(target: LOG_TARGET, error, "this node cannot vote");
        }
    }

    /// Sends `request` to the acceptor of `member`, which may be this node.
    pub(super) async fn request_vote(
        &self,
        member: &MemberView,
        request: QuorumRequest,
        payload: Bytes,
    ) -> Option<Acceptor> {
        match self.send(member, &Request::Quorum(Box::new(request)), payload).await {
            Ok((Response::Acceptor(acceptor), _)) => Some(*acceptor),
            Ok(_) => None,
            Err(objection) => {
                tracing::debug!(target: LOG_TARGET, peer = %member.name, error = objection.message(), "no vote");
                None
            }
        }
    }

    /// Whether the peer with this `status` knows a newer decision than this node.
    pub(super) fn has_newer_decision(&self, status: &PeerStatus) -> bool {
        status.voter.decision > self.shared.acceptor.current().rank()
    }

    /// Learns the decision of `member` if its `status` shows a newer one.
    pub(super) async fn learn_from(&self, member: &MemberView, status: &PeerStatus) {
        if self.has_newer_decision(status)
            && let Some(peer) = self.request_vote(member, QuorumRequest::Read, Bytes::new()).await
            && let Some(decision) = peer.decision
        {
            // The next repair retries a failed write, and reports it.
            let _ = self.vote(QuorumRequest::Learn(decision), Bytes::new()).await;
        }
    }

    /// Commits the decided revision if this node has an older one. The bundle comes from the local
    /// store or from a peer.
    pub(super) async fn commit_decided(&self) {
        let decided = self.shared.decided_history();
        let Some(history) = decided.filter(|h| self.shared.replica.lock().is_behind(h.head()))
        else {
            return;
        };
        let head = history.head().clone();
        let payload = self.find_payload(&head).await;
        let Ok(guard) = self.lock().await else { return };
        let result = match payload {
            Ok(payload) => self.commit(&guard, history, payload).await,
            Err(error) => Err(error),
        };
        if let Err(error) = result {
            *self.shared.unstored.lock() = Some((head, error));
        }
    }
}
