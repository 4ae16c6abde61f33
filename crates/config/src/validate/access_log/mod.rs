//! The output and format of the node's access log, and of the logs of routes.

pub(super) mod options;

use std::path::{Path, absolute};

use tidegate_base::common::Endpoint;
use tidegate_proxy::plan::SyslogTarget;
use tidegate_proxy::plan::http_plan::RouteLog;
use tidegate_proxy::{AccessLogFormat, AccessLogOutput, AccessLogPlan};

use super::cluster::host_name;
use super::route_context::RouteContext;
use super::{Diagnostics, resolve};
use crate::file;
use crate::scalars::{matches_keyword, parse_bool};

/// The log directory of the packaged service.
const DEFAULT_LOG_DIR: &str = "/var/log/tidegate";
const SYSLOG_PORT: u16 = 514;
const SYSLOG_SOCKET: &str = "/dev/log";

/// Builds the plan of the node's log, or returns `None` if it is disabled.
pub(super) fn for_node(
    log: &file::AccessLog,
    diagnostics: &mut Diagnostics<'_>,
) -> Option<AccessLogPlan> {
    let Some(text) = &log.output else {
        let message = "is disabled, because it has no `output`";
        diagnostics.warn("access_log", message, "write `output: stdout` or a path");
        return None;
    };
    let output = match file::syslog_address(text) {
        Some(address) => AccessLogOutput::Syslog(syslog_target(address, diagnostics)?),
        None => parse_output(text, diagnostics.dir)?,
    };
    Some(AccessLogPlan { output, format: line_format(log.format) })
}

/// Selects the log of a route. A nested route inherits its parent's.
pub(super) fn for_route(route: RouteContext<'_>, diagnostics: &mut Diagnostics<'_>) -> RouteLog {
    let Some(file::RouteAccessLog { output: Some(text), format }) = &route.config.access_log else {
        return route.parent_plan().map(|parent| parent.access_log.clone()).unwrap_or_default();
    };
    let field = route.position.field("access_log.output");
    if file::syslog_address(text).is_some() {
        let message = "only the node's access log can be sent to syslog";
        diagnostics.error(&field, message, "write a path, `stdout`, `stderr` or `off`");
    }
    let Some(output) = parse_output(text, diagnostics.dir) else { return RouteLog::Off };
    if let AccessLogOutput::File(path) = &output {
        check_shared_path(path, &field, diagnostics);
    }
    let format = format.or(diagnostics.node_log.map(|log| log.format));
    RouteLog::separate(AccessLogPlan {
        output,
        format: format.map_or(AccessLogFormat::Json, line_format),
    })
}

/// Reports a log file that shared rules may not write. Without a node, its log directory is unknown.
fn check_shared_path(path: &Path, field: &str, diagnostics: &mut Diagnostics<'_>) {
    let is_shared = diagnostics.bundle.is_some() || diagnostics.lacks_node;
    if !is_shared || is_log_file(path, diagnostics) {
        return;
    }
    let message = "shared rules can write only to `*.log` files in the node's log directory";
    let hint =
        format!("use {DEFAULT_LOG_DIR}, or the directory of the node's own `access_log.output`");
    if diagnostics.lacks_node {
        diagnostics.warn(field, message, hint);
    } else {
        diagnostics.error(field, message, hint);
    }
}

/// Whether shared rules may write to `path`. They must not be able to append to a node's other files.
fn is_log_file(path: &Path, diagnostics: &Diagnostics<'_>) -> bool {
    let Ok(path) = absolute(path) else { return false };
    if path.extension().is_none_or(|extension| extension != "log") {
        return false;
    }
    if path.parent() == Some(Path::new(DEFAULT_LOG_DIR)) {
        return true;
    }
    match diagnostics.node_log.and_then(|log| parse_output(log.output.as_deref()?, diagnostics.dir))
    {
        Some(AccessLogOutput::File(node_log)) => {
            absolute(node_log).is_ok_and(|log| log.parent() == path.parent())
        }
        _ => false,
    }
}

/// Parses a log destination: a standard stream, or a path relative to `dir`. Returns `None` if
/// `text` disables the log or is a syslog address.
fn parse_output(text: &str, dir: &Path) -> Option<AccessLogOutput> {
    if matches_keyword(text, "stdout") {
        return Some(AccessLogOutput::Stdout);
    }
    if matches_keyword(text, "stderr") {
        return Some(AccessLogOutput::Stderr);
    }
    if matches_keyword(text, "none")
        || parse_bool(text) == Some(false)
        || file::syslog_address(text).is_some()
    {
        return None;
    }
    Some(AccessLogOutput::File(resolve(dir, Path::new(text))))
}

/// Parses the `address` after `syslog:`. An empty address means the default local socket. Returns
/// `None` after reporting an invalid address.
fn syslog_target(address: &str, diagnostics: &mut Diagnostics<'_>) -> Option<SyslogTarget> {
    let address = address.strip_prefix("//").unwrap_or(address).trim_end_matches('/');
    if address.is_empty() {
        return Some(SyslogTarget::Local(SYSLOG_SOCKET.into()));
    }
    if address.starts_with('/') {
        return Some(SyslogTarget::Local(address.into()));
    }
    let server =
        address.parse::<Endpoint>().or_else(|_| format!("{address}:{SYSLOG_PORT}").parse());
    let Ok(server) = server else {
        let hint = "write `syslog://10.0.0.9:514`, or `\"syslog:\"` for the local socket";
        diagnostics.error("access_log.output", "is not a valid syslog address", hint);
        return None;
    };
    Some(SyslogTarget::Remote { server, hostname: host_name() })
}

fn line_format(format: file::AccessLogFormat) -> AccessLogFormat {
    match format {
        file::AccessLogFormat::Json => AccessLogFormat::Json,
        file::AccessLogFormat::Text => AccessLogFormat::Text,
        file::AccessLogFormat::Combined => AccessLogFormat::Combined,
    }
}
