//! Changes to request and response headers.

use serde_json::{Value, json};

use super::scope::Scope;
use super::variables::{self, Site, Usage};
use crate::directive::{Directive, is_listed};
use crate::matcher::escape;
use crate::output::Output;
use crate::route::{self, HeaderEdit};
use crate::{values, yaml};

/// The backend's headers that nginx hides unless `proxy_pass_header` names them.
pub(super) const HIDDEN: [&str; 6] = [
    "Server",
    "X-Accel-Buffering",
    "X-Accel-Charset",
    "X-Accel-Expires",
    "X-Accel-Limit-Rate",
    "X-Accel-Redirect",
];
/// The statuses to which `expires` applies, and `add_header` without `always`.
const SUCCESSES: &str = "200,201,204,206,301-304,307,308";
/// tidegate rejects a longer `response_headers.replace`.
const MAX_REPLACEMENTS: usize = 100;
/// Marks a `Location` that a `proxy_redirect` has rewritten, so that the later ones skip it.
const REWRITTEN: &str = "rewritten:";
/// The default of `charset_types`, to which nginx always adds `text/html`.
const CHARSET_TYPES: [&str; 5] =
    ["text/xml", "text/plain", "text/vnd.wap.wml", "application/javascript", "application/rss+xml"];

/// Translates `proxy_set_header`. A header that cannot be set closes the route, because the backend
/// would receive the client's value instead.
pub(super) fn request(
    scope: &Scope<'_>,
    site: Site<'_>,
    pass: &Directive,
    authority: &str,
    output: &mut Output,
) -> Value {
    let mut edits = Value::Null;
    let directives = scope.all(&pass.name.replace("pass", "set_header"));
    if !directives.iter().any(|directive| directive.arg(0).eq_ignore_ascii_case("host")) {
        edits["set"]["Host"] = authority.into();
    }
    for directive in directives {
        let (name, text) = (directive.arg(0), directive.arg(1).replace("$proxy_host", authority));
        let lowercase = name.to_ascii_lowercase();
        // tidegate itself manages connections and upgrades, and appends the client's address.
        if is_listed("connection upgrade proxy-connection", &lowercase) || appends_client(directive)
        {
            continue;
        }
        output.note_differences(directive);
        let edit = match variables::template(&text, scope, site, Usage::Header) {
            Some(value) if route::is_sent_by_default(name, &value) => continue,
            // The client's header is forwarded anyway.
            Some(value)
                if value == format!("{{header:{lowercase}}}")
                    && is_listed("content-* cookie authorization", &lowercase) =>
            {
                continue;
            }
            Some(value) if value.is_empty() => Some(HeaderEdit::Remove),
            value => value.map(HeaderEdit::Set),
        };
        if edit.and_then(|edit| edit.apply(name, &mut edits)).is_none() {
            output.report_blocking(directive.unsupported("request_headers"));
        }
    }
    edits
}

/// Whether a `proxy_set_header` appends the client's address to `X-Forwarded-For`.
pub(super) fn appends_client(set: &Directive) -> bool {
    set.arg(0).eq_ignore_ascii_case("x-forwarded-for") && set.arg(1) == "$proxy_add_x_forwarded_for"
}

/// Adds `proxy_hide_header`, `charset`, `expires` and `add_header` to a route that has its action.
pub(super) fn add_response(
    route: &mut Value,
    scope: &Scope<'_>,
    site: Site<'_>,
    output: &mut Output,
) {
    let mut edits = route["response_headers"].take();
    if !route["upstream"].is_null() {
        hide(&mut edits, scope, output);
    }
    add_charset(&mut edits, scope, output);
    let mut on_success = expires(scope, output);
    let has_expires = !on_success.is_null();
    for &add in scope.all("add_header") {
        let (name, text, is_always) = (add.arg(0), add.arg(1), add.has("always"));
        let is_framing = !route["respond"].is_null() && name.eq_ignore_ascii_case("content-length");
        if is_framing || text.is_empty() {
            continue;
        }
        if name.eq_ignore_ascii_case("content-type") && route["respond"].is_object() {
            let content_type = variables::constant(text, scope).map(Value::from);
            route["respond"]["content_type"] =
                output.or_report(content_type, add, "respond.content_type");
            continue;
        }
        output.note_differences(add);
        let targets = if !is_always {
            vec![&mut on_success]
        } else if has_expires && name.eq_ignore_ascii_case("cache-control") {
            // The value for `expires` replaces the unconditional one.
            vec![&mut edits, &mut on_success]
        } else {
            vec![&mut edits]
        };
        let edit = variables::template(text, scope, site, Usage::Header).map(HeaderEdit::Add);
        if !edit.is_some_and(|edit| {
            targets.into_iter().all(|target| edit.apply(name, target).is_some())
        }) {
            output.report(add.unsupported("response_headers"));
        }
    }
    if !on_success.is_null() {
        on_success["status"] = SUCCESSES.into();
        edits["by_status"] = json!([on_success]);
    }
    route["response_headers"] = edits;
}

/// Translates `proxy_redirect`. `default` is the replacement that `proxy_pass` implies.
pub(super) fn add_redirects(
    route: &mut Value,
    scope: &Scope<'_>,
    site: Site<'_>,
    default: Option<(String, String)>,
    output: &mut Output,
) {
    let default = default.map(|(from, to)| (from, values::literal(&to)));
    let mut replacements = Vec::new();
    if scope.get("proxy_redirect").is_none() {
        replacements.extend(default.clone());
    }
    for directive in scope.all("proxy_redirect") {
        output.note_differences(directive);
        match directive.words()[..] {
            ["off"] => return,
            ["default"] => replacements.extend(default.clone()),
            [from, to] if !from.contains(['$', '~']) && !REWRITTEN.starts_with(from) => {
                match variables::template(to, scope, site, Usage::Url(0)) {
                    Some(to) => replacements.push((from.to_owned(), to)),
                    None => output.report(directive.unsupported("response_headers.replace")),
                }
            }
            _ => output.report(directive.unsupported("response_headers.replace")),
        }
    }
    for (from, to) in first_match_only(replacements) {
        let entry =
            json!({ "name": "Location", "regex": format!("^{}", escape(&from)), "with": to });
        yaml::push(&mut route["response_headers"]["replace"], entry);
    }
}

/// nginx applies only the first replacement that matches, whereas tidegate applies each to the result
/// of the previous one. A result that a later prefix could match is therefore marked until the end.
fn first_match_only(mut replacements: Vec<(String, String)>) -> Vec<(String, String)> {
    let mut has_marks = false;
    for index in 0..replacements.len().min(MAX_REPLACEMENTS) {
        let to = replacements[index].1.replace("{scheme}", "http{scheme}");
        let start = to.split('{').next().unwrap_or_default();
        let mut later = replacements[index + 1..].iter().map(|(from, _)| from.as_str());
        if later.any(|from| from.starts_with(start) || start.starts_with(from)) {
            replacements[index].1.insert_str(0, REWRITTEN);
            has_marks = true;
        }
    }
    if has_marks {
        replacements.push((REWRITTEN.to_owned(), String::new()));
    }
    replacements
}

fn hide(edits: &mut Value, scope: &Scope<'_>, output: &mut Output) {
    let is_hidden = |name: &str| {
        !scope.all("proxy_pass_header").iter().any(|pass| pass.arg(0).eq_ignore_ascii_case(name))
    };
    // nginx follows `X-Accel-Redirect` even if it may pass the header. Removing it causes an error
    // instead of an empty response.
    for name in HIDDEN.into_iter().filter(|name| is_hidden(name) || *name == "X-Accel-Redirect") {
        HeaderEdit::Remove.apply(name, edits);
    }
    for hide in scope.all("proxy_hide_header") {
        if is_hidden(hide.arg(0)) && HeaderEdit::Remove.apply(hide.arg(0), edits).is_none() {
            output.report(hide.unsupported("response_headers"));
        }
    }
}

/// Translates `charset`, which completes a `Content-Type` that names no character set.
fn add_charset(edits: &mut Value, scope: &Scope<'_>, output: &mut Output) {
    let Some(charset) = scope.get("charset").filter(|charset| charset.arg(0) != "off") else {
        return;
    };
    if !values::is_token(charset.arg(0)) {
        return output.report(charset.unsupported("response_headers.replace"));
    }
    let mut types = scope.get("charset_types").map_or(CHARSET_TYPES.to_vec(), Directive::words);
    types.insert(0, "text/html");
    let types: Vec<_> = types
        .into_iter()
        .map(|name| if name == "*" { "[^;]+".to_owned() } else { escape(name) })
        .collect();
    let entry = json!({
        "name": "Content-Type",
        "regex": format!("(?i)^({})$", types.join("|")),
        "with": format!("{{1}}; charset={}", charset.arg(0)),
    });
    // Routes can share only the first entries of their lists.
    let mut entries = vec![entry];
    entries.extend(edits["replace"].as_array().into_iter().flatten().cloned());
    edits["replace"] = entries.into();
}

/// Returns the header edits for `expires`, or null.
fn expires(scope: &Scope<'_>, output: &mut Output) -> Value {
    let Some(expires) = scope.get("expires").filter(|expires| expires.arg(0) != "off") else {
        return Value::Null;
    };
    let edits = cache_control(&expires.words().join(" "))
        .map(|value| json!({ "set": { "Cache-Control": value }, "remove": ["Expires"] }));
    output.or_report(edits, expires, "response_headers")
}

/// Converts the argument of nginx's `expires` directive into a `Cache-Control` value.
fn cache_control(expires: &str) -> Option<String> {
    if expires == "epoch" || expires.starts_with('-') {
        return Some("no-cache".to_owned());
    }
    let time = if expires == "max" { "10y" } else { expires.trim_start_matches('+') };
    Some(format!("max-age={}", values::milliseconds(time, 1000)? / 1000))
}
