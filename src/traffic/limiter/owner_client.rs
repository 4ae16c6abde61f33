//! The requests of a worker to the owner of a key, before it decides: the only place where a
//! connection waits for gossip, chosen for tiny limits and for caps over the cluster, and bounded
//! in time. A request is small and is granted or refused.
//!
//! Narrow on purpose: which node is the owner, which one answers in its place and how long a round
//! trip takes is the implementer's.

use std::future::{Future, ready};
use std::pin::Pin;

use crate::base::{KeyHash, LimitId};
use crate::traffic::cluster_api::{NoCluster, UsageReport};

/// A request to the owner of a key.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum OwnerRequest {
    /// One token of a strict rate limit, with what was admitted of its key so far.
    Token(UsageReport),
    /// Permits under a cap on connections, one of them for the connection that waits.
    Permits {
        /// The cap.
        limit: LimitId,
        /// The client, or whatever else counts together.
        key: KeyHash,
        /// The cap, as this node has it configured.
        cap: u32,
    },
}

/// The owner's reply.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum OwnerReply {
    /// Granted; `level` is what is left, as far as the node that answers knows.
    Granted {
        /// Tokens or permits; negative where more was taken than there was.
        level: f64,
    },
    /// Refused.
    Refused {
        /// As for a grant.
        level: f64,
    },
    /// No owner could be asked, or none answered in time.
    Nobody,
}

/// A reply under way.
pub type OwnerFuture<'a> = Pin<Box<dyn Future<Output = OwnerReply> + Send + 'a>>;

/// The way to the owners of keys.
pub trait OwnerClient: Send + Sync {
    /// Sends a request. The reply normally takes one round trip, and at most a few seconds during
    /// failures. If too many requests are in flight, it is [`OwnerReply::Nobody`] immediately. The
    /// future may be dropped at any time.
    fn ask(&self, request: OwnerRequest) -> OwnerFuture<'_>;
}

impl OwnerClient for NoCluster {
    fn ask(&self, _: OwnerRequest) -> OwnerFuture<'_> {
        Box::pin(ready(OwnerReply::Nobody))
    }
}
