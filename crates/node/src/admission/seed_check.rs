//! Decides whether the seeds of a new node are on the other side of a restore from a peer. Any node
//! that has known a previous host at the new node's address can contact it first.

use std::net::SocketAddr;
use std::time::Duration;

use super::evidence::Evidence;
use super::relation::{Relation, Stranger, relate};
use super::standing::STARTUP_PERIOD;

/// Maximum number of seeds whose evidence is requested for one decision.
pub(crate) const MAX_QUERIED_SEEDS: usize = 16;
/// This many members or seeds stand for all of them.
pub(super) const SAMPLE_SIZE: usize = 3;

pub(crate) struct SeedCheck<'a> {
    local: Option<SocketAddr>,
    address: SocketAddr,
    peer: &'a Evidence,
    may_be_replaced: bool,
    has_separate_seed: bool,
    has_compatible_seed: bool,
}

impl<'a> SeedCheck<'a> {
    /// Returns `None` unless this node has no cluster yet, and the `peer` at `address` has a revision.
    pub(crate) fn new(own: &Evidence, address: SocketAddr, peer: &'a Evidence) -> Option<Self> {
        let is_new = own.revisions.is_empty() && own.origin.is_none() && own.nodes.len() <= 1;
        let has_state = !peer.revisions.is_empty() && peer.is_drill == own.is_drill;
        // No node serves in a cluster that has just been created, but its state is too young.
        let may_be_replaced =
            !peer.is_serving && Duration::from_millis(peer.total_age_ms()) > STARTUP_PERIOD;
        (is_new && has_state).then_some(SeedCheck {
            local: own.address,
            address,
            peer,
            may_be_replaced,
            has_separate_seed: false,
            has_compatible_seed: false,
        })
    }

    /// Selects the `seeds` to query.
    pub(crate) fn select(&mut self, mut seeds: Vec<SocketAddr>) -> Vec<SocketAddr> {
        self.has_compatible_seed = seeds.contains(&self.address);
        if self.has_compatible_seed && !self.may_be_replaced {
            return Vec::new();
        }
        seeds.retain(|seed| *seed != self.address && Some(*seed) != self.local);
        seeds.truncate(if self.may_be_replaced { MAX_QUERIED_SEEDS } else { SAMPLE_SIZE });
        seeds
    }

    /// Records the response of a `seed`, and returns whether it is conclusive.
    pub(crate) fn record(&mut self, seed: &Evidence, unix_ms: u64) -> bool {
        if seed.revisions.is_empty() || seed.is_drill != self.peer.is_drill {
            return false;
        }
        let Relation::Separate(stranger) = relate(seed, self.peer, unix_ms) else {
            self.has_compatible_seed = true;
            // A seed that is not serving may have been replaced together with the peer.
            return !self.may_be_replaced || seed.is_serving;
        };
        let is_replaced = self.may_be_replaced && stranger == Stranger::FormerMember;
        self.has_separate_seed = true;
        self.has_compatible_seed &= !is_replaced;
        is_replaced
    }

    pub(crate) fn excludes_peer(&self) -> bool {
        self.has_separate_seed && !self.has_compatible_seed
    }
}
