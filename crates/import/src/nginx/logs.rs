//! `access_log`. All entries go to standard output, because tidegate's user usually cannot write to
//! nginx's files, and their format may differ.

use serde_json::{Value, json};

use super::scope::Scope;
use crate::differences::MAIN_LOG;
use crate::directive::{Directive, is_listed};
use crate::output::Output;

const DISABLED: &str = "off /dev/null";
/// The paths that the node's log replaces.
const DEFAULT_PATHS: &str = "/var/log/nginx/access.log logs/access.log /dev/std* /proc/*";

/// Enables the node's log if `main` has a log, and notes the log files of `stream` blocks.
pub(super) fn enable(main: &Directive, output: &mut Output) {
    let is_log = |line: &&Directive| line.name == "access_log" && !has_path(line, DISABLED);
    if main.tree().iter().any(is_log) {
        output.node["access_log"] = json!({ "output": "stdout", "format": "combined" });
    }
    for log in main.children("stream").flat_map(Directive::tree).filter(is_log) {
        note_file(log, output);
    }
}

/// Returns the `access_log` of a translated route, and notes the files that lose its requests.
pub(super) fn for_route(scope: &Scope<'_>, output: &mut Output) -> Value {
    for log in scope.all("access_log") {
        note_file(log, output);
    }
    turned_off(scope, output)
}

/// Returns `off` if a block must stay out of the node's log, and null otherwise.
pub(super) fn turned_off(scope: &Scope<'_>, output: &Output) -> Value {
    let logs = scope.all("access_log");
    let is_off = logs.iter().any(|log| has_path(log, "off"))
        || matches!(logs, [only] if has_path(only, DISABLED));
    if is_off && !output.node["access_log"].is_null() { "off".into() } else { Value::Null }
}

fn note_file(log: &Directive, output: &mut Output) {
    if !has_path(log, DISABLED) && !has_path(log, DEFAULT_PATHS) {
        output.note(log.finding(MAIN_LOG));
    }
}

fn has_path(log: &Directive, list: &str) -> bool {
    log.peek().first().is_some_and(|path| is_listed(list, path))
}
