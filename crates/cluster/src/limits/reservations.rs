//! Tokens that this node has granted and that are not yet reported as used or released.
//!
//! Reservations are kept apart from usage. A request that another limit rejects therefore consumes
//! nothing, and copies of a key's usage contain only real admissions.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use tidegate_base::common::Actor;

use super::{LimitedKey, SeededMap, release_spare_capacity, seeded_map};
use crate::wire::usage::Holdings;

/// How long a node's last claim is remembered, so that a delayed duplicate reserves nothing.
const FINISHED_RETENTION: Duration = Duration::from_secs(1);

/// One node's last claim on one key.
#[derive(Clone, Debug)]
pub(super) struct Reservation {
    /// The claim's sequence number.
    pub(super) seq: u32,
    /// The node's cumulative admissions at the time of the claim.
    pub(super) total: u32,
    /// All tokens reserved for the node.
    pub(super) tokens: u32,
    /// The part of `tokens` that this claim added for requests.
    pub(super) granted: u32,
    /// The sequence numbers and grants of earlier claims whose responses the node had not received.
    pub(super) in_flight: Vec<(u32, u32)>,
    pub(super) renewed_at: Instant,
    /// The tokens may belong to delayed requests.
    pub(super) is_booking: bool,
    /// The requests will use their tokens, unless their clients leave.
    pub(super) is_certain: bool,
}

#[derive(Debug)]
pub(super) struct Reservations {
    /// Claims that reserve tokens.
    active: SeededMap<LimitedKey, Vec<(Actor, Reservation)>>,
    /// Sequence numbers of claims that reserve nothing.
    finished: SeededMap<(LimitedKey, Actor), u32>,
    /// The entries of `finished` in order of expiry.
    expiry: VecDeque<(Instant, (LimitedKey, Actor), u32)>,
}

impl Reservation {
    /// The grants that were on their way to the holder when it sent claim `seq` with `holdings`.
    pub(super) fn grants_in_flight(&self, seq: u32, holdings: Holdings) -> Vec<(u32, u32)> {
        if holdings.in_flight == 0 {
            return Vec::new();
        }
        let since = holdings.in_flight_since;
        let is_in_flight = |earlier: u32| earlier.wrapping_sub(since) < seq.wrapping_sub(since);
        self.grants().filter(|(earlier, granted)| *granted > 0 && is_in_flight(*earlier)).collect()
    }

    fn grants(&self) -> impl Iterator<Item = (u32, u32)> {
        self.in_flight.iter().copied().chain([(self.seq, self.granted)])
    }
}

impl Reservations {
    pub(super) fn new(seed: u64) -> Self {
        Reservations {
            active: seeded_map(seed),
            finished: seeded_map(seed),
            expiry: VecDeque::new(),
        }
    }

    pub(super) fn key_count(&self) -> usize {
        self.active.len()
    }

    /// The reservations of `key`, each with its holder.
    pub(super) fn of(&self, key: LimitedKey) -> &[(Actor, Reservation)] {
        self.active.get(&key).map_or(&[], Vec::as_slice)
    }

    pub(super) fn get(&self, key: LimitedKey, holder: Actor) -> Option<&Reservation> {
        self.of(key).iter().find(|(actor, _)| *actor == holder).map(|(_, reservation)| reservation)
    }

    /// Whether `holder` has a reservation of `key`, or has claimed its tokens in the last second.
    pub(super) fn has_recent_claim(&self, key: LimitedKey, holder: Actor) -> bool {
        self.get(key, holder).is_some() || self.finished.contains_key(&(key, holder))
    }

    /// Detects a repeated or outdated token request from `holder`. Returns `None` if `seq` is new,
    /// and otherwise the tokens that it was granted and that are still reserved.
    pub(super) fn granted_if_duplicate(
        &self,
        key: LimitedKey,
        holder: Actor,
        seq: u32,
    ) -> Option<u32> {
        let reservation = self.get(key, holder);
        let last_seq = match reservation {
            Some(reservation) => reservation.seq,
            None => *self.finished.get(&(key, holder))?,
        };
        if seq.wrapping_sub(last_seq).cast_signed() > 0 {
            return None;
        }
        let mut grants = reservation.into_iter().flat_map(Reservation::grants);
        Some(grants.find(|grant| grant.0 == seq).map_or(0, |(_, granted)| granted))
    }

    /// Replaces the reservation of `holder`. A reservation of zero tokens is removed, but its
    /// sequence number is remembered briefly so that delayed duplicates are recognized.
    pub(super) fn set(&mut self, key: LimitedKey, holder: Actor, reservation: Reservation) {
        if reservation.tokens == 0 {
            return self.finish(reservation.renewed_at, key, holder, reservation.seq);
        }
        let holders = self.active.entry(key).or_insert_with(|| Vec::with_capacity(1));
        match holders.iter_mut().find(|(actor, _)| *actor == holder) {
            Some((_, previous)) => *previous = reservation,
            None => holders.push((holder, reservation)),
        }
    }

    /// Ends the reservation of `holder` without a claim.
    pub(super) fn release(&mut self, now: Instant, key: LimitedKey, holder: Actor) {
        if let Some(reservation) = self.get(key, holder) {
            self.finish(now, key, holder, reservation.seq);
        }
    }

    /// Ends the reservation of the tokens that a report with the cumulative `total` has counted
    /// ahead of the holder's next claim. The entry stays even without tokens, because that claim may
    /// refer to its grants.
    pub(super) fn settle(&mut self, key: LimitedKey, holder: Actor, total: u32) {
        let mut holders = self.active.get_mut(&key).into_iter().flatten();
        let Some((_, reservation)) = holders.find(|(actor, _)| *actor == holder) else { return };
        if let Ok(counted) = total.wrapping_sub(reservation.total).cast_signed().try_into() {
            reservation.tokens = reservation.tokens.saturating_sub(counted);
            reservation.total = total;
        }
    }

    /// Tokens of `key` that are reserved for nodes other than `except`.
    pub(super) fn reserved(&self, key: LimitedKey, except: Option<Actor>) -> u32 {
        let others = self.of(key).iter().filter(|(holder, _)| Some(*holder) != except);
        others.map(|(_, reservation)| reservation.tokens).fold(0, u32::saturating_add)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (LimitedKey, Actor, &Reservation)> {
        self.active.iter().flat_map(|(key, holders)| {
            holders.iter().map(|(holder, reservation)| (*key, *holder, reservation))
        })
    }

    /// Restarts the age of all reservations. Their holders could not renew them while this node
    /// stalled.
    pub(super) fn renew_all(&mut self, now: Instant) {
        for (_, reservation) in self.active.values_mut().flatten() {
            reservation.renewed_at = now;
            // The holder may have reported the same tokens to a stand-in.
            reservation.is_certain = false;
        }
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
        release_spare_capacity(&mut self.finished);
        release_spare_capacity(&mut self.active);
    }

    fn finish(&mut self, now: Instant, key: LimitedKey, holder: Actor, seq: u32) {
        if let Some(holders) = self.active.get_mut(&key) {
            holders.retain(|(actor, _)| *actor != holder);
            if holders.is_empty() {
                self.active.remove(&key);
            }
        }
        self.finished.insert((key, holder), seq);
        self.expiry.push_back((now + FINISHED_RETENTION, (key, holder), seq));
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
        let mut reservations = Reservations::new(1);
        let claim = Reservation {
            seq: u32::MAX,
            total: 0,
            tokens: 2,
            granted: 2,
            in_flight: Vec::new(),
            renewed_at: now,
            is_booking: false,
            is_certain: false,
        };
        reservations.set(KEY, holder, claim.clone());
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
