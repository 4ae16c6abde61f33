//! The checks before each order for an on-demand name: its use, `ask` and the order limit.

use std::sync::atomic::Ordering::Relaxed;

use tidegate_acme::{Attempt, Demand, Failure, Permission, Record, Review, corrected_time, review};
use tidegate_base::common::time;

use crate::services::acme::job::Job;

const LOG_TARGET: &str = "tidegate::node::acme::on_demand";

/// Delay of a first order while its limit is reached.
const LIMIT_DELAY_MS: u64 = 300_000;

impl Job<'_> {
    /// Returns whether the order may start, which is always the case for a configured name. For an
    /// on-demand name, it may instead postpone the order or delete the name.
    pub(in crate::services::acme) async fn review_demand(&self) -> Result<bool, Failure> {
        let (acme, record, name) = (&self.context.acme, &self.entry.record, self.subject());
        let Some(demand) = self.entry.demand() else { return Ok(true) };
        let validity = self.entry.validity();
        // A clock that is ahead would make every name look unused and expired.
        let ca_ms = self.connect().await?.ca.time();
        let local_ms = time::unix_ms();
        let now_ms =
            validity.map_or(local_ms, |validity| corrected_time(local_ms, ca_ms, validity));
        // The first attempt directly follows the approval during the handshake, so `ask` is not
        // repeated.
        let is_just_approved = validity.is_none()
            && record.backoff.is_none()
            && demand.postponed_until_ms == 0
            && !record.is_background();
        let permission = if is_just_approved { Permission::Approved } else { acme.ask(name).await };
        let demand = Demand { used_ms: acme.last_use(&record.key), ..demand.clone() };
        let is_denied = permission.denies(&demand);
        match review(&demand, validity, permission, now_ms) {
            Review::Order if validity.is_none() && record.order.is_none() => {
                return self.reserve_order().await;
            }
            Review::Order => {
                // The name is approved again, so clear its denial and its postponement.
                if demand.is_denied {
                    self.write(|record| record.postpone(0, false))?;
                }
                return Ok(true);
            }
            Review::Postpone(delay_ms) => {
                tracing::info!(target: LOG_TARGET, name, is_denied, "postponing the order for an on-demand name");
                self.commit(|record| record.postpone(local_ms + delay_ms, is_denied)).await?;
            }
            Review::Delete => {
                tracing::info!(target: LOG_TARGET, name, is_denied, "deleting an on-demand name");
                self.commit(|record| record.delete(0, now_ms)).await?;
            }
        }
        Ok(false)
    }

    /// Counts a new order for a name's first certificate against its budget.
    /// The job's reservation already covers one order, so only further ones are added, such as for
    /// a second challenge type.
    pub(in crate::services::acme) fn count_order(&self, record: &mut Record) {
        if record.certificate.is_none() && !self.has_reserved_order.swap(false, Relaxed) {
            record.count_order(time::unix_ms());
        }
    }

    /// Removes the job's reservation from the count if no order has used it, so that an
    /// outage of the CA does not exhaust the limit.
    pub(in crate::services::acme) fn refund_order(&self, record: &mut Record) {
        if self.has_reserved_order.swap(false, Relaxed) {
            record.refund_order();
        }
    }

    /// Reserves one order within the name's budget on all nodes, and returns whether that
    /// succeeded. If several nodes reserve concurrently, the last to finish sees all reservations,
    /// and withdraws its own if they exceed the limit.
    async fn reserve_order(&self) -> Result<bool, Failure> {
        let now_ms = time::unix_ms();
        if !self.fits_order_limit(1) {
            // The agenda holds back a background first attempt exactly until its budget has room.
            let record = &self.entry.record;
            let is_held_back = record.is_background()
                && record.backoff.is_none()
                && !record.has_first_order_in_flight();
            if !is_held_back {
                self.commit(|record| record.postpone(now_ms + LIMIT_DELAY_MS, false)).await?;
            }
            return Ok(false);
        }
        self.has_reserved_order.store(true, Relaxed);
        self.commit(|record| record.count_order(now_ms)).await?;
        // The count now includes this reservation, so no further order is added.
        if self.fits_order_limit(0) {
            return Ok(true);
        }
        self.commit(|record| self.refund_order(record)).await?;
        Ok(false)
    }

    fn fits_order_limit(&self, further_orders: usize) -> bool {
        let (acme, record) = (&self.context.acme, &self.entry.record);
        let attempt = Attempt::of(record, acme.last_use(&record.key));
        let budget = acme.state.lock().replica.order_budget(time::unix_ms());
        budget.allows(record.is_background(), attempt, further_orders)
    }
}
