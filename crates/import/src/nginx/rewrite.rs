//! The `rewrite` directive.

use serde_json::Value;

use super::scope::Scope;
use super::variables::{self, Site, Usage};
use crate::directive::Directive;
use crate::matcher::{Pattern, escape};
use crate::route;

/// The result of a rewrite.
pub(super) enum Target {
    /// The settings of a redirect.
    Redirect(Value),
    /// A path template for the backend of the current location.
    SameLocation(String),
    /// A path template for which nginx selects a location again.
    NewLocation(String),
}

/// Translates a `rewrite` directive into the paths that it matches and a redirect or a path
/// rewrite. Returns `None` if tidegate cannot express it.
pub(super) fn translate(
    directive: &Directive,
    scope: &Scope<'_>,
    site: Site<'_>,
    path: &Pattern,
) -> Option<(Pattern, Target)> {
    let flag = directive.take("last break redirect permanent").pop().unwrap_or_default();
    let (pattern, replacement) =
        rewrite_pattern(&directive.arg(0).replace("\\/", "/"), directive.arg(1), path)?;
    let usage = Usage::Url(pattern.groups());
    // A final `?` drops the client's query.
    let keeps_query = !replacement.ends_with('?');
    let mut target = variables::template(replacement.trim_end_matches('?'), scope, site, usage)?;
    let is_absolute =
        ["http://", "https://", "$scheme"].iter().any(|start| replacement.starts_with(start));
    let is_redirect = is_absolute || matches!(flag, "permanent" | "redirect");
    if keeps_query && (is_redirect || target.contains('?')) {
        target.push_str("{query}");
    }
    if is_redirect {
        let status = if flag == "permanent" { 301 } else { 302 };
        return Some((pattern, Target::Redirect(route::redirect(&target, status)?)));
    }

    let stays = flag == "break" && scope.block.name == "location";
    let has_other_variables = ["{host}", "{scheme}", "{client}", "{identity}", "{request_id}"]
        .iter()
        .any(|name| target.contains(name));
    let is_path = (target.starts_with('/') || target.starts_with("{path}")) && !has_other_variables;
    if !is_path || !(keeps_query || target.contains('?')) {
        return None;
    }
    Some((pattern, if stays { Target::SameLocation(target) } else { Target::NewLocation(target) }))
}

/// Returns the paths within `path` that a rewrite applies to, and its replacement for that pattern.
fn rewrite_pattern(regex: &str, replacement: &str, path: &Pattern) -> Option<(Pattern, String)> {
    let core = regex.trim_start_matches('^').trim_end_matches('$');
    if !regex.contains('(') && replacement.contains("$1") {
        return None;
    }
    // An expression that matches every path needs no pattern of its own.
    if regex == "^" || core == ".*" || core == "(.*)" {
        return Some((path.clone(), replacement.replace("$1", "${uri}")));
    }
    if core == "/(.*)" && !replacement.replace("/$1", "").contains("$1") {
        return Some((path.clone(), replacement.replace("/$1", "${uri}")));
    }
    if let Pattern::Exact(text) = path
        && !replacement.contains('$')
        && Pattern::decoded_regex(regex, false)?.matches(text)
    {
        return Some((path.clone(), replacement.to_owned()));
    }
    let is_anchored = regex.ends_with('$');
    let (mut regex, mut replacement) = (regex.to_owned(), replacement.to_owned());
    // Below `location /app/`, the slash after `/app` is always present.
    if let Pattern::Prefix { text, .. } = path
        && let Some(bare) = text.strip_suffix('/')
    {
        match core.strip_prefix(bare) {
            Some("(.*)") => {
                (regex, replacement) = (format!("{text}(.*)"), replacement.replace("$1", "/$1"))
            }
            Some("/?(.*)") => regex = format!("{text}(.*)"),
            _ => {}
        }
    }
    // nginx turns `/appx` into the invalid path `x`. Sending `/x` could bypass a denial of `/app/x`.
    if let Pattern::Prefix { text, .. } = path
        && !text.ends_with('/')
        && core == format!("{text}(.*)")
        && replacement == "$1"
    {
        (regex, replacement) = (format!("^{}/(.*)", escape(text)), "/$1".to_owned());
    }
    // tidegate needs a literal slash before the first capture.
    if regex.matches('(').count() == 1 && core.ends_with("(/.*)") {
        regex = regex.replace("(/.*)", "/(.*)");
        replacement = replacement.replace("$1", "/$1");
    }
    if let Pattern::Prefix { text, .. } = path
        && regex.trim_end_matches('$') == format!("{text}(.*)")
    {
        regex.insert(0, '^');
    }
    // `.*$` fails at a newline, and nginx then stays in the location. The route must neither lose such
    // a path to another location nor cut it short.
    let takes_location =
        matches!(path, Pattern::Prefix { .. }) && regex == format!("{}(.*)$", path.to_regex());
    if takes_location || (is_anchored && !regex.ends_with('$')) {
        regex.insert_str(0, "(?s)");
    }
    let pattern = Pattern::decoded_regex(&regex, false)?;
    path.covers(&pattern).then_some((pattern, replacement))
}
