//! `tidegate check`: prints every error in a configuration, or a summary if it is valid.

use std::fs;
use std::io::{ErrorKind, Write};
use std::path::{Path, absolute};
use std::process::ExitCode;

use tidegate_base::common::redact::redact_path;
use tidegate_base::common::text::printable;
use tidegate_config::bundle::{Bundle, EXPORT_MANIFEST};
use tidegate_config::state_dir::PACKAGE_STATE_DIR;
use tidegate_config::{ConfigError, Plan, base_dir, is_pipe};
use tidegate_net::is_writable;
use tidegate_node::services::kernel_forwarding::diagnosis::{
    Problem, host_problems, move_problems,
};
use tidegate_node::{check_edit_of_last_rules, essential_state, print_failure};
use tidegate_proxy::AccessLogOutput;

use super::ip_problems::{self, IpProblem};
use super::user::switch_to_user;

/// systemd creates this directory before it starts the packaged service.
const SYSTEMD_LOG_DIR: &str = "/var/log/tidegate";

const RULES_ONLY_NOTE: &str = "note: if this file is for `tidegate apply`, add --rules-only";

const DEFAULT_DIR_HINT: &str = "set `state_dir` to a writable directory, or to `none`";

/// A shorter token could be guessed.
const MIN_TOKEN_LENGTH: usize = 16;

/// Validates the configuration at `path`, as `user` if given, and prints the result to stdout.
/// Exits 0 if it is valid and 1 otherwise.
pub(crate) fn check(path: &Path, user: Option<&str>, rules_only: bool) -> ExitCode {
    if let Some(name) = user
        && let Err(error) = switch_to_user(name)
    {
        return print_failure(&error);
    }
    let file = tidegate_config::display_name(path);
    let mut out = std::io::stdout().lock();
    // Only the name or an export distinguishes shared rules from a node's file that lacks a setting.
    let is_named_rules = path.file_stem().is_some_and(|stem| stem == "rules") && !is_pipe(path);
    let is_export = !is_pipe(path) && base_dir(path).join(EXPORT_MANIFEST).exists();
    if rules_only || (is_named_rules || is_export) && Bundle::has_only_rules(path) {
        return check_rules(path, &mut out);
    }
    // Fails only when stdout is closed; the exit code still shows the result.
    match tidegate_config::load(path) {
        Ok(mut loaded) => {
            loaded.plan.locate_service_state(path);
            loaded.warnings.extend(floating_ip_warnings(&loaded.plan));
            loaded.warnings.extend(kernel_warnings(&loaded.plan));
            loaded.warnings.extend(state_dir_warning(&loaded.plan));
            loaded.warnings.extend(token_warnings(&loaded.plan));
            let mut errors = unwritable_path_errors(&loaded.plan, user);
            errors.extend(check_edit_of_last_rules(&loaded.plan).err());
            if !errors.is_empty() {
                // A warning may name the cause, such as a syslog URL that is used as a path.
                for warning in &loaded.warnings {
                    let _ = writeln!(out, "warning: {}", warning.format_with_file(&file));
                }
                for message in errors {
                    let _ = writeln!(out, "{file}: {}", printable(&message, usize::MAX));
                }
                return ExitCode::FAILURE;
            }
            if is_named_rules {
                let _ = writeln!(
                    out,
                    "warning: {file} has node settings, which `tidegate apply` rejects"
                );
            } else if has_fewer_warnings_as_rules(path, &loaded.warnings) {
                let _ = writeln!(out, "{RULES_ONLY_NOTE}");
            }
            let _ = writeln!(out, "{}", tidegate_config::summary(&loaded, &file));
            ExitCode::SUCCESS
        }
        Err(_) if is_named_rules => check_rules(path, &mut out),
        Err(errors) => {
            let _ = writeln!(out, "{errors}");
            if !is_pipe(path) && Bundle::build(path).is_ok() {
                let _ = writeln!(out, "{RULES_ONLY_NOTE}");
            }
            ExitCode::FAILURE
        }
    }
}

/// Validates the rules at `path` as `tidegate apply` does before it contacts a node.
fn check_rules(path: &Path, out: &mut impl Write) -> ExitCode {
    let file = tidegate_config::display_name(path);
    match Bundle::build_with_plan(path) {
        Ok((bundle, loaded)) => {
            if let Err(error) = bundle.encode() {
                let _ = writeln!(out, "{file}: {error}");
                return ExitCode::FAILURE;
            }
            for warning in &loaded.warnings {
                let _ = writeln!(out, "warning: {}", warning.format_with_file(&file));
            }
            for line in loaded.plan.describe_redirect_urls() {
                let _ = writeln!(out, "{line}");
            }
            let _ = writeln!(
                out,
                "{file} is valid for `tidegate apply`; node settings were not checked"
            );
            ExitCode::SUCCESS
        }
        Err(errors) => {
            let _ = writeln!(out, "{errors}");
            ExitCode::FAILURE
        }
    }
}

/// Whether some of the `warnings` about `path` only concern node settings that shared rules lack.
fn has_fewer_warnings_as_rules(path: &Path, warnings: &[ConfigError]) -> bool {
    !warnings.is_empty()
        && !is_pipe(path)
        && Bundle::build(path).is_ok_and(|(_, as_rules)| as_rules.len() < warnings.len())
}

/// Reports short tokens.
fn token_warnings(plan: &Plan) -> Vec<ConfigError> {
    let (token, read_token) = (&plan.admin.token, &plan.admin.read_token);
    let mut problems = Vec::new();
    for (field, token) in [("admin.token_file", token), ("admin.read_token_file", read_token)] {
        if token.as_ref().is_some_and(|token| token.len() < MIN_TOKEN_LENGTH) {
            problems
                .push((field, format!("the token is shorter than {MIN_TOKEN_LENGTH} characters")));
        }
    }
    let warnings = problems.into_iter().map(|(field, message)| ConfigError {
        file: None,
        line: None,
        column: None,
        field: field.to_owned(),
        message,
        hint: "replace it with the output of `openssl rand -hex 32`".to_owned(),
    });
    warnings.collect()
}

/// Inspects this host. The results are only warnings, because the file may be meant for another
/// host, and the service may have privileges that this process lacks.
fn floating_ip_warnings(plan: &Plan) -> Vec<ConfigError> {
    let warning = |IpProblem { address, cause, fix }| {
        let index = plan.floating_ips.iter().position(|ip| Some(ip.address) == address);
        let field = index.map_or("floating_ips".to_owned(), |i| format!("floating_ips[{i}]"));
        ConfigError { file: None, line: None, column: None, field, message: cause, hint: fix }
    };
    ip_problems::find(plan).into_iter().map(warning).collect()
}

/// Inspects this host for the kernel rules. The file may be meant for another host.
fn kernel_warnings(plan: &Plan) -> Vec<ConfigError> {
    let warning = |Problem { cause, fix }| {
        let field = "forwarding".to_owned();
        ConfigError { file: None, line: None, column: None, field, message: cause, hint: fix }
    };
    host_problems(plan).into_iter().chain(move_problems(plan)).map(warning).collect()
}

/// Reports a state directory that the node could not use. This is no error, because the file may be
/// meant for another host or user.
fn state_dir_warning(plan: &Plan) -> Option<ConfigError> {
    let existing = nearest_existing(plan.state_dir.as_ref()?)?;
    let (message, hint) = if existing.is_dir() {
        (unwritable_default_dir(plan)?, DEFAULT_DIR_HINT)
    } else {
        let path = redact_path(existing);
        let message = format!("{path} is not a directory, so state cannot be saved");
        (message, "remove the file or choose another path")
    };
    let (field, hint) = (plan.state_dir_key.to_owned(), hint.to_owned());
    Some(ConfigError { file: None, line: None, column: None, field, message, hint })
}

/// Describes a default state directory that `plan` needs, and that this user cannot write.
fn unwritable_default_dir(plan: &Plan) -> Option<String> {
    // systemd creates the directory of the packaged service, and assigns it to the service's user.
    let dir = plan.default_state_dir().filter(|dir| *dir != Path::new(PACKAGE_STATE_DIR))?;
    if is_writable(nearest_existing(dir)?) {
        return None;
    }
    let (state, dir) = (essential_state(plan)?, redact_path(dir));
    Some(format!("cannot save {state}, because the default directory {dir} is not writable"))
}

fn nearest_existing(path: &Path) -> Option<&Path> {
    path.ancestors().find(|path| path.exists())
}

/// Returns an error message for each path that the node could not write. Permissions are checked
/// only if the process has switched to `user`. Directories that the node or systemd creates may be
/// absent.
pub(crate) fn unwritable_path_errors(plan: &Plan, user: Option<&str>) -> Vec<String> {
    let mut errors = Vec::new();
    for access_log in plan.access_log.iter().chain(plan.rules.route_logs().into_values()) {
        if let AccessLogOutput::File(log) = &access_log.output {
            errors.extend(access_log_error(log, user));
        }
    }
    let (Some(user), Some(dir)) = (user, &plan.state_dir) else { return errors };
    if plan.default_state_dir().is_none() {
        errors.extend(permission_error(user, plan.state_dir_key, dir, dir));
    } else if let Some(cause) = unwritable_default_dir(plan) {
        errors.push(format!("state_dir: `{user}` {cause}; {DEFAULT_DIR_HINT}"));
    }
    errors
}

/// Returns the reason why the node could not open the access log `log`, if any. Permissions are
/// checked only if `user` is given.
fn access_log_error(log: &Path, user: Option<&str>) -> Option<String> {
    let log = absolute(Path::new(".").join(log)).ok()?;
    let dir = log.parent()?;
    if let Some(error) = log_path_error(&log, dir) {
        return Some(error);
    }
    // Creating the file requires write access to its directory.
    let checked_path = if log.exists() { &log } else { dir };
    permission_error(user?, "access_log.output", &log, checked_path)
}

/// The error for the `path` in setting `key`, if `checked_path` exists and is not writable.
fn permission_error(user: &str, key: &str, path: &Path, checked_path: &Path) -> Option<String> {
    if !checked_path.exists() || is_writable(checked_path) {
        return None;
    }
    let (path, checked_path) = (redact_path(path), redact_path(checked_path));
    Some(format!("{key}: `{user}` cannot write {path}; run `chown {user} {checked_path}`"))
}

/// Returns why no user could open the access log `log` in `dir`.
fn log_path_error(log: &Path, dir: &Path) -> Option<String> {
    if log.is_dir() {
        let log = redact_path(log);
        return Some(format!("access_log.output: {log} is a directory; specify a file"));
    }
    let missing = match fs::metadata(dir) {
        Ok(metadata) => !metadata.is_dir(),
        // A directory that this user cannot inspect may still exist.
        Err(error) => error.kind() != ErrorKind::PermissionDenied,
    };
    // systemd creates its log directory when the service starts, so it may be absent now.
    let dir = redact_path(Some(dir).filter(|dir| missing && *dir != Path::new(SYSTEMD_LOG_DIR))?);
    Some(format!(
        "access_log.output: directory {dir} does not exist; create it with `mkdir -p {dir}`"
    ))
}
