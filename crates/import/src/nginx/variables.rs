//! Turns nginx's variables into tidegate's templates.

use super::scope::Scope;
use crate::directive::is_listed;
use crate::values;

/// Headers that clients and proxies always spell with hyphens.
const STANDARD_HEADERS: &str = "x-forwarded-* x-real-ip x-request-id user-agent cache-control accept-* content-* if-* sec-* cf-*";
/// Each underscore in the name of a variable doubles the spellings of its header.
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
    /// Like `Url`, for a `rewrite`, which escapes the captures in a query.
    Rewrite(usize),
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
    expand(&text, values::literal, |before, name| {
        if keeps_meaning(before, name, usage) { variable(name, scope, site, usage) } else { None }
    })
}

/// Expands text whose variables are all constants.
pub(super) fn constant(text: &str, scope: &Scope<'_>) -> Option<String> {
    expand(text, str::to_owned, |_, name| scope.constant(name).map(str::to_owned))
}

/// Translates a variable that names a header, a cookie or a query parameter.
pub(super) fn request_key(variable: &str, scope: &Scope<'_>) -> Option<String> {
    match variable.split_once('_')? {
        (_, name) if !values::is_token(name) => None,
        ("$http", name) => match &header_spellings(name, scope)?[..] {
            [only] => Some(format!("header:{only}")),
            _ => None,
        },
        ("$cookie", name) => Some(format!("cookie:{name}")),
        ("$arg", name) => Some(format!("query:{name}")),
        _ => None,
    }
}

/// Whether tidegate writes the variable `name` as nginx does if it follows the text `before`.
fn keeps_meaning(before: &str, name: &str, usage: Usage) -> bool {
    let parameter = before.split_once('?').and_then(|(_, query)| query.rsplit('&').next());
    match name {
        // Within a query, `{query}` starts with `&` instead of `?`.
        "request_uri" | "is_args_args" => parameter.is_none(),
        // nginx decodes the path, which names the same resource only in the path of a URL.
        "uri" => parameter.is_none() && usage != Usage::Header,
        // nginx does not escape the name.
        "remote_user" => usage == Usage::Header,
        // In a query, tidegate escapes a capture as the value of a parameter.
        _ if name == "whole_path" || name.starts_with(|c: char| c.is_ascii_digit()) => {
            let is_escaped = matches!(usage, Usage::Rewrite(_));
            parameter.is_none_or(|parameter| is_escaped && parameter.contains('='))
        }
        _ => true,
    }
}

/// Lists the headers that `$http_NAME` reads, or returns `None` if there are too many.
fn header_spellings(name: &str, scope: &Scope<'_>) -> Option<Vec<String>> {
    let mut spellings = vec![name.to_ascii_lowercase().replace('_', "-")];
    if scope.value("underscores_in_headers") != "on" || is_listed(STANDARD_HEADERS, &spellings[0]) {
        return Some(spellings);
    }
    if name.matches('_').count() > MAX_UNDERSCORES {
        return None;
    }
    for (index, _) in name.match_indices('_') {
        for mut spelling in spellings.clone() {
            spelling.replace_range(index..=index, "_");
            spellings.push(spelling);
        }
    }
    Some(spellings)
}

/// Returns the template text for the nginx variable `name`, or `None` if it has no equivalent.
fn variable(name: &str, scope: &Scope<'_>, site: Site<'_>, usage: Usage) -> Option<String> {
    let template = match name {
        "host" | "http_host" => "{host}",
        "scheme" => "{scheme}",
        "remote_addr" | "proxy_add_x_forwarded_for" => "{client}",
        "request_uri" => "{path}{query}",
        // `rewrite` uses the second name for a capture of the whole path.
        "uri" | "whole_path" => "{path}",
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
            let (Usage::Url(groups) | Usage::Rewrite(groups)) = usage else { return None };
            return (name.parse::<usize>().ok()? <= groups).then(|| format!("{{{name}}}"));
        }
        _ => {
            return match name.strip_prefix("http_") {
                Some(header) if usage == Usage::Header => {
                    let spellings = header_spellings(header, scope)?;
                    Some(spellings.iter().map(|name| format!("{{header:{name}}}")).collect())
                }
                _ => scope.constant(name).map(values::literal),
            };
        }
    };
    Some(template.to_owned())
}

/// Replaces each `$name`, `${name}` or `$1` in `text` with the result of `lookup`, and passes the
/// text between them through `literal`. `lookup` receives the result so far, and the name. Returns
/// `None` if a lookup fails.
fn expand(
    text: &str,
    literal: fn(&str) -> String,
    lookup: impl Fn(&str, &str) -> Option<String>,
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
        expanded.extend([lookup(&expanded, name)?, literal(rest)]);
    }
    Some(expanded)
}
