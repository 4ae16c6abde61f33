//! Turns a `server` into routes, in the order in which nginx selects its locations.

use std::cmp::Reverse;

use serde_json::{Value, json};

use super::catalog::{Context, KEEP_NGINX, is_page};
use super::scope::Scope;
use super::script::{self, Effect};
use super::variables::Site;
use super::{error_pages, guards, headers, proxy};
use crate::directive::{Directive, Finding};
use crate::matcher::{Matcher, Pattern, is_plain_path};
use crate::output::Output;
use crate::route::{self, Route};
use crate::{priority, values, yaml};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Exact,
    /// A prefix with `^~`.
    BeforeRegexes,
    Regex,
    Prefix,
}

pub(super) struct Location<'a> {
    pub(super) scope: Scope<'a>,
    path: Pattern,
    stage: Stage,
}

/// Lists the locations of a server, so that the first match wins.
pub(super) fn collect<'a>(server: &mut Scope<'a>, output: &mut Output) -> Vec<Location<'a>> {
    let mut locations = Vec::new();
    add_locations(server, Stage::Prefix, &mut locations, output);
    if locations.len() > priority::MAX_ROUTES {
        server.blocker = Some(server.block.finding(priority::TOO_MANY));
        return Vec::new();
    }
    let [early, regexes] =
        [Stage::BeforeRegexes, Stage::Regex].map(|stage| paths_in(stage, &locations));
    for location in &mut locations {
        // A longer prefix beats `^~`, but regular expressions then apply again.
        if location.stage == Stage::Prefix && early.iter().any(|path| path.covers(&location.path)) {
            location.stage = Stage::BeforeRegexes;
            if !regexes.iter().all(|regex| regex.excludes(&location.path)) {
                location.scope.blocker = Some(location.scope.block.finding("lies below a `^~` location and competes with regular expressions; add `^~` to it"));
            }
        }
    }
    locations.sort_by_key(|location| match &location.path {
        Pattern::Prefix { text, .. } => (location.stage, Reverse(text.len())),
        _ => (location.stage, Reverse(0)),
    });
    locations
}

fn paths_in(stage: Stage, locations: &[Location<'_>]) -> Vec<Pattern> {
    locations
        .iter()
        .filter(|location| location.stage == stage)
        .map(|location| location.path.clone())
        .collect()
}

/// Appends the locations of `parent` and their nested locations. Plain prefixes are matched in
/// `prefix_stage`. A location with an untranslatable pattern is blocked under a wider pattern.
fn add_locations<'a>(
    parent: &mut Scope<'a>,
    prefix_stage: Stage,
    locations: &mut Vec<Location<'a>>,
    output: &mut Output,
) {
    let is_nested = parent.block.name == "location";
    if is_nested
        && let Some(inner) =
            parent.block.children("location").find(|inner| inner.arg(0).starts_with(['~', '^']))
    {
        parent.blocker =
            Some(inner.finding(
                "a nested `~` or `^~` location cannot be translated; move it to the server",
            ));
    }
    for block in parent.block.children("location") {
        let written = block.args.concat();
        let modifier = ["=", "^~", "~*", "~", "@"]
            .into_iter()
            .find(|modifier| written.starts_with(modifier))
            .unwrap_or("");
        let text = &written[modifier.len()..];
        let mut scope = parent.enter(block, Context::Location, output);
        let (stage, path) = match modifier {
            "@" => {
                output.report(
                    block.finding("named locations have no equivalent; give its backend a route"),
                );
                continue;
            }
            "~" | "~*" if is_nested => continue,
            // nginx matches the decoded path, in which spaces and `%` are spelled differently.
            "~" | "~*" if text.contains([' ', '%']) || text.contains("\\s") => (Stage::Regex, None),
            "~" | "~*" => (Stage::Regex, Pattern::regex(text, modifier == "~*")),
            _ if !is_plain_path(text) => (Stage::Exact, None),
            "=" => (Stage::Exact, Some(Pattern::Exact(text.to_owned()))),
            "^~" => (Stage::BeforeRegexes, Some(Pattern::path_prefix(text, false))),
            _ => (prefix_stage, Some(Pattern::path_prefix(text, false))),
        };
        // tidegate rejects a second route for all paths, so no fallback may follow this location.
        let path = match path {
            Some(path) if path.is_catch_all_regex() && path.groups() == 0 => Some(Pattern::Any),
            other => other,
        };
        if path.is_none() {
            scope.blocker = Some(block.unsupported("match"));
        }
        if stage != Stage::Regex {
            add_locations(&mut scope, stage, locations, output);
        } else if let Some(inner) = block.children("location").next() {
            scope.blocker = Some(inner.unsupported("match"));
        }
        locations.push(Location {
            scope,
            path: path.unwrap_or_else(|| wider_pattern(text, stage)),
            stage,
        });
    }
}

/// Returns a pattern that matches at least the paths of a location that cannot be translated.
fn wider_pattern(text: &str, stage: Stage) -> Pattern {
    if stage != Stage::Regex {
        let end = text.find(|c: char| !c.is_ascii_alphanumeric() && c != '/').unwrap_or(text.len());
        return if is_plain_path(&text[..end]) {
            Pattern::path_prefix(&text[..end], false)
        } else {
            Pattern::Any
        };
    }
    // Cutting off a negative lookahead and the text after it can only add matches.
    match text.split_once("(?!") {
        Some((start, _)) if !text.contains(['|', ' ', '%']) => {
            Pattern::regex(start, true).unwrap_or_default()
        }
        _ => Pattern::Any,
    }
}

/// Translates the locations of one site.
pub(super) struct Translator<'a> {
    pub(super) site: Site<'a>,
    /// The locations that can provide an error page.
    pub(super) pages: Vec<&'a Scope<'a>>,
    pub(super) shared_limits: &'a mut Value,
    pub(super) output: &'a mut Output,
}

impl Translator<'_> {
    /// Returns the routes of a server so that the first match wins. Its own `return` and `rewrite`
    /// directives come first, then trailing-slash redirects, the locations and a fallback.
    pub(super) fn routes(&mut self, server: &Scope<'_>, locations: &[Location<'_>]) -> Vec<Route> {
        let mut routes = self.script_routes(server, &Pattern::Any);
        // Unreachable locations are not worth a finding.
        if is_complete(&routes, &Pattern::Any) && server.blocker.is_none() {
            return routes;
        }
        routes.extend(
            locations.iter().filter_map(|location| self.slash_redirect(location, locations)),
        );
        for Location { scope, path, .. } in locations {
            let scripted = self.script_routes(scope, path);
            let has_content = !is_complete(&scripted, path);
            routes.extend(scripted);
            if has_content {
                let content = self.content(scope, path);
                routes.push(self.finish(content, scope, path));
            }
        }
        if !is_complete(&routes, &Pattern::Any) {
            let content = self.content(server, &Pattern::Any);
            routes.push(self.finish(content, server, &Pattern::Any));
        }
        routes
    }

    /// Returns the routes for the `return`, `rewrite` and `if` directives of a block. If the block
    /// cannot be translated, the result is one route that blocks all of `path`.
    fn script_routes(&mut self, scope: &Scope<'_>, path: &Pattern) -> Vec<Route> {
        let effects = script::translate(scope, self.site, path);
        if let Err(finding) = &effects {
            self.output.report(finding.clone());
        }
        let effects = match scope.blocker.clone().map_or(effects, Err) {
            Ok(effects) => effects,
            Err(finding) => return vec![self.finish(Err(finding), scope, path)],
        };
        let mut routes = Vec::new();
        for (pattern, effect) in effects {
            let settings = match effect {
                Effect::ForMethod(method, block) => {
                    let inner = scope.enter(block, Context::Location, self.output);
                    for mut route in self.script_routes(&inner, path) {
                        route.matcher.methods = vec![method.to_owned()];
                        routes.push(route);
                    }
                    continue;
                }
                Effect::Respond(settings) => Ok(settings),
                Effect::Rewrite(target) => self
                    .content(scope, path)
                    .map(|(_, settings)| with_rewrite(settings, target, scope.block)),
            };
            routes.push(self.finish(settings.map(|settings| (pattern, settings)), scope, path));
        }
        routes
    }

    /// Returns the pattern and settings with which a block serves requests: its access controls,
    /// and either a backend or a fixed status. Fails if nginx would serve files there.
    fn content(&mut self, scope: &Scope<'_>, path: &Pattern) -> Result<(Pattern, Value), Finding> {
        if is_page(scope.block) && scope.get("internal").is_some() {
            return Ok((path.clone(), json!({ "respond": 404 })));
        }
        let mut settings = guards::translate(scope, self.shared_limits)?;
        if settings["access"] == values::deny_all() {
            return Ok((path.clone(), json!({ "respond": 403 })));
        }
        if let Some(pass) = pass_directive(scope.block) {
            let (pattern, proxied) = proxy::translate(scope, self.site, pass, path, self.output)?;
            yaml::merge(&mut settings, &proxied);
            return Ok((pattern, settings));
        }
        if scope.block.name == "location" {
            return Err(scope.block.finding(KEEP_NGINX));
        }
        if let Some(root) = scope.get("root") {
            return Err(root.finding(KEEP_NGINX));
        }
        settings["respond"] = 404.into();
        Ok((path.clone(), settings))
    }

    /// Returns the route that redirects `/app` to a proxied location `/app/`, as nginx does
    /// implicitly. Returns `None` for other locations, or if `/app` has a location of its own.
    fn slash_redirect(&mut self, location: &Location<'_>, all: &[Location<'_>]) -> Option<Route> {
        pass_directive(location.scope.block)?;
        let path = literal_path(location)?;
        let bare = path.strip_suffix('/')?;
        if bare.is_empty() || all.iter().any(|other| literal_path(other) == Some(bare)) {
            return None;
        }
        let settings = route::redirect(&format!("{path}{{query}}"), 301)?;
        Some(self.finish(
            Ok((Pattern::Exact(bare.to_owned()), settings)),
            &location.scope,
            &location.path,
        ))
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
        yaml::merge(
            &mut settings,
            &json!({ "rewrite": target, "strip_prefix": null, "rewrite_prefix": null }),
        );
    }
    settings
}

/// Whether one of `routes` handles every request for `path`, with any method. A regular expression
/// such as `^/app/(.*)` counts as equal to the prefix `/app/`.
fn is_complete(routes: &[Route], path: &Pattern) -> bool {
    let with_capture = format!("{}(.*)", path.to_regex());
    routes.iter().filter(|route| route.matcher.methods.is_empty()).any(|route| {
        route.matcher.path == *path
            || (matches!(path, Pattern::Prefix { .. })
                && route.matcher.path.to_regex().trim_end_matches('$') == with_capture)
    })
}

fn literal_path<'a>(location: &'a Location<'_>) -> Option<&'a str> {
    match &location.path {
        Pattern::Exact(text) | Pattern::Prefix { text, .. } => Some(text),
        _ => None,
    }
}

fn pass_directive(block: &Directive) -> Option<&Directive> {
    block.children("proxy_pass").chain(block.children("grpc_pass")).next()
}
