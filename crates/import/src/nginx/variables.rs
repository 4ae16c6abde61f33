//! Turns nginx's variables into tidegate's templates.

use super::scope::Scope;
use crate::directive::is_listed;
use crate::values;

/// Headers that clients and proxies always spell with hyphens.
const STANDARD_HEADERS: &str = "x-forwarded-* x-real-ip x-request-id user-agent cache-control accept-* content-* if-* sec-* cf-*";
/// Each underscore in the name of a variable doubles the spellings of its header. Above this number,
/// the spellings that mix hyphens and underscores are omitted.
const MAX_UNDERSCORES: usize = 3;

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
/// equivalent for this `usage`. `differences` has the notes for the inexact equivalents.
pub(super) fn template(
    text: &str,
    scope: &Scope<'_>,
    site: Site<'_>,
    usage: Usage,
) -> Option<String> {
    // `{query}` includes the question mark, so this pair is translated as one variable.
    let text = text.replace("$is_args$args", "${is_args_args}");
    let template = expand(&text, values::literal, |name| variable(name, scope, site, usage))?;
    Some(values::with_nested_uri(&template))
}

/// Expands text whose variables are all constants.
pub(super) fn constant(text: &str, scope: &Scope<'_>) -> Option<String> {
    expand(text, str::to_owned, |name| scope.constant(name).map(str::to_owned))
}

/// Translates a variable that names a header, a cookie or a query parameter.
pub(super) fn request_key(variable: &str, scope: &Scope<'_>) -> Option<String> {
    match variable.split_once('_')? {
        (_, name) if !values::is_token(name) => None,
        ("$http", name) => match &header_spellings(name, scope)[..] {
            [only] => Some(format!("header:{only}")),
            _ => None,
        },
        ("$cookie", name) => Some(format!("cookie:{name}")),
        ("$arg", name) => Some(format!("query:{name}")),
        _ => None,
    }
}

/// Returns the template text for `$http_NAME`, which joins all spellings of the header.
pub(super) fn header(name: &str, scope: &Scope<'_>) -> Option<String> {
    let spellings = values::is_token(name).then(|| header_spellings(name, scope))?;
    Some(spellings.iter().map(|name| format!("{{header:{name}}}")).collect())
}

/// Lists the headers that `$http_NAME` reads.
fn header_spellings(name: &str, scope: &Scope<'_>) -> Vec<String> {
    let mut spellings = vec![name.to_ascii_lowercase().replace('_', "-")];
    if scope.value("underscores_in_headers") != "on" || is_listed(STANDARD_HEADERS, &spellings[0]) {
        return spellings;
    }
    if name.matches('_').count() > MAX_UNDERSCORES {
        spellings.push(name.to_ascii_lowercase());
        return spellings;
    }
    for (index, _) in name.match_indices('_') {
        for mut spelling in spellings.clone() {
            spelling.replace_range(index..=index, "_");
            spellings.push(spelling);
        }
    }
    spellings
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
        "remote_user" if usage == Usage::Header && scope.get("auth_basic").is_some() => {
            "{identity}"
        }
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
                Some(name) if usage == Usage::Header => header(name, scope),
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
