//! The HTTP rules of a section, in the order in which HAProxy runs them.

use serde_json::{Value, json};

use super::acl::{self, Acls};
use super::client_address::SET_SRC;
use super::condition::Condition;
use super::log_format::{depends_on_listener, template};
use super::rate_limit::{self, Excess, Tables, Tracker};
use super::rewrite::{self, Rewrite};
use super::section::{Section, is_exporter};
use super::{error_file, statuses};
use crate::directive::{Directive, Finding, is_listed};
use crate::matcher::{Pattern, requires_trusted_proxy};
use crate::output::Output;
use crate::route::{self, HeaderEdit};
use crate::values;

/// Actions that affect only logs, scheduling, or variables. A rule that reads a variable is reported.
const HARMLESS: &str =
    "capture set-log-level set-nice set-priority-* set-var* unset-var* strict-mode";
/// Actions that cannot restrict access.
const REPORTED: [(&str, &str); 3] = [
    ("cache-use cache-store", "use `cache`"),
    ("set-timeout wait-for-body", "use the timeouts and `request_buffer` in `http`"),
    ("early-hint set-tos set-mark", "has no equivalent; remove it unless you rely on it"),
];

pub(super) enum Action {
    /// Skips the section's remaining `http-request` rules.
    Allow,
    Respond(Value),
    Close(Finding),
    EditHeader(String, HeaderEdit),
    /// Sets a request header unless it is present.
    DefaultHeader(String, String),
    /// Edits a header of the responses whose status is in a list of ranges.
    EditForStatus(String, String, HeaderEdit),
    Rewrite(Vec<Rewrite>),
    Track(Tracker),
    /// Denies the requests above a rate with a status.
    Limit(Excess, u64),
    UseBackend,
}

pub(super) struct Rule<'a> {
    pub(super) line: &'a Directive,
    pub(super) condition: Condition,
    pub(super) action: Action,
}

impl<'a> Rule<'a> {
    fn always(line: &'a Directive, action: Action) -> Self {
        Rule { line, condition: Condition::Constant(true), action }
    }
}

pub(super) struct Rules<'a> {
    pub(super) request: Vec<Rule<'a>>,
    pub(super) response: Vec<Rule<'a>>,
    /// The option with which HAProxy adds `X-Forwarded-For` after all rules have run.
    pub(super) forwardfor: Option<&'a Directive>,
    /// Whether the client's address may come from a header.
    pub(super) sets_source: bool,
}

impl Rules<'_> {
    /// Whether a forwarded header is set unless it is present, which only a trusted proxy can prevent.
    pub(super) fn has_default_header(&self) -> bool {
        self.forwardfor.is_some_and(|line| line.has("if-none"))
            || self.request.iter().any(|rule| matches!(rule.action, Action::DefaultHeader(..)))
    }
}

/// Collects the request and response rules of a section in HAProxy's order of evaluation, and
/// reports the rules that cannot be translated.
pub(super) fn rules<'a>(
    section: &Section<'a>,
    tables: &Tables<'_>,
    output: &mut Output,
) -> Rules<'a> {
    let acls = Acls::new(section);
    let mut request = Vec::new();
    if let Some(finding) = &section.blocker {
        request.push(Rule::always(section.header, Action::Close(finding.clone())));
    }
    let mut lines: Vec<_> = section.get("monitor-uri").into_iter().collect();
    lines.extend(
        section.all("tcp-request").into_iter().filter(|line| rate_limit::is_tracking(line)),
    );
    lines.extend(section.all("http-request"));
    lines.extend(
        section.get("stats uri").or(section.get("stats enable")).or(section.get("stats auth")),
    );
    lines.extend(
        ["reqrep", "reqadd", "redirect", "use_backend"].iter().flat_map(|name| section.all(name)),
    );
    lines.extend(section.get("unique-id-header"));
    // `client_address` translates the `set-src` of a frontend.
    lines.retain(|line| needs_rule(line, output) && line.name != SET_SRC);
    request.extend(lines.into_iter().map(|line| rule(line, section, tables, &acls, output)));
    let mut forwardfor = section.get("option forwardfor");
    if let Some(line) = forwardfor
        && let Some(action) = forwarded_header(line)
    {
        request.push(Rule::always(line, action));
        forwardfor = None;
    }
    for rule in &mut request {
        if let Action::Respond(settings) = &mut rule.action {
            *settings = error_file::apply(&section.pages, rule.line, settings);
        }
    }
    let mut response = Vec::new();
    for line in [section.all("http-response"), section.all("rspadd")].concat() {
        if !needs_rule(line, output) {
            continue;
        }
        let mut rule = rule(line, section, tables, &acls, output);
        if let Action::EditHeader(name, edit) = &rule.action
            && let Some(statuses) =
                statuses::ranges(|status| rule.condition.for_status(status) == Some(true))
        {
            let action = Action::EditForStatus(statuses, name.clone(), edit.clone());
            response.push(Rule::always(line, action));
            continue;
        }
        // In a response rule, HAProxy no longer has the request, and `hdr` reads the response.
        let mut is_exact = matches!(rule.action, Action::EditHeader(..));
        rule.condition.for_each_test(&mut |test| {
            is_exact &= matches!(test, Condition::Constant(_) | Condition::Tls)
        });
        if !is_exact && is_listed("*-header *-value rspadd", &line.name) {
            output.report(line.unsupported("response_headers"));
            continue;
        }
        if !is_exact {
            rule = Rule::always(line, Action::Close(line.unknown()));
        }
        response.push(rule);
    }
    for rule in request.iter().chain(&response) {
        if let Action::Close(finding) = &rule.action {
            output.report(finding.clone());
        }
    }
    Rules { request, response, forwardfor, sets_source: section.get(SET_SRC).is_some() }
}

/// Whether a line affects routing or access. Other lines are reported if they have any effect.
fn needs_rule(line: &Directive, output: &mut Output) -> bool {
    if let Some((_, advice)) = REPORTED.iter().find(|(list, _)| is_listed(list, verb(line))) {
        output.report(line.finding(advice));
        return false;
    }
    !is_listed(HARMLESS, verb(line))
}

fn verb(line: &Directive) -> &str {
    line.name.rsplit(' ').next().unwrap_or_default()
}

/// Reads `option forwardfor`, and returns an action if it names a header of its own.
fn forwarded_header(line: &Directive) -> Option<Action> {
    // Consume `except`, which `HeaderEdits` evaluates only if a route uses this option.
    line.value_of("except");
    let is_optional = line.has("if-none");
    let name =
        line.value_of("header").filter(|name| !name.eq_ignore_ascii_case("x-forwarded-for"))?;
    let (name, client) = (name.to_owned(), "{client}".to_owned());
    if is_optional {
        return Some(Action::DefaultHeader(name, client));
    }
    Some(Action::EditHeader(name, HeaderEdit::Set(client)))
}

/// Translates one line into a condition and an action. An untranslatable action becomes
/// `Action::Close`, which blocks the matching requests.
fn rule<'a>(
    line: &'a Directive,
    section: &Section<'_>,
    tables: &Tables<'_>,
    acls: &Acls<'_>,
    output: &mut Output,
) -> Rule<'a> {
    let (words, mut condition) = acls.split(line, output);
    if line.name.starts_with("stats") {
        let uri = if line.name == "stats uri" { line.arg(0) } else { "/haproxy?stats" };
        // A URI with a query blocks nothing, because its path also belongs to the application.
        condition = acl::path_test(uri, Pattern::path_prefix(uri, false))
            .unwrap_or(Condition::Constant(false));
    }
    if line.name.starts_with("stats") || is_exporter(line) {
        output.note(line.finding(route::USE_DASHBOARD));
        return Rule { line, condition, action: Action::Respond(route::former_statistics()) };
    }
    if line.name == "monitor-uri"
        && let Some(condition) = acl::path_test(line.arg(0), Pattern::Exact(line.arg(0).to_owned()))
    {
        return Rule { line, condition, action: Action::Respond(json!({ "respond": 200 })) };
    }
    let (verb, words) = match &words[..] {
        [verb, rest @ ..] if line.name.starts_with("tcp-request") => (*verb, rest),
        all => (verb(line), all),
    };
    let action = tables
        .tracker(verb, words, section.name())
        .map(Action::Track)
        .or_else(|| action(verb, words))
        .unwrap_or_else(|| Action::Close(advice(verb, line)));
    if !matches!(action, Action::Close(_)) {
        output.note_differences(line);
    }
    if let Action::EditHeader(name, HeaderEdit::Set(value) | HeaderEdit::Add(value)) = &action
        && is_listed("http-request* reqadd", &line.name)
        && requires_trusted_proxy(&name.to_ascii_lowercase())
    {
        let is_present = acl::presence(name);
        if let Some(condition) = condition.without_negation_of(&is_present) {
            let action = Action::DefaultHeader(name.clone(), value.clone());
            return Rule { line, condition, action };
        }
        // Setting a header to its own value changes nothing.
        if condition.is(&is_present) && value.eq_ignore_ascii_case(&format!("{{header:{name}}}")) {
            return Rule { line, condition: Condition::Constant(false), action };
        }
    }
    if let ([Condition::Rate(excess)], Action::Respond(settings)) =
        (&condition.alternatives()[..], &action)
        && let Some(status @ 400..) = settings["respond"].as_u64()
    {
        return Rule::always(line, Action::Limit(excess.clone(), status));
    }
    Rule { line, condition, action }
}

/// Returns the finding for an action that cannot be translated. It points to the closest tidegate
/// feature for `verb`.
fn advice(verb: &str, line: &Directive) -> Finding {
    match verb {
        "auth" => line.unsupported("auth.basic"),
        "use_backend" => line.unsupported("routes"),
        "redirect" => line.unsupported("redirect"),
        _ if is_listed("*-path *-uri *-query reqrep", verb) => line.unsupported("rewrite"),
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
        ("unique-id-header", [name]) => {
            Action::EditHeader(name.to_string(), HeaderEdit::Set("{request_id}".to_owned()))
        }
        ("reqadd" | "rspadd", [header]) => {
            let (name, value) = header.split_once(':')?;
            Action::EditHeader(name.to_owned(), HeaderEdit::Add(values::literal(value.trim())))
        }
        _ => Action::Rewrite(rewrite::parse(verb, words)?),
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
        (_, text) if text.contains("{header:") || depends_on_listener(&text) => return None,
        ("scheme", scheme) => format!("{scheme}://{{host}}{{path}}{query}"),
        ("prefix", prefix) if prefix == "/" => format!("{{path}}{query}"),
        ("prefix", prefix) => values::with_nested_uri(&format!("{prefix}{{path}}{query}")),
        (_, location) => location,
    };
    route::redirect(&url, status)
}
