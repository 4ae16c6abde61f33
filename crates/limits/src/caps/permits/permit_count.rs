//! The held and used permit counts of one key, packed so that they can be updated atomically.

/// Invariant: `used` ≤ `held`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct PermitCount {
    pub(super) used: u32,
    pub(super) held: u32,
    /// Whether other nodes are waiting for permits, so that every release must be reported
    /// immediately.
    pub(super) contended: bool,
    /// Whether a connection has arrived since the agent last read the count.
    pub(super) arrived: bool,
    /// Whether the key is queued for the agent.
    pub(super) marked: bool,
}

/// The maximum count that fits in the packed form. No node reaches a higher limit in practice.
pub(super) const MAX_PERMITS: u32 = (1 << 30) - 1;
const ARRIVED: u64 = 1 << 61;
const CONTENDED: u64 = 1 << 62;
const MARKED: u64 = 1 << 63;

/// Returns how many free permits to keep so that new connections need not wait. The number grows
/// with `used` and is at least `min_reserve`.
pub fn spare_permits(used: u32, min_reserve: u32) -> u32 {
    (used / 4 + 1).min(64).max(min_reserve)
}

impl PermitCount {
    pub(super) fn free(self) -> u32 {
        self.held - self.used
    }

    /// Acquires a held permit.
    pub(super) fn acquire(self) -> Option<PermitCount> {
        (self.used < self.held).then(|| PermitCount { used: self.used + 1, arrived: true, ..self })
    }

    /// Acquires a free permit, or else adds one that the key's owner node has not granted, as long
    /// as at most `max` are then in use.
    pub(super) fn acquire_unconfirmed(self, max: u32) -> Option<PermitCount> {
        self.acquire().or_else(|| {
            let used = self.used + 1;
            (used <= max.min(MAX_PERMITS)).then_some(PermitCount {
                used,
                held: used,
                arrived: true,
                ..self
            })
        })
    }

    /// Releases a permit.
    pub(super) fn release(self) -> PermitCount {
        PermitCount { used: self.used.saturating_sub(1), ..self }
    }

    /// Adds `granted` held permits.
    pub(super) fn add(self, granted: u32) -> PermitCount {
        PermitCount { held: self.held.saturating_add(granted).min(MAX_PERMITS), ..self }
    }

    /// Reduces the held permits to `keep`, but not below the number in use.
    pub(super) fn keep(self, keep: u32) -> PermitCount {
        PermitCount { held: self.held.min(keep.max(self.used)), ..self }
    }

    /// Whether the cluster agent should fetch or return permits: too few or too many are free, or
    /// other nodes are waiting for the free ones. `min_reserve` is the lowest target for free
    /// permits.
    pub(super) fn needs_agent(self, min_reserve: u32) -> bool {
        self.used == 0 || self.is_off_target(min_reserve)
    }

    /// Like [`PermitCount::needs_agent`] for a long-lived key. Such a key keeps its reserve while it
    /// is unused, which a lightly loaded backend is after almost every request.
    pub(super) fn long_lived_needs_agent(self, min_reserve: u32) -> bool {
        (self.used == 0 && min_reserve == 0) || self.is_off_target(min_reserve)
    }

    fn is_off_target(self, min_reserve: u32) -> bool {
        let spare = spare_permits(self.used, min_reserve);
        let too_few = self.free() < spare.div_ceil(2);
        let too_many = self.free() > 2 * spare;
        too_few || too_many || self.contended && self.free() > 0
    }

    /// Whether no permits are held.
    pub(super) fn is_empty(self) -> bool {
        self.held == 0
    }

    /// Packs the count into one word: `held` in bits 0 to 29, `used` in 30 to 59, and the flags.
    pub(super) fn to_bits(self) -> u64 {
        let flags = [(self.arrived, ARRIVED), (self.contended, CONTENDED), (self.marked, MARKED)];
        let flags = flags.iter().map(|(set, flag)| u64::from(*set) * flag).sum::<u64>();
        (u64::from(self.used) << 30) | u64::from(self.held) | flags
    }

    pub(super) fn from_bits(bits: u64) -> PermitCount {
        PermitCount {
            used: (bits >> 30) as u32 & MAX_PERMITS,
            held: bits as u32 & MAX_PERMITS,
            arrived: bits & ARRIVED != 0,
            contended: bits & CONTENDED != 0,
            marked: bits & MARKED != 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packed_form_round_trips() {
        for used in [0, 1, 77, MAX_PERMITS] {
            for flags in 0..8 {
                let (arrived, contended, marked) = (flags & 1 != 0, flags & 2 != 0, flags & 4 != 0);
                let count = PermitCount { used, held: MAX_PERMITS, arrived, contended, marked };
                assert_eq!(PermitCount::from_bits(count.to_bits()), count);
            }
        }
    }

    #[test]
    fn unused_reserve_of_long_lived_key_does_not_wake_the_agent() {
        let count = PermitCount::default().add(2);
        assert!(!count.long_lived_needs_agent(2));
        assert!(count.needs_agent(2) && count.long_lived_needs_agent(0));
        assert!(PermitCount { contended: true, ..count }.long_lived_needs_agent(2));
    }

    #[test]
    fn used_never_exceeds_held() {
        let mut count = PermitCount::default().add(2);
        count = count.acquire().unwrap().acquire().unwrap();
        assert_eq!(count.acquire(), None);
        assert_eq!(count.keep(0).held, 2);
        assert_eq!(count.release().keep(0).held, 1);
        assert_eq!(count.acquire_unconfirmed(2), None);
        let unconfirmed = count.acquire_unconfirmed(3).unwrap();
        assert_eq!((unconfirmed.used, unconfirmed.held), (3, 3));
    }
}
