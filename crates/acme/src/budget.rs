//! The limits on orders for first certificates. Renewals are exempt, as they are at Let's Encrypt.

use crate::plan::OrderLimits;
use crate::record::{HOUR_MS, ORDER_WINDOW_MS, Record};

/// The new orders that Let's Encrypt allows per account in [`ORDER_WINDOW_MS`].
const CA_LIMIT: usize = 300;
/// Failing configured names may use this part of [`CA_LIMIT`], which leaves the rest for new names.
const FAILURE_SHARE: usize = CA_LIMIT / 2;
/// Beyond that share, they get [`PACED_ORDERS`] in this time. Let's Encrypt refills ten orders
/// meanwhile, so its limit recovers.
const PACE_MS: u64 = 360_000;
const PACED_ORDERS: usize = 6;
/// The handshakes that waited for a failed order end within this time, and are no new visitors.
const VISITOR_MARGIN_MS: u64 = 2000;

/// The cluster's recent orders, and their limits.
#[derive(Clone, Copy, Debug, Default)]
pub struct OrderBudget {
    /// The orders for visitors in the last hour.
    pub hourly: Usage,
    /// The background orders in the last three hours.
    pub background: Usage,
    /// All orders in the last three hours. An order in flight counts twice, because it may fall
    /// back to a second challenge type.
    total: usize,
    /// The orders in the last three hours for names whose latest attempt has failed.
    failed: usize,
    /// The part of `failed` that is from the last [`PACE_MS`]. An order in flight counts twice.
    recently_failed: usize,
}

/// The use of one limit.
#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    /// The number of orders.
    pub orders: usize,
    /// The limit.
    pub max: usize,
    /// The orders for names whose latest attempt has failed.
    failed: usize,
}

/// Decides how much of its limit an order may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attempt {
    /// A first attempt, a retry after an outage of the CA, or a retry that an operator requested.
    Regular,
    /// A retry for a name that has had a visitor since it failed.
    VisitedRetry,
    /// Any other retry.
    IdleRetry,
}

impl Attempt {
    /// Classifies the next order of `record`, whose latest visitor came at `used_ms`.
    pub fn of(record: &Record, used_ms: u64) -> Attempt {
        let Some(backoff) = &record.backoff else { return Attempt::Regular };
        if backoff.slow_count == 0 || backoff.retry_at_ms <= backoff.at_ms {
            Attempt::Regular
        } else if used_ms.saturating_sub(backoff.at_ms) > VISITOR_MARGIN_MS {
            Attempt::VisitedRetry
        } else {
            Attempt::IdleRetry
        }
    }
}

impl OrderBudget {
    pub(crate) fn new<'a>(
        limits: OrderLimits,
        records: impl Iterator<Item = &'a Record>,
        now_ms: u64,
    ) -> OrderBudget {
        let mut budget = OrderBudget::default();
        (budget.hourly.max, budget.background.max) = (limits.per_hour, limits.background);
        let count = |times: &[u64], period_ms: u64| {
            times.iter().filter(|time| time.abs_diff(now_ms) < period_ms).count()
        };
        for record in records {
            budget.total += record.orders_within(ORDER_WINDOW_MS, now_ms);
            budget.total += usize::from(record.has_first_order_in_flight());
            if record.backoff.is_some() {
                budget.failed += record.orders_within(ORDER_WINDOW_MS, now_ms);
                let recent = record.orders_within(PACE_MS, now_ms);
                budget.recently_failed += recent;
                budget.recently_failed +=
                    usize::from(recent > 0 && record.has_first_order_in_flight());
            }
            let Some(demand) = &record.on_demand else { continue };
            budget.hourly.add(count(&demand.orders_ms, HOUR_MS), record);
            budget.background.add(count(&demand.background_orders_ms, ORDER_WINDOW_MS), record);
        }
        budget
    }

    /// Whether the limits allow `further` orders beyond those that are counted.
    pub fn allows(&self, is_background: bool, attempt: Attempt, further: usize) -> bool {
        let usage = if is_background { self.background } else { self.hourly };
        // Without background orders, `max_orders_per_hour` alone applies.
        let is_shared = is_background || self.background.orders > 0;
        // A limit above that of Let's Encrypt shows that the CA allows more.
        let is_capped = self.hourly.max * 3 <= CA_LIMIT && self.background.max <= CA_LIMIT;
        if is_shared && is_capped && self.total + 2 * further > CA_LIMIT {
            return false;
        }
        usage.allows(attempt, further)
    }

    /// The number of retries for configured names that may start now. A retry that succeeds makes room
    /// for the next, so all names recover quickly once a common cause is fixed.
    pub(crate) fn room_for_retries(&self) -> usize {
        let paced = PACED_ORDERS.saturating_sub(self.recently_failed);
        // Each retry may need two orders.
        paced.max(FAILURE_SHARE.saturating_sub(self.total)) / 2
    }

    /// Whether failing names have used their share of the CA's limit.
    pub(crate) fn is_failure_share_used(&self) -> bool {
        self.failed >= FAILURE_SHARE
    }
}

impl Usage {
    fn add(&mut self, orders: usize, record: &Record) {
        self.orders += orders;
        if record.backoff.is_some() {
            self.failed += orders;
        }
    }

    /// Retries leave part of the limit, because a few wrong DNS records would otherwise block all
    /// new names. Successful orders do not reduce the share of visited retries.
    fn allows(self, attempt: Attempt, further: usize) -> bool {
        let is_within_share = match attempt {
            Attempt::Regular => true,
            Attempt::VisitedRetry => self.failed + further <= self.max - self.max / 4,
            Attempt::IdleRetry => self.orders + further <= self.max.div_ceil(2),
        };
        is_within_share && self.orders + further <= self.max
    }
}

#[cfg(test)]
mod tests {
    use super::Attempt::{IdleRetry, Regular, VisitedRetry};
    use super::*;
    use crate::record::{Backoff, RecordKey};
    use crate::testing::{DIRECTORY, failed_validation};

    const LIMITS: OrderLimits = OrderLimits { per_hour: 60, background: 120 };

    fn ordered(orders: usize, is_background: bool, at_ms: u64) -> Record {
        let mut record = Record::new(RecordKey::certificate(DIRECTORY, "a.test")).demanded(at_ms);
        record.on_demand.as_mut().unwrap().needed_at_ms = is_background.then_some(at_ms);
        (0..orders).for_each(|_| record.count_order(at_ms));
        record
    }

    #[test]
    fn retries_leave_orders_to_new_names_and_visited_names_are_not_starved() {
        for (healthy, failed, expected) in [
            (0, 29, [true, true, true]),
            (29, 30, [true, true, false]),
            (0, 45, [true, false, false]),
            (60, 0, [false, false, false]),
        ] {
            let failed =
                Record { backoff: Some(failed_validation(1)), ..ordered(failed, false, 1) };
            let budget = OrderBudget::new(LIMITS, [ordered(healthy, false, 1), failed].iter(), 2);
            assert_eq!(
                [Regular, VisitedRetry, IdleRetry].map(|kind| budget.allows(false, kind, 1)),
                expected
            );
            assert!(budget.allows(true, IdleRetry, 1), "the background budget is separate");
        }
    }

    #[test]
    fn retry_is_classified_by_its_cause_and_its_visitors() {
        let failed = failed_validation(10);
        for (backoff, used_ms, expected) in [
            (failed.clone(), 50, IdleRetry),
            (failed.clone(), 60_000, VisitedRetry),
            (Backoff { retry_at_ms: 10, ..failed.clone() }, 0, Regular),
            (Backoff { slow_count: 0, ..failed }, 0, Regular),
        ] {
            let record = Record { backoff: Some(backoff), ..ordered(1, false, 1) };
            assert_eq!(Attempt::of(&record, used_ms), expected);
        }
    }

    #[test]
    fn all_orders_together_stay_within_the_limit_of_the_ca() {
        for (per_hour, expected_peak) in [(60, 299..=300), (100, 299..=300), (110, 400..=500)] {
            let limits = OrderLimits { per_hour, ..LIMITS };
            let mut configured = Record::new(RecordKey::certificate(DIRECTORY, "app.test"));
            (0..25).for_each(|_| configured.count_order(0));
            let (mut records, mut peak) = (vec![configured], 0);
            for now_ms in (0..7 * HOUR_MS).step_by(600_000) {
                for is_background in [true, false] {
                    while OrderBudget::new(limits, records.iter(), now_ms).allows(
                        is_background,
                        Regular,
                        1,
                    ) {
                        // Every attempt falls back to a second challenge type, and fails.
                        let backoff = Some(failed_validation(now_ms));
                        records.push(Record { backoff, ..ordered(2, is_background, now_ms) });
                    }
                }
                let orders =
                    records.iter().map(|record| record.orders_within(ORDER_WINDOW_MS, now_ms));
                peak = orders.sum::<usize>().max(peak);
            }
            assert!(expected_peak.contains(&peak), "{peak} orders with {per_hour} per hour");
        }
    }
}
