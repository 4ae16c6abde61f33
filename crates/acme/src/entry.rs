//! One record as a node sees it: with its parsed certificate and the node's own settings.

use std::cmp::Reverse;
use std::sync::Arc;

use tidegate_base::common::{NodeId, stable_hash};

use crate::certificates::LoadedCertificate;
use crate::plan::{DnsProvider, IssuerPlan, LETSENCRYPT_STAGING};
use crate::record::{Backoff, Demand, Record, RecordId, RecordKey};
use crate::schedule::{Settings, Validity, bounded, renewal_time, retry_time};
use crate::status::{CertificateStatus, FailureStatus, RenewalSource, ServedCertificate};

/// After this many failed attempts, which take about a month, an on-demand name is retried rarely.
const MAX_FREQUENT_ATTEMPTS: u32 = 120;
/// Let's Encrypt blocks a name after 1,152 consecutive failed validations, and forgives one per day.
/// An attempt can fail twice.
const RARE_RETRY_MS: u64 = 2 * 24 * 3_600_000;

/// A record and the local state that belongs to it.
#[derive(Clone, Debug)]
pub struct Entry {
    /// The replicated state.
    pub record: Record,
    /// The record's certificate.
    pub certificate: Option<Arc<LoadedCertificate>>,
    /// Set if this node's configuration contains the name or the directory, or the name is on demand.
    pub managed: Option<Managed>,
    /// Whether this node treats the name as an on-demand name. It is deleted unless it is managed.
    pub is_on_demand: bool,
    /// The earliest local time at which the record had its current backoff and check time. Delays
    /// that a faster clock has written count from here.
    pub(crate) seen_ms: u64,
}

/// How this node manages a record.
#[derive(Clone, Debug)]
pub struct Managed {
    /// The issuer.
    pub issuer: Arc<IssuerPlan>,
    /// Identifies the issuer's settings in a backoff.
    pub settings: Settings,
}

/// Work that needs the CA.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Task {
    /// Register the account.
    Register,
    /// Start or resume an order.
    Order,
    /// Request renewal information.
    CheckRenewal,
}

/// Each queue has its own slots and pauses, so that new names cannot delay renewals.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Queue {
    /// Accounts, and orders that replace a certificate.
    Renewal,
    /// The first order for a name at a CA.
    FirstOrder,
    /// The first order for an on-demand name.
    OnDemand,
    /// The first order for an on-demand name that no visitor waits for.
    Background,
    /// Requests for renewal information.
    Check,
    /// Removals of leftover TXT values.
    Cleanup,
}

impl Entry {
    /// The state of an on-demand name that is not deleted.
    pub fn demand(&self) -> Option<&Demand> {
        if self.is_on_demand && self.managed.is_some() {
            self.record.on_demand.as_ref()
        } else {
            None
        }
    }

    /// The earliest time for the next order of an on-demand name, or 0 if it is not postponed. The
    /// delay is capped, because the node that wrote it may have a fast clock.
    fn postponed_until(&self) -> u64 {
        let latest_ms = self.seen_ms.saturating_add(Demand::MAX_POSTPONEMENT_MS);
        self.demand().map_or(0, |demand| demand.postponed_until_ms.min(latest_ms))
    }

    /// The validity period of the record's certificate.
    pub fn validity(&self) -> Option<Validity> {
        Some(Validity::of(&self.certificate.as_ref()?.info))
    }

    /// A sort key for choosing among the certificates for one name; the greatest is served. In
    /// order of importance, it prefers a certificate that has not expired, one from the configured
    /// CA, one that is not from a staging CA, and the most recently updated record. Returns `None`
    /// if the record has no certificate.
    pub(crate) fn preference(&self, now_ms: u64) -> Option<(bool, bool, bool, u64, RecordId)> {
        let (record, is_valid) = (&self.record, now_ms < self.validity()?.not_after_ms);
        let is_trusted = record.key.directory != LETSENCRYPT_STAGING;
        Some((is_valid, self.managed.is_some(), is_trusted, record.updated_ms, record.key.id()))
    }

    /// The next task and the time at which it is due, if this node manages the record.
    pub fn next_task(&self, now_ms: u64) -> Option<(Task, u64)> {
        let (record, settings) = (&self.record, self.managed.as_ref()?.settings);
        let retry_at = self.backoff(now_ms).map_or(0, |backoff| retry_time(&backoff, settings));
        // A record without a name is an account, whose only task is its registration.
        if record.key.name.is_none() {
            return record.registration.is_none().then_some((Task::Register, retry_at));
        }
        // A time of 0 means that the order is due immediately.
        let renew_at = self.scheduled_renewal(now_ms).unwrap_or(0);
        let check_at = self.check_time().max(retry_at);
        if check_at < renew_at && now_ms < renew_at {
            Some((Task::CheckRenewal, check_at))
        } else {
            Some((Task::Order, renew_at.max(retry_at).max(self.postponed_until())))
        }
    }

    /// When the renewal is due. `None` if an order is needed regardless of the time.
    pub fn scheduled_renewal(&self, now_ms: u64) -> Option<u64> {
        if self.record.order.is_some() || self.record.is_renewal_requested {
            return None;
        }
        let (due_ms, _) = renewal_time(&self.record, self.validity()?, now_ms);
        Some(due_ms)
    }

    /// When to request renewal information next, in Unix milliseconds. Returns 0 (immediately) if
    /// there is no certificate or no information yet. The stored time is capped, because the node
    /// that wrote it may have a fast clock.
    pub fn check_time(&self) -> u64 {
        self.record.renewal.zip(self.validity()).map_or(0, |(renewal, validity)| {
            renewal.check_at_ms.min(self.seen_ms.saturating_add(validity.max_check_interval()))
        })
    }

    /// The times of the backoff by this node's clock.
    pub fn backoff(&self, now_ms: u64) -> Option<Backoff> {
        let backoff = self.record.backoff.as_ref()?;
        // A failure in the future was recorded by a faster clock, so the delay counts from when
        // this node first saw it.
        let start_ms =
            if backoff.at_ms > now_ms { self.seen_ms.min(now_ms) } else { backoff.at_ms };
        let mut local =
            bounded(backoff, start_ms, self.validity().filter(|v| start_ms < v.not_after_ms));
        let is_retry_requested = local.retry_at_ms == start_ms;
        if self.is_on_demand && local.slow_count > MAX_FREQUENT_ATTEMPTS && !is_retry_requested {
            local.retry_at_ms = local.retry_at_ms.max(start_ms + RARE_RETRY_MS);
        }
        Some(local)
    }

    /// The queue in which `task` waits.
    pub fn queue(&self, task: Task) -> Queue {
        match task {
            Task::Order if self.is_on_demand && self.record.is_background() => Queue::Background,
            Task::Order if self.certificate.is_none() && self.is_on_demand => Queue::OnDemand,
            Task::Order if self.certificate.is_none() => Queue::FirstOrder,
            Task::Order | Task::Register => Queue::Renewal,
            Task::CheckRenewal => Queue::Check,
        }
    }

    /// The name of the DNS hook that this node uses for the record.
    pub fn dns_hook(&self) -> Option<&str> {
        match &self.managed.as_ref()?.issuer.dns.as_ref()?.provider {
            DnsProvider::Hook { name, .. } => Some(name),
            DnsProvider::Server(_) => None,
        }
    }

    /// The record that must not be ordered at the same time. A name and its wildcard share a TXT
    /// record set, and many hooks replace the whole set.
    pub fn conflicting_record(&self) -> Option<RecordId> {
        let dns = self.managed.as_ref()?.issuer.dns.as_ref()?;
        if !matches!(dns.provider, DnsProvider::Hook { .. }) {
            return None;
        }
        let key = &self.record.key;
        let name = key.name.as_ref()?;
        let other = match name.strip_prefix("*.") {
            Some(domain) => domain.to_owned(),
            None => format!("*.{name}"),
        };
        Some(RecordKey::certificate(&key.directory, &other).id())
    }

    /// The node with the highest rank runs the next task. Nodes that have failed come last, so that
    /// every node gets its turn.
    pub fn rank(&self, node: NodeId) -> impl Ord + use<> {
        (Reverse(self.record.failed_nodes.iter().position(|id| *id == node.0)), self.score(node))
    }

    /// The rendezvous hash of `node` for this record, with the node ID as a tie-breaker. The
    /// failure count is part of the hash, so each failure reshuffles the nodes.
    fn score(&self, node: NodeId) -> (u64, u64) {
        let failures = self.record.backoff.as_ref().map_or(0, |backoff| backoff.count);
        let salt = self.record.key.id().0.wrapping_add(failures.into());
        (stable_hash(salt, &node.0.to_be_bytes()), node.0)
    }

    /// The status of a managed name. `account` is the entry of its directory, and `served` the entry
    /// whose certificate clients receive.
    pub(crate) fn status(
        &self,
        account: Option<&Entry>,
        served: Option<&Entry>,
        now_ms: u64,
    ) -> Option<CertificateStatus> {
        let (record, managed) = (&self.record, self.managed.as_ref()?);
        let (renew_at_ms, renewal_source) = match self.validity() {
            Some(validity) => renewal_time(record, validity, now_ms),
            None => (managed.settings.since_ms, RenewalSource::Operator),
        };
        let describe = |served: &Entry| {
            let info = &served.certificate.as_ref()?.info;
            Some(ServedCertificate {
                serial: info.serial.clone(),
                not_before_ms: info.not_before_ms,
                not_after_ms: info.not_after_ms,
                renew_at_ms,
                renewal_source,
                ordered_by: served.record.certificate.as_ref()?.ordered_by.clone(),
            })
        };
        Some(CertificateStatus {
            name: record.key.name.clone()?,
            directory: record.key.directory.clone(),
            certificate: served.and_then(describe),
            is_ordering: record.order.is_some(),
            failure: account.into_iter().chain([self]).find_map(|entry| entry.failure(now_ms)),
        })
    }

    /// The latest failure and the time of the retry, if this node manages the record.
    pub fn failure(&self, now_ms: u64) -> Option<FailureStatus> {
        let backoff = self.backoff(now_ms)?;
        Some(FailureStatus {
            kind: backoff.kind,
            message: self.record.backoff.as_ref()?.message.clone(),
            count: backoff.count,
            at_ms: backoff.at_ms,
            retry_at_ms: retry_time(&backoff, self.managed.as_ref()?.settings),
        })
    }
}
