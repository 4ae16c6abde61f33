//! The interface between the gossip dispatcher and the protocols that it runs.
//!
//! The dispatcher (`machine`) handles membership, encryption and the traffic budget. A [`Protocol`]
//! owns its state, does no I/O, and sees the rest of the node only through a [`Context`]. Protocols
//! are registered in `machine/protocols.rs`.

pub(crate) mod acknowledgements;
pub(crate) mod anti_entropy;

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Instant;

use rand::rngs::StdRng;
use tidegate_base::common::Actor;
use tidegate_limits::OwnerReply;

use crate::io::{MachineDeps, Output, Setup};
use crate::limits::owners::Owners;
use crate::limits::requests::{PendingRequests, RequestId};
use crate::membership::identity::Identity;
use crate::membership::roster::Roster;
use crate::metrics::DatagramCounts;
use crate::ownership::Ownership;
use crate::pace::Pace;
use crate::transport::budget::{Priority, SendBudget};
use crate::transport::peer_sessions::PeerSessions;
use crate::wire::records::Record;
use crate::wire::{Kind, Reason};

/// A gossip protocol. Only `new` and `receive` are required.
pub(crate) trait Protocol {
    /// Creates the protocol for a node that has no peers yet.
    fn new(setup: &Setup, deps: &MachineDeps, now: Instant) -> Self
    where
        Self: Sized;

    /// Handles a record from an active member. The dispatcher offers each record to one protocol
    /// after another until one of them recognizes it.
    fn receive(&mut self, cx: &mut Context<'_>, from: Identity, record: &Record) -> Received;

    /// Reacts to a membership change.
    fn on_member_event(&mut self, _cx: &mut Context<'_>, _event: MemberEvent<'_>) {}

    /// Does the work that is due, and returns the latest time for the next call. The dispatcher
    /// calls this after every input, so it must be cheap when nothing is due.
    fn poll(&mut self, _cx: &mut Context<'_>) -> Option<Instant> {
        None
    }

    /// Does periodic work, every `MAINTENANCE_INTERVAL` and just before `poll`. All protocols
    /// share this timer so that an idle node wakes up less often. While nothing happens, this must
    /// not visit every member.
    fn maintain(&mut self, _cx: &mut Context<'_>) {}

    /// Does the periodic work that visits every member. It runs before `maintain`, soon after the
    /// members have changed and otherwise every few seconds.
    fn review(&mut self, _cx: &mut Context<'_>) {}

    /// Push/pull: returns a summary of the local state for the peer to compare with its own.
    fn state_digest(&self, _cx: &Context<'_>) -> Option<Record> {
        None
    }

    /// Push/pull: returns the encoded records that the peer lacks, judging by its `digests`.
    fn state_diff(&self, _cx: &Context<'_>, _digests: &[Record]) -> Vec<Vec<u8>> {
        Vec::new()
    }

    /// Push/pull: merges one frame of the peer's state, skipping other protocols' records.
    fn merge_state(&mut self, _cx: &mut Context<'_>, _from: Identity, _records: &[Record]) {}
}

/// The result of offering a record to a protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Received {
    /// The protocol handled the record.
    Handled,
    /// The record belongs to this protocol but is invalid.
    Rejected(Reason),
    /// The record belongs to another protocol.
    Unrecognized,
}

impl From<Result<(), Reason>> for Received {
    fn from(result: Result<(), Reason>) -> Self {
        result.map_or_else(Received::Rejected, |()| Received::Handled)
    }
}

/// A membership change.
#[derive(Clone, Copy, Debug)]
pub(crate) enum MemberEvent<'a> {
    /// A peer joined or rejoined, or refuted a suspicion in a small cluster. It may have missed
    /// updates.
    Alive(Identity),
    /// The set of nodes that own keys changed. [`Context::ownership`] has the new set.
    OwnersChanged { previous: &'a Owners },
    /// This process was paused for so long that peers may have taken over its keys.
    Resumed,
}

/// The parts of the node that a protocol can use during one call.
pub(crate) struct Context<'a> {
    pub(crate) now: Instant,
    /// Wall-clock time at `now`, in Unix milliseconds.
    pub(crate) unix_ms: u64,
    pub(crate) local: LocalNode,
    pub(crate) pace: Pace,
    /// All known peers, including those that failed or left.
    pub(crate) members: &'a Roster,
    pub(crate) ownership: &'a mut Ownership,
    /// Worker requests that are waiting for a reply.
    pub(crate) requests: &'a mut PendingRequests,
    pub(crate) rng: &'a mut StdRng,
    /// `None` if the node has no keys.
    pub(crate) sessions: Option<&'a PeerSessions>,
    pub(crate) outbox: Outbox<'a>,
}

/// The state of this node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LocalNode {
    pub(crate) actor: Actor,
    /// The advertised gossip address.
    pub(crate) address: SocketAddr,
    /// The node has announced that it is leaving, or has left.
    pub(crate) is_leaving: bool,
    /// The node has left the cluster, so peers ignore what it sends.
    pub(crate) has_left: bool,
    /// The node sends and accepts plaintext gossip.
    pub(crate) plaintext: bool,
    /// The node may be missing its peers' gossip: its local health score is poor.
    pub(crate) degraded: bool,
    /// Most backends appear down to this node only.
    pub(crate) impaired: bool,
    /// Number of active members that are not leaving, including this node.
    pub(crate) cluster_size: usize,
}

/// Collects a protocol's output. The dispatcher encrypts and sends the datagrams after the call.
pub(crate) struct Outbox<'a> {
    pub(crate) datagrams: Vec<Datagram>,
    pub(crate) outputs: &'a mut VecDeque<Output>,
    pub(crate) budget: &'a mut SendBudget,
    pub(crate) traffic: &'a mut DatagramCounts,
}

/// A payload and its recipients.
pub(crate) struct Datagram {
    pub(crate) kind: Kind,
    pub(crate) to: Vec<Identity>,
    pub(crate) payload: Vec<u8>,
    pub(crate) priority: Priority,
}

impl Context<'_> {
    /// Returns the active members other than this node.
    pub(crate) fn peers(&self) -> Vec<Identity> {
        self.members.active_peers()
    }

    /// Whether datagrams to `peer` are encrypted. During a migration from plaintext, this is true
    /// only after the peer has proved that it has a key.
    pub(crate) fn encrypts_to(&self, peer: Actor) -> bool {
        self.sessions.is_some_and(|sessions| !self.local.plaintext || sessions.has_session(peer))
    }

    /// Replies to a worker's request, unless it already has a reply or has timed out.
    pub(crate) fn reply(&mut self, id: RequestId, reply: OwnerReply) {
        if self.requests.close(id, &reply) {
            self.outbox.emit(Output::Reply { id, reply });
        }
    }
}

impl Outbox<'_> {
    /// Sends `payload` to each peer in `to`. It is dropped if the traffic budget is exhausted.
    pub(crate) fn send(&mut self, kind: Kind, to: &[Identity], payload: Vec<u8>) {
        self.datagrams.push(Datagram { kind, to: to.to_vec(), payload, priority: Priority::Views });
    }

    /// Like `send`, but the payload is never dropped for lack of traffic budget. The caller checks
    /// the budget once for its whole round of datagrams, so that all peers get the round or none
    /// does.
    pub(crate) fn send_admitted(&mut self, kind: Kind, to: &[Identity], payload: Vec<u8>) {
        let priority = Priority::Counters;
        self.datagrams.push(Datagram { kind, to: to.to_vec(), payload, priority });
    }

    /// Passes an output to the agent.
    pub(crate) fn emit(&mut self, output: Output) {
        self.outputs.push_back(output);
    }
}
