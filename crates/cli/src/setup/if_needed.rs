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
    // A file that fails to load here may depend on the service's environment.
    if needs_cluster
        && tidegate_config::load(file).is_ok_and(|loaded| loaded.plan.cluster.is_none())
    {
        return Err(failed(format!(
            "{} configures a standalone node; use `--force` instead of `--if-needed` to replace it",
            file.display()
        )));
    }
    print(&format!("{} is already set up; nothing changed\n", file.display()))?;
    Ok(true)
}
