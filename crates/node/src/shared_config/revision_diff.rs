//! Compares two committed revisions for `tidegate config diff`.

use tidegate_admin::api::commands::CommandError;
use tidegate_admin::api::shared_config::{ConfigDiff, DiffQuery};
use tidegate_cluster::replication::{History, Revision};
use tidegate_config::bundle::Extraction;

use super::activation::{Replicator, run_blocking};
use super::report::Differences;
use super::report::files::FileChanges;

impl Replicator {
    /// Describes the differences as an apply does, so that the same secrets are masked.
    pub(crate) async fn diff_revisions(
        &self,
        query: DiffQuery,
    ) -> Result<ConfigDiff, CommandError> {
        let history = self.shared.replica.lock().history().cloned();
        let current = history.as_ref().map_or(0, |history| history.head().number);
        let (from, to) = (query.from, query.to.unwrap_or(current));
        let mut payloads = Vec::new();
        for number in [from, to] {
            let revision = find_revision(history.as_ref(), number)?;
            let payload = self.find_payload(revision).await.map_err(CommandError::NotFound)?;
            payloads.push((number, payload));
        }
        // The lock keeps the extracted files in place until they have been compared.
        let _guard = self.lock().await.map_err(|objection| {
            CommandError::Conflict(format!("this node {}", objection.message()))
        })?;
        let mut plans = Vec::new();
        for (number, payload) in payloads {
            let staged = self.stage(payload, Extraction::Write).await.map_err(|objection| {
                let errors = objection.message();
                CommandError::Conflict(format!(
                    "this node cannot load revision {number}:\n{errors}"
                ))
            })?;
            plans.push(staged.plan);
        }
        let marks = self.credential_files.revocations.current();
        let comparison = run_blocking(move || {
            let Differences { settings, sites, mut files } =
                Differences::between(&plans[0], &plans[1]);
            files.extend(FileChanges::new(&plans[0], &plans[1], &marks).differences);
            Ok(ConfigDiff { from, to, changes: settings, sites, files })
        });
        comparison.await.map_err(CommandError::Conflict)
    }
}

pub(super) fn find_revision(
    history: Option<&History>,
    number: u64,
) -> Result<&Revision, CommandError> {
    let mut revisions = history.into_iter().flat_map(History::revisions);
    revisions.find(|revision| revision.number == number).ok_or_else(|| {
        CommandError::NotFound(format!(
            "there is no revision {number}; see `tidegate config history`"
        ))
    })
}
