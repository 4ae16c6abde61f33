//! Validation of the file in `auth.api_keys`.

use std::path::Path;
use std::sync::Arc;

use tidegate_base::auth::api_keys::is_misleading_claim;
use tidegate_proxy::plan::jwt_plan::ApiKeyFile;

use crate::error::quote;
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
                warn_about_content(&file, field, diagnostics);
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

fn warn_about_content(file: &ApiKeyFile, field: &str, diagnostics: &mut Diagnostics<'_>) {
    let path = file.path.display();
    if file.keys.count() == 0 {
        let message = format!("{path} has no keys, so every key is rejected");
        diagnostics.warn(field, message, "add a key with `tidegate api-keys add USER --file FILE`");
    }
    for name in file.keys.claim_names() {
        if is_misleading_claim(name) {
            let message =
                format!("{path}: the column {} is only a claim, and disables no key", quote(name));
            let hint = "put expiry times in a column named `expires`, and omit revoked keys";
            diagnostics.warn(field, message, hint);
        }
    }
}
