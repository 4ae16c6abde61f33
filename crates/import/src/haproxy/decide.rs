//! Turns HAProxy's ordered rules into routes, by running them on sets of requests.
//!
//! A run starts with all requests for one host. When it reaches a test that only some of them pass,
//! the set is split and each part runs again. The part that passes comes first in the list of
//! routes, so the other part needs no negated condition.

use std::collections::HashMap;

use serde_json::{Value, json};

use super::acl::Condition;
use super::actions::{Action, PORT, Rule, Rules};
use super::error_file::{self, Pages};
use super::host_index::HostIndex;
use crate::directive::{Directive, Finding};
use crate::matcher::Matcher;
use crate::output::Output;
use crate::route::{self, HeaderEdit, Route};
use crate::{priority, yaml};

/// Bounds the tests that one set of requests has failed, and with it the time of a run.
const MAX_FAILED_TESTS: usize = 500;

pub(super) struct Backend<'a> {
    pub(super) rules: Rules<'a>,
    /// The settings of a route to this backend.
    pub(super) route: Value,
    /// The setting that this backend needs on every rule that uses it.
    pub(super) proxy_protocol: Option<Value>,
    /// A `tcp-request content` rule of a `listen` section, which also applies to other frontends.
    pub(super) content_rule: Option<&'a Directive>,
}

/// A frontend on one of its addresses.
pub(super) struct Frontend<'a> {
    pub(super) header: &'a Directive,
    pub(super) rules: &'a Rules<'a>,
    pub(super) host_index: &'a HostIndex<'a>,
    pub(super) default_backend: Option<&'a Directive>,
    pub(super) backends: &'a HashMap<&'a str, Backend<'a>>,
    pub(super) pages: &'a Pages<'a>,
    pub(super) port: u16,
    pub(super) is_tls: bool,
}

#[derive(Clone, Default)]
struct Requests {
    passed: Matcher,
    failed: Vec<Matcher>,
}

/// Why a run ended before the request reached a backend.
enum Stop<'a> {
    Split(Box<Matcher>, &'a Directive),
    Respond(Value, &'a Directive),
    Close(Finding),
}

impl Frontend<'_> {
    /// Returns the routes for `host`, or for all hosts that no ACL names.
    pub(super) fn routes(&self, host: Option<&str>, output: &mut Output) -> Vec<Route> {
        let mut routes = Vec::new();
        let mut pending = vec![Requests::default()];
        while let Some(requests) = pending.pop() {
            if routes.len() + pending.len() > priority::MAX_ROUTES
                || requests.failed.len() > MAX_FAILED_TESTS
            {
                return vec![Route::catch_all(
                    output.close(self.header.finding(priority::TOO_MANY)),
                )];
            }
            let run = Run {
                frontend: self,
                host,
                requests: &requests,
                settings: json!({}),
                edited: Vec::new(),
            };
            let (settings, line) = match run.finish() {
                Ok((settings, line)) | Err(Stop::Respond(settings, line)) => (settings, line),
                Err(Stop::Close(finding)) => (output.close(finding), self.header),
                // Only some of the requests pass the test, so each part needs its own run.
                Err(Stop::Split(test, line)) => match requests.passed.narrowed(&test) {
                    Some(passed) if test.covers(&passed) => {
                        let mut failing = requests.clone();
                        failing.failed.push(*test);
                        pending.extend([failing, Requests { passed, ..requests }]);
                        continue;
                    }
                    _ => (output.close(line.finding("a route cannot test two patterns on one path or header; combine them into one ACL")), line),
                },
            };
            let route = Route::new(requests.passed, settings, &line.position);
            // A split that made no difference needs no route.
            while routes.last().is_some_and(|last: &Route| {
                last.settings == route.settings && route.matcher.covers(&last.matcher)
            }) {
                routes.pop();
            }
            routes.push(route);
        }
        routes
    }
}

struct Run<'a, 'r> {
    frontend: &'a Frontend<'a>,
    host: Option<&'r str>,
    requests: &'r Requests,
    settings: Value,
    /// The request headers that rules have changed so far, in lowercase.
    edited: Vec<String>,
}

impl<'a> Run<'a, '_> {
    /// Runs the frontend's rules and then the chosen backend's rules on this set of requests.
    /// Returns the route's settings and the line that selected the backend.
    fn finish(mut self) -> Result<(Value, &'a Directive), Stop<'a>> {
        let frontend = self.frontend;
        let positions = frontend.host_index.positions(self.host);
        let rules = positions.into_iter().map(|position| &frontend.rules.request[position]);
        let chosen = self.apply(rules, "request_headers")?;
        let Some(line) = chosen.or(frontend.default_backend) else {
            return Ok((json!({ "respond": 503 }), frontend.header));
        };
        let backend = frontend.backends.get(line.arg(0)).ok_or_else(|| {
            Stop::Close(line.finding("the backend is not defined; import all files together"))
        })?;
        // The rules of a `listen` section run only once.
        if frontend.header.name != "listen" || frontend.header.arg(0) != line.arg(0) {
            self.apply(&backend.rules.request, "request_headers")?;
            self.apply(&backend.rules.response, "response_headers")?;
        }
        self.apply(&frontend.rules.response, "response_headers")?;
        // A backend without an upstream is a fixed response, which takes no header edits.
        if backend.route["upstream"].is_null() {
            return Ok((backend.route.clone(), line));
        }
        if frontend.rules.forwards_client || backend.rules.forwards_client {
            self.restore_forwarded_for();
        }
        yaml::merge(&mut self.settings, &backend.route);
        Ok((self.settings, line))
    }

    /// Adds the client's address to `X-Forwarded-For` if a rule removes that header. HAProxy's
    /// `del-header` removes only the client's value, whereas `remove` also removes tidegate's own.
    fn restore_forwarded_for(&mut self) {
        const NAME: &str = "X-Forwarded-For";
        let Some(edits) = self.settings.get_mut("request_headers") else { return };
        let Some(removed) = edits["remove"].as_array() else { return };
        if removed.iter().filter_map(Value::as_str).any(|name| name.eq_ignore_ascii_case(NAME)) {
            HeaderEdit::Add("{client}".to_owned()).apply(NAME, edits);
        }
    }

    /// Runs rules whose header edits go to `key`, and returns the first `use_backend` that applies.
    fn apply(
        &mut self,
        rules: impl IntoIterator<Item = &'a Rule<'a>>,
        key: &str,
    ) -> Result<Option<&'a Directive>, Stop<'a>> {
        let mut is_allowed = false;
        let mut chosen = None;
        for Rule { line, condition, action } in rules {
            let is_skipped = match action {
                Action::UseBackend => chosen.is_some(),
                _ => is_allowed && line.name.starts_with("http-request"),
            };
            if is_skipped || !self.holds(condition, line)? {
                continue;
            }
            match action {
                Action::Allow => is_allowed = true,
                Action::Respond(settings) => {
                    // A backend without a page of its own uses the frontend's.
                    let settings = error_file::apply(self.frontend.pages, line, settings);
                    return Err(Stop::Respond(settings, line));
                }
                Action::Close(finding) => return Err(Stop::Close(finding.clone())),
                Action::UseBackend => chosen = Some(*line),
                Action::EditHeader(name, edit) => {
                    self.edit(key, name, edit).ok_or_else(|| Stop::Close(line.unsupported(key)))?
                }
            }
        }
        Ok(chosen)
    }

    /// Adds an edit of the header `name` to the settings under `key`, and remembers which request
    /// headers have changed. Returns `None` if tidegate cannot express the edit.
    fn edit(&mut self, key: &str, name: &str, edit: &HeaderEdit) -> Option<()> {
        let is_request = key == "request_headers";
        let lowercase = name.to_ascii_lowercase();
        let mut edit = edit.clone();
        if let HeaderEdit::Set(value) | HeaderEdit::Add(value) = &mut edit {
            *value = value.replace(PORT, &self.frontend.port.to_string());
            // Templates see the headers as the client sent them.
            if self.edited.iter().any(|header| value.contains(&format!("{header}}}"))) {
                return None;
            }
            if is_request
                && route::is_sent_by_default(name, value)
                && !self.edited.contains(&lowercase)
            {
                self.edited.push(lowercase);
                return Some(());
            }
            // Adding would repeat the header that tidegate sends itself.
            if lowercase == "x-forwarded-proto" {
                edit = HeaderEdit::Set(value.clone());
            }
        }
        if is_request {
            self.edited.push(lowercase);
        }
        edit.apply(name, &mut self.settings[key])
    }

    /// Evaluates `condition` for the current set of requests. The error is `Stop::Split` if only
    /// some of them meet it, and `Stop::Close` if it cannot be translated.
    fn holds(&self, condition: &Condition, line: &'a Directive) -> Result<bool, Stop<'a>> {
        match condition {
            Condition::Constant(value) => Ok(*value),
            Condition::Tls => Ok(self.frontend.is_tls),
            Condition::Port(port) => Ok(*port == self.frontend.port),
            Condition::Hosts(hosts) => {
                self.require_unedited("host", line)?;
                Ok(self.host.is_some_and(|host| hosts.contains(host)))
            }
            Condition::Request(test) => self.passes(test, line),
            Condition::ServerName(_) => Err(Stop::Close(line.unsupported("match"))),
            Condition::Untranslated(finding) => Err(Stop::Close(finding.clone())),
            Condition::Not(inner) => Ok(!self.holds(inner, line)?),
            Condition::All(parts) => self.combine(parts, false, line),
            Condition::Any(parts) => self.combine(parts, true, line),
        }
    }

    /// Evaluates `parts` as an OR if `decisive` is true, and as an AND otherwise. A part with the
    /// value `decisive` determines the result even if other parts cannot be evaluated.
    fn combine(
        &self,
        parts: &[Condition],
        decisive: bool,
        line: &'a Directive,
    ) -> Result<bool, Stop<'a>> {
        let mut result = Ok(!decisive);
        for part in parts {
            match self.holds(part, line) {
                Ok(value) if value == decisive => return Ok(decisive),
                // Splitting first keeps the set that must be closed small.
                Err(stop) if !matches!(result, Err(Stop::Split(..))) => result = Err(stop),
                _ => {}
            }
        }
        result
    }

    /// Returns `true` if all of the current requests pass `test`, and `false` if none do. Otherwise
    /// it returns `Stop::Split`, so that the caller evaluates both subsets separately.
    fn passes(&self, test: &Matcher, line: &'a Directive) -> Result<bool, Stop<'a>> {
        for name in test.headers.keys() {
            self.require_unedited(name, line)?;
        }
        if let (Some(host), Some(pattern)) = (self.host, test.headers.get("host")) {
            return Ok(pattern.matches(host));
        }
        let Requests { passed, failed } = self.requests;
        if test.covers(passed) {
            return Ok(true);
        }
        if test.excludes(passed) || failed.iter().any(|wider| wider.covers(test)) {
            return Ok(false);
        }
        // In tidegate, GET also matches HEAD unless HEAD has a route of its own.
        if test.methods.iter().any(|method| method == "GET") {
            let head = Matcher { methods: vec!["HEAD".to_owned()], ..Matcher::default() };
            if !test.covers(&head) {
                self.passes(&head, line)?;
            }
        }
        Err(Stop::Split(Box::new(test.clone()), line))
    }

    fn require_unedited(&self, header: &str, line: &Directive) -> Result<(), Stop<'a>> {
        if self.edited.iter().any(|edited| edited == header) {
            return Err(Stop::Close(line.finding(
                "tests a header that an earlier rule changes; test the original request instead",
            )));
        }
        Ok(())
    }
}
