//! `return`, `rewrite` and `if`, which nginx runs in order before it checks access.

use serde_json::Value;

use super::content_type;
use super::rewrite::{self, Target};
use super::scope::Scope;
use super::variables::{self, Site, Usage};
use crate::directive::{Directive, Finding, is_listed};
use crate::matcher::Pattern;
use crate::route;

pub(super) enum Effect<'a> {
    /// An `if` block that responds to the requests with one method.
    ForMethod(&'a str),
    /// The settings of a redirect or a fixed response.
    Respond(Value),
    /// The path with which the location's backend receives the request.
    Rewrite(String),
    /// The path for which a `rewrite` directive selects a location again.
    Restart(String),
}

/// Translates the script of a block that receives the paths in `path`. Each effect comes with
/// the paths that it applies to, and with its directive.
pub(super) fn translate<'a>(
    scope: &Scope<'a>,
    site: Site<'_>,
    path: &Pattern,
) -> Result<Vec<(Pattern, Effect<'a>, &'a Directive)>, Finding> {
    let mut statements = Vec::new();
    for directive in &scope.block.block {
        if directive.name != "if" || answered_method(directive).is_some() {
            statements.push(directive);
        } else if holds(directive, site).ok_or_else(|| directive.unsupported("match"))? {
            if !directive.block.iter().all(|inner| is_listed("return rewrite", &inner.name)) {
                return Err(directive.unsupported("match"));
            }
            statements.extend(&directive.block);
        }
    }
    let mut effects = Vec::new();
    let last_action =
        statements.iter().rposition(|statement| is_listed("if return rewrite", &statement.name));
    for (index, directive) in statements.into_iter().enumerate() {
        if let Some(method) = answered_method(directive) {
            effects.push((path.clone(), Effect::ForMethod(method), directive));
            continue;
        }
        let (pattern, effect) = match directive.name.as_str() {
            "return" => {
                let is_redirect = is_listed("30* http* $*", directive.arg(0));
                let key = if is_redirect { "redirect" } else { "respond" };
                let response = response(directive, scope, site, path)
                    .ok_or_else(|| directive.unsupported(key))?;
                (path.clone(), Effect::Respond(response))
            }
            "rewrite" => match rewrite::translate(directive, scope, site, path) {
                Some((pattern, Target::Redirect(settings))) => (pattern, Effect::Respond(settings)),
                Some((pattern, Target::SameLocation(target))) => (pattern, Effect::Rewrite(target)),
                // Without a flag, the later directives would see the new path.
                Some((pattern, Target::NewLocation(target)))
                    if !directive.arg(2).is_empty() || Some(index) == last_action =>
                {
                    (pattern, Effect::Restart(target))
                }
                _ => return Err(directive.unsupported("rewrite")),
            },
            "set"
                if is_listed(
                    "$args $limit_rate $http_* $arg_*",
                    directive.peek().first().unwrap_or(&""),
                ) =>
            {
                return Err(directive.unknown());
            }
            _ => continue,
        };
        // An effect on all of `path` makes the later directives unreachable.
        let is_final = pattern == *path;
        effects.push((pattern, effect, directive));
        if is_final {
            break;
        }
    }
    Ok(effects)
}

/// Lists the names with which `if` compares `$host` anywhere in a block.
pub(super) fn tested_hosts(block: &Directive) -> Vec<String> {
    let mut hosts: Vec<_> = block.children("location").flat_map(tested_hosts).collect();
    for test in block.children("if") {
        if let ["$host", "=" | "!=", host] = condition(test)[..] {
            hosts.push(host.to_ascii_lowercase());
        }
    }
    hosts
}

/// Returns the words of an `if` condition without its parentheses.
fn condition(test: &Directive) -> Vec<&str> {
    test.words()
        .into_iter()
        .map(|arg| arg.trim_matches(['(', ')']))
        .filter(|word| !word.is_empty())
        .collect()
}

/// Recognizes an `if` that responds to one method, such as a CORS preflight.
fn answered_method(test: &Directive) -> Option<&str> {
    if test.name != "if" {
        return None;
    }
    let ["$request_method", "=", method] = condition(test)[..] else { return None };
    test.children("return").next()?;
    let only_responds = test.block.iter().all(|inner| is_listed("return add_header", &inner.name));
    // GET is excluded, because its route would also match HEAD.
    (only_responds && is_listed("OPTIONS HEAD POST PUT PATCH DELETE", method)).then_some(method)
}

/// Evaluates an `if` that compares `$host` or `$scheme` with a literal, for the requests of `site`.
/// Returns `None` for any other condition.
fn holds(test: &Directive, site: Site<'_>) -> Option<bool> {
    let [variable, operator @ ("=" | "!="), expected] = condition(test)[..] else { return None };
    let actual = match variable {
        "$host" => site.host,
        "$scheme" if site.is_tls => "https",
        "$scheme" => "http",
        _ => return None,
    };
    crate::values::is_host_name(expected).then_some((actual == expected) == (operator == "="))
}

/// Translates a `return` directive into a redirect or a fixed response. A URL without a status is a
/// 302 redirect.
fn response(
    directive: &Directive,
    scope: &Scope<'_>,
    site: Site<'_>,
    path: &Pattern,
) -> Option<Value> {
    let (status, text) = match directive.arg(0).parse() {
        Ok(status) => (status, directive.arg(1)),
        Err(_) => (302, directive.arg(0)),
    };
    if matches!(status, 301..=303 | 307 | 308) {
        let usage = Usage::Url(path.groups());
        return route::redirect(&variables::template(text, scope, site, usage)?, status);
    }
    if status < 300 && !text.is_empty() && content_type::varies(scope, path) {
        return None;
    }
    route::respond(status, &variables::constant(text, scope)?, content_type::of(scope, path))
}
