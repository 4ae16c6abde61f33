//! Reloads password files, keys files and JWT key files. The credentials of an unusable file expire,
//! because the file may have been deleted or replaced to revoke them.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tidegate_base::common::file::FileExpiry;
use tidegate_base::common::time;
use tidegate_net::tls::MaterialError;
use tidegate_proxy::jwt_keys::KeyFile;
use tidegate_proxy::plan::auth_plan::UserFile;
use tidegate_proxy::plan::jwt_plan::ApiKeyFile;

use super::api_keys::RejectedKeys;
use super::material::{Material, read_material};
use super::{FileCache, file_error, user_file};
use crate::error::Problem;
use crate::plan::Plan;

/// How long a running node still accepts the credentials of an unusable file. A correct replacement
/// may take several steps, such as a copy and a change of owner.
pub(super) const GRACE: Duration = Duration::from_secs(60);

impl Plan {
    /// When the credentials of a file expire if it becomes unusable now.
    pub(super) fn expiry_after(&self, grace: Duration) -> FileExpiry {
        // Only an apply changes the files of shared rules, so a damaged copy revokes nothing.
        match self.written.has_shared_rules() {
            true => FileExpiry::NEVER,
            false => FileExpiry(Some(time::now() + grace)),
        }
    }

    /// Whether the credentials of a file have expired or are about to expire.
    #[cfg(test)]
    pub(super) fn has_expiring_credentials(&self) -> bool {
        !self.expiring_credentials().is_empty()
    }

    /// The unusable files whose credentials have expired or are about to expire.
    pub fn expiring_credentials(&self) -> Vec<(PathBuf, FileExpiry)> {
        let mut found = Vec::new();
        read_material(self, |material| {
            let (path, expiry) = match material {
                Material::Users(file) => (&file.path, file.expiry),
                Material::ApiKeys(file) => (&file.path, file.expiry),
                Material::JwtKeys(file) => (&file.path, file.expiry),
                _ => return,
            };
            if expiry != FileExpiry::NEVER {
                found.push((path.clone(), expiry));
            }
        });
        found
    }
}

/// Reads the htpasswd file at `path` again. If it has invalid lines, the users whose lines are
/// unchanged remain. If it is unusable, all users remain until `expiry`.
pub(super) fn reload_users(
    current: &mut Arc<UserFile>,
    path: &Path,
    cache: &mut FileCache,
    expiry: FileExpiry,
) -> Result<(), MaterialError> {
    let problem = match cache.users(path.to_owned()) {
        Ok(users) => {
            *current = users;
            return Ok(());
        }
        Err(mut problems) => problems.swap_remove(0),
    };
    if let Some(remaining) = user_file::without_revoked(&current.users, path) {
        *current = Arc::new(remaining);
        return Err(file_error(problem));
    }
    Err(expire(&mut Arc::make_mut(current).expiry, expiry, problem))
}

/// Reads the keys file at `path` again. If it is invalid, the keys that it does not revoke remain.
/// These keys end at `expiry`, unless the file's valid rows confirm them.
pub(super) fn reload_api_keys(
    current: &mut Arc<ApiKeyFile>,
    path: &Path,
    cache: &mut FileCache,
    expiry: FileExpiry,
) -> Result<(), MaterialError> {
    let RejectedKeys { mut problems, remaining, is_confirmed } =
        match cache.api_keys(path.to_owned(), Some(&*current)) {
            Ok(keys) => {
                *current = keys;
                return Ok(());
            }
            Err(rejected) => rejected,
        };
    let (problem, file) = (problems.swap_remove(0), Arc::make_mut(current));
    if let Some(remaining) = remaining {
        *file = ApiKeyFile { expiry: file.expiry, ..Arc::unwrap_or_clone(remaining) };
    }
    if is_confirmed {
        file.expiry = FileExpiry::NEVER;
        return Err(file_error(problem));
    }
    Err(expire(&mut file.expiry, expiry, problem))
}

/// Reads the JWT key file at `path` again. If it is unusable, its keys remain until `expiry`.
pub(super) fn reload_jwt_keys(
    current: &mut Arc<KeyFile>,
    path: &Path,
    cache: &mut FileCache,
    expiry: FileExpiry,
) -> Result<(), MaterialError> {
    match cache.jwt_keys(path.to_owned(), current.format) {
        Ok(keys) => *current = keys,
        Err(problem) => return Err(expire(&mut Arc::make_mut(current).expiry, expiry, problem)),
    }
    Ok(())
}

/// Sets the `current` expiry of a file, and returns the file's error. A further failure does not
/// postpone the expiry.
pub(super) fn expire(
    current: &mut FileExpiry,
    expiry: FileExpiry,
    mut problem: Problem,
) -> MaterialError {
    *current = current.earlier(expiry);
    if current.has_passed() {
        problem.hint += "; requests that need this file get 503 until it is usable";
    } else if *current != FileExpiry::NEVER {
        let seconds = GRACE.as_secs();
        problem.hint += &format!("; requests that need this file get 503 within {seconds} s");
    }
    file_error(problem)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use tidegate_base::auth::api_keys::KeyHash;

    use super::*;
    use crate::bundle::{Bundle, Extraction, FileDir};

    const USERS: &str = "alice:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=\n";

    /// The `auth` section and the valid content of each kind of file.
    fn kinds() -> [(&'static str, String); 3] {
        [
            ("basic: file", USERS.to_owned()),
            ("api_keys: { file: file }", format!("user,sha256\nacme,{}\n", KeyHash::of(b"a"))),
            ("jwt: { audience: api, secret_file: file }", "0123456789abcdef".repeat(2)),
        ]
    }

    fn load(dir: &Path, auth: &str, content: &str) -> Plan {
        let text = format!(
            "rules: [{{ listen: 8080, protocol: http, backends: ['b:1'], auth: {{ {auth} }} }}]"
        );
        fs::write(dir.join("lb.yaml"), text).unwrap();
        fs::write(dir.join("file"), content).unwrap();
        crate::load(&dir.join("lb.yaml")).unwrap().plan
    }

    fn expiry_of(plan: &Plan) -> FileExpiry {
        let mut expiry = FileExpiry::NEVER;
        read_material(plan, |material| match material {
            Material::Users(file) => expiry = file.expiry,
            Material::ApiKeys(file) => expiry = file.expiry,
            Material::JwtKeys(file) => expiry = file.expiry,
            _ => {}
        });
        expiry
    }

    #[test]
    fn unusable_file_expires_after_the_grace_period_until_it_is_valid_again() {
        for (auth, content) in kinds() {
            let dir = tempfile::tempdir().unwrap();
            let (valid, file) = (load(dir.path(), auth, &content), dir.path().join("file"));
            fs::remove_file(&file).unwrap();
            let start = time::now();
            let deleted = valid.refresh_files();
            let expiry = expiry_of(&deleted.plan).0.expect(auth);
            assert!((start + GRACE..=time::now() + GRACE).contains(&expiry), "{auth}");
            assert!(deleted.errors[0].error.to_string().contains("503 within 60 s"), "{auth}");

            fs::write(&file, "<html>").unwrap();
            let invalid = deleted.plan.refresh_files().plan;
            assert!(invalid == deleted.plan && invalid.has_expiring_credentials(), "{auth}");
            let (expired, _) = valid.reload_material();
            assert!(expiry_of(&expired).has_passed(), "{auth}");
            let error = expired.refresh_files().errors[0].error.to_string();
            assert!(error.ends_with("get 503 until it is usable"), "{error}");

            fs::write(&file, content).unwrap();
            assert!(invalid.refresh_files().plan == valid, "{auth}");
            assert!(!valid.has_expiring_credentials());
        }
    }

    #[test]
    fn credentials_with_a_valid_line_do_not_expire() {
        for (auth, content) in &kinds()[..2] {
            let dir = tempfile::tempdir().unwrap();
            let (valid, file) = (load(dir.path(), auth, content), dir.path().join("file"));
            fs::remove_file(&file).unwrap();
            let deleted = valid.refresh_files().plan;
            fs::write(&file, format!("{content}an invalid line\n")).unwrap();
            let refresh = deleted.refresh_files();
            assert!(refresh.plan == valid && refresh.errors.len() == 1, "{auth}");
        }
    }

    #[test]
    fn files_of_a_shared_revision_do_not_expire() {
        let dir = tempfile::tempdir().unwrap();
        let own = load(dir.path(), "basic: file", USERS);
        let (bundle, _) = Bundle::build(&dir.path().join("lb.yaml")).unwrap();
        let files = FileDir::new(&dir.path().join("files"), 7);
        let rules = Arc::new(files.extract(bundle, Extraction::Write).unwrap());
        let (shared, _) = own.with_shared_rules(&rules).unwrap();
        fs::remove_file(dir.path().join("file")).unwrap();
        files.prune(None);
        let refresh = shared.refresh_files();
        assert!(refresh.plan == shared && refresh.errors.len() == 1);
    }
}
