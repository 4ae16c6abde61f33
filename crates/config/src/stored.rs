//! Stored configurations: a last good copy, a shared revision, or the file from a backup.
//!
//! An unsafe setting rejects a file. A stored configuration may come from a release that accepted
//! the setting, and nobody may be there to fix it when the node boots. Validation therefore always
//! builds a narrowed plan, in which the setting does no harm, and the caller decides whether to
//! run that plan.

use std::path::Path;

use aws_lc_rs::digest::{SHA256, digest};
use tidegate_base::common::file::open;
use tidegate_base::common::hex::hex;

use crate::error::ConfigErrors;
use crate::load::{Loaded, load_with, open_argument, read_texts};

/// The start of the last line of a restored file. The checksum of all earlier lines follows.
const RESTORED_MARKER: &str = "# Restored from a backup with the checksum ";

/// Like [`load`](crate::load()), but narrows unsafe settings instead of rejecting them.
///
/// # Errors
///
/// The configuration has other errors.
pub fn load_stored(path: &Path) -> Result<Loaded, ConfigErrors> {
    load_with(path, open_argument)
}

/// Like [`load`](crate::load()), but accepts expired client CAs and overdue CRLs. They lapse without
/// any edit, and must not keep a node from starting with its other rules and clients.
///
/// # Errors
///
/// The configuration has other errors.
pub fn load_at_boot(path: &Path) -> Result<Loaded, ConfigErrors> {
    let loaded = load_stored(path)?;
    if loaded.plan.written.unsafe_settings().iter().all(|error| is_lapse_field(&error.field)) {
        return Ok(loaded);
    }
    loaded.reject_unsafe()
}

/// Whether an unsafe setting at `field` is an expired client CA or an overdue CRL.
pub fn is_lapse_field(field: &str) -> bool {
    field.ends_with(".tls.client_ca") || field.ends_with(".tls.client_crl")
}

/// Appends the comment by which [`is_restored`] recognizes `text`.
pub fn mark_as_restored(text: &str) -> String {
    let checksum = hex(&digest(&SHA256, text.as_bytes()).as_ref()[..8]);
    format!("{text}{RESTORED_MARKER}{checksum}\n")
}

/// Whether the file at `path` was restored from a backup, and has not been edited since.
pub fn is_restored(path: &Path) -> bool {
    let Ok(texts) = read_texts(path, open) else { return false };
    let [(_, text)] = &texts[..] else { return false };
    text.rsplit_once(RESTORED_MARKER).is_some_and(|(body, _)| mark_as_restored(body) == *text)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::sync::Arc;

    use super::*;
    use crate::bundle::Bundle;
    use crate::{FileCopies, OfflinePlan, SharedRules};

    const UNSAFE_RULES: &str = "upstreams: [{ name: api, backends: ['a:1'] }]
rules:
  - listen: '127.0.0.1:1'
    protocol: http
    backend_tls: { insecure_skip_verify: true }
    backends: ['b:1']
    routes: [{ match: { path_prefix: /api }, upstream: api }]
";

    fn fields(errors: &ConfigErrors) -> Vec<&str> {
        errors.iter().map(|error| error.field.as_str()).collect()
    }

    #[test]
    fn unsafe_setting_rejects_a_file_but_not_its_stored_copy() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("lb.yaml");
        fs::write(&file, UNSAFE_RULES).unwrap();
        for errors in [
            crate::load(&file).err(),
            crate::reload(&file).err(),
            load_at_boot(&file).err(),
            crate::parse(UNSAFE_RULES, "lb.yaml", dir.path()).err(),
            Bundle::build(&file).err(),
            OfflinePlan::validate(UNSAFE_RULES, "lb.yaml").err(),
        ] {
            assert_eq!(fields(&errors.unwrap()), ["upstreams[0]"]);
        }
        let source = load_stored(&file).unwrap().source;
        let copy = source.load("lb.yaml", dir.path(), &FileCopies::new()).unwrap();
        assert_eq!(fields(copy.plan.written.unsafe_settings()), ["upstreams[0]"]);

        fs::write(&file, format!("{UNSAFE_RULES}workers: none\n")).unwrap();
        assert_eq!(fields(&load_stored(&file).unwrap_err()), ["upstreams[0]", "workers"]);
    }

    #[test]
    fn revision_loads_with_unsafe_rules_until_the_next_one_replaces_them() {
        let rules = |text: &str| {
            let rules = serde_json::json!({
                "name": "rules.yaml", "texts": [["", text]],
                "variables": {}, "files": {}, "missing_dir": "/nowhere/missing",
            });
            Arc::new(serde_json::from_value::<SharedRules>(rules).unwrap())
        };
        let safe = "rules: [{ listen: '127.0.0.1:1', backends: ['b:1'] }]";
        let own = crate::parse(safe, "lb.yaml", Path::new("")).unwrap().plan;
        let narrowed = own.with_shared_rules(&rules(UNSAFE_RULES)).unwrap().0;
        let errors = narrowed.written.unsafe_rules().to_string();
        assert!(errors.starts_with("rules.yaml:1:"), "{errors}");
        let fixed = narrowed.with_shared_rules(&rules(safe)).unwrap().0;
        assert!(fixed.written.unsafe_settings().is_empty());
    }

    #[test]
    fn any_edit_ends_the_status_of_a_restored_file() {
        let dir = tempfile::tempdir().unwrap();
        let (file, marked) = (dir.path().join("lb.yaml"), mark_as_restored(UNSAFE_RULES));
        for (text, expected) in [
            (marked.clone(), true),
            (marked.replace("/api", "/app"), false),
            (marked + "workers: 1\n", false),
            (UNSAFE_RULES.to_owned(), false),
        ] {
            fs::write(&file, &text).unwrap();
            assert_eq!(is_restored(&file), expected, "{text}");
        }
    }
}
