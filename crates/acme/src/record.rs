//! The replicated state of one account or certificate.
//!
//! A record is a last-writer-wins register. Field names are a storage and wire format, so new fields
//! need defaults. All times are Unix milliseconds.

use serde::{Deserialize, Serialize};
use tidegate_base::common::{NodeId, stable_hash};

use crate::order::{Account, FailureKind, Issued, PendingOrder};

const MAX_FAILED_NODES: usize = 64;
pub(crate) const HOUR_MS: u64 = 3_600_000;
/// The period in which Let's Encrypt limits the new orders of an account.
pub(crate) const ORDER_WINDOW_MS: u64 = 3 * HOUR_MS;
/// Minimum time for which the deletion of an on-demand name is remembered.
const MIN_DELETION_MS: u64 = 7 * 24 * HOUR_MS;

/// Identifies a record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordKey {
    /// The CA's directory URL.
    pub directory: String,
    /// The certificate's name, or `None` for the account.
    pub name: Option<String>,
}

/// The hash of a [`RecordKey`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RecordId(pub u64);

/// The state of one account or certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The account or certificate that the record describes.
    pub key: RecordKey,
    /// For a certificate, the time at which it was obtained, by the CA's clock. For an account, the
    /// number of earlier accounts that the CA has stopped accepting.
    pub generation: u64,
    /// The time of the last change. It increases even if the writer's clock is behind.
    pub updated_ms: u64,
    /// The process that made the last change.
    pub writer: u64,
    /// The account, in an account record.
    pub registration: Option<Registration>,
    /// The newest certificate.
    pub certificate: Option<Obtained>,
    /// The CA's renewal information for that certificate, once it has been requested.
    pub renewal: Option<Renewal>,
    /// The number of consecutive certificates that were due soon after they were issued.
    #[serde(default)]
    pub early_renewals: u32,
    /// Whether an operator has requested a renewal.
    #[serde(default)]
    pub is_renewal_requested: bool,
    /// The unfinished order.
    pub order: Option<PendingOrder>,
    /// The failures since the last success.
    pub backoff: Option<Backoff>,
    /// The IDs of the nodes on which a task has failed, with the latest last.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failed_nodes: Vec<u64>,
    /// Whether the node that obtained the certificate disagreed with the CA about the time.
    #[serde(default)]
    pub had_wrong_clock: bool,
    /// The dns-01 values that may exist in a zone.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub txt_values: Vec<TxtValue>,
    /// The times of the latest orders for the first certificate of a name in `domains`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub configured_orders_ms: Vec<u64>,
    /// Set if the name is an on-demand name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on_demand: Option<Demand>,
}

/// The state of an on-demand name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Demand {
    /// The latest handshake that the record's writer knew of.
    pub used_ms: u64,
    /// The times of the latest orders that count against `max_orders_per_hour`.
    pub orders_ms: Vec<u64>,
    /// The times of the latest orders that count against `max_background_orders`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub background_orders_ms: Vec<u64>,
    /// Set while the first order runs in the background: the time from which clients need it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub needed_at_ms: Option<u64>,
    /// No order starts before this time.
    pub postponed_until_ms: u64,
    /// Whether the latest decision of `ask` was a denial.
    pub is_denied: bool,
    /// Set if the name is deleted. Until this time, the record overrides the copies of absent nodes.
    pub deleted_until_ms: Option<u64>,
}

impl Demand {
    /// Maximum time between two reviews of a name whose order is postponed.
    pub const MAX_POSTPONEMENT_MS: u64 = 6 * HOUR_MS;

    /// The state with only its last use and its order times.
    fn reset(self) -> Demand {
        let Demand { used_ms, orders_ms, background_orders_ms, .. } = self;
        Demand { used_ms, orders_ms, background_orders_ms, ..Demand::default() }
    }
}

/// One value of a TXT record set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TxtValue {
    /// The ID of the DNS provider that added it.
    pub provider: String,
    /// The name of the record set after following aliases, with a trailing dot.
    pub owner: String,
    /// The text.
    pub value: String,
}

/// An account and how it was registered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Registration {
    /// The credentials.
    pub account: Account,
    /// The contact address that the CA has on file.
    pub email: Option<String>,
    /// The time of registration.
    pub created_ms: u64,
}

/// A certificate and the node that obtained it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Obtained {
    /// The chain and the key.
    pub issued: Issued,
    /// The node's name.
    pub ordered_by: String,
}

/// The result of the last request for renewal information (RFC 9773).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Renewal {
    /// A random time in the CA's suggested window. `None` if the CA has suggested none.
    pub renew_at_ms: Option<u64>,
    /// When to repeat the request.
    pub check_at_ms: u64,
}

/// Consecutive failures, and the time of the next attempt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backoff {
    /// The class of the latest failure.
    pub kind: FailureKind,
    /// The latest error.
    pub message: String,
    /// The number of failures.
    pub count: u32,
    /// The number of consecutive failures of this `kind`.
    pub streak: u32,
    /// The number of failures that count against the CA's limits.
    #[serde(default)]
    pub slow_count: u32,
    /// The time of the latest failure.
    pub at_ms: u64,
    /// The time of the next attempt.
    pub retry_at_ms: u64,
    /// The end of the CA's `Retry-After`. Nothing moves the next attempt before it.
    pub not_before_ms: u64,
    /// A hash of the settings with which the attempt failed.
    pub settings: u64,
}

/// The precedence of a record among those with the same key. The highest wins.
///
/// A newer certificate wins over any progress or failure in renewing an older one. Of two accounts
/// from the two sides of a partition, the older one wins, because CAA records may name it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Version(pub(crate) [u64; 4]);

impl RecordKey {
    /// The key of the account at `directory`.
    pub fn account(directory: &str) -> RecordKey {
        RecordKey { directory: directory.to_owned(), name: None }
    }

    /// The key of the certificate for `name` from `directory`.
    pub fn certificate(directory: &str, name: &str) -> RecordKey {
        RecordKey { directory: directory.to_owned(), name: Some(name.to_owned()) }
    }

    /// The ID, which is the same on every node.
    pub fn id(&self) -> RecordId {
        let name = self.name.as_deref().unwrap_or_default();
        RecordId(stable_hash(stable_hash(0, self.directory.as_bytes()), name.as_bytes()))
    }
}

impl Record {
    /// Creates the empty record, which has the lowest version.
    pub fn new(key: RecordKey) -> Record {
        Record {
            key,
            generation: 0,
            updated_ms: 0,
            writer: 0,
            registration: None,
            certificate: None,
            renewal: None,
            early_renewals: 0,
            is_renewal_requested: false,
            order: None,
            backoff: None,
            failed_nodes: Vec::new(),
            had_wrong_clock: false,
            txt_values: Vec::new(),
            configured_orders_ms: Vec::new(),
            on_demand: None,
        }
    }

    /// The record's precedence. Versions compare by generation, then by account age (the older
    /// account wins), then by the time of the last change, and finally by writer.
    pub fn version(&self) -> Version {
        let seniority = self.registration.as_ref().map_or(0, |r| u64::MAX - r.created_ms);
        Version([self.generation, seniority, self.updated_ms, self.writer])
    }

    /// Whether the record contains an account or a certificate.
    pub fn has_result(&self) -> bool {
        self.registration.is_some() || self.certificate.is_some()
    }

    /// Returns a copy with the changes of `edit` and a higher version.
    pub fn edited(&self, writer: u64, now_ms: u64, edit: impl FnOnce(&mut Record)) -> Record {
        let mut record = self.clone();
        edit(&mut record);
        Record { updated_ms: now_ms.max(self.updated_ms.saturating_add(1)), writer, ..record }
    }

    /// Replaces the certificate, and clears everything that concerned the previous one.
    pub fn set_certificate(&mut self, certificate: Obtained, now_ms: u64) {
        *self = Record {
            generation: now_ms.max(self.generation.saturating_add(1)),
            certificate: Some(certificate),
            txt_values: std::mem::take(&mut self.txt_values),
            configured_orders_ms: std::mem::take(&mut self.configured_orders_ms),
            on_demand: self.on_demand.take().map(Demand::reset),
            ..Record::new(self.key.clone())
        };
    }

    /// Returns a copy that marks the name as an on-demand name that was used at `now_ms`.
    pub fn demanded(&self, now_ms: u64) -> Record {
        let demand =
            Demand { used_ms: now_ms, ..self.on_demand.clone().unwrap_or_default().reset() };
        // With writer 0 and time 0, the version rises by the smallest step and is the same on every
        // node. A later handshake on another node therefore cannot supersede the name's order.
        self.edited(0, 0, |record| record.on_demand = Some(demand))
    }

    /// Whether the name waits for a first order that no visitor has requested.
    pub fn is_background(&self) -> bool {
        self.on_demand.as_ref().is_some_and(|demand| demand.needed_at_ms.is_some())
    }

    /// Lets the first order start for a visitor, within `max_orders_per_hour`.
    pub fn expedite(&mut self, now_ms: u64) {
        let Some(demand) = &mut self.on_demand else { return };
        // Unlike 0, this value makes the order repeat the `ask` request.
        demand.postponed_until_ms = 1;
        demand.used_ms = now_ms;
        // The first visitor suggests that the DNS record has been corrected since the failure.
        if demand.needed_at_ms.take().is_some()
            && let Some(backoff) = &mut self.backoff
        {
            backoff.retry_at_ms = backoff.not_before_ms;
        }
    }

    /// Delays the next order of an on-demand name.
    pub fn postpone(&mut self, until_ms: u64, is_denied: bool) {
        if let Some(demand) = &mut self.on_demand {
            (demand.postponed_until_ms, demand.is_denied) = (until_ms, is_denied);
        }
    }

    /// Deletes an on-demand name whose certificate is valid until `expiry_ms`. The backoff and the
    /// order times remain, so that adding the name again does not bypass them.
    pub fn delete(&mut self, expiry_ms: u64, now_ms: u64) {
        self.generation = now_ms.max(self.generation.saturating_add(1));
        (self.certificate, self.order, self.renewal) = (None, None, None);
        self.is_renewal_requested = false;
        self.on_demand.get_or_insert_default().deleted_until_ms =
            Some(expiry_ms.max(now_ms + MIN_DELETION_MS));
    }

    /// Counts an order for the first certificate against the name's budget.
    pub fn count_order(&mut self, now_ms: u64) {
        let times = self.charged_orders();
        times.retain(|time| time.abs_diff(now_ms) < ORDER_WINDOW_MS);
        times.push(now_ms);
    }

    /// Reverses the latest [`Record::count_order`].
    pub fn refund_order(&mut self) {
        self.charged_orders().pop();
    }

    fn charged_orders(&mut self) -> &mut Vec<u64> {
        let Some(demand) = &mut self.on_demand else { return &mut self.configured_orders_ms };
        if demand.needed_at_ms.is_some() {
            &mut demand.background_orders_ms
        } else {
            &mut demand.orders_ms
        }
    }

    /// The times of the counted orders in all budgets.
    fn order_times(&self) -> impl Iterator<Item = u64> {
        let demand = self.on_demand.iter();
        let times =
            demand.flat_map(|demand| demand.orders_ms.iter().chain(&demand.background_orders_ms));
        times.chain(&self.configured_orders_ms).copied()
    }

    /// The number of counted orders in the last `period_ms`.
    pub(crate) fn orders_within(&self, period_ms: u64, now_ms: u64) -> usize {
        self.order_times().filter(|time| time.abs_diff(now_ms) < period_ms).count()
    }

    /// Whether an order for the first certificate is reserved or unfinished.
    pub fn has_first_order_in_flight(&self) -> bool {
        // The generation of a record without a certificate is the time of its deletion.
        let ended_ms =
            self.backoff.as_ref().map_or(0, |backoff| backoff.at_ms).max(self.generation);
        self.certificate.is_none()
            && (self.order.is_some() || self.order_times().any(|time| time > ended_ms))
    }

    pub(crate) fn postponed_until(&self) -> u64 {
        self.on_demand.as_ref().map_or(0, |demand| demand.postponed_until_ms)
    }

    /// Makes `node` the last choice for the next task.
    pub fn demote(&mut self, node: NodeId) {
        self.failed_nodes.retain(|failed| *failed != node.0);
        self.failed_nodes.push(node.0);
        self.failed_nodes.drain(..self.failed_nodes.len().saturating_sub(MAX_FAILED_NODES));
    }

    /// Records a failed order or registration on `node`.
    pub fn set_failure(&mut self, backoff: Backoff, node: NodeId) {
        self.backoff = Some(backoff);
        self.demote(node);
        self.order.iter_mut().for_each(|order| order.failures = order.failures.saturating_add(1));
        // If the renewal was due only by a wrong clock, the next check clears the failure.
        self.renewal.iter_mut().for_each(|renewal| renewal.check_at_ms = 0);
    }

    /// Discards the account, so that a new one is registered.
    pub fn discard_account(&mut self) {
        let generation = self.generation.saturating_add(1);
        *self = Record { generation, ..Record::new(self.key.clone()) };
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{DIRECTORY, obtained, registration};
    use super::*;

    #[test]
    fn new_certificate_wins_over_later_progress_on_the_old_one() {
        let empty = Record::new(RecordKey::certificate(DIRECTORY, "a.test"));
        let set = |base: &Record, writer, now| {
            base.edited(writer, now, |record| record.set_certificate(obtained("a.test", 0, 9), now))
        };
        let old = set(&empty, 1, 1000);
        // The second writer's clock is behind.
        let new = set(&old, 2, 500);
        let progress = old.edited(3, 9000, |record| record.is_renewal_requested = true);
        assert!(old.version() < progress.version());
        assert!(progress.version() < new.version());
    }

    #[test]
    fn older_account_wins_until_it_is_discarded() {
        let empty = Record::new(RecordKey::account(DIRECTORY));
        let register = |base: &Record, now| {
            base.edited(1, now, |record| record.registration = Some(registration(now)))
        };
        let (older, newer) = (register(&empty, 1000), register(&empty, 2000));
        assert!(empty.edited(2, 9000, |_| ()).version() < newer.version());
        assert!(newer.version() < older.version());
        let discarded = older.edited(1, 3000, Record::discard_account);
        assert!(older.version() < discarded.version());
        assert!(discarded.version() < register(&discarded, 4000).version());
    }
}
