//! Decides whether an on-demand name gets the order that is due. Times are Unix milliseconds.

use crate::record::{Demand, HOUR_MS};
use crate::schedule::Validity;

/// A name without a certificate is deleted if no client has requested it for this long.
const PENDING_LIFETIME_MS: u64 = 24 * 3_600_000;
/// A background order is attempted for this long after it is needed, even without visitors.
const BACKGROUND_LIFETIME_MS: u64 = 30 * PENDING_LIFETIME_MS;
/// Delay of a first order while `ask` fails.
const ASK_RETRY_MS: u64 = 60_000;

/// The result of an `ask` request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permission {
    /// The name may have a certificate.
    Approved,
    /// The name may have no certificate.
    Denied,
    /// The request failed.
    Unknown,
}

/// What happens to a name whose order is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Review {
    /// The order starts.
    Order,
    /// The name is reviewed again after this many milliseconds.
    Postpone(u64),
    /// The name is deleted.
    Delete,
}

/// Decides what to do with an on-demand name whose order is due. A name that is denied or no longer
/// used is deleted, but not before its certificate has expired, so that a wrong denial can be
/// corrected. `validity` is `None` if the name has no certificate.
pub fn review(
    demand: &Demand,
    validity: Option<Validity>,
    permission: Permission,
    now_ms: u64,
) -> Review {
    let lifetime = validity.map_or(PENDING_LIFETIME_MS, Validity::lifetime);
    let is_expected = demand
        .needed_at_ms
        .is_some_and(|at_ms| now_ms.saturating_sub(at_ms) < BACKGROUND_LIFETIME_MS);
    let is_unused = !is_expected && now_ms.saturating_sub(demand.used_ms) >= lifetime;
    let is_unwanted = is_unused || permission.denies(demand);
    match validity {
        Some(validity) if is_unwanted && now_ms < validity.not_after_ms => {
            let delay = validity.max_retry_delay().min(Demand::MAX_POSTPONEMENT_MS);
            Review::Postpone(delay.min(validity.not_after_ms - now_ms))
        }
        // A brief error in the endpoint must not delete the whole queue of a migration.
        None if is_unwanted && is_expected => Review::Postpone(HOUR_MS),
        _ if is_unwanted => Review::Delete,
        // A first order needs an explicit approval, whereas a renewal proceeds while `ask` fails.
        None if permission == Permission::Unknown => Review::Postpone(ASK_RETRY_MS),
        _ => Review::Order,
    }
}

impl Permission {
    /// Whether the name counts as denied. After a failed request, the previous decision applies.
    pub fn denies(self, demand: &Demand) -> bool {
        self == Permission::Denied || (self == Permission::Unknown && demand.is_denied)
    }
}

#[cfg(test)]
mod tests {
    use super::Permission::{Approved, Denied, Unknown};
    use super::*;
    use crate::testing::DAY_MS;

    #[test]
    fn background_name_needs_no_visitor_until_long_after_it_is_needed() {
        let demand = Demand { needed_at_ms: Some(30 * DAY_MS), ..Demand::default() };
        assert_eq!(review(&demand, None, Approved, 59 * DAY_MS), Review::Order);
        assert_eq!(review(&demand, None, Approved, 61 * DAY_MS), Review::Delete);
        assert_eq!(review(&demand, None, Denied, DAY_MS), Review::Postpone(HOUR_MS));
    }

    #[test]
    fn unwanted_names_are_kept_until_they_expire() {
        let issued = Some(Validity { not_before_ms: 60 * DAY_MS, not_after_ms: 150 * DAY_MS });
        let postponed = Review::Postpone(Demand::MAX_POSTPONEMENT_MS);
        for (validity, used_day, is_denied, permission, day, expected) in [
            (issued, 31, true, Approved, 120, Review::Order),
            (issued, 119, false, Unknown, 120, Review::Order),
            (issued, 119, true, Unknown, 120, postponed),
            (issued, 119, false, Denied, 120, postponed),
            (issued, 30, false, Approved, 120, postponed),
            (issued, 149, false, Denied, 150, Review::Delete),
            (issued, 30, false, Approved, 150, Review::Delete),
            (None, 1, false, Approved, 1, Review::Order),
            (None, 1, false, Unknown, 1, Review::Postpone(ASK_RETRY_MS)),
            (None, 1, false, Denied, 1, Review::Delete),
            (None, 1, false, Approved, 2, Review::Delete),
        ] {
            let demand = Demand { used_ms: used_day * DAY_MS, is_denied, ..Demand::default() };
            let actual = review(&demand, validity, permission, day * DAY_MS);
            assert_eq!(actual, expected, "{demand:?}, {permission:?} on day {day}");
        }
    }
}
