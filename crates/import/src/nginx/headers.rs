//! Changes to request and response headers.

use serde_json::{Value, json};

use super::scope::Scope;
use super::variables::{self, Site, Usage};
use crate::directive::{Directive, Finding};
use crate::matcher::escape;
use crate::output::Output;
use crate::route::{self, HeaderEdit};
use crate::{values, yaml};

/// Translates `proxy_set_header`. A header that cannot be set closes the route, because the backend
/// would receive the client's value instead.
pub(super) fn request(
    scope: &Scope<'_>,
    site: Site<'_>,
    pass: &Directive,
    authority: &str,
) -> Result<Value, Finding> {
    let mut edits = Value::Null;
    let directives = scope.all(&pass.name.replace("pass", "set_header"));
    if !directives.iter().any(|directive| directive.arg(0).eq_ignore_ascii_case("host")) {
        edits["set"]["Host"] = authority.into();
    }
    for directive in directives {
        let name = directive.arg(0);
        // tidegate manages connections and WebSocket upgrades itself.
        if name.eq_ignore_ascii_case("connection") || name.eq_ignore_ascii_case("upgrade") {
            continue;
        }
        let text = directive.arg(1).replace("$proxy_host", authority);
        let edit = match variables::template(&text, scope, site, Usage::Header) {
            None => return Err(directive.unsupported("request_headers")),
            Some(value) if route::is_sent_by_default(name, &value) => continue,
            Some(value) if value.is_empty() => HeaderEdit::Remove,
            Some(value) => HeaderEdit::Set(value),
        };
        edit.apply(name, &mut edits).ok_or_else(|| directive.unsupported("request_headers"))?;
    }
    Ok(edits)
}

/// Adds `add_header`, `proxy_hide_header` and `expires` to a route that has its action.
pub(super) fn add_response(
    route: &mut Value,
    scope: &Scope<'_>,
    site: Site<'_>,
    output: &mut Output,
) {
    let status = route["respond"].as_u64().or(route["respond"]["status"].as_u64());
    // nginx omits these headers from error responses, unless `add_header` has `always`.
    let is_success = status.is_none_or(|status| matches!(status, 200 | 201 | 204 | 206 | 304));
    let mut edits = Vec::new();
    if !route["upstream"].is_null() {
        let passed = scope.all("proxy_pass_header");
        for &hide in scope.all("proxy_hide_header") {
            if !passed.iter().any(|pass| pass.arg(0).eq_ignore_ascii_case(hide.arg(0))) {
                edits.push((hide, hide.arg(0), Some(HeaderEdit::Remove)));
            }
        }
    }
    if let Some(expires) = scope.get("expires")
        && expires.arg(0) != "off"
        && is_success
    {
        edits.push((expires, "Cache-Control", cache_control(expires.arg(0)).map(HeaderEdit::Set)));
    }
    for &add in scope.all("add_header") {
        let is_framing = status.is_some() && add.arg(0).eq_ignore_ascii_case("content-length");
        if is_framing || add.arg(1).is_empty() || !(is_success || add.arg(2) == "always") {
            continue;
        }
        if add.arg(0).eq_ignore_ascii_case("content-type") && route["respond"].is_object() {
            route["respond"]["content_type"] = add.arg(1).into();
            continue;
        }
        edits.push((
            add,
            add.arg(0),
            variables::template(add.arg(1), scope, site, Usage::Header).map(HeaderEdit::Add),
        ));
    }
    for (directive, name, edit) in edits {
        if edit.and_then(|edit| edit.apply(name, &mut route["response_headers"])).is_none() {
            output.report(directive.unsupported("response_headers"));
        }
    }
}

/// Translates `proxy_redirect`. `default` is the replacement that `proxy_pass` implies.
pub(super) fn add_redirects(
    route: &mut Value,
    scope: &Scope<'_>,
    default: Option<(String, String)>,
    output: &mut Output,
) {
    let mut replacements = Vec::new();
    if scope.get("proxy_redirect").is_none() {
        replacements.extend(default.clone());
    }
    for directive in scope.all("proxy_redirect") {
        match directive.words()[..] {
            ["off"] => return,
            ["default"] => replacements.extend(default.clone()),
            [from, to] if !from.contains(['$', '~']) && !to.contains('$') => {
                replacements.push((from.to_owned(), to.to_owned()))
            }
            _ => output.report(directive.unsupported("response_headers.replace")),
        }
    }
    for (from, to) in replacements {
        let entry = json!({ "name": "Location", "regex": format!("^{}", escape(&from)), "with": values::literal(&to) });
        yaml::push(&mut route["response_headers"]["replace"], entry);
    }
}

/// Converts the argument of nginx's `expires` directive into a `Cache-Control` value.
fn cache_control(expires: &str) -> Option<String> {
    if expires == "epoch" || expires.starts_with('-') {
        return Some("no-cache".to_owned());
    }
    let time = if expires == "max" { "10y" } else { expires.trim_start_matches('+') };
    Some(format!("max-age={}", values::milliseconds(time, 1000)? / 1000))
}
