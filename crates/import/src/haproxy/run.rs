//! Runs the rules of a frontend and its backend on one set of requests.

use std::collections::HashMap;

use serde_json::{Value, json};

use super::acl;
use super::actions::{Action, Rule, Rules};
use super::condition::Condition;
use super::error_file::{self, Pages};
use super::header_edits::HeaderEdits;
use super::host_index::HostIndex;
use super::log_format;
use super::rate_limit::Tracker;
use super::rewrite::Rewrite;
use crate::directive::{Directive, Finding};
use crate::matcher::{Matcher, Pattern, requires_trusted_proxy};
use crate::output::Output;
use crate::route::{HeaderEdit, LIMITS, Route};
use crate::yaml;

const NEEDS_TRUST: &str = "routes see this header only from `trusted_proxies`; list your proxies \
    there, and write `match` by hand";
const COPIED_ROUTES: &str = "each route gets a copy for trusted proxies that send this header, whose \
    name contains `-via-proxy`; add restrictions such as `auth` to both routes";

pub(super) struct Backend<'a> {
    pub(super) rules: Rules<'a>,
    /// The settings of a route to this backend, each for one of its clients' ports or for all.
    pub(super) routes: Vec<(Option<u16>, Value)>,
    /// The setting that this backend needs on every rule that uses it.
    pub(super) proxy_protocol: Option<Value>,
    /// A `tcp-request content` rule of a `listen` section, which also applies to other frontends.
    pub(super) content_rule: Option<&'a Directive>,
    /// A `set-src` rule, which is translated only for the section's own listeners.
    pub(super) set_src: Option<&'a Directive>,
}

impl Backend<'_> {
    pub(super) fn route(&self, client_port: u16) -> &Value {
        // The routes are sorted by port, and a range can have thousands.
        let found =
            self.routes.binary_search_by_key(&client_port, |(port, _)| port.unwrap_or(client_port));
        found.map_or(&Value::Null, |index| &self.routes[index].1)
    }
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
    /// Whether the peers are proxies that `trusted_proxies` does not list.
    pub(super) is_behind_proxy: bool,
}

#[derive(Clone, Default)]
pub(super) struct Requests {
    pub(super) passed: Matcher,
    pub(super) failed: Vec<Matcher>,
}

/// A test that only some of the requests pass, and its line.
pub(super) struct Split<'a>(pub(super) Box<Matcher>, pub(super) &'a Directive);

/// Why a run ended before the request reached a backend.
enum Stop<'a> {
    Split(Box<Matcher>, &'a Directive),
    Respond(Value, &'a Directive),
    Close(Finding),
}

pub(super) struct Run<'a, 'r> {
    frontend: &'a Frontend<'a>,
    host: Option<&'r str>,
    requests: &'r Requests,
    /// The route's path condition, to which a rewrite may add a capture.
    path: Pattern,
    headers: HeaderEdits,
    /// The settings of the path rewrite, or null.
    rewrite: Value,
    trackers: Vec<&'a Tracker>,
    limits: Value,
    /// The first rule that closes the route. The run continues, to translate the rest for a comment.
    blocker: Option<Finding>,
}

impl<'a, 'r> Run<'a, 'r> {
    pub(super) fn new(
        frontend: &'a Frontend<'a>,
        host: Option<&'r str>,
        requests: &'r Requests,
    ) -> Self {
        Run {
            frontend,
            host,
            requests,
            path: requests.passed.path.clone(),
            headers: HeaderEdits::new(frontend.is_behind_proxy),
            rewrite: Value::Null,
            trackers: Vec::new(),
            limits: Value::Null,
            blocker: None,
        }
    }

    /// Returns the route for this set of requests, unless the rules treat its members differently.
    pub(super) fn route(mut self, output: &mut Output) -> Result<Route, Split<'a>> {
        let (mut settings, line) = match self.forward() {
            Ok((settings, line)) | Err(Stop::Respond(settings, line)) => (settings, line),
            Err(Stop::Close(finding)) => (output.close(finding), self.frontend.header),
            Err(Stop::Split(test, line)) => {
                if test.headers.keys().any(|name| requires_trusted_proxy(name)) {
                    output.note(line.finding(COPIED_ROUTES));
                }
                return Err(Split(test, line));
            }
        };
        settings[LIMITS] = self.limits;
        if let Some(finding) = self.blocker {
            output.close_existing(&mut settings, finding);
        }
        let matcher = Matcher { path: self.path, ..self.requests.passed.clone() };
        Ok(Route::new(matcher, settings, &line.position))
    }

    /// Runs the frontend's rules and then the chosen backend's rules. Returns the route's settings
    /// and the line that selected the backend.
    fn forward(&mut self) -> Result<(Value, &'a Directive), Stop<'a>> {
        let frontend = self.frontend;
        let positions = frontend.host_index.positions(self.host);
        let chosen =
            self.apply(positions.into_iter().map(|position| &frontend.rules.request[position]))?;
        let Some(line) = chosen.or(frontend.default_backend) else {
            return Ok((json!({ "respond": 503 }), frontend.header));
        };
        let backend = frontend.backends.get(line.arg(0)).ok_or_else(|| {
            Stop::Close(line.finding("the backend is not defined; import all files together"))
        })?;
        // The rules of a `listen` section run only once.
        if frontend.header.name != "listen" || frontend.header.arg(0) != line.arg(0) {
            if let Some(set_src) = backend.set_src {
                self.blocker.get_or_insert_with(|| set_src.unsupported("client_ip_header"));
            }
            self.apply(&backend.rules.request)?;
            self.apply(&backend.rules.response)?;
        }
        self.apply(&frontend.rules.response)?;
        let mut settings = backend.route(frontend.port).clone();
        // A backend without an upstream is a fixed response, which takes no edits.
        if !settings["upstream"].is_null() {
            let options: Vec<_> =
                frontend.rules.forwardfor.into_iter().chain(backend.rules.forwardfor).collect();
            self.headers.forward_client(&options, frontend.rules.sets_source);
            yaml::merge(&mut settings, &self.headers.settings());
            yaml::merge(&mut settings, &self.rewrite);
        }
        Ok((settings, line))
    }

    /// Runs rules, and returns the first `use_backend` that applies.
    fn apply(
        &mut self,
        rules: impl IntoIterator<Item = &'a Rule<'a>>,
    ) -> Result<Option<&'a Directive>, Stop<'a>> {
        let mut is_allowed = false;
        let mut chosen = None;
        for Rule { line, condition, action } in rules {
            let is_skipped = match action {
                Action::UseBackend => chosen.is_some(),
                _ => is_allowed && line.name.starts_with("http-request"),
            };
            if is_skipped {
                continue;
            }
            let result = match self.holds(condition, line) {
                Ok(false) => continue,
                Ok(true) => self.execute(action, line),
                Err(stop) => Err(stop),
            };
            match (result, action) {
                (Ok(()), Action::Allow) => is_allowed = true,
                (Ok(()), Action::UseBackend) => chosen = Some(*line),
                (Ok(()), _) => {}
                (Err(Stop::Close(finding)), _) => {
                    self.blocker = self.blocker.take().or(Some(finding))
                }
                (Err(stop), _) => return Err(stop),
            }
        }
        Ok(chosen)
    }

    fn execute(&mut self, action: &'a Action, line: &'a Directive) -> Result<(), Stop<'a>> {
        match action {
            Action::Allow | Action::UseBackend => {}
            Action::Close(finding) => return Err(Stop::Close(finding.clone())),
            Action::Respond(settings) => {
                if log_format::uses_path(&settings["redirect"].to_string()) {
                    self.require_original_path(line)?;
                }
                // A backend without a page of its own uses the frontend's.
                let settings = error_file::apply(self.frontend.pages, line, settings);
                return Err(Stop::Respond(settings, line));
            }
            Action::EditHeader(name, edit) => self.edit(name, edit, None, line)?,
            Action::DefaultHeader(name, value) => self.set_default(name, value, line)?,
            Action::EditForStatus(statuses, name, edit) => {
                self.edit(name, edit, Some(statuses), line)?
            }
            Action::Rewrite(rewrites) => self.rewrite(rewrites, line)?,
            Action::Track(tracker) => self.trackers.push(tracker),
            Action::Limit(excess, status) => match excess.limit(&self.trackers, *status) {
                None => return Err(Stop::Close(line.unsupported("rate_limit"))),
                Some(Value::Null) => {}
                Some(limit) => yaml::push(&mut self.limits, limit),
            },
        }
        Ok(())
    }

    /// Sets a request header unless it is present. A forwarded header needs a trusted proxy to count.
    fn set_default(
        &mut self,
        name: &str,
        value: &str,
        line: &'a Directive,
    ) -> Result<(), Stop<'a>> {
        let (port, is_tls) = (self.frontend.port, self.frontend.is_tls);
        let value = log_format::for_listener(value, port, is_tls);
        let is_present = match self.headers.is_present(name) {
            Some(is_present) => is_present,
            None if self.headers.generate(name, &value, port, is_tls) => true,
            None => self.split(&acl::presence(name), line)?,
        };
        if is_present { Ok(()) } else { self.edit(name, &HeaderEdit::Set(value), None, line) }
    }

    fn edit(
        &mut self,
        name: &str,
        edit: &HeaderEdit,
        statuses: Option<&str>,
        line: &Directive,
    ) -> Result<(), Stop<'a>> {
        let mut edit = edit.clone();
        if let HeaderEdit::Set(value) | HeaderEdit::Add(value) = &mut edit {
            *value = log_format::for_listener(value, self.frontend.port, self.frontend.is_tls);
            if log_format::uses_path(value) {
                self.require_original_path(line)?;
            }
        }
        let (result, key) = if line.name.starts_with("http-response") || line.name == "rspadd" {
            (self.headers.edit_response(name, &edit, statuses), "response_headers")
        } else {
            (self.headers.edit_request(name, edit), "request_headers")
        };
        result.ok_or_else(|| Stop::Close(line.unsupported(key)))
    }

    /// Applies the first of `rewrites` that matches the requests.
    fn rewrite(&mut self, rewrites: &[Rewrite], line: &'a Directive) -> Result<(), Stop<'a>> {
        self.require_original_path(line)?;
        for rewrite in rewrites {
            if self.passes(&Matcher::path(rewrite.pattern()), line)? {
                self.rewrite = rewrite
                    .settings(&mut self.path)
                    .ok_or_else(|| Stop::Close(line.unsupported("rewrite")))?;
                break;
            }
        }
        Ok(())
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
            Condition::Rate(_) => Err(Stop::Close(line.unsupported("rate_limit"))),
            Condition::ServerName(_) | Condition::Status(_) => {
                Err(Stop::Close(line.unsupported("match")))
            }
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

    /// Evaluates an ACL's `test`, unless a route would see other values than the ACL does.
    fn passes(&self, test: &Matcher, line: &'a Directive) -> Result<bool, Stop<'a>> {
        if test.path != Pattern::Any {
            self.require_original_path(line)?;
        }
        for name in test.headers.keys() {
            if requires_trusted_proxy(name) {
                return Err(Stop::Close(line.finding(NEEDS_TRUST)));
            }
            self.require_unedited(name, line)?;
        }
        self.split(test, line)
    }

    /// Returns `true` if all of the current requests pass `test`, and `false` if none do. Otherwise
    /// it returns `Stop::Split`, so that the caller evaluates both subsets separately.
    fn split(&self, test: &Matcher, line: &'a Directive) -> Result<bool, Stop<'a>> {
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

    fn require_original_path(&self, line: &Directive) -> Result<(), Stop<'a>> {
        if !self.rewrite.is_null() {
            return Err(Stop::Close(line.finding("uses the path after an earlier rule has changed it; move that rule to the end of the backend")));
        }
        Ok(())
    }

    fn require_unedited(&self, header: &str, line: &Directive) -> Result<(), Stop<'a>> {
        if self.headers.is_present(header).is_some() {
            return Err(Stop::Close(line.finding(
                "tests a header that an earlier rule changes; test the original request instead",
            )));
        }
        Ok(())
    }
}
