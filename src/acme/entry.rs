//! One record as a node sees it: with its parsed certificate and the node's own settings.

use std::sync::Arc;

use super::certificates::LoadedCertificate;
use super::plan::IssuerPlan;
use super::record::Record;
use super::schedule::{Settings, Validity, renewal_time, retry_time};
use super::status::{CertificateStatus, FailureStatus, RenewalSource, ServedCertificate};
use crate::base::{NodeId, stable_hash};

/// A record and the local state that belongs to it.
#[derive(Clone, Debug)]
pub struct Entry {
    /// The replicated state.
    pub record: Record,
    /// The record's certificate.
    pub certificate: Option<Arc<LoadedCertificate>>,
    /// Set if this node's configuration contains the name or the directory.
    pub managed: Option<Managed>,
}

/// How this node manages a record.
#[derive(Clone, Debug)]
pub struct Managed {
    /// The issuer.
    pub issuer: Arc<IssuerPlan>,
    /// Identifies the issuer's settings in a backoff.
    pub settings: Settings,
    /// A certificate for the same name from another directory, and the node that obtained it. It is
    /// served until the first order completes, so that changing the CA causes no outage.
    pub interim: Option<(Arc<LoadedCertificate>, String)>,
}

/// Work that needs the CA. If several tasks are due, they run in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Task {
    /// Register the account.
    Register,
    /// Start or resume an order.
    Order,
    /// Request renewal information.
    CheckRenewal,
}

impl Entry {
    /// The validity period of the record's certificate.
    pub fn validity(&self) -> Option<Validity> {
        let info = &self.certificate.as_ref()?.info;
        Some(Validity { not_before_ms: info.not_before_ms, not_after_ms: info.not_after_ms })
    }

    /// The certificate from a CA that this node serves, if it has one.
    pub fn served(&self) -> Option<&Arc<LoadedCertificate>> {
        let interim = self.managed.as_ref()?.interim.as_ref();
        self.certificate.as_ref().or(interim.map(|(certificate, _)| certificate))
    }

    /// The next task and the time at which it is due, if this node manages the record.
    pub fn next_task(&self, now_ms: u64) -> Option<(Task, u64)> {
        let (record, settings) = (&self.record, self.managed.as_ref()?.settings);
        let retry_at = record.backoff.as_ref().map(|backoff| retry_time(backoff, settings));
        if record.key.name.is_none() {
            return record.registration.is_none().then(|| (Task::Register, retry_at.unwrap_or(0)));
        }
        let is_renewing = record.order.is_some() || record.is_renewal_requested;
        let Some(validity) = self.validity().filter(|_| !is_renewing && retry_at.is_none()) else {
            return Some((Task::Order, retry_at.unwrap_or(0)));
        };
        let (renew_at, _) = renewal_time(record, validity);
        let check_at = record.renewal.map_or(0, |renewal| renewal.check_at_ms);
        if check_at < renew_at && now_ms < renew_at {
            Some((Task::CheckRenewal, check_at))
        } else {
            Some((Task::Order, renew_at))
        }
    }

    /// The rendezvous score of `node`. The node with the highest score runs the next task. Scores
    /// change with every failure, so that a node that cannot reach the CA does not block a name.
    pub fn score(&self, node: NodeId) -> (u64, u64) {
        let failures = self.record.backoff.as_ref().map_or(0, |backoff| backoff.count);
        let salt = self.record.key.id().0.wrapping_add(failures.into());
        (stable_hash(salt, &node.0.to_be_bytes()), node.0)
    }

    /// The status of a managed name. `account` is the entry of its directory.
    pub fn status(&self, account: Option<&Entry>) -> Option<CertificateStatus> {
        let (record, managed) = (&self.record, self.managed.as_ref()?);
        let describe = |loaded: &LoadedCertificate, (renew_at_ms, renewal_source), node: &str| {
            ServedCertificate {
                serial: loaded.info.serial.clone(),
                not_before_ms: loaded.info.not_before_ms,
                not_after_ms: loaded.info.not_after_ms,
                renew_at_ms,
                renewal_source,
                ordered_by: node.to_owned(),
            }
        };
        let certificate = match (&self.certificate, &record.certificate, self.validity()) {
            (Some(loaded), Some(obtained), Some(validity)) => {
                Some(describe(loaded, renewal_time(record, validity), &obtained.ordered_by))
            }
            _ => managed.interim.as_ref().map(|(loaded, node)| {
                describe(loaded, (managed.settings.since_ms, RenewalSource::Operator), node)
            }),
        };
        Some(CertificateStatus {
            name: record.key.name.clone()?,
            directory: record.key.directory.clone(),
            certificate,
            is_ordering: record.order.is_some(),
            failure: account.and_then(Entry::failure).or_else(|| self.failure()),
        })
    }

    fn failure(&self) -> Option<FailureStatus> {
        let backoff = self.record.backoff.as_ref()?;
        Some(FailureStatus {
            kind: backoff.kind,
            message: backoff.message.clone(),
            count: backoff.count,
            at_ms: backoff.at_ms,
            retry_at_ms: retry_time(backoff, self.managed.as_ref()?.settings),
        })
    }
}
