//! Combines the rules of an earlier revision with the files and secret variables of newer ones, so
//! that a rollback neither restores revoked access nor removes a new credential.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use super::{Bundle, plain_path};
use crate::load::Draft;
use crate::schema::walk::for_each_text;

/// The files whose newest contents a rollback keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeptFiles {
    /// Password files, keys files, JWT key files, client CAs, revocation lists, network files and
    /// overrides files.
    Credentials,
    /// The credential files, and every other file that the current revision has.
    All,
}

/// The bundle of a rollback, while it receives the files of the newer revisions.
pub struct Rollback {
    bundle: Bundle,
    credentials: CredentialPaths,
    /// The files whose newest version has not been found yet.
    pending: BTreeSet<PathBuf>,
    /// The secret variables whose newest value has not been found yet.
    pending_variables: BTreeSet<String>,
    /// The files and variables whose newest version differs from the restored revision's.
    kept: BTreeSet<String>,
}

/// A difference between the rules that prevents a rollback from keeping the credentials.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RollbackError {
    /// A newer revision has another file instead of the earlier one.
    #[error("the earlier rules use {} instead of {}", .0.display(), .1.display())]
    Replaced(PathBuf, PathBuf),
    /// A newer revision has added this revocation list to a client CA.
    #[error("the earlier rules do not use the revocation list {}", .0.display())]
    LostRevocations(PathBuf),
}

impl Rollback {
    /// Starts with the `bundle` of the revision to restore.
    pub fn new(bundle: Bundle, kept: KeptFiles) -> Rollback {
        let credentials = CredentialPaths::of(&bundle);
        let pending = match kept {
            KeptFiles::Credentials => credentials.roles.keys().cloned().collect(),
            KeptFiles::All => bundle.files().into_keys().map(Path::to_owned).collect(),
        };
        let pending_variables = bundle.secret_variables();
        Rollback { bundle, credentials, pending, pending_variables, kept: BTreeSet::new() }
    }

    /// Whether further revisions cannot change the result.
    pub fn is_complete(&self) -> bool {
        self.pending.is_empty() && self.pending_variables.is_empty()
    }

    /// Takes the pending files and variables from `newer`. Call it for each revision after the restored
    /// one, newest first, because a file may have had revocations before its rule was removed.
    ///
    /// # Errors
    ///
    /// The earlier rules would bypass a credential file of `newer`.
    pub fn keep_files_of(&mut self, newer: &Bundle) -> Result<(), RollbackError> {
        let (files, credentials) = (newer.files(), CredentialPaths::of(newer));
        let mut newest = BTreeMap::new();
        for path in std::mem::take(&mut self.pending) {
            let counterpart = match files.contains_key(&*path) {
                true => Some(&*path),
                false => self.find_renamed(&path, &files, &credentials)?,
            };
            if let Some(counterpart) = counterpart {
                self.check_revocations(&path, counterpart, &credentials)?;
                newest.insert(path.clone(), files[counterpart]);
            } else if self.credentials.roles.contains_key(&path) {
                self.pending.insert(path);
            }
        }
        self.replace(&newest);
        self.keep_variables_of(newer);
        Ok(())
    }

    /// Returns the bundle, and the names of the variables and files that were not restored.
    pub fn finish(self) -> (Bundle, Vec<String>) {
        (self.bundle, Vec::from_iter(self.kept))
    }

    /// Takes the pending variables that `newer` uses. An unset variable stays unset, because a secret
    /// that is written as `${PREVIOUS_SECRET:-}` is revoked in that way.
    fn keep_variables_of(&mut self, newer: &Bundle) {
        if self.pending_variables.is_empty() {
            return;
        }
        for name in newer.used_variables() {
            let value = newer.variables.get(&name);
            if !self.pending_variables.remove(&name) || self.bundle.variables.get(&name) == value {
                continue;
            }
            self.kept.insert(format!("${{{name}}}"));
            match value {
                Some(value) => self.bundle.variables.insert(name, value.clone()),
                None => self.bundle.variables.remove(&name),
            };
        }
    }

    /// Finds the new name of the credential file at `path`, which the newer revision lacks. A new file
    /// with other contents is an error: it may be the file's successor, but it may also list the users
    /// of an unrelated route, who must not gain access.
    fn find_renamed<'a>(
        &self,
        path: &Path,
        files: &BTreeMap<&Path, &[u8]>,
        credentials: &'a CredentialPaths,
    ) -> Result<Option<&'a Path>, RollbackError> {
        let Some(role) = self.credentials.roles.get(path) else { return Ok(None) };
        // The node compares the clients that the two revisions admit, whatever lists they use.
        if *role == Role::ClientList {
            return Ok(None);
        }
        let (own_files, mut replacement) = (self.bundle.files(), None);
        for (other, other_role) in &credentials.roles {
            if other_role != role || self.credentials.roles.contains_key(other) {
                continue;
            }
            if files.get(&**other) == own_files.get(path) {
                return Ok(Some(other));
            }
            replacement = Some(other);
        }
        match replacement {
            Some(other) => Err(RollbackError::Replaced(path.to_owned(), other.clone())),
            None => Ok(None),
        }
    }

    /// Fails if a rule would lose the revocation list of the client CA at `path`, which the `newer`
    /// revision calls `counterpart`.
    fn check_revocations(
        &self,
        path: &Path,
        counterpart: &Path,
        newer: &CredentialPaths,
    ) -> Result<(), RollbackError> {
        let unchecked = |crls: &[Option<&PathBuf>]| crls.iter().filter(|crl| crl.is_none()).count();
        let (own_crls, newer_crls) = (self.credentials.crls_of(path), newer.crls_of(counterpart));
        match newer_crls.iter().copied().flatten().next() {
            Some(crl) if unchecked(&own_crls) > unchecked(&newer_crls) => {
                Err(RollbackError::LostRevocations(crl.clone()))
            }
            _ => Ok(()),
        }
    }

    /// Sets the `newest` contents of the files, whose paths the rules may spell in several ways.
    fn replace(&mut self, newest: &BTreeMap<PathBuf, &[u8]>) {
        for (path, contents) in &mut self.bundle.files {
            if let Some(&bytes) = newest.get(plain_path(path))
                && contents.0 != bytes
            {
                contents.0 = bytes.to_vec();
                self.kept.insert(plain_path(path).display().to_string());
            }
        }
    }
}

/// The kind of a credential file.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Passwords,
    ApiKeys,
    JwtKeys,
    ClientCa,
    Revocations,
    /// A network file or an overrides file.
    ClientList,
}

/// The credential files that the rules of a bundle use.
#[derive(Default)]
struct CredentialPaths {
    roles: BTreeMap<PathBuf, Role>,
    /// The `client_ca` of each `tls` section, by the section's field path.
    cas: BTreeMap<String, PathBuf>,
    /// The `client_crl` of each `tls` section.
    crls: BTreeMap<String, PathBuf>,
}

impl CredentialPaths {
    fn of(bundle: &Bundle) -> CredentialPaths {
        let mut paths = CredentialPaths::default();
        let environment = |name: &str| bundle.variables.get(name).map(Into::into);
        // Every committed revision has been parsed, and the rollback is validated afterward.
        let (_, Ok(draft)) = Draft::record(bundle.texts.clone(), &bundle.name, &environment) else {
            return paths;
        };
        for_each_text(&draft.written, |value| {
            let role = match value.keys {
                _ if value.is_disabled || !bundle.files.contains_key(value.text) => return,
                [.., "auth", "basic"] => Role::Passwords,
                [.., "api_keys", "file"] => Role::ApiKeys,
                [.., "jwt", "jwks_file" | "secret_file"] => Role::JwtKeys,
                [.., "tls", "client_ca"] => Role::ClientCa,
                [.., "tls", "client_crl"] => Role::Revocations,
                ["networks", .., "file"] | [.., "overrides_file"] => Role::ClientList,
                _ => return,
            };
            let path = plain_path(value.text).to_owned();
            let section = value.field.rsplit_once('.').unwrap_or_default().0.to_owned();
            if role == Role::ClientCa {
                paths.cas.insert(section, path.clone());
            } else if role == Role::Revocations {
                paths.crls.insert(section, path.clone());
            }
            paths.roles.insert(path, role);
        });
        paths
    }

    /// The revocation list, if any, of each rule that trusts `ca`.
    fn crls_of(&self, ca: &Path) -> Vec<Option<&PathBuf>> {
        let sections = self.cas.iter().filter(|(_, path)| *path == ca);
        sections.map(|(section, _)| self.crls.get(section)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bundle::{Contents, FORMAT_VERSION};

    /// A bundle with one rule. Each of the space-separated `files` has the same `contents`.
    fn bundle(settings: &str, files: &str, contents: &str) -> Bundle {
        let text = format!("rules: [{{ listen: 8080, protocol: http, {settings} }}]");
        let files = files.split_whitespace().map(|path| (path.into(), Contents(contents.into())));
        Bundle {
            version: FORMAT_VERSION,
            name: "rules.yaml".to_owned(),
            texts: vec![(String::new(), text)],
            variables: BTreeMap::from([("USERS".to_owned(), "./users".to_owned())]),
            files: files.collect(),
        }
    }

    fn roll_back(
        target: &Bundle,
        newer: &[Bundle],
        kept: KeptFiles,
    ) -> Result<(Bundle, Vec<String>), RollbackError> {
        let mut rollback = Rollback::new(target.clone(), kept);
        newer.iter().try_for_each(|bundle| rollback.keep_files_of(bundle))?;
        Ok(rollback.finish())
    }

    #[test]
    fn keeps_credential_files_and_restores_the_others() {
        let settings = "tls: { cert: cert, key: key, client_ca: ca, client_crl: crl }, \
            auth: { basic: '${USERS}' }, routes: [{ auth: { api_keys: { file: keys }, jwt: \
            [{ audience: a, jwks_file: jwks }, { audience: a, secret_file: secret }] } }]";
        let files = "cert key ca crl ./users keys jwks secret";
        let (old, new) = (bundle(settings, files, "old"), [bundle(settings, files, "new")]);
        let (combined, kept) = roll_back(&old, &new, KeptFiles::Credentials).unwrap();
        assert_eq!(kept, ["ca", "crl", "jwks", "keys", "secret", "users"]);
        for (path, contents) in combined.files() {
            let is_restored = path == Path::new("cert") || path == Path::new("key");
            assert_eq!(contents, if is_restored { b"old" } else { b"new" }, "{path:?}");
        }
        assert!(roll_back(&old, &new, KeptFiles::All).unwrap().0 == new[0]);
    }

    #[test]
    fn keeps_network_files_and_overrides_files() {
        let with_lists = |networks: &str, contents| {
            let settings = "rate_limit: { requests_per_second: 1, overrides_file: plans }";
            let mut bundle = bundle(settings, &format!("{networks} plans"), contents);
            bundle.texts[0].1 += &format!("\nnetworks: {{ {networks}: {{ file: {networks} }} }}");
            bundle
        };
        let kept =
            |newer| roll_back(&with_lists("office", "old"), &[newer], KeptFiles::Credentials);
        assert_eq!(kept(with_lists("office", "new")).unwrap().1, ["office", "plans"]);
        assert_eq!(kept(with_lists("unrelated", "new")).unwrap().1, ["plans"]);
    }

    #[test]
    fn keeps_secret_variables_and_restores_the_others() {
        let settings = "require: { headers: { X-Cdn: ['${CDN}', '${PREVIOUS:-none}'] } }, \
            request_headers: { set: { X-Token: '${BACKEND_TOKEN}' } }, backends: ['${COMMIT}:80'], \
            auth: { basic: '${PASSWORDS}' }";
        let with_variables = |names: &str, version: u8| {
            let value = format!("{version}f86d081884c7d659a2feaa0");
            let mut bundle = bundle(settings, "users", "");
            bundle.variables = names.split(' ').map(|name| (name.into(), value.clone())).collect();
            bundle.variables.insert("PASSWORDS".into(), "users".into());
            bundle
        };
        let old = with_variables("CDN PREVIOUS BACKEND_TOKEN COMMIT", 1);
        let mut newer =
            [bundle("backends: ['b:1']", "", ""), with_variables("CDN BACKEND_TOKEN COMMIT", 2)];
        newer[1].variables.insert("PASSWORDS".into(), "./users".into());
        let (combined, kept) = roll_back(&old, &newer, KeptFiles::Credentials).unwrap();
        assert_eq!(kept, ["${BACKEND_TOKEN}", "${CDN}", "${PREVIOUS}"]);
        assert_eq!(combined.variables["CDN"], newer[1].variables["CDN"]);
        assert_eq!(combined.variables["COMMIT"], old.variables["COMMIT"]);
        assert!(!combined.variables.contains_key("PREVIOUS"));
    }

    #[test]
    fn file_of_a_removed_rule_comes_from_the_newest_revision_that_has_it() {
        let protected = |contents| bundle("auth: { basic: users }", "users", contents);
        let newer = [bundle("backends: ['b:1']", "", ""), protected("3"), protected("2")];
        let (combined, _) = roll_back(&protected("1"), &newer, KeptFiles::Credentials).unwrap();
        assert!(combined == protected("3"));
    }

    #[test]
    fn renamed_file_is_an_error_if_its_contents_differ() {
        let old = bundle("auth: { basic: v1 }", "v1", "alice bob");
        for (contents, expected) in [
            ("alice bob", None),
            ("alice", Some(RollbackError::Replaced("v1".into(), "v2".into()))),
        ] {
            let new = [bundle("auth: { basic: v2 }", "v2", contents)];
            assert_eq!(roll_back(&old, &new, KeptFiles::Credentials).err(), expected);
        }
    }

    #[test]
    fn losing_a_revocation_list_is_an_error() {
        let without = [bundle("tls: { client_ca: ca }", "ca", "")];
        let with = [bundle("tls: { client_ca: ca, client_crl: crl }", "ca crl", "")];
        let error = roll_back(&without[0], &with, KeptFiles::Credentials).err();
        assert_eq!(error, Some(RollbackError::LostRevocations("crl".into())));
        assert!(roll_back(&with[0], &without, KeptFiles::Credentials).is_ok());
    }
}
