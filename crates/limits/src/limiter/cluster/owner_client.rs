//! A worker's request to a key's owner, for exact limits and cluster-wide connection caps. This is
//! the only place where a connection waits for gossip, and the wait is bounded.
//!
//! The interface is deliberately narrow: owner selection, failover and timing are left to the
//! implementation.

use std::future::{Future, ready};
use std::pin::Pin;

use crate::cluster_api::{DelegatedCharge, NoCluster, UsageReport};
use tidegate_base::common::{KeyHash, LimitId};

/// A request to the owner of a key.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum OwnerRequest {
    /// Requests one token of an exact limit, and reports the key's usage so far.
    Token(UsageReport),
    /// Requests permits under a connection cap, including one for the waiting connection.
    Permits {
        /// The cap's ID.
        limit: LimitId,
        /// The client, or whatever else the cap applies to.
        key: KeyHash,
        /// The cap's value in this node's configuration.
        cap: u32,
    },
}

/// The owner's reply.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum OwnerReply {
    /// The request is granted.
    Granted {
        /// Tokens or permits left according to the responding node. Negative if overdrawn.
        level: f64,
    },
    /// The request is denied.
    Refused {
        /// Tokens or permits left, as in a grant.
        level: f64,
    },
    /// No owner was reachable, or none responded in time.
    Nobody,
}

/// A pending reply.
pub type OwnerFuture<'a> = Pin<Box<dyn Future<Output = OwnerReply> + Send + 'a>>;

/// Sends requests to the owners of keys.
pub trait OwnerClient: Send + Sync {
    /// Sends a request. The reply normally takes one round trip, and at most a few seconds during
    /// failures. If too many requests are in flight, it is [`OwnerReply::Nobody`] immediately. The
    /// future may be dropped at any time.
    fn ask(&self, request: OwnerRequest) -> OwnerFuture<'_>;

    /// Like [`OwnerClient::ask`], for a request that needs all of `cost` tokens or none.
    #[doc(hidden)]
    fn ask_tokens(&self, request: OwnerRequest, _cost: u32) -> OwnerFuture<'_> {
        self.ask(request)
    }

    /// Sends a metered cost to the process that has replaced this one, or else calls `on_failure`.
    #[doc(hidden)]
    fn forward_charge(&self, _charge: DelegatedCharge, on_failure: Box<dyn FnOnce() + Send>) {
        on_failure();
    }
}

impl OwnerClient for NoCluster {
    fn ask(&self, _: OwnerRequest) -> OwnerFuture<'_> {
        Box::pin(ready(OwnerReply::Nobody))
    }
}
