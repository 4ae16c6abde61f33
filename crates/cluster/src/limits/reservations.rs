//! Tokens that this node has granted and that are not yet reported as used or released.
//!
//! Reservations are kept apart from usage. A request that another limit rejects therefore consumes
//! nothing, and copies of a key's usage contain only real admissions.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use tidegate_base::common::Actor;

use super::LimitedKey;

/// How long a node's last claim is remembered, so that a delayed duplicate reserves nothing.
const FINISHED_RETENTION: Duration = Duration::from_secs(1);

/// One node's last claim on one key.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reservation {
    /// The claim's sequence number.
    pub(super) seq: u32,
    /// The node's cumulative admissions at the time of the claim.
    pub(super) total: u32,
    /// All tokens reserved for the node.
    pub(super) tokens: u32,
    /// The part of `tokens` that this claim added.
    pub(super) granted: u32,
    pub(super) renewed_at: Instant,
    /// The tokens may belong to delayed requests.
    pub(super) is_booking: bool,
}

#[derive(Debug, Default)]
pub(super) struct Reservations {
    /// Claims that reserve tokens.
    active: BTreeMap<LimitedKey, BTreeMap<Actor, Reservation>>,
    /// Sequence numbers of claims that reserve nothing.
    finished: BTreeMap<(LimitedKey, Actor), u32>,
    /// The entries of `finished` in order of expiry.
    expiry: VecDeque<(Instant, (LimitedKey, Actor), u32)>,
}

impl Reservations {
    pub(super) fn get(&self, key: LimitedKey, holder: Actor) -> Option<&Reservation> {
        self.active.get(&key)?.get(&holder)
    }

    /// Detects a repeated or outdated token request from `holder`. Returns the tokens already
    /// granted if `seq` is its latest request, `Some(0)` if `seq` is older, and `None` if `seq` is
    /// new.
    pub(super) fn granted_if_duplicate(
        &self,
        key: LimitedKey,
        holder: Actor,
        seq: u32,
    ) -> Option<u32> {
        let (last_seq, granted) = match self.get(key, holder) {
            Some(reservation) => (reservation.seq, reservation.granted),
            None => (*self.finished.get(&(key, holder))?, 0),
        };
        match seq.wrapping_sub(last_seq).cast_signed() {
            0 => Some(granted),
            ..0 => Some(0),
            1.. => None,
        }
    }

    /// Replaces the reservation of `holder`. A reservation of zero tokens is removed, but its
    /// sequence number is remembered briefly so that delayed duplicates are recognized.
    pub(super) fn set(&mut self, key: LimitedKey, holder: Actor, reservation: Reservation) {
        if reservation.tokens > 0 {
            self.active.entry(key).or_default().insert(holder, reservation);
            return;
        }
        if let Some(holders) = self.active.get_mut(&key) {
            holders.remove(&holder);
            if holders.is_empty() {
                self.active.remove(&key);
            }
        }
        self.finished.insert((key, holder), reservation.seq);
        self.expiry.push_back((
            reservation.renewed_at + FINISHED_RETENTION,
            (key, holder),
            reservation.seq,
        ));
    }

    /// Ends the reservation of the tokens that a report with the cumulative `total` has counted
    /// ahead of the holder's next claim.
    pub(super) fn settle(&mut self, key: LimitedKey, holder: Actor, total: u32) {
        let Some(&reservation) = self.get(key, holder) else { return };
        if let Ok(counted) = total.wrapping_sub(reservation.total).cast_signed().try_into() {
            let tokens = reservation.tokens.saturating_sub(counted);
            self.set(key, holder, Reservation { total, tokens, ..reservation });
        }
    }

    /// Tokens of `key` that are reserved for nodes other than `except`.
    pub(super) fn reserved(&self, key: LimitedKey, except: Option<Actor>) -> u32 {
        let holders = self.active.get(&key).into_iter().flatten();
        let others = holders.filter(|(holder, _)| Some(**holder) != except);
        others.map(|(_, reservation)| reservation.tokens).fold(0, u32::saturating_add)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (LimitedKey, Actor, Reservation)> {
        self.active.iter().flat_map(|(key, holders)| {
            holders.iter().map(|(holder, reservation)| (*key, *holder, *reservation))
        })
    }

    /// Restarts the age of all reservations. Their holders could not renew them while this node
    /// stalled.
    pub(super) fn renew_all(&mut self, now: Instant) {
        let reservations = self.active.values_mut().flat_map(BTreeMap::values_mut);
        reservations.for_each(|reservation| reservation.renewed_at = now);
    }

    /// Forgets finished claims that are too old to be duplicated.
    pub(super) fn forget_finished(&mut self, now: Instant) {
        while let Some((_, id, seq)) =
            self.expiry.pop_front_if(|(expires_at, ..)| *expires_at <= now)
        {
            // A newer claim may have replaced the entry, and has its own expiry.
            if self.finished.get(&id) == Some(&seq) {
                self.finished.remove(&id);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tidegate_base::common::{BootId, KeyHash, LimitId, NodeId, time};

    use super::*;

    const KEY: LimitedKey = (LimitId(1), KeyHash(2));

    #[test]
    fn claim_arriving_after_release_reserves_nothing() {
        let (now, holder) = (time::now(), Actor { node: NodeId(1), boot: BootId::new(1) });
        let mut reservations = Reservations::default();
        let claim = Reservation {
            seq: u32::MAX,
            total: 0,
            tokens: 2,
            granted: 2,
            renewed_at: now,
            is_booking: false,
        };
        reservations.set(KEY, holder, claim);
        assert_eq!(reservations.granted_if_duplicate(KEY, holder, u32::MAX), Some(2));
        assert_eq!(
            reservations.granted_if_duplicate(KEY, holder, 0),
            None,
            "sequence numbers wrap"
        );
        assert_eq!(
            (reservations.reserved(KEY, None), reservations.reserved(KEY, Some(holder))),
            (2, 0)
        );

        reservations.set(KEY, holder, Reservation { seq: 0, tokens: 0, granted: 0, ..claim });
        assert_eq!(reservations.granted_if_duplicate(KEY, holder, u32::MAX), Some(0));
        assert_eq!(reservations.reserved(KEY, None), 0);
        reservations.forget_finished(now + FINISHED_RETENTION);
        assert!(reservations.finished.is_empty() && reservations.active.is_empty());
    }
}
