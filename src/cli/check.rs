//! `tidegate check`: every fault of a file at once, or what it would do.

use std::fs;
use std::io::{ErrorKind, Write};
use std::path::{Path, absolute};
use std::process::ExitCode;

use super::user::take_rights;
use crate::base::redact::redact_path;
use crate::config::{self, Plan};
use crate::net::may_write;
use crate::node::print_failure;
use crate::proxy::AccessLogOutput;

/// Made by systemd for the unit of the package, before its node starts.
const UNIT_LOGS: &str = "/var/log/tidegate";

/// Reads the file at `path` and prints the result on stdout; by the rights of `user`, if one is
/// named. Exit codes: 0 when it is good, 1 when not.
pub(super) fn check(path: &Path, user: Option<&str>) -> ExitCode {
    if let Some(name) = user
        && let Err(why) = take_rights(name)
    {
        return print_failure(&why);
    }
    let file = config::name_of(path);
    let mut out = std::io::stdout().lock();
    // Fails only when stdout is closed; the exit code still shows the result.
    match config::load(path) {
        Ok(loaded) => {
            let unwritable = unwritable(&loaded.plan, user);
            if !unwritable.is_empty() {
                // A warning may name the cause, such as a syslog URL that is used as a path.
                for warning in &loaded.warnings {
                    let _ = writeln!(out, "warning: {}", warning.in_file(&file));
                }
                for what in unwritable {
                    let _ = writeln!(out, "{file}: {what}");
                }
                return ExitCode::FAILURE;
            }
            let _ = writeln!(out, "{}", config::summary(&loaded, &file));
            ExitCode::SUCCESS
        }
        Err(faults) => {
            let _ = writeln!(out, "{faults}");
            ExitCode::FAILURE
        }
    }
}

/// What the node writes and cannot, with the remedy; by the rights of this process where it has taken
/// those of `user`. Of a directory that the node or its unit makes, it says nothing.
pub(super) fn unwritable(plan: &Plan, user: Option<&str>) -> Vec<String> {
    let closed = |key: &str, path: &Path, at: &Path| {
        let user = user.filter(|_| at.exists() && !may_write(at))?;
        let (path, at) = (redact_path(path), redact_path(at));
        Some(format!("{key}: `{user}` cannot write {path}; run `chown {user} {at}`"))
    };
    let log = match plan.access_log.as_ref().map(|log| &log.output) {
        Some(AccessLogOutput::File(log)) => absolute(Path::new(".").join(log)).ok(),
        _ => None,
    };
    let log = log.and_then(|log| {
        let dir = log.parent()?;
        let at = if log.exists() { &log } else { dir };
        homeless(&log, dir).or_else(|| closed("access_log.output", &log, at))
    });
    let state = plan.cluster.as_ref().and_then(|cluster| cluster.state_dir.as_ref());
    let state = state.and_then(|state| closed("cluster.state_dir", state, state));
    log.into_iter().chain(state).collect()
}

/// Why nobody, whatever the rights, could open the access log `log` in `dir`.
fn homeless(log: &Path, dir: &Path) -> Option<String> {
    if log.is_dir() {
        let log = redact_path(log);
        return Some(format!("access_log.output: {log} is a directory; specify a file"));
    }
    let missing = match fs::metadata(dir) {
        Ok(there) => !there.is_dir(),
        Err(error) => error.kind() != ErrorKind::PermissionDenied,
    };
    let dir = redact_path(Some(dir).filter(|dir| missing && *dir != Path::new(UNIT_LOGS))?);
    Some(format!("access_log.output: directory {dir} does not exist; create it with `mkdir -p {dir}`"))
}
