//! Turns nginx's variables into tidegate's templates.

use super::scope::Scope;
use crate::values;

/// What is known about the requests that a site receives on one listener.
#[derive(Clone, Copy)]
pub(super) struct Site<'a> {
    /// An exact name, a wildcard, or the empty string for all other hosts.
    pub(super) host: &'a str,
    pub(super) port: u16,
    pub(super) is_tls: bool,
    pub(super) is_loopback: bool,
}

/// Where a template is used, which decides the variables that it may contain.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Usage {
    Header,
    /// A URL or path, with the number of capture groups that its route provides.
    Url(usize),
}

/// Converts text with nginx variables into a tidegate template. Returns `None` if a variable has no
/// equivalent for this `usage`.
pub(super) fn template(
    text: &str,
    scope: &Scope<'_>,
    site: Site<'_>,
    usage: Usage,
) -> Option<String> {
    // `{query}` includes the question mark, so this pair is translated as one variable.
    let text = text.replace("$is_args$args", "${is_args_args}");
    expand(&text, values::literal, |name| variable(name, scope, site, usage))
}

/// Expands text whose variables are all constants.
pub(super) fn constant(text: &str, scope: &Scope<'_>) -> Option<String> {
    expand(text, str::to_owned, |name| scope.constant(name).map(str::to_owned))
}

/// Returns the template text for the nginx variable `name`, or `None` if it has no equivalent.
fn variable(name: &str, scope: &Scope<'_>, site: Site<'_>, usage: Usage) -> Option<String> {
    let template = match name {
        "host" | "http_host" => "{host}",
        "scheme" => "{scheme}",
        "remote_addr" | "proxy_add_x_forwarded_for" => "{client}",
        "request_uri" => "{path}{query}",
        "uri" => "{path}",
        "is_args_args" => "{query}",
        "request_id" => "{request_id}",
        "remote_user" if scope.get("auth_basic").is_some() => "{identity}",
        "upstream_addr" if usage == Usage::Header => "{backend}",
        "https" if site.is_tls => "on",
        "https" => "",
        "server_port" => return Some(site.port.to_string()),
        "server_name" => {
            let first = scope.all("server_name").first().map_or("", |names| names.arg(0));
            return Some(values::literal(first.trim_start_matches('.')));
        }
        // `$1` to `$9` refer to the capture groups of the route's pattern.
        _ if matches!(name.as_bytes(), [b'1'..=b'9']) => {
            let Usage::Url(groups) = usage else { return None };
            return (name.parse::<usize>().ok()? <= groups).then(|| format!("{{{name}}}"));
        }
        _ => {
            return match name.strip_prefix("http_") {
                Some(header) if usage == Usage::Header => {
                    Some(format!("{{header:{}}}", header.replace('_', "-")))
                }
                _ => scope.constant(name).map(values::literal),
            };
        }
    };
    Some(template.to_owned())
}

/// Replaces each `$name`, `${name}` or `$1` in `text` with the result of `lookup`, and passes the
/// text between them through `literal`. Returns `None` if a lookup fails.
fn expand(
    text: &str,
    literal: fn(&str) -> String,
    lookup: impl Fn(&str) -> Option<String>,
) -> Option<String> {
    let mut pieces = text.split('$');
    let mut expanded = literal(pieces.next()?);
    for piece in pieces {
        let (name, rest) = if let Some(braced) = piece.strip_prefix('{') {
            braced.split_once('}')?
        } else if piece.starts_with(|c: char| c.is_ascii_digit()) {
            piece.split_at(1)
        } else {
            piece.split_at(
                piece.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(piece.len()),
            )
        };
        expanded.extend([lookup(name)?, literal(rest)]);
    }
    Some(expanded)
}
