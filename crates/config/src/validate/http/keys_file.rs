//! Validation of the file in `auth.api_keys`.

use std::path::Path;
use std::sync::Arc;

use tidegate_proxy::plan::jwt_plan::ApiKeyFile;

use crate::referenced_files::api_keys::misleading_columns;
use crate::validate::Diagnostics;

/// Reads the keys file that `field` references. Returns `None` after reporting its errors.
pub(super) fn load(
    path: &Path,
    field: &str,
    diagnostics: &mut Diagnostics<'_>,
) -> Option<Arc<ApiKeyFile>> {
    let path = diagnostics.resolve_path(path);
    match diagnostics.cache.api_keys(path.clone(), None) {
        Ok(file) => {
            if diagnostics.warned_files.insert(path) {
                check_content(&file, field, diagnostics);
            }
            Some(file)
        }
        Err(rejected) => {
            for problem in rejected.problems {
                diagnostics.error(field, problem.message, problem.hint);
            }
            None
        }
    }
}

fn check_content(file: &ApiKeyFile, field: &str, diagnostics: &mut Diagnostics<'_>) {
    let path = file.path.display();
    if file.keys.count() == 0 {
        let message = format!("{path} has no keys, so every key is rejected");
        diagnostics.warn(field, message, "add a key with `tidegate api-keys add USER --file FILE`");
    }
    // The parser has disabled the keys that these columns mark.
    for problem in misleading_columns(file) {
        diagnostics.unsafe_setting(field, problem.message, problem.hint);
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use tidegate_base::auth::api_keys::KeyHash;
    use tidegate_proxy::plan::jwt_plan::ApiKeySource;

    use crate::Plan;

    /// Writes a keys file with one further column. Each row is a key with its value.
    fn write_keys(dir: &tempfile::TempDir, column: &str, rows: &[(&str, &str)]) {
        let mut text = format!("# exported\nuser,sha256,{column}\n");
        for (key, value) in rows {
            text += &format!("{key},{},{value}\n", KeyHash::of(key.as_bytes()));
        }
        fs::write(dir.path().join("keys.csv"), text).unwrap();
    }

    fn write_config(dir: &tempfile::TempDir) -> std::path::PathBuf {
        let text = "rules: [{ listen: '127.0.0.1:1', protocol: http, backends: ['b:1'], \
                    auth: { api_keys: { file: keys.csv } } }]";
        let file = dir.path().join("lb.yaml");
        fs::write(&file, text).unwrap();
        file
    }

    /// The users whose keys still work in 2027.
    fn valid_users(plan: &Plan) -> Vec<String> {
        let auth = plan.rules[0].http.as_ref().unwrap().options.auth.as_ref().unwrap();
        let source = &auth.jwt().unwrap().api_keys.as_ref().unwrap().source;
        let ApiKeySource::File(file) = source else { panic!("the keys are in a store") };
        let is_valid =
            |row: &Vec<String>| row.last().is_some_and(|end| end.is_empty() || &**end > "2027");
        file.keys.rows().map(|(_, row)| row).filter(is_valid).map(|row| row[0].clone()).collect()
    }

    #[test]
    fn misleading_column_rejects_a_file_and_disables_the_keys_of_a_stored_one() {
        let dir = tempfile::tempdir().unwrap();
        let file = write_config(&dir);
        for (column, valid, invalid) in [
            ("Revoked", "FALSE", "true"),
            ("is_disabled", "0", "1"),
            ("deleted_at", "NULL", "2099-01-31"),
            ("expires_at", "2099-01-31", "2020-01-31"),
            ("valid_until", "4073500800", "1580428800"),
            ("expiry", "", "soon"),
        ] {
            write_keys(&dir, column, &[("a", valid), ("b", invalid)]);
            let errors = crate::load(&file).unwrap_err().to_string();
            assert!(errors.contains("keys.csv:2: only `expires` can disable a key"), "{errors}");
            assert_eq!(valid_users(&crate::load_stored(&file).unwrap().plan), ["a"], "{column}");
        }
    }

    #[test]
    fn running_node_takes_only_revocations_from_a_file_with_a_misleading_column() {
        let dir = tempfile::tempdir().unwrap();
        write_keys(&dir, "plan", &[("a", ""), ("b", "")]);
        let plan = crate::load(&write_config(&dir)).unwrap().plan;
        write_keys(&dir, "revoked", &[("a", "false"), ("b", "true"), ("c", "false")]);
        let (plan, errors) = plan.reload_material();
        assert_eq!((valid_users(&plan), errors.len()), (vec!["a".to_owned()], 1));
    }
}
