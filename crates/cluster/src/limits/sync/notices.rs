//! An owner's messages to the nodes that hold batches of a key: recalls, and its grants to others.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tidegate_base::common::{Actor, KeyHash, LimitId};

use super::LimitSync;
use crate::limits::LimitedKey;
use crate::limits::message_queue::Urgency;
use crate::wire::usage::{MAX_NOTICES, Notice, Request};

/// A recall is repeated after this time if the tokens are still needed.
const RECALL_INTERVAL: Duration = Duration::from_millis(100);

/// The unsent notices for each holder and limit, and the highest urgency among them.
pub(super) type Notices = BTreeMap<(Actor, LimitId), (Vec<([u8; 8], Notice)>, Urgency)>;

impl LimitSync {
    /// Requests all batches of `key` back, in its limit and the other tiers.
    pub(super) fn recall_batches(&mut self, now: Instant, key: LimitedKey) {
        let tiers: Vec<_> = self.siblings(key).chain([key.0]).collect();
        for key in tiers.into_iter().map(|tier| (tier, key.1)) {
            for (holder, seq) in self.reservations.recall(now, key, RECALL_INTERVAL) {
                self.notify(now, holder, key, Notice::Recall { seq }, Urgency::Immediate);
            }
        }
    }

    /// Reports a grant of `tokens` to `grantee` to the other nodes that admit requests from a batch
    /// and advertise the remaining quota.
    pub(super) fn publish_grant(
        &mut self,
        now: Instant,
        (key, grantee): (LimitedKey, Actor),
        tokens: u32,
        urgency: Urgency,
    ) {
        let mut followers = Vec::new();
        for tier in self.siblings(key).chain([key.0]) {
            for (holder, reservation) in self.reservations.of((tier, key.1)) {
                if *holder != grantee && reservation.batch.is_some_and(|batch| batch.follows_grants)
                {
                    followers.push((*holder, tier));
                }
            }
        }
        for (holder, tier) in followers {
            self.notify(now, holder, (tier, key.1), Notice::Granted(tokens), urgency);
        }
    }

    pub(super) fn send_notices(&mut self, now: Instant) {
        for ((holder, limit), (rows, urgency)) in std::mem::take(&mut self.notices) {
            for rows in rows.chunks(MAX_NOTICES) {
                self.peers.send_with(
                    now,
                    holder,
                    Request::Notices(limit.0, rows.to_vec()),
                    urgency,
                );
            }
        }
    }

    /// Handles a `notice` that found no claim on its holder. The holder has reported to other nodes
    /// while this one was unresponsive, so no row will end the reservation.
    pub(super) fn release_abandoned(
        &mut self,
        now: Instant,
        holder: Actor,
        key: LimitedKey,
        notice: Notice,
    ) {
        if let Notice::Recall { seq } = notice
            && self.reservations.get(key, holder).is_some_and(|reservation| reservation.seq == seq)
        {
            self.reservations.release(now, key, holder);
        }
    }

    fn notify(
        &mut self,
        now: Instant,
        holder: Actor,
        key: LimitedKey,
        notice: Notice,
        urgency: Urgency,
    ) {
        if holder != self.local {
            let (limit, KeyHash(hash)) = key;
            let (rows, highest) = self.notices.entry((holder, limit)).or_default();
            rows.push((hash.to_be_bytes(), notice));
            *highest = urgency.max(*highest);
        } else if !self.apply_notice(now, holder, key, notice) {
            self.release_abandoned(now, holder, key, notice);
        }
    }
}
