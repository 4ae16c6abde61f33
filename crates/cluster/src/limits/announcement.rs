//! An owner's knowledge of the leases of one key.
//!
//! Without an announcement, every node has the first lease. After one, a node may still have its
//! previous lease until it confirms the new one.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tidegate_base::common::Actor;
use tidegate_limits::LeaseSizes;

/// The level of a key in use is announced again after this time.
const REPEAT_INTERVAL: Duration = Duration::from_secs(1);
/// How long an owner relies on an announcement. Nodes obey it a little longer.
pub(super) const ANNOUNCEMENT_TTL: Duration = Duration::from_millis(3500);

/// The last announcement of a key's level.
#[derive(Debug)]
pub(super) struct Announcement {
    pub(super) stage: u8,
    pub(super) sent_at: Instant,
    pub(super) expires_at: Instant,
    /// Tokens that are added to the level. The reports of steady traffic lag behind, so a burst
    /// would otherwise also pay for earlier tokens that have already refilled.
    pub(super) lag_credit: f64,
    recall: Option<Recall>,
}

/// Leases that must shrink.
#[derive(Clone, Debug)]
struct Recall {
    /// The stage that the `unconfirmed` nodes may still use.
    stage: u8,
    /// The number of confirmations that each node owes, because recalls can overlap.
    unconfirmed: BTreeMap<Actor, u32>,
    /// A silent node blocks its lease only until this time.
    deadline: Instant,
}

impl Announcement {
    /// The state of a key whose level has never been announced.
    pub(super) fn first(now: Instant) -> Self {
        Announcement { stage: 0, sent_at: now, expires_at: now, lag_credit: 0.0, recall: None }
    }

    pub(super) fn is_due(&self, now: Instant) -> bool {
        now >= self.sent_at + REPEAT_INTERVAL
    }

    /// Keeps the current leases of `nodes` set aside until they confirm, or until `deadline`.
    pub(super) fn start_recall(
        &mut self,
        now: Instant,
        nodes: impl Iterator<Item = Actor>,
        deadline: Instant,
    ) {
        let new_recall = Recall { stage: self.stage, unconfirmed: BTreeMap::new(), deadline };
        let mut recall = self.open_recall(now).cloned().unwrap_or(new_recall);
        nodes.for_each(|node| *recall.unconfirmed.entry(node).or_default() += 1);
        self.recall = Some(Recall { deadline, ..recall });
    }

    /// Records a confirmation, and returns whether it ends the recall of the node's lease.
    pub(super) fn confirm(&mut self, node: Actor) -> bool {
        let Some(recall) = &mut self.recall else { return false };
        let owed = recall.unconfirmed.remove(&node).unwrap_or(0);
        if owed > 1 {
            recall.unconfirmed.insert(node, owed - 1);
        }
        owed == 1
    }

    /// The tokens that all nodes together may spend without the owner's knowledge.
    pub(super) fn leased(&self, now: Instant, sizes: LeaseSizes) -> u32 {
        let lease = sizes.lease(self.stage);
        let recalled = self.open_recall(now).map_or(0, |recall| {
            sizes.lease(recall.stage).saturating_sub(lease) * recall.unconfirmed.len() as u32
        });
        lease * sizes.nodes() + recalled
    }

    /// The leases of the nodes that have not confirmed a smaller one.
    pub(super) fn unconfirmed(&self, now: Instant, sizes: LeaseSizes) -> u32 {
        let Some(recall) = self.open_recall(now) else { return 0 };
        sizes.lease(recall.stage) * recall.unconfirmed.len() as u32
    }

    fn open_recall(&self, now: Instant) -> Option<&Recall> {
        self.recall
            .as_ref()
            .filter(|recall| now < recall.deadline && !recall.unconfirmed.is_empty())
    }
}
