//! Checks that an upgrade loses no rules, backends or certificates. If one fails, so does the upgrade.

use std::time::Duration;

use tokio::time::timeout;

use super::command_gate::CHANGE_IN_PROGRESS;
use super::metrics::MetricTotals;
use super::protocol::Prepared;
use crate::node::carryover::all_pools;
use crate::node::instance::Node;

/// Maximum wait for the ACME records to reach the disk.
const SAVE_TIMEOUT: Duration = Duration::from_secs(3);

impl Node {
    /// The value of [`Prepared::revision`] for this process.
    pub(super) fn running_revision(&self) -> Option<u64> {
        self.shared_config.as_ref().map(|shared| shared.status().revision.unwrap_or(0))
    }

    /// Checks that no peer's change depends on this process. The caller holds the reload lock, so the
    /// node cannot validate another change afterwards.
    pub(super) fn check_no_pending_change(&self) -> Result<(), String> {
        match &self.shared_config {
            Some(shared) if shared.has_pending_change() => Err(CHANGE_IN_PROGRESS.to_owned()),
            _ => Ok(()),
        }
    }

    /// Checks in the running process that the new process can replace it.
    pub(super) fn check_successor(&self, prepared: &Prepared) -> Result<(), String> {
        if let (Some(running), Some(next)) = (self.running_revision(), prepared.revision)
            && next < running
        {
            return Err(format!(
                "the new process would replace shared revision {running} with older rules, because \
                 that revision is not in `state_dir`; check `tidegate status`, and retry when it \
                 has been committed and stored"
            ));
        }
        if let Some((revision, error)) =
            self.shared_config.as_ref().and_then(|shared| shared.unstored_revision())
        {
            return Err(format!(
                "the new process would not know that its rules are outdated, because {revision} is \
                 not stored: {error}"
            ));
        }
        // Every version that uses the lookups also reports its revision.
        if let (Some(running @ 1..), None) = (self.running_revision(), prepared.revision)
            && prepared.has_lookups
        {
            return Err(format!(
                "the new process would replace shared revision {running} with the rules in its \
                 file; restore `cluster.shared_config`, or restart the node to stop using it"
            ));
        }
        // A new process fetches a shared configuration only after it has taken over.
        if prepared.listeners.is_empty() && !self.plan().rules.is_empty() {
            return Err(
                "the new process would have no rules; keep the rules in the file until the \
                        node has received the shared configuration"
                    .to_owned(),
            );
        }
        if prepared.state_dir != self.boot_plan.acme.state_dir {
            let issued = self.acme.names(true);
            if let Some(name) = prepared.missing_certificates.iter().find(|n| issued.contains(n)) {
                return Err(format!(
                    "the certificate for {name} is not in the new `state_dir`; copy the directory first"
                ));
            }
        }
        match self.export_backends().lookups.stale_name() {
            Some(name) if !prepared.has_lookups => Err(unresolved_name_error(name)),
            _ => Ok(()),
        }
    }

    /// Checks in the new process that it has resolved the same names as a running process that cannot
    /// pass on its addresses. The `previous` metrics list a backend by name only while it is unresolved.
    pub(super) fn check_resolved_names(&self, previous: &MetricTotals) -> Result<(), String> {
        let backends = previous.backends();
        for pool in all_pools(&self.snapshot.current()) {
            let unresolved = pool.snapshot().backends.into_iter().filter(|b| b.address.is_none());
            let mut names = unresolved.map(|backend| backend.name.to_string());
            if let Some(name) = names.find(|name| !backends.contains(&**name)) {
                return Err(unresolved_name_error(&name));
            }
        }
        Ok(())
    }

    /// Writes the ACME records to `state_dir`, from where the new process reads them.
    pub(super) async fn save_certificates(&self) -> Result<(), String> {
        let error = match timeout(SAVE_TIMEOUT, self.acme.save()).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(error)) => error,
            Err(_) => "the disk is not responding".to_owned(),
        };
        Err(format!("the new process would lose automatic certificates: {error}"))
    }
}

fn unresolved_name_error(name: &str) -> String {
    format!(
        "the backend {name} does not resolve, and these two versions cannot pass on its last \
         addresses; retry when DNS works again"
    )
}
