//! Turns the locations of a `server` into routes.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::catalog::{Context, KEEP_NGINX};
use super::locations::Location;
use super::proxy::pass_directive;
use super::scope::Scope;
use super::script::{self, Effect};
use super::variables::Site;
use super::{error_pages, guards, headers, logs, mirror, proxy};
use crate::directive::{Directive, Finding, is_listed};
use crate::matcher::{Matcher, Pattern, encode};
use crate::output::{Findings, Output};
use crate::route::{self, Route};
use crate::{differences, values, yaml};

/// Translates the locations of one site.
pub(super) struct Translator<'a> {
    pub(super) site: Site<'a>,
    /// The locations that can provide an error page.
    pub(super) pages: Vec<&'a Scope<'a>>,
    pub(super) locations: &'a [Location<'a>],
    /// The settings of a route to nginx, if nginx can keep this server.
    pub(super) nginx: Option<&'a Value>,
    pub(super) output: &'a mut Output,
}

impl Translator<'_> {
    /// Returns the routes of a server so that the first match wins. Its own `return` and `rewrite`
    /// directives come first, then trailing-slash redirects, the locations and a fallback.
    pub(super) fn routes(&mut self, server: &Scope<'_>) -> Vec<Route> {
        let (mut routes, blocker) =
            self.settle(server, &Pattern::Any, |this| this.script_routes(server, &Pattern::Any));
        // Unreachable locations are not worth a finding.
        if is_complete(&routes, &Pattern::Any) {
            return routes;
        }
        let locations = self.locations;
        for location in locations {
            routes.extend(self.slash_redirect(location));
        }
        for Location { scope, path, .. } in locations {
            routes.extend(self.settle(scope, path, |this| this.location_routes(scope, path)).0);
        }
        if !is_complete(&routes, &Pattern::Any) {
            let fallback = |this: &mut Self| vec![this.content_route(server, &Pattern::Any)];
            routes.extend(self.settle(server, &Pattern::Any, fallback).0);
        }
        // The server's script runs before every location.
        self.close_all(&mut routes, blocker.as_ref());
        routes
    }

    /// Translates a block with `translate`, and acts on its findings. If nginx is kept, any finding
    /// or inexact value sends all of `path` there. Otherwise a finding that might restrict access
    /// closes the routes, and is returned with them.
    fn settle(
        &mut self,
        scope: &Scope<'_>,
        path: &Pattern,
        translate: impl FnOnce(&mut Self) -> Vec<Route>,
    ) -> (Vec<Route>, Option<Finding>) {
        let earlier = self.output.swap_findings(Findings::new());
        let earlier_notes = self.output.swap_notes(BTreeSet::new());
        let mut routes = translate(self);
        let notes = self.output.swap_notes(earlier_notes);
        let mut findings = self.output.swap_findings(earlier);
        let blocker = scope.blocker.clone().or_else(|| {
            findings.iter().find(|(_, blocks)| **blocks).map(|(finding, _)| finding.clone())
        });
        findings.extend(scope.omission.clone().map(|finding| (finding, false)));
        // gRPC needs HTTP/2, which the loopback listeners do not offer.
        let has_grpc = scope.block.tree().iter().any(|inner| inner.name == "grpc_pass");
        let inexact = notes.iter().find(|note| differences::is_inexact_value(note));
        if let Some(nginx) = self.nginx
            && !has_grpc
            && let Some(cause) = blocker.as_ref().or(findings.keys().next()).or(inexact)
        {
            self.output.note(cause.with_advice("nginx keeps serving the affected requests"));
            let matcher = Matcher::path(path.clone());
            return (vec![Route::new(matcher, nginx.clone(), &scope.block.position)], None);
        }
        notes.into_iter().for_each(|note| self.output.note(note));
        for finding in findings.into_keys() {
            self.output.report(finding);
        }
        self.close_all(&mut routes, blocker.as_ref());
        let mut split = Vec::new();
        for mut route in routes {
            split.extend(guards::split_by_key(&mut route));
            split.push(route);
        }
        (split, blocker)
    }

    fn close_all(&mut self, routes: &mut [Route], blocker: Option<&Finding>) {
        let Some(blocker) = blocker else { return };
        for route in routes {
            self.output.close_existing(&mut route.settings, blocker.clone());
        }
    }

    fn location_routes(&mut self, scope: &Scope<'_>, path: &Pattern) -> Vec<Route> {
        if scope.get("internal").is_some() {
            return vec![self.finish(Ok((path.clone(), json!({ "respond": 404 }))), scope, path)];
        }
        // Without a backend, nothing is left to translate after a failed script.
        if pass_directive(scope.block).is_none()
            && let Err(finding) = script::translate(scope, self.site, path)
        {
            return vec![self.finish(Err(finding), scope, path)];
        }
        let mut routes = self.script_routes(scope, path);
        if !is_complete(&routes, path) {
            routes.push(self.content_route(scope, path));
        }
        routes
    }

    fn content_route(&mut self, scope: &Scope<'_>, path: &Pattern) -> Route {
        let content = self.content(scope, path);
        self.finish(content, scope, path)
    }

    /// Returns the routes for the `return`, `rewrite` and `if` directives of a block.
    fn script_routes(&mut self, scope: &Scope<'_>, path: &Pattern) -> Vec<Route> {
        let effects = script::translate(scope, self.site, path).unwrap_or_else(|finding| {
            self.output.report_blocking(finding);
            Vec::new()
        });
        let mut routes = Vec::new();
        for (pattern, effect, directive) in effects {
            self.output.note_differences(directive);
            let settings = match effect {
                Effect::ForMethod(method) => {
                    let inner = scope.enter(directive, Context::Location, self.output);
                    for mut route in self.script_routes(&inner, path) {
                        route.matcher.methods = vec![method.to_owned()];
                        routes.push(route);
                    }
                    continue;
                }
                Effect::Restart(target) => {
                    match self.restart(&pattern, target) {
                        Some(route) => routes.push(route),
                        None => self.output.report_blocking(directive.unsupported("rewrite")),
                    }
                    continue;
                }
                Effect::Respond(settings) => {
                    if settings["respond"]["status"] == 200 && !matches!(pattern, Pattern::Exact(_))
                    {
                        self.output.note(scope.block.finding("its `return` has one `Content-Type` for all paths, whereas nginx selects the type by the extension"));
                    }
                    Ok(settings)
                }
                Effect::Rewrite(target) => self
                    .content(scope, path)
                    .map(|(_, settings)| with_rewrite(settings, target, scope.block)),
            };
            routes.push(self.finish(settings.map(|settings| (pattern, settings)), scope, path));
        }
        routes
    }

    /// Returns the route for the requests in `pattern` whose path becomes `target`. Returns `None`
    /// unless they all reach one location, which forwards the new path unchanged.
    fn restart(&mut self, pattern: &Pattern, target: String) -> Option<Route> {
        let path = target.split('?').next()?.replace("{path}", "/{path}");
        let paths = match path.split_once('{') {
            Some((start, _)) => Pattern::path_prefix(start, false),
            None => Pattern::Exact(path),
        };
        let locations = self.locations;
        let Location { scope, path, .. } =
            locations.iter().find(|location| !location.path.excludes(&paths))?;
        let has_script =
            scope.block.block.iter().any(|inner| is_listed("if return rewrite", &inner.name));
        if has_script || !path.covers(&paths) || scope.blocker.is_some() || scope.omission.is_some()
        {
            return None;
        }
        let (_, settings) = self.content(scope, path).ok()?;
        if !settings["rewrite"].is_null() || !settings["strip_prefix"].is_null() {
            return None;
        }
        let settings = with_rewrite(settings, target, scope.block);
        Some(self.finish(Ok((pattern.clone(), settings)), scope, pattern))
    }

    /// Returns the pattern and settings with which a block serves requests: its access controls,
    /// and either a backend or a fixed status. Fails if nginx would serve files there.
    fn content(&mut self, scope: &Scope<'_>, path: &Pattern) -> Result<(Pattern, Value), Finding> {
        let mut settings = guards::translate(scope, self.output)
            .unwrap_or_else(|finding| self.output.close(finding));
        if settings["access"] == values::deny_all() {
            return Ok((path.clone(), json!({ "respond": 403 })));
        }
        if let Some(status) = scope.block.children("stub_status").next() {
            self.output.note(status.finding(route::USE_DASHBOARD));
            yaml::merge(&mut settings, &route::former_statistics());
            return Ok((path.clone(), settings));
        }
        if let Some(try_files) = scope.block.children("try_files").next() {
            self.output.report_blocking(try_files.finding(KEEP_NGINX));
        }
        if let Some(pass) = pass_directive(scope.block) {
            let (pattern, proxied) = proxy::translate(scope, self.site, pass, path, self.output)?;
            yaml::merge(&mut settings, &proxied);
            mirror::add(&mut settings, scope, self.locations, self.output);
            return Ok((pattern, settings));
        }
        if scope.block.name == "location" {
            return Err(scope.block.finding(KEEP_NGINX));
        }
        // After a location such as `~ ^/.*$`, only paths with a newline are left.
        if let Some(root) = scope.get("root")
            && !self.locations.iter().any(|location| location.path.is_catch_all_regex())
        {
            return Err(root.finding(KEEP_NGINX));
        }
        settings["respond"] = 404.into();
        Ok((path.clone(), settings))
    }

    /// Returns the route that redirects `/app` to a proxied location `/app/`, as nginx does
    /// implicitly. Returns `None` for other locations, or if `/app` has a location of its own.
    fn slash_redirect(&mut self, location: &Location<'_>) -> Option<Route> {
        location.scope.block.block.iter().find(|inner| inner.name.ends_with("_pass"))?;
        let path = literal_path(location)?;
        let bare = path.strip_suffix('/')?;
        // nginx searches one level of locations at a time, and only an exact match ends the search.
        let takes_bare = |other: &Location<'_>| {
            let is_final = other.depth < location.depth && matches!(other.path, Pattern::Exact(_));
            literal_path(other) == Some(bare) && (other.depth == location.depth || is_final)
        };
        if bare.is_empty() || self.locations.iter().any(takes_bare) {
            return None;
        }
        let settings = route::redirect(&format!("{}{{query}}", encode(path)), 301)?;
        let (scope, bare) = (&location.scope, Pattern::Exact(bare.to_owned()));
        // The redirect precedes access checks, and the location itself reports its findings.
        let earlier = self.output.swap_findings(Findings::new());
        let route = self.finish(Ok((bare.clone(), settings)), scope, &bare);
        self.output.swap_findings(earlier);
        Some(route)
    }

    /// Builds a route from `result`, with the block's response headers and error pages. An error is
    /// reported, and gives a route that responds with 503 to all of `path`.
    fn finish(
        &mut self,
        result: Result<(Pattern, Value), Finding>,
        scope: &Scope<'_>,
        path: &Pattern,
    ) -> Route {
        let (pattern, settings) = match result {
            Ok((pattern, mut settings)) => {
                headers::add_response(&mut settings, scope, self.site, self.output);
                error_pages::add(&mut settings, scope, &self.pages, self.output);
                settings["access_log"] = logs::for_route(scope, self.output);
                (pattern, settings)
            }
            Err(finding) => (path.clone(), self.output.close(finding)),
        };
        Route::new(Matcher::path(pattern), settings, &scope.block.position)
    }
}

/// Makes a proxying route rewrite the path to `target`. Its prefix settings are cleared, because
/// nginx ignores the URI in `proxy_pass` after a rewrite. The exception is `$request_uri`, which
/// sends the original URI.
fn with_rewrite(mut settings: Value, target: String, location: &Directive) -> Value {
    let sends_original =
        pass_directive(location).is_some_and(|pass| pass.arg(0).ends_with("$request_uri"));
    if !settings["upstream"].is_null() && !sends_original {
        let rewrite = json!({ "rewrite": target, "strip_prefix": null, "rewrite_prefix": null });
        yaml::merge(&mut settings, &rewrite);
    }
    settings
}

/// Whether one of `routes` handles every request for `path`, with any method. A regular expression
/// such as `^/app/(.*)` counts as equal to the prefix `/app/`.
fn is_complete(routes: &[Route], path: &Pattern) -> bool {
    let with_capture = format!("{}(.*)", path.to_regex());
    routes.iter().filter(|route| route.matcher.methods.is_empty()).any(|route| {
        let regex = route.matcher.path.to_regex();
        route.matcher.path == *path
            || (matches!(path, Pattern::Prefix { .. })
                && regex.trim_start_matches("(?s)").trim_end_matches('$') == with_capture)
    })
}

fn literal_path<'a>(location: &'a Location<'_>) -> Option<&'a str> {
    match &location.path {
        Pattern::Exact(text) | Pattern::Prefix { text, .. } => Some(text),
        _ => None,
    }
}
