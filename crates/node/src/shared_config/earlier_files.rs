//! Reads the files of earlier revisions, to keep them in a rollback or to find restored credentials.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tidegate_admin::humanize;
use tidegate_cluster::replication::{Digest, History, RECENT_REVISIONS, Revision};
use tidegate_config::bundle::{Bundle, KeptFiles, Rollback};
use tokio::time::timeout;

use super::activation::{Replicator, run_blocking};
use super::report::files::FileChanges;
use super::state::Staged;

/// The search for restored credentials ends after bundles of this total size.
const MAX_SEARCHED_BYTES: usize = 64 << 20;
/// The search also ends if a bundle takes this long to fetch, because it only produces warnings.
const FETCH_TIMEOUT: Duration = Duration::from_secs(3);

impl Replicator {
    /// Returns the bundle in `payload`, which belongs to `target`, with the newest version of the `kept`
    /// files and of the secret variables. The second value is a notice that names the ones that it has
    /// not restored. Fails if they are the only difference from the current revision.
    pub(super) async fn keep_files(
        &self,
        payload: Bytes,
        target: &Revision,
        history: &History,
        kept: KeptFiles,
    ) -> Result<(Bytes, Option<String>), String> {
        let parse = |payload: &[u8]| Bundle::parse(payload).map_err(|error| error.to_string());
        let restore = format!("`tidegate config rollback {} --restore-files`", target.number);
        let explain = |cause: String| {
            format!(
                "cannot keep the current credentials, because {cause}; apply the earlier rules \
                 with the current files, or restore the earlier credentials with {restore}"
            )
        };
        let mut rollback = run_blocking(move || Ok(Rollback::new(parse(&payload)?, kept))).await?;
        for revision in history.revisions() {
            if revision.id == target.id || rollback.is_complete() {
                break;
            }
            let newer = self.find_payload(revision).await.map_err(explain)?;
            let combine = move || {
                rollback.keep_files_of(&parse(&newer)?).map_err(|error| error.to_string())?;
                Ok(rollback)
            };
            rollback = run_blocking(combine).await.map_err(explain)?;
        }
        let (bundle, paths) = rollback.finish();
        let payload = run_blocking(move || bundle.encode().map_err(|e| e.to_string())).await?;
        if !paths.is_empty() && Digest::of(&payload) == history.head().digest {
            return Err(format!(
                "this rollback would change nothing, because revision {} differs only in {}, which \
                 the rollback keeps; {restore} restores all files",
                target.number,
                humanize::list(&paths)
            ));
        }
        let notice = (!paths.is_empty()).then(|| {
            let paths = humanize::list(&paths);
            format!("this rollback keeps the current {paths}; {restore} restores all files")
        });
        Ok((payload.into(), notice))
    }

    /// Compares the files of `staged` with the running files and with the `history`. `restores` is
    /// the target of a rollback.
    pub(super) async fn compare_files(
        &self,
        staged: &Arc<Staged>,
        history: Option<&History>,
        restores: Option<u64>,
    ) -> Result<FileChanges, String> {
        let (staged, marks) = (Arc::clone(staged), self.credential_files.revocations.current());
        let mut changes =
            run_blocking(move || Ok(FileChanges::new(&staged.base, &staged.plan, &marks))).await?;
        let Some(history) = history else { return Ok(changes) };
        let mut revisions = Vec::from_iter(history.revisions().iter().take(RECENT_REVISIONS));
        revisions.extend(history.older().iter().filter(|older| Some(older.number) == restores));
        revisions.sort_by_key(|revision| (Some(revision.number) == restores, revision.number));
        let (mut seen, mut searched_bytes) = (HashSet::from([history.head().digest.as_str()]), 0);
        while let Some(revision) = revisions.pop()
            && changes.needs_history()
            && searched_bytes < MAX_SEARCHED_BYTES
        {
            if !seen.insert(revision.digest.as_str()) {
                continue;
            }
            let Ok(found) = timeout(FETCH_TIMEOUT, self.find_payload(revision)).await else {
                break;
            };
            let Ok(payload) = found else { continue };
            searched_bytes += payload.len();
            changes = run_blocking(move || {
                if let Ok(bundle) = Bundle::parse(&payload) {
                    changes.compare_with(&bundle);
                }
                Ok(changes)
            })
            .await?;
        }
        Ok(changes)
    }
}
