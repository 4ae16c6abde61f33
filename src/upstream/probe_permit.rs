//! This node's hold on the cluster-wide permit to probe one backend.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::traffic::SharedCap;

/// How long the permit is held after a failed probe, so that peers learn of the failure first.
const KEPT: Duration = Duration::from_secs(1);
/// After this many attempts without a reply from the owner, probes are sent without the permit.
const UNANSWERED: u32 = 5;

#[derive(Debug, Default)]
pub(super) struct ProbeRight {
    permit: Option<Permit>,
    /// The number of the probe that holds the permit.
    number: u64,
    /// When the permit expires, so that a stalled probe does not block other nodes.
    until: Option<Instant>,
    /// Consecutive attempts without a reply from the owner.
    unanswered: u32,
}

/// Releases the permit on drop.
#[derive(Debug)]
struct Permit(Arc<SharedCap>);

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.release();
    }
}

impl ProbeRight {
    /// Takes ownership of a permit that was acquired under `cap` for probe `number`.
    pub(super) fn by(cap: Arc<SharedCap>, number: u64, until: Option<Instant>) -> Self {
        ProbeRight { permit: Some(Permit(cap)), number, until, ..ProbeRight::default() }
    }

    /// Assigns the permit to another probe. Returns whether this node still holds it.
    pub(super) fn take_up(&mut self, number: u64, until: Option<Instant>) -> bool {
        (self.number, self.until) = (number, until);
        self.permit.is_some()
    }

    /// Records that no owner replied. Returns whether to probe without the permit, as a standalone
    /// node does.
    pub(super) fn goes_without(&mut self) -> bool {
        self.unanswered += 1;
        self.unanswered >= UNANSWERED
    }

    /// Records the owner's reply that another node holds the permit.
    pub(super) fn refused(&mut self) {
        self.unanswered = 0;
    }

    /// Releases the permit when probe `number` ends, after a delay if it `failed`. Does nothing if
    /// a later probe has taken the permit over.
    pub(super) fn give_back(&mut self, number: u64, failed: bool, now: Instant) {
        match self.permit {
            Some(_) if number != self.number => {}
            Some(_) if failed => self.until = Some(now + KEPT),
            _ => self.permit = None,
        }
    }

    /// Releases the permit if it has expired. Otherwise returns its expiry time.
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
