//! An owner's messages to the nodes that hold batches of a key: recalls, and its grants to others.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tidegate_base::common::{Actor, LimitId};

use super::{LocalEvent, Owner};
use crate::limits::LimitedKey;
use crate::limits::message_queue::Urgency;
use crate::limits::sync::context::Context;
use crate::wire::usage::{MAX_NOTICES, Notice, Request};

/// A recall is repeated after this time if the tokens are still needed.
const RECALL_INTERVAL: Duration = Duration::from_millis(100);
/// Every grant concerns all holders, so the messages about grants are limited to one per this
/// interval. Beyond that rate, the grants are summed and sent later.
const GRANT_MESSAGE_INTERVAL: Duration = Duration::from_millis(1);
/// How far those messages may run ahead of their interval.
const GRANT_MESSAGE_BURST: Duration = Duration::from_millis(10);

type NoticeRows = Vec<([u8; 8], Notice)>;

/// The unsent notices for each holder and limit.
#[derive(Debug)]
pub(super) struct Notices {
    recalls: BTreeMap<(Actor, LimitId), NoticeRows>,
    grants: BTreeMap<(Actor, LimitId), BTreeMap<[u8; 8], u32>>,
    /// The highest urgency among the `grants`.
    urgency: Urgency,
    grants_due_at: Instant,
}

impl Notices {
    pub(super) fn new(now: Instant) -> Self {
        Notices {
            recalls: BTreeMap::new(),
            grants: BTreeMap::new(),
            urgency: Urgency::Deferrable,
            grants_due_at: now,
        }
    }

    pub(super) fn next_deadline(&self, now: Instant) -> Option<Instant> {
        if !self.recalls.is_empty() {
            return Some(now);
        }
        (!self.grants.is_empty()).then(|| self.grants_due_at.max(now))
    }

    fn push(&mut self, holder: Actor, (limit, key): LimitedKey, notice: Notice, urgency: Urgency) {
        let key = key.0.to_be_bytes();
        let Notice::Granted(tokens) = notice else {
            return self.recalls.entry((holder, limit)).or_default().push((key, notice));
        };
        let sum = self.grants.entry((holder, limit)).or_default().entry(key).or_default();
        *sum = sum.saturating_add(tokens);
        self.urgency = self.urgency.max(urgency);
    }

    fn take_due(&mut self, now: Instant) -> Vec<((Actor, LimitId), NoticeRows, Urgency)> {
        let recalls = std::mem::take(&mut self.recalls).into_iter();
        let mut due: Vec<_> = recalls.map(|(to, rows)| (to, rows, Urgency::Immediate)).collect();
        if now < self.grants_due_at {
            return due;
        }
        self.grants_due_at =
            self.grants_due_at.max(now.checked_sub(GRANT_MESSAGE_BURST).unwrap_or(now));
        let urgency = std::mem::take(&mut self.urgency);
        for (to, sums) in std::mem::take(&mut self.grants) {
            self.grants_due_at += GRANT_MESSAGE_INTERVAL * sums.len().div_ceil(MAX_NOTICES) as u32;
            let rows = sums.into_iter().map(|(key, sum)| (key, Notice::Granted(sum)));
            due.push((to, rows.collect(), urgency));
        }
        due
    }
}

impl Owner {
    /// Requests all batches of `key` back, in its limit and the other tiers.
    pub(super) fn recall_batches(&mut self, cx: &mut Context<'_>, now: Instant, key: LimitedKey) {
        let tiers: Vec<_> = cx.tables.siblings(key).chain([key.0]).collect();
        for key in tiers.into_iter().map(|tier| (tier, key.1)) {
            for (holder, seq) in self.reservations.recall(now, key, RECALL_INTERVAL) {
                self.notify(cx, holder, key, Notice::Recall { seq }, Urgency::Immediate);
            }
        }
    }

    /// Reports a grant of `tokens` to `grantee` to the other nodes that admit requests from a batch
    /// and advertise the remaining quota.
    pub(super) fn publish_grant(
        &mut self,
        cx: &Context<'_>,
        (key, grantee): (LimitedKey, Actor),
        tokens: u32,
        urgency: Urgency,
    ) {
        let mut followers = Vec::new();
        for tier in cx.tables.siblings(key).chain([key.0]) {
            for (holder, reservation) in self.reservations.of((tier, key.1)) {
                if *holder != grantee && reservation.batch.is_some_and(|batch| batch.follows_grants)
                {
                    followers.push((*holder, tier));
                }
            }
        }
        for (holder, tier) in followers {
            self.notify(cx, holder, (tier, key.1), Notice::Granted(tokens), urgency);
        }
    }

    pub(in crate::limits::sync) fn send_notices(&mut self, cx: &mut Context<'_>, now: Instant) {
        for ((holder, limit), rows, urgency) in self.notices.take_due(now) {
            for rows in rows.chunks(MAX_NOTICES) {
                cx.transport.links.send_with(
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
    pub(in crate::limits::sync) fn release_abandoned(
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
        cx: &Context<'_>,
        holder: Actor,
        key: LimitedKey,
        notice: Notice,
        urgency: Urgency,
    ) {
        if holder != cx.tables.local() {
            self.notices.push(holder, key, notice, urgency);
        } else {
            self.local_events.push((key, LocalEvent::Notice(notice)));
        }
    }
}

#[cfg(test)]
mod tests {
    use tidegate_base::common::{BootId, KeyHash, NodeId, time};

    use super::*;

    #[test]
    fn grants_for_many_holders_are_summed_but_recalls_are_not_delayed() {
        let (now, key) = (time::now(), (LimitId(1), KeyHash(0)));
        let holder = |n| Actor { node: NodeId(n), boot: BootId::new(n) };
        let mut notices = Notices::new(now);
        for messages in [100, 0, 0] {
            (0..100)
                .for_each(|n| notices.push(holder(n), key, Notice::Granted(5), Urgency::Immediate));
            assert_eq!(notices.take_due(now).len(), messages);
        }
        notices.push(holder(0), key, Notice::Recall { seq: 1 }, Urgency::Immediate);
        assert_eq!(notices.take_due(now).len(), 1);

        let due_at = notices.next_deadline(now).unwrap();
        assert_eq!(due_at - now, 100 * GRANT_MESSAGE_INTERVAL);
        assert_eq!(notices.take_due(due_at)[0].1, [([0; 8], Notice::Granted(10))]);
    }
}
