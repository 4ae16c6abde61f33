//! The `--if-needed` option of `init` and `join`.

use std::path::Path;

use super::service::is_edited;
use crate::console::{CliError, failed, print};

/// Returns whether `file` is already set up, and reports it if so. With `needs_cluster`, the file
/// of a standalone node is an error, because success would imply that the host is a member.
pub(super) fn check_existing(file: &Path, needs_cluster: bool) -> Result<bool, CliError> {
    if !file.is_file() || !is_edited(file) {
        return Ok(false);
    }
    if needs_cluster && lacks_cluster(file) {
        return Err(failed(format!(
            "{} does not configure a cluster; use `--force` instead of `--if-needed` to replace it",
            file.display()
        )));
    }
    print(&format!("{} is already set up; nothing changed\n", file.display()))?;
    Ok(true)
}

fn lacks_cluster(file: &Path) -> bool {
    match tidegate_config::load(file) {
        Ok(loaded) => loaded.plan.cluster.is_none(),
        // The file may depend on the service's environment, so only its text can be checked.
        Err(_) => std::fs::read_to_string(file).is_ok_and(|text| {
            !text.lines().any(|line| line.contains("cluster") && !line.trim().starts_with('#'))
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_that_fails_to_load_needs_a_cluster_section() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("lb.yaml");
        for (text, is_member) in [
            ("", false),
            ("# cluster:\nworkers: ${SERVICE_WORKERS}\n", false),
            ("cluster:\n  bind_addr: ${SERVICE_ADDRESS}\n", true),
        ] {
            std::fs::write(&file, text).unwrap();
            assert_eq!(check_existing(&file, true).is_ok(), is_member, "{text}");
        }
    }
}
