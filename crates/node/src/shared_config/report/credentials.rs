//! Compares two versions of a keys file or an htpasswd file.

use std::collections::{BTreeMap, BTreeSet};

use tidegate_admin::humanize;
use tidegate_base::auth::api_keys::{KeyHash, MarkSet};
use tidegate_base::common::text::phrases::pluralize;
use tidegate_config::referenced_files::credential_files::CredentialFile;

/// The keys or users that differ. Lists of names have one entry for each key.
pub(super) struct CredentialChange {
    pub(super) file: CredentialFile,
    /// The added and changed credentials.
    updates: BTreeMap<KeyHash, Update>,
    /// The users of the credentials that are removed without a revocation.
    deleted: Vec<String>,
    revoked_count: usize,
}

struct Update {
    user: String,
    checksum: u64,
    is_added: bool,
    /// Whether an earlier revision had it.
    is_restored: bool,
}

impl CredentialChange {
    /// Compares the credentials that work before and after a change. `marks` has the revocations at
    /// both times.
    pub(super) fn new(old: &CredentialFile, new: &CredentialFile, marks: [&MarkSet; 2]) -> Self {
        let working = old.listed().filter(|item| !marks[0].is_revoked(item.id));
        let mut remaining = BTreeMap::from_iter(working.map(|item| (item.id, item)));
        let mut updates = BTreeMap::new();
        for item in new.listed().filter(|item| !marks[1].is_revoked(item.id)) {
            let previous = remaining.remove(&item.id);
            if previous != Some(item) {
                let update = Update {
                    user: item.user.to_owned(),
                    checksum: item.checksum,
                    is_added: previous.is_none(),
                    is_restored: marks[0].is_revoked(item.id),
                };
                updates.insert(item.id, update);
            }
        }
        let deleted = remaining.values().filter(|item| !marks[1].is_revoked(item.id));
        let deleted = Vec::from_iter(deleted.map(|item| item.user.to_owned()));
        let revoked_count = remaining.len() - deleted.len();
        CredentialChange { file: new.clone(), updates, deleted, revoked_count }
    }

    /// Whether an earlier version of the file could show further updates to be restorations.
    pub(super) fn needs_history(&self) -> bool {
        self.updates.values().any(|update| !update.is_restored)
    }

    /// Records the updates that return to the `earlier` version of the file.
    pub(super) fn compare_with(&mut self, earlier: &CredentialFile) {
        for item in earlier.listed() {
            if let Some(update) = self.updates.get_mut(&item.id) {
                update.is_restored |= update.is_added || update.checksum == item.checksum;
            }
        }
    }

    /// A phrase such as `2 keys added, 1 key removed`.
    pub(super) fn summary(&self) -> String {
        let added = self.updates.values().filter(|update| update.is_added).count();
        let removed = self.deleted.len() + self.revoked_count;
        let mut parts = Vec::new();
        for (count, verb) in
            [(added, "added"), (self.updates.len() - added, "changed"), (removed, "removed")]
        {
            if count > 0 {
                parts.push(format!("{} {verb}", pluralize(count, self.noun())));
            }
        }
        match self.revoked_count {
            _ if parts.is_empty() => format!("no {} changed", self.noun()),
            0 => parts.join(", "),
            count => format!("{} ({count} revoked)", parts.join(", ")),
        }
    }

    /// A phrase for each kind of change that may be an accident.
    pub(super) fn warnings(&self) -> Vec<String> {
        let restored = |is_added: bool| {
            let updates = self.updates.values().filter(|u| u.is_restored && u.is_added == is_added);
            Vec::from_iter(updates.map(|update| update.user.as_str()))
        };
        let reverts = match self.file {
            CredentialFile::Keys(_) => "restores earlier claims of",
            CredentialFile::Users(_) => "restores an earlier password of",
        };
        let deleted = Vec::from_iter(self.deleted.iter().map(String::as_str));
        [("restores", restored(true)), (reverts, restored(false)), ("removes", deleted)]
            .into_iter()
            .filter(|(_, users)| !users.is_empty())
            .map(|(verb, users)| format!("this change {verb} {}", with_users(self.noun(), &users)))
            .collect()
    }

    fn noun(&self) -> &'static str {
        if self.file.keys().is_some() { "key" } else { "user" }
    }
}

/// A phrase such as `3 keys (acme, globex)`. `users` has one entry for each credential.
pub(super) fn with_users(noun: &str, users: &[&str]) -> String {
    let names = humanize::short_list(BTreeSet::from_iter(users.iter().copied()));
    format!("{} ({names})", pluralize(users.len(), noun))
}
