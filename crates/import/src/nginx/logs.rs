//! `access_log`. The shared log goes to standard output, and a site or location keeps its own file.

use serde_json::{Value, json};

use super::scope::Scope;
use crate::differences::{MAIN_LOG, SITE_LOG};
use crate::directive::{Directive, is_listed};
use crate::output::Output;

const DISABLED: &str = "off /dev/null";
/// The paths that the node's log replaces.
const DEFAULT_PATHS: &str = "/var/log/nginx/access.log logs/access.log /dev/std* /proc/*";

/// Enables the node's log if `main` has a log, and notes the files that no route can write.
pub(super) fn enable(main: &Directive, output: &mut Output) {
    for block in main.tree() {
        for log in block.children("access_log").filter(|log| !has_path(log, DISABLED)) {
            output.node["access_log"] = json!({ "output": "stdout", "format": "combined" });
            let is_stream_server =
                block.name == "server" && block.children("proxy_pass").count() > 0;
            if (is_listed("http stream", &block.name) || is_stream_server)
                && !has_path(log, DEFAULT_PATHS)
            {
                output.note(log.finding(MAIN_LOG));
            }
        }
    }
}

/// Returns the `access_log` of a route, or null for the node's log.
pub(super) fn for_route(scope: &Scope<'_>, output: &mut Output) -> Value {
    let mut file = turned_off(scope, output);
    if !file.is_null() || scope.is_from_top_level("access_log") {
        return file;
    }
    for log in scope.all("access_log") {
        if has_path(log, DISABLED) || has_path(log, DEFAULT_PATHS) {
            continue;
        }
        // A route has one log. A relative path starts from nginx's prefix, which is unknown.
        match log.peek()[..] {
            [path, ..] if file.is_null() && path.starts_with('/') && !path.contains('$') => {
                file = path.into();
                output.note(log.finding(SITE_LOG));
            }
            _ => output.note(log.finding(MAIN_LOG)),
        }
    }
    file
}

/// Returns `off` if a block must stay out of the node's log, and null otherwise.
pub(super) fn turned_off(scope: &Scope<'_>, output: &Output) -> Value {
    let logs = scope.all("access_log");
    let is_off = logs.iter().any(|log| has_path(log, "off"))
        || matches!(logs, [only] if has_path(only, DISABLED));
    if is_off && !output.node["access_log"].is_null() { "off".into() } else { Value::Null }
}

fn has_path(log: &Directive, list: &str) -> bool {
    log.peek().first().is_some_and(|path| is_listed(list, path))
}
