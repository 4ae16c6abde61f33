//! The owner's decision about one claim: how many tokens it grants, and whether it rejects the rest.

use std::time::Duration;

use tidegate_limits::limiter::meter::Meter;

use crate::wire::usage::{ClaimRow, GrantRow};

/// A level this close to a whole token counts as that token. Levels travel as 32-bit floats.
pub(super) const ROUNDING_TOLERANCE: f64 = 1e-4;
/// A reservation normally ends within this time and two round trips.
const REPORT_TIME: Duration = Duration::from_millis(20);

/// The tokens of one key, as its owner sees them.
pub(super) struct Supply<'a> {
    pub(super) meter: &'a Meter,
    /// The tokens that are not used.
    pub(super) level: f64,
    /// The part of `level` that requests have reserved.
    pub(super) reserved: f64,
    /// The reserved tokens, including the claim's grant, whose requests no other limit can reject.
    /// A single node would have admitted those requests already.
    pub(super) certain: f64,

    /// The part of `level` that nodes may spend from their leases.
    pub(super) leased: f64,
    pub(super) window_left: Duration,
    pub(super) round_trip: Duration,
    pub(super) is_metered: bool,
}

impl Supply<'_> {
    /// How many of the wanted tokens can be reserved now.
    pub(super) fn grantable(&self, claim: &ClaimRow) -> u32 {
        // The time of a booking is known only when all leases have ended.
        let extra = if self.leased > 0.0 { -self.leased } else { self.bookable(claim) };
        ((self.level - self.reserved + extra + ROUNDING_TOLERANCE) as u32).min(claim.wanted)
    }

    /// The response to a claim that has got `granted` tokens. Without `may_reject`, the requester
    /// must retry for the rest.
    pub(super) fn response(&self, claim: &ClaimRow, granted: u32, may_reject: bool) -> GrantRow {
        let is_short = granted < claim.wanted;
        if self.is_metered {
            // Holds last too long to wait for, but they are not usage.
            let used = (self.meter.burst() - self.level) as f32;
            return GrantRow { granted, used, retry: is_short && !may_reject, renews_lease: false };
        }
        let left = self.level - self.counted_as_used(claim, self.reserved + f64::from(granted));
        let is_rejected = may_reject && left + self.bookable(claim) + ROUNDING_TOLERANCE < 1.0;
        let level = if granted > 0 { self.level - self.reserved } else { left };
        GrantRow {
            granted,
            used: (self.meter.burst() - level) as f32,
            retry: is_short && !is_rejected,
            renews_lease: false,
        }
    }

    /// The part of the `reserved` tokens that justifies a rejection. The rest may still be released.
    fn counted_as_used(&self, claim: &ClaimRow, reserved: f64) -> f64 {
        if claim.terms.max_delay_ms > 0 {
            // Bookings last too long to wait for.
            return reserved;
        }
        // Under overload, the tokens that refill during one reservation are always reserved. If that
        // is a whole token, waiting for a release would take as long as waiting for the next token.
        let refill = self.meter.rate() * (REPORT_TIME + 2 * self.round_trip).as_secs_f64();
        let in_turnover = if refill + ROUNDING_TOLERANCE >= 1.0 { refill } else { 0.0 };
        reserved.min(in_turnover.max(self.certain))
    }

    /// The tokens that refill within the delay that the claim accepts.
    fn bookable(&self, claim: &ClaimRow) -> f64 {
        self.meter.refill_within(claim.terms.max_delay(), self.window_left)
    }
}
