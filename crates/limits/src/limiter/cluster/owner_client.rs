//! A worker's request to a key's owner, for exact limits and cluster-wide connection caps. This is
//! the only place where a connection waits for gossip, and the wait is bounded.
//!
//! The interface is deliberately narrow: owner selection, failover and timing are left to the
//! implementation.

use std::future::{Future, ready};
use std::pin::Pin;
use std::time::Duration;

use crate::cluster_api::{DelegatedCharge, NoCluster};
pub use tidegate_base::pacing::OwnerRequest;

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

impl OwnerReply {
    /// The reply to a [tentative](TokenTerms::is_tentative) query that would have to wait.
    pub const CONTESTED: OwnerReply = OwnerReply::Refused { level: f64::MAX };
}

/// The terms on which a request queries the owner of its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TokenTerms {
    /// The request needs all of these tokens or none.
    pub cost: u32,
    /// The owner may grant tokens that refill within this time. The level of such a grant is
    /// negative, and the request must wait until the limit's average rate has raised it to zero.
    pub max_delay: Duration,
    /// The request must not wait for tokens that other requests have reserved, because they may be
    /// waiting for its tokens of another limit.
    pub is_tentative: bool,
    /// The request has no other limit, so it uses the tokens unless its client leaves.
    pub is_certain: bool,
}

impl TokenTerms {
    /// The terms of a request that needs `cost` tokens now, and nothing else.
    pub fn immediate(cost: u32) -> Self {
        TokenTerms { cost, max_delay: Duration::ZERO, is_tentative: false, is_certain: true }
    }
}

/// A pending reply.
pub type OwnerFuture<'a> = Pin<Box<dyn Future<Output = OwnerReply> + Send + 'a>>;

/// Sends requests to the owners of keys.
pub trait OwnerClient: Send + Sync {
    /// Sends a request. The reply normally takes one round trip, and at most a few seconds during
    /// failures. If too many requests are in flight, it is [`OwnerReply::Nobody`] immediately. The
    /// future may be dropped at any time.
    fn ask(&self, request: OwnerRequest) -> OwnerFuture<'_>;

    /// Like [`OwnerClient::ask`], for a request with other `terms` than one token now.
    fn ask_tokens(&self, request: OwnerRequest, _terms: TokenTerms) -> OwnerFuture<'_> {
        self.ask(request)
    }

    /// Sends a metered cost to the process that has replaced this one, or else calls `on_failure`.
    fn forward_charge(&self, _charge: DelegatedCharge, on_failure: Box<dyn FnOnce() + Send>) {
        on_failure();
    }
}

impl OwnerClient for NoCluster {
    fn ask(&self, _: OwnerRequest) -> OwnerFuture<'_> {
        Box::pin(ready(OwnerReply::Nobody))
    }
}
