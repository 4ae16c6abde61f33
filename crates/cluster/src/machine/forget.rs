//! Forgets members that are permanently gone. Tombstones spread by push/pull and are saved with the
//! state, so they also reach nodes that were down or disconnected at the time.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use tidegate_base::common::NodeId;

use super::member_sync::digest_term;
use super::{GossipMachine, Phase};
use crate::membership::tombstones::Tombstones;

/// Rounds of push/pulls with every peer after a member is forgotten. Periodic push/pulls cover any
/// that fail.
const ANNOUNCEMENT_ROUNDS: u8 = 2;
/// Peers accept one push/pull per second from a node.
const ANNOUNCEMENT_INTERVAL: Duration = Duration::from_millis(1500);

/// The forgotten members, and the schedule for announcing them.
#[derive(Debug, Default)]
pub(super) struct Forgotten {
    pub(super) tombstones: Tombstones,
    announcements_left: u8,
    last_announcement: Option<Instant>,
    /// Whether the seeds have been resolved at least once.
    pub(super) seeds_resolved: bool,
}

impl Forgotten {
    /// Whether `address` belongs to a forgotten member.
    pub(super) fn has_address(&self, address: SocketAddr) -> bool {
        self.tombstones.iter().any(|tombstone| tombstone.identity.address == address)
    }

    /// Returns a sum over the tombstones that does not depend on their order.
    pub(super) fn digest(&self) -> u64 {
        let identities = self.tombstones.iter().map(|tombstone| tombstone.identity);
        identities
            .map(|identity| digest_term(identity.actor, identity.generation))
            .fold(0, u64::wrapping_add)
    }
}

impl GossipMachine {
    /// Removes the failed or departed `node` from the member list, and records a tombstone that
    /// makes the peers remove it too. A node that is alive or suspect is unaffected.
    pub(super) fn forget(&mut self, now: Instant, node: NodeId) {
        let inactive = self.roster.rows().filter(|row| !row.state.is_active());
        for member in inactive.filter(|row| row.identity.actor.node == node) {
            self.forgotten.tombstones.add(now, member);
            self.forgotten.announcements_left = ANNOUNCEMENT_ROUNDS;
        }
        self.on_inactive_changed();
        self.refresh_roster(now);
    }

    /// Removes forgotten members from everything that expects them back, and drops the tombstones of
    /// members that have rejoined.
    pub(super) fn apply_tombstones(&mut self, now: Instant) {
        let (local, roster) = (self.driver.identity(), &self.roster);
        let tombstones = &mut self.forgotten.tombstones;
        let mut changed = tombstones.prune(now, |tombstone| {
            tombstone.is_replaced_by(local) || roster.rows().any(|row| tombstone.is_refuted_by(row))
        });
        changed |= self.roster.remove_forgotten(|row| {
            tombstones.iter().any(|tombstone| tombstone.covers(row.identity))
        });
        // A peer that still suspects the member keeps expecting it until it is declared failed.
        let addresses = tombstones.iter().map(|tombstone| tombstone.identity.address);
        let is_listed = |address| self.roster.rows().any(|row| row.identity.address == address);
        let addresses: Vec<_> = addresses.filter(|address| !is_listed(*address)).collect();
        for address in addresses {
            self.rejoin.remove_peer(address);
            self.forget_address(address);
            changed |= self.diagnostics.isolation.remove_seed(address);
        }
        if changed {
            self.mark_state_changed();
            self.update_absent_peers();
            self.report_members_changed();
        }
    }

    /// Whether the configured seeds imply that another node exists. They do not if every seed is
    /// this node or a member that an operator has told the cluster to forget.
    pub(super) fn seeds_imply_peer(&self) -> bool {
        let all_forgotten = self.forgotten.seeds_resolved
            && self.forgotten.tombstones.iter().next().is_some()
            && self.diagnostics.isolation.seeds().is_empty()
            && self.diagnostics.isolation.unresolved.is_empty();
        self.setup.has_seeds && !all_forgotten
    }

    /// Spreads the list of forgotten members by starting a state exchange (push/pull) with every
    /// peer, if a round of announcements is due.
    pub(super) fn announce_tombstones(&mut self, now: Instant) {
        let forgotten = &mut self.forgotten;
        if forgotten.announcements_left == 0
            || forgotten.last_announcement.is_some_and(|at| now < at + ANNOUNCEMENT_INTERVAL)
            || self.phase == Phase::Left
        {
            return;
        }
        forgotten.announcements_left -= 1;
        forgotten.last_announcement = Some(now);
        let peers = self.roster.rows().filter(|row| row.state.is_active());
        let peers = peers.filter_map(|row| Some((row.identity.actor, row.meta.as_ref()?.sync?)));
        let peers: Vec<_> =
            peers.filter(|(_, address)| self.datagrams.may_contact(*address)).collect();
        for (peer, address) in peers {
            self.open_stream(now, peer, address);
        }
    }
}
