//! The right to probe one backend, as far as this node has it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::traffic::SharedCap;

/// After a probe that failed the right is kept for so long: by then the other nodes know, and wait.
const KEPT: Duration = Duration::from_secs(1);
/// Without an owner who could grant it, probes go without the right after so many attempts.
const UNANSWERED: u32 = 5;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct ProbeRight {
    permit: Option<Permit>,
    /// The probe that it is for.
    number: u64,
    /// Until when it is kept: a probe may tell nothing for long, and others are not to wait for it.
    until: Option<Instant>,
    /// Attempts in a row that no owner answered.
    unanswered: u32,
}

/// The cluster's one permit for probes of a backend.
#[derive(Debug)]
struct Permit(Arc<SharedCap>);

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.release();
    }
}

impl ProbeRight {
    /// The right to send the probe `number`, by a permit that was acquired under `cap`.
    pub(super) fn by(cap: Arc<SharedCap>, number: u64, until: Option<Instant>) -> Self {
        ProbeRight { permit: Some(Permit(cap)), number, until, ..ProbeRight::default() }
    }

    /// Takes the right up again for another probe, if it is still here.
    pub(super) fn take_up(&mut self, number: u64, until: Option<Instant>) -> bool {
        (self.number, self.until) = (number, until);
        self.permit.is_some()
    }

    /// No owner has answered; whether the probe goes without the right, as it does at a node alone.
    pub(super) fn goes_without(&mut self) -> bool {
        self.unanswered += 1;
        self.unanswered >= UNANSWERED
    }

    /// An owner has answered, that another node has the right.
    pub(super) fn refused(&mut self) {
        self.unanswered = 0;
    }

    /// The probe `number` has ended: gives the right back, a little later when it has `failed`. Another
    /// one may have it by now.
    pub(super) fn give_back(&mut self, number: u64, failed: bool, now: Instant) {
        match self.permit {
            Some(_) if number != self.number => {}
            Some(_) if failed => self.until = Some(now + KEPT),
            _ => self.permit = None,
        }
    }

    /// Gives the right back when it was kept long enough; until when it is kept.
    pub(super) fn expire(&mut self, now: Instant) -> Option<Instant> {
        if self.until.is_some_and(|until| until <= now) {
            (self.permit, self.until) = (None, None);
        }
        self.until
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::{KeyHash, LimitId, time};
    use crate::traffic::{CapKey, PermitControl as _, PermitStore};

    #[test]
    fn a_probe_that_tells_nothing_leaves_the_right_to_others() {
        let (permits, now) = (PermitStore::default(), time::now());
        let key = CapKey { limit: LimitId::of_rule(&"web".into()), key: KeyHash(1) };
        let cap = permits.shared_cap(key, 1);
        permits.add(key, 1, 1);
        let begin = |number| {
            assert!(cap.acquire());
            ProbeRight::by(Arc::clone(&cap), number, Some(now + KEPT))
        };
        let mut right = begin(1);
        right.expire(now);
        assert_eq!(cap.used(), 1);
        right.expire(now + KEPT);
        assert_eq!(cap.used(), 0, "its probe is still under way");
        right = begin(2);
        right.give_back(1, false, now);
        assert_eq!(cap.used(), 1, "that of the next probe");
        right.give_back(2, false, now);
        assert_eq!(cap.used(), 0);
    }
}
