//! The HTTP rules of a section, in the order in which HAProxy runs them.

use serde_json::Value;

use super::acl::{self, Acls, Condition};
use super::error_file;
use super::section::Section;
use crate::directive::{Directive, Finding, is_listed};
use crate::matcher::Pattern;
use crate::output::Output;
use crate::route::{self, HeaderEdit};
use crate::values;

/// Stands for the listener's port in a template. Literal text cannot produce it unescaped.
pub(super) const PORT: &str = "{\0port}";
pub(super) const USE_DASHBOARD: &str = "use the dashboard and the metrics of the admin listener";

pub(super) enum Action {
    /// Skips the section's remaining `http-request` rules.
    Allow,
    Respond(Value),
    Close(Finding),
    EditHeader(String, HeaderEdit),
    UseBackend,
}

pub(super) struct Rule<'a> {
    pub(super) line: &'a Directive,
    pub(super) condition: Condition,
    pub(super) action: Action,
}

pub(super) struct Rules<'a> {
    pub(super) request: Vec<Rule<'a>>,
    pub(super) response: Vec<Rule<'a>>,
    /// Whether HAProxy adds `X-Forwarded-For` after all rules have run.
    pub(super) forwards_client: bool,
}

/// Collects the request and response rules of a section in HAProxy's order of evaluation, and
/// reports the rules that cannot be translated.
pub(super) fn rules<'a>(section: &Section<'a>, output: &mut Output) -> Rules<'a> {
    let acls = Acls::new(section);
    let mut request = Vec::new();
    if let Some(finding) = &section.blocker {
        request.push(Rule {
            line: section.header,
            condition: Condition::Constant(true),
            action: Action::Close(finding.clone()),
        });
    }
    let mut lines: Vec<_> = section.get("monitor-uri").into_iter().collect();
    lines.extend(section.all("http-request"));
    lines.extend(
        section.get("stats uri").or(section.get("stats enable")).or(section.get("stats auth")),
    );
    lines.extend(["reqadd", "redirect", "use_backend"].iter().flat_map(|name| section.all(name)));
    lines.extend(section.get("option forwardfor").filter(|option| option.has("header")));
    lines.retain(|line| !is_listed("*capture *set-log-level", &line.name));
    request.extend(lines.into_iter().map(|line| rule(line, &acls, output)));
    for rule in &mut request {
        if let Action::Respond(settings) = &mut rule.action {
            *settings = error_file::apply(&section.pages, rule.line, settings);
        }
    }
    let mut response = Vec::new();
    for line in [section.all("http-response"), section.all("rspadd")].concat() {
        let mut rule = rule(line, &acls, output);
        // In a response rule, HAProxy no longer has the request, and `hdr` reads the response.
        let mut is_exact = matches!(rule.action, Action::EditHeader(..));
        rule.condition.for_each_test(&mut |test| {
            is_exact &= matches!(test, Condition::Constant(_) | Condition::Tls)
        });
        if !is_exact && line.name.ends_with("-header") {
            output.report(line.unsupported("response_headers"));
            continue;
        }
        if !is_exact {
            (rule.condition, rule.action) =
                (Condition::Constant(true), Action::Close(line.unknown()));
        }
        response.push(rule);
    }
    for rule in request.iter().chain(&response) {
        if let Action::Close(finding) = &rule.action {
            output.report(finding.clone());
        }
    }
    let forwards_client =
        section.get("option forwardfor").is_some_and(|option| !option.has("header"));
    Rules { request, response, forwards_client }
}

/// Translates one line into a condition and an action. The statistics page and untranslatable
/// actions become `Action::Close`, which blocks the matching requests.
fn rule<'a>(line: &'a Directive, acls: &Acls<'_>, output: &mut Output) -> Rule<'a> {
    let (words, condition) = acls.split(line, output);
    if line.name.starts_with("stats") {
        let uri = if line.name == "stats uri" { line.arg(0) } else { "/haproxy?stats" };
        // A URI with a query blocks nothing, because its path also belongs to the application.
        let condition = acl::path_test(uri, Pattern::path_prefix(uri, false))
            .unwrap_or(Condition::Constant(false));
        return Rule { line, condition, action: Action::Close(line.finding(USE_DASHBOARD)) };
    }
    if line.name == "monitor-uri"
        && let Some(condition) = acl::path_test(line.arg(0), Pattern::Exact(line.arg(0).to_owned()))
    {
        return Rule {
            line,
            condition,
            action: Action::Respond(serde_json::json!({ "respond": 200 })),
        };
    }
    let verb = line.name.rsplit(' ').next().unwrap_or_default();
    let action = action(verb, &words).unwrap_or_else(|| Action::Close(advice(verb, line)));
    Rule { line, condition, action }
}

/// Returns the finding for an action that cannot be translated. It points to the closest tidegate
/// feature for `verb`.
fn advice(verb: &str, line: &Directive) -> Finding {
    match verb {
        "auth" => line.unsupported("auth.basic"),
        "use-service" => line.finding(USE_DASHBOARD),
        "use_backend" => line.unsupported("routes"),
        "redirect" => line.unsupported("redirect"),
        _ if is_listed("*-path *-uri *-query", verb) => line.unsupported("rewrite"),
        _ if verb.ends_with("-header") => line.unsupported("request_headers"),
        _ if verb.starts_with("track-") => line.unsupported("rate_limit"),
        _ => line.unknown(),
    }
}

fn action(verb: &str, words: &[&str]) -> Option<Action> {
    Some(match (verb, words) {
        ("allow", []) => Action::Allow,
        ("deny", _) => Action::Respond(response(403, words)?),
        ("return", _) => Action::Respond(response(200, words)?),
        ("redirect", _) => Action::Respond(redirect(words)?),
        ("use_backend", [name]) if !name.contains('%') => Action::UseBackend,
        ("set-header", [name, value]) => {
            Action::EditHeader(name.to_string(), HeaderEdit::Set(template(value)?))
        }
        ("add-header", [name, value]) => {
            Action::EditHeader(name.to_string(), HeaderEdit::Add(template(value)?))
        }
        ("del-header", [name]) => Action::EditHeader(name.to_string(), HeaderEdit::Remove),
        ("forwardfor", [.., "header", name]) => {
            Action::EditHeader(name.to_string(), HeaderEdit::Set("{client}".to_owned()))
        }
        ("reqadd" | "rspadd", [header]) => {
            let (name, value) = header.split_once(':')?;
            Action::EditHeader(name.to_owned(), HeaderEdit::Add(values::literal(value.trim())))
        }
        _ => return None,
    })
}

/// Translates the options of `deny` or `return` into a fixed response. `status` applies unless an
/// option overrides it. Returns `None` for an unsupported option.
fn response(mut status: u16, words: &[&str]) -> Option<Value> {
    let (mut body, mut content_type) = ("", "text/plain");
    for option in words.chunks(2) {
        match *option {
            ["status" | "deny_status", code] => status = code.parse().ok()?,
            ["content-type", value] => content_type = value,
            ["string", value] => body = value,
            _ => return None,
        }
    }
    route::respond(status, body, content_type)
}

/// Translates the arguments of a HAProxy `redirect` into route settings. Returns `None` for an
/// unsupported option, or for a target that uses a request header or the listener's port.
fn redirect(words: &[&str]) -> Option<Value> {
    let (mut status, mut query, mut target) = (302, "{query}", None);
    let mut words = words.iter().copied();
    while let Some(word) = words.next() {
        match word {
            "code" => status = words.next()?.parse().ok()?,
            "drop-query" => query = "",
            "location" | "prefix" | "scheme" => target = Some((word, template(words.next()?)?)),
            _ => return None,
        }
    }
    let url = match target? {
        (_, text) if text.contains("{header:") || text.contains(PORT) => return None,
        ("scheme", scheme) => format!("{scheme}://{{host}}{{path}}{query}"),
        ("prefix", prefix) if prefix == "/" => format!("{{path}}{query}"),
        ("prefix", prefix) => format!("{prefix}{{path}}{query}"),
        (_, location) => location,
    };
    route::redirect(&url, status)
}

/// Translates a log-format string.
fn template(mut text: &str) -> Option<String> {
    let mut template = String::new();
    while let Some((literal, rest)) = text.split_once('%') {
        let (name, rest) = match rest.strip_prefix('[') {
            Some(bracketed) => bracketed.split_once(']')?,
            None => rest.split_at_checked(if rest.starts_with('%') { 1 } else { 2 })?,
        };
        template.extend([values::literal(literal), sample(&name.to_ascii_lowercase())?]);
        text = rest;
    }
    Some(template + &values::literal(text))
}

/// Translates a HAProxy sample fetch or log variable, such as `src` or `ci`, into a template
/// placeholder. Returns `None` if there is no equivalent.
fn sample(name: &str) -> Option<String> {
    let template = match name.trim_start_matches("req.") {
        "%" => "%",
        "src" | "ci" => "{client}",
        "dst_port" | "fp" => PORT,
        "hdr(host)" => "{host}",
        "path" => "{path}",
        "pathq" | "capture.req.uri" => "{path}{query}",
        "ssl_fc,iif(https,http)" => "{scheme}",
        other => {
            let header = other.strip_prefix("hdr(")?.strip_suffix(')')?;
            return values::is_token(header).then(|| format!("{{header:{header}}}"));
        }
    };
    Some(template.to_owned())
}
