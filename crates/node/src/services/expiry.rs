//! Warns about expiring certificates when their warning period starts, and then daily until they
//! are renewed.

use std::collections::HashSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tidegate_admin::api::certificates::{acme_certificates, acme_status};
use tidegate_admin::api_types::{AcmeProblemKind, Certificate};
use tidegate_base::common::events::{EventKind, EventSink};
use tidegate_base::common::time;

use super::acme::Acme;
use super::{Hook, Service, Startup, done};
use crate::admin::problems::ProblemTimes;
use crate::state::{ActiveConfig, Tasks};

const LOG_TARGET: &str = "tidegate::node::expiry";

/// The warning period of a short-lived certificate can be much shorter than a day.
const POLL_INTERVAL: Duration = Duration::from_secs(60);
const POLLS_PER_DAY: u64 = 24 * 60;

/// Reports the certificates and CRLs that expire soon.
pub(crate) struct ExpiryMonitor {
    config: Arc<ActiveConfig>,
    problem_times: Arc<Mutex<ProblemTimes>>,
    events: EventSink,
    acme: Arc<Acme>,
}

/// Warns about certificates and CRLs that expire soon. Configuration warnings cover the files at
/// startup and on reloads.
async fn watch_expiry(monitor: Weak<ExpiryMonitor>) {
    let mut previous_ms = time::unix_ms();
    let mut reported_acme = 0;
    for poll in 1_u64.. {
        tokio::time::sleep(POLL_INTERVAL).await;
        let Some(monitor) = monitor.upgrade() else { return };
        let now_ms = time::unix_ms();
        let is_reminder = poll.is_multiple_of(POLLS_PER_DAY);
        // The daily reminder repeats all warnings. The other polls report only new ones.
        monitor.report_expiring_files(now_ms, (!is_reminder).then_some(previous_ms), true);
        reported_acme =
            monitor.report_expiring_acme(now_ms, if is_reminder { 0 } else { reported_acme });
        previous_ms = now_ms;
    }
}

impl ExpiryMonitor {
    pub(crate) fn new(
        config: Arc<ActiveConfig>,
        problem_times: Arc<Mutex<ProblemTimes>>,
        events: EventSink,
        acme: Arc<Acme>,
    ) -> Self {
        ExpiryMonitor { config, problem_times, events, acme }
    }

    /// Logs a warning and emits an event for each TLS file that expires soon.
    pub(crate) fn warn_about_expiry(&self) {
        self.report_expiring_files(time::unix_ms(), None, true);
    }

    /// Emits expiry events without logging, for callers that have already logged the warnings.
    pub(crate) fn emit_expiry_events(&self) {
        self.report_expiring_files(time::unix_ms(), None, false);
    }

    /// Emits an event for each file that has an expiry warning at `now_ms`, except for those that
    /// already had one at `since_ms`. With `log`, the warnings are also logged.
    fn report_expiring_files(&self, now_ms: u64, since_ms: Option<u64>, log: bool) {
        let mut seen = HashSet::new();
        for expiring in self.config.plan().expiring() {
            // A leaf precedes its intermediates.
            let is_first = seen.insert((expiring.kind, expiring.file.clone()));
            let is_known = since_ms.is_some_and(|since_ms| expiring.trouble(since_ms).is_some());
            if is_known {
                continue;
            }
            let Some(warning) = expiring.trouble(now_ms) else { continue };
            let subject = if is_first { expiring.subject() } else { expiring.named_subject() };
            let text = format!("{subject} {warning}");
            if log {
                tracing::warn!(target: LOG_TARGET, "{text}");
            }
            self.events.tell(EventKind::CertificateExpiring, subject, text);
        }
    }

    /// Reports all expiring ACME certificates together if there are more than `reported`, and
    /// returns their number. Also records the start times of new ACME problems.
    fn report_expiring_acme(&self, now_ms: u64, reported: usize) -> usize {
        let mut certificates: Vec<Certificate> =
            acme_certificates(self.acme.statuses(), self.config.plan().rules.acme_names(), now_ms);
        let status = acme_status(&certificates);
        self.problem_times.lock().update_acme(status.as_ref(), now_ms / 1000);
        certificates.retain(|certificate| certificate.warning.is_some());
        if certificates.len() > reported {
            for problem in acme_status(&certificates).into_iter().flat_map(|acme| acme.problems) {
                if matches!(problem.kind, AcmeProblemKind::Expiring | AcmeProblemKind::Expired) {
                    tracing::warn!(target: LOG_TARGET, "{}", problem.text);
                    let events = &self.events;
                    events.tell(EventKind::CertificateExpiring, "ACME certificates", problem.text);
                }
            }
        }
        certificates.len()
    }
}

impl Service for Arc<ExpiryMonitor> {
    fn start<'a>(&'a self, tasks: &'a Tasks, step: Startup) -> Hook<'a> {
        if step == Startup::Complete {
            tasks.spawn("expiry", watch_expiry(Arc::downgrade(self)));
        }
        done()
    }
}
