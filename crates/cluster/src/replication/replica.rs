//! The state of one node: its committed history, and at most one uncommitted revision.
//!
//! ```text
//! idle ─▶ reserved ─▶ validated ─▶ on probation ─▶ committed
//!  ▲─────────┴────────────┴─────────────┘  abort, expired lease, or a newer committed revision
//! ```
//!
//! Only the committed history is persistent. The caller keeps the node running
//! [`Replica::desired`], which turns every transition into an activation or a rollback.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use tidegate_base::common::NodeId;

use super::history::{History, Revision, RevisionId};
use super::message::{Objection, PeerStatus};
use super::quorum::VoterStatus;

/// An uncommitted revision is discarded if its coordinator does not confirm it for this long.
pub const LEASE: Duration = Duration::from_secs(15);

/// The replication state of one node. `P` is a validated payload in the caller's representation.
#[derive(Debug)]
pub struct Replica<P> {
    committed: Option<History>,
    pending: Option<Pending<P>>,
    coordinating: Option<RevisionId>,
    confirmed: bool,
    /// Peers that had no newer revision. Collected only until this node is confirmed.
    agreeing_peers: BTreeSet<NodeId>,
}

#[derive(Debug)]
struct Pending<P> {
    proposal: History,
    /// Set after validation.
    payload: Option<P>,
    on_probation: bool,
    reserved_at: Instant,
    expires_at: Instant,
}

impl<P> Replica<P> {
    /// Creates the replica of a starting node from its stored history.
    pub fn new(committed: Option<History>) -> Self {
        Replica {
            committed,
            pending: None,
            coordinating: None,
            confirmed: false,
            agreeing_peers: BTreeSet::new(),
        }
    }

    /// The committed history.
    pub fn history(&self) -> Option<&History> {
        self.committed.as_ref()
    }

    /// The newest committed revision.
    pub fn head(&self) -> Option<&Revision> {
        self.history().map(History::head)
    }

    /// The uncommitted revision, and its payload once it is validated.
    pub fn pending(&self) -> Option<(&Revision, Option<&P>)> {
        self.pending.as_ref().map(|pending| (pending.proposal.head(), pending.payload.as_ref()))
    }

    /// The revision that the node should run.
    pub fn desired(&self) -> Option<&Revision> {
        let on_probation = self.pending.as_ref().filter(|pending| pending.on_probation);
        on_probation.map(|pending| pending.proposal.head()).or(self.head())
    }

    /// Whether the committed revision has been compared with the cluster since the node started.
    pub fn is_confirmed(&self) -> bool {
        self.confirmed
    }

    /// The state to report to peers. `node` is this node's ID, and `voter` describes its acceptor.
    pub fn status(&self, node: NodeId, voter: VoterStatus) -> PeerStatus {
        PeerStatus {
            node,
            head: self.head().cloned(),
            confirmed: self.confirmed,
            coordinating: self.coordinating,
            voter,
        }
    }

    /// Records the change that this node coordinates. Peers keep its lease only while it is set.
    pub fn set_coordinating(&mut self, change: Option<RevisionId>) {
        self.coordinating = change;
    }

    /// Marks the committed revision as current, for a node that has no peers to compare it with.
    pub fn confirm(&mut self) {
        self.confirmed = true;
        self.agreeing_peers.clear();
    }

    /// Reserves this node for the head of `proposal`. Repeating the request renews the lease.
    ///
    /// # Errors
    /// Another change holds the reservation, or the proposal's parent is outdated.
    pub fn reserve(&mut self, now: Instant, proposal: &History) -> Result<(), Objection> {
        self.expire(now);
        if let Some(head) = self.head().filter(|head| head.outranks(proposal.parent())) {
            return Err(Objection::Conflict(format!("already has {head}")));
        }
        let pending = self.pending.get_or_insert_with(|| Pending {
            proposal: proposal.clone(),
            payload: None,
            on_probation: false,
            reserved_at: now,
            expires_at: now,
        });
        let holder = pending.proposal.head();
        if holder.id != proposal.head().id {
            let name = &holder.coordinator_name;
            return Err(Objection::Conflict(format!("is busy with {holder} from {name}")));
        }
        pending.expires_at = now + LEASE;
        Ok(())
    }

    /// Records that the payload of the reserved revision is valid.
    ///
    /// # Errors
    /// The reservation has ended.
    pub fn accept(&mut self, now: Instant, id: RevisionId, payload: P) -> Result<(), Objection> {
        self.renew(now, id)?.payload = Some(payload);
        Ok(())
    }

    /// Makes the validated revision the desired one.
    ///
    /// # Errors
    /// The reservation has ended, or the revision was not validated.
    pub fn start_probation(&mut self, now: Instant, id: RevisionId) -> Result<(), Objection> {
        let pending = self.renew(now, id)?;
        pending.on_probation = pending.payload.is_some();
        if pending.on_probation { Ok(()) } else { Err(reservation_ended()) }
    }

    /// The history and payload to store in order to commit `id`. Pass the history to
    /// [`Replica::adopt`] once it is stored.
    ///
    /// # Errors
    /// The revision is not on probation.
    pub fn prepare_commit(&self, id: RevisionId) -> Result<(&History, &P), Objection> {
        let pending = self.pending.as_ref();
        let pending = pending.filter(|p| p.on_probation && p.proposal.head().id == id);
        pending.and_then(|p| Some((&p.proposal, p.payload.as_ref()?))).ok_or_else(reservation_ended)
    }

    /// Discards the revision `id`, unless it is committed.
    pub fn abort(&mut self, id: RevisionId) {
        self.pending.take_if(|pending| pending.proposal.head().id == id);
    }

    /// Discards an uncommitted revision whose lease has ended.
    pub fn expire(&mut self, now: Instant) {
        self.pending.take_if(|pending| now >= pending.expires_at);
    }

    /// Whether `revision`, which a peer has committed, replaces this node's newest revision.
    pub fn is_behind(&self, revision: &Revision) -> bool {
        revision.outranks(self.head())
    }

    /// Processes a peer's status, which was requested at `requested_at`. `is_majority` tests
    /// whether some peers form a majority with this node. Returns whether to fetch the peer's history.
    pub fn observe(
        &mut self,
        requested_at: Instant,
        peer: &PeerStatus,
        is_majority: impl Fn(&BTreeSet<NodeId>) -> bool,
    ) -> bool {
        let is_behind = peer.head.as_ref().is_some_and(|head| self.is_behind(head));
        // A status that was requested before the reservation may predate the change.
        if let Some(pending) = &mut self.pending
            && pending.proposal.head().coordinator == peer.node
            && requested_at > pending.reserved_at
        {
            let id = pending.proposal.head().id;
            // The lease is renewed while the coordinator works on the change. If it has stopped
            // without committing the revision, the change was abandoned.
            if peer.coordinating == Some(id) {
                pending.expires_at = pending.expires_at.max(requested_at + LEASE);
            } else if peer.head.as_ref().is_none_or(|head| head.id != id) {
                self.pending = None;
            }
        }
        if !is_behind && !self.confirmed {
            // Two nodes that return together must not confirm each other's outdated revision.
            self.agreeing_peers.insert(peer.node);
            if peer.confirmed || is_majority(&self.agreeing_peers) {
                self.confirm();
            }
        }
        is_behind
    }

    /// Replaces the committed history if `history` is newer. Returns this node's revisions that lost
    /// a race against it, newest first.
    pub fn adopt(&mut self, history: History) -> Vec<Revision> {
        if !self.is_behind(history.head()) {
            return Vec::new();
        }
        // An uncommitted revision is discarded if it builds on an older revision than the new head.
        self.pending.take_if(|pending| history.head().outranks(pending.proposal.parent()));
        let previous = self.committed.iter().flat_map(History::revisions);
        let discarded = previous.filter(|revision| history.excludes(revision)).cloned().collect();
        self.committed = Some(history);
        discarded
    }

    /// Adds the older revisions and the authors in `other` to the committed history.
    pub fn complete(&mut self, other: &History) {
        if let Some(committed) = &mut self.committed {
            committed.complete(other);
        }
    }

    /// Extends the lease of the uncommitted revision `id`, and returns that revision. Fails if this
    /// node is not reserved for it.
    fn renew(&mut self, now: Instant, id: RevisionId) -> Result<&mut Pending<P>, Objection> {
        let pending = self.pending.as_mut().filter(|pending| pending.proposal.head().id == id);
        let pending = pending.ok_or_else(reservation_ended)?;
        pending.expires_at = now + LEASE;
        Ok(pending)
    }
}

fn reservation_ended() -> Objection {
    let message = "abandoned the change, because it restarted, lost contact with the coordinating \
                   node or received a newer revision";
    Objection::Unavailable(message.to_owned())
}

#[cfg(test)]
mod tests {
    use tidegate_base::common::time::now;

    use super::super::history::tests::extend;
    use super::*;
    use crate::replication::quorum::Lifecycle;

    const SECOND: Duration = Duration::from_secs(1);

    fn status(node: u64, head: Option<&History>) -> PeerStatus {
        let voter =
            VoterStatus { disk: 0, lifecycle: Lifecycle::Running, decision: None, has_vote: false };
        Replica::<()>::new(head.cloned()).status(NodeId(node), voter)
    }

    fn majority_of(size: usize) -> impl Fn(&BTreeSet<NodeId>) -> bool {
        move |peers| 2 * (peers.len() + 1) > size
    }

    fn on_probation(now: Instant, proposal: &History) -> Replica<()> {
        let mut replica = Replica::new(None);
        replica.reserve(now, proposal).unwrap();
        assert!(replica.start_probation(now, proposal.head().id).is_err(), "not validated yet");
        replica.accept(now, proposal.head().id, ()).unwrap();
        assert_eq!(replica.desired(), None);
        replica.start_probation(now, proposal.head().id).unwrap();
        assert_eq!(replica.desired(), Some(proposal.head()));
        replica
    }

    #[test]
    fn reservation_excludes_other_changes_until_its_lease_ends() {
        let (start, first, second) = (now(), extend(None, 1), extend(None, 2));
        let mut replica = on_probation(start, &first);
        let coordinating = PeerStatus { coordinating: Some(RevisionId(1)), ..status(1, None) };
        replica.observe(start + SECOND, &coordinating, majority_of(3));
        assert!(replica.reserve(start + LEASE, &second).is_err());
        replica.reserve(start + LEASE + SECOND, &second).unwrap();
        assert_eq!(replica.desired(), None);
    }

    #[test]
    fn outdated_parent_is_a_conflict() {
        let first = extend(None, 1);
        let mut replica = Replica::<()>::new(Some(extend(Some(&first), 2)));
        let objection = replica.reserve(now(), &extend(Some(&first), 3)).unwrap_err();
        assert!(objection.message().starts_with("already has revision 2"), "{objection:?}");
    }

    #[test]
    fn restarted_coordinator_ends_the_probation_unless_it_committed() {
        let (start, proposal) = (now(), extend(None, 1));
        let mut replica = on_probation(start, &proposal);
        replica.observe(start, &status(1, None), majority_of(3));
        assert!(replica.desired().is_some(), "the status may predate the reservation");
        assert!(replica.observe(start + SECOND, &status(1, Some(&proposal)), majority_of(3)));
        assert!(replica.desired().is_some());
        replica.observe(start + SECOND, &status(1, None), majority_of(3));
        assert_eq!(replica.desired(), None);
    }

    #[test]
    fn confirmation_needs_a_confirmed_peer_or_a_majority() {
        let mut replica = Replica::<()>::new(None);
        let newer = PeerStatus { confirmed: true, ..status(4, Some(&extend(None, 1))) };
        for peer in [newer, status(2, None), status(2, None)] {
            replica.observe(now(), &peer, majority_of(5));
            assert!(!replica.is_confirmed());
        }
        replica.observe(now(), &status(3, None), majority_of(5));
        assert!(replica.is_confirmed());

        let mut replica = Replica::<()>::new(None);
        replica.observe(now(), &PeerStatus { confirmed: true, ..status(2, None) }, majority_of(5));
        assert!(replica.is_confirmed());
    }
}
