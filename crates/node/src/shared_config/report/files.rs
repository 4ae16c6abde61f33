//! Describes the referenced files that a change adds, replaces or removes.

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};

use tidegate_admin::api::shared_config::FileDifference;
use tidegate_base::auth::api_keys::MarkSet;
use tidegate_base::common::RuleName;
use tidegate_config::Plan;
use tidegate_config::bundle::Bundle;
use tidegate_config::referenced_files::credential_files::CredentialFile;

use super::credentials::{CredentialChange, with_users};

/// The differences between the files of two plans. All paths are spelled as in the rules.
pub(crate) struct FileChanges {
    pub(crate) differences: Vec<FileDifference>,
    credentials: BTreeMap<PathBuf, CredentialChange>,
    /// The keys that each file lists although they are revoked.
    still_revoked: Vec<(PathBuf, String)>,
}

impl FileChanges {
    /// Compares the plans. `known` has the revocations that the node remembers.
    pub(crate) fn new(old: &Plan, new: &Plan, known: &MarkSet) -> Self {
        let (before, after) = (credential_files(old), credential_files(new));
        let key_files = after.values().filter_map(|(_, file)| file.keys());
        let marks = key_files.flat_map(|keys| keys.marks().as_slice()).copied();
        let marks = known.with(&Vec::from_iter(marks));
        // A file under a new path is compared with the one that it replaces in its rule.
        let mut replaced: HashMap<_, Vec<&CredentialFile>> = HashMap::new();
        for (_, (rule, file)) in before.iter().filter(|(path, _)| !after.contains_key(*path)) {
            replaced.entry((rule, file.keys().is_some())).or_default().push(file);
        }
        let (mut credentials, mut still_revoked) = (BTreeMap::new(), Vec::new());
        for (path, (rule, file)) in after.iter().rev() {
            let previous = before.get(path).map(|(_, file)| file);
            let previous =
                previous.or_else(|| replaced.get_mut(&(rule, file.keys().is_some()))?.pop());
            // An extracted file keeps its path as long as its contents are the same.
            if let Some(previous) = previous.filter(|previous| previous.path() != file.path()) {
                credentials
                    .insert(path.clone(), CredentialChange::new(previous, file, [known, &marks]));
            }
            let users = file.keys().map(|keys| keys.revoked_by(&marks)).unwrap_or_default();
            if !users.is_empty() {
                still_revoked.push((path.clone(), with_users("revoked key", &users)));
            }
        }
        FileChanges { differences: differences(old, new, &credentials), credentials, still_revoked }
    }

    /// Whether earlier revisions could show that further credentials are restored.
    pub(crate) fn needs_history(&self) -> bool {
        self.credentials.values().any(CredentialChange::needs_history)
    }

    /// Records the credentials that return to their state in the `earlier` revision.
    pub(crate) fn compare_with(&mut self, earlier: &Bundle) {
        for (path, bytes) in earlier.files() {
            if let Some(change) = self.credentials.get_mut(path)
                && change.needs_history()
                && let Some(version) = change.file.parse_version(bytes)
            {
                change.compare_with(&version);
            }
        }
    }

    /// Warns about restored and removed credentials, and about revoked keys.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for (path, change) in &self.credentials {
            let path = path.display();
            warnings.extend(change.warnings().iter().map(|text| format!("{path}: {text}")));
        }
        for (path, keys) in &self.still_revoked {
            warnings.push(format!(
                "{}: {keys} will still be rejected; `tidegate api-keys reinstate` undoes a revocation",
                path.display()
            ));
        }
        warnings
    }

    /// Warns that a failed change has not removed the credentials that it was meant to remove.
    pub(crate) fn failure_warnings(&self) -> Vec<String> {
        let describe = |path: &PathBuf| {
            format!("{}: the previous version applies until a change is committed", path.display())
        };
        self.credentials.keys().map(describe).collect()
    }
}

fn credential_files(plan: &Plan) -> BTreeMap<PathBuf, (RuleName, CredentialFile)> {
    let originals = plan.written.original_paths();
    let files = plan.credential_files().into_iter().map(|(rule, file)| {
        let path = originals.get(file.path()).copied().unwrap_or(file.path()).to_owned();
        (path, (rule, file))
    });
    files.collect()
}

/// The extracted copy and the description of each bundled file.
fn bundled_files(plan: &Plan) -> BTreeMap<&Path, (&Path, String)> {
    let mut descriptions = plan.describe_files();
    let files = plan.written.original_paths().into_iter().map(|(copy, path)| {
        (path, (copy, descriptions.remove(copy).unwrap_or_else(|| "file".to_owned())))
    });
    files.collect()
}

fn differences(
    old: &Plan,
    new: &Plan,
    credentials: &BTreeMap<PathBuf, CredentialChange>,
) -> Vec<FileDifference> {
    let difference = |change: &str, path: &Path, summary| FileDifference {
        change: change.to_owned(),
        path: path.display().to_string(),
        summary,
    };
    let (mut before, mut differences) = (bundled_files(old), Vec::new());
    for (path, (copy, text)) in bundled_files(new) {
        let (change, summary) = match (before.remove(path), credentials.get(path)) {
            (None, _) => ("added", text),
            (Some((old_copy, _)), _) if old_copy == copy => continue,
            (Some(_), Some(change)) => ("changed", change.summary()),
            (Some((_, old_text)), None) if old_text == text => {
                ("changed", format!("{text} (replaced)"))
            }
            (Some((_, old_text)), None) => ("changed", format!("{text} (was: {old_text})")),
        };
        differences.push(difference(change, path, summary));
    }
    differences
        .extend(before.into_iter().map(|(path, (_, text))| difference("removed", path, text)));
    differences
}
