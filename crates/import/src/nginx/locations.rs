//! Lists the locations of a `server` in the order in which nginx selects them.

use std::cmp::Reverse;
use std::collections::HashSet;

use super::catalog::{Context, is_page};
use super::proxy::pass_directive;
use super::scope::Scope;
use crate::directive::Directive;
use crate::matcher::{Pattern, encode, is_plain_path};
use crate::output::Output;
use crate::priority;

const NO_REDIRECTS: &str = "tidegate has no internal redirects and does not follow \
    `X-Accel-Redirect`; import with `--keep-nginx FILE`";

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
    pub(super) path: Pattern,
    /// The number of locations around this one.
    pub(super) depth: usize,
    stage: Stage,
}

/// Lists the locations of a server, so that the first match wins.
pub(super) fn collect<'a>(server: &mut Scope<'a>, output: &mut Output) -> Vec<Location<'a>> {
    let mut locations = list_locations(server, Stage::Prefix, 0, output);
    if locations.len() > priority::MAX_ROUTES {
        server.blocker = Some(server.block.finding(priority::TOO_MANY));
        return Vec::new();
    }
    block_outranked_regexes(&mut locations);
    report_accel_redirects(server, &mut locations, output);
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

/// Blocks the regex locations that would take requests from a nested regex, which nginx tries first.
fn block_outranked_regexes(locations: &mut [Location<'_>]) {
    let mut parents = Vec::new();
    for Location { scope, path, stage, .. } in locations.iter() {
        if *stage == Stage::Prefix
            && scope.block.children("location").any(|inner| inner.peek().concat().starts_with('~'))
        {
            parents.extend(scope.blocker.clone().map(|finding| (path.clone(), finding)));
        }
    }
    for Location { scope, path, stage, .. } in locations {
        if *stage == Stage::Regex
            && let Some((_, finding)) = parents.iter().find(|(parent, _)| !parent.excludes(path))
        {
            scope.blocker.get_or_insert_with(|| finding.clone());
        }
    }
}

/// Reports the `internal` locations that no directive leads to. A backend reaches them with
/// `X-Accel-Redirect`, so they affect every proxied location of the server.
fn report_accel_redirects(server: &Scope<'_>, locations: &mut [Location<'_>], output: &mut Output) {
    let scopes = locations.iter().map(|location| &location.scope).chain([server]);
    let mut targets: Vec<_> = scopes
        .flat_map(|scope| ["mirror", "auth_request", "error_page"].map(|name| scope.all(name)))
        .flatten()
        .filter_map(|directive| directive.peek().pop())
        .map(str::to_owned)
        .collect();
    targets.dedup();
    let mut omission =
        unlisted_target(server, locations, &targets).map(|target| target.finding(NO_REDIRECTS));
    for Location { scope, path, .. } in locations.iter_mut() {
        if let Some(internal) = scope.get("internal")
            && !is_page(scope.block)
            && !targets.iter().any(|target| path.matches(target))
        {
            let finding = internal.finding(NO_REDIRECTS);
            output.report(finding.clone());
            scope.blocker.get_or_insert_with(|| finding.clone());
            omission = Some(finding);
        }
    }
    for Location { scope, .. } in locations {
        if scope.omission.is_none() && pass_directive(scope.block).is_some() {
            scope.omission.clone_from(&omission);
        }
    }
}

/// Finds a target for `X-Accel-Redirect` that is not among `locations`: a named location that no
/// directive refers to, or a nested `internal` location.
fn unlisted_target<'a>(
    server: &Scope<'a>,
    locations: &[Location<'_>],
    targets: &[String],
) -> Option<&'a Directive> {
    let (blocks, others): (Vec<_>, Vec<_>) =
        server.block.tree().into_iter().partition(|inner| inner.name == "location");
    let arguments: HashSet<_> = others.into_iter().flat_map(Directive::peek).collect();
    blocks.into_iter().find(|&block| {
        let name = block.peek().concat();
        if name.starts_with('@') {
            return !arguments.contains(name.as_str()) && !targets.contains(&name);
        }
        block.children("internal").next().is_some()
            && !locations.iter().any(|location| std::ptr::eq(location.scope.block, block))
    })
}

fn paths_in(stage: Stage, locations: &[Location<'_>]) -> Vec<Pattern> {
    locations
        .iter()
        .filter(|location| location.stage == stage)
        .map(|location| location.path.clone())
        .collect()
}

/// Lists the locations of `parent` and their nested locations. Plain prefixes are matched in
/// `prefix_stage`. A location with an untranslatable pattern is blocked under a wider pattern.
fn list_locations<'a>(
    parent: &mut Scope<'a>,
    prefix_stage: Stage,
    depth: usize,
    output: &mut Output,
) -> Vec<Location<'a>> {
    let is_nested = depth > 0;
    let mut siblings: Vec<Location<'a>> = Vec::new();
    // Each nested location has the index of the sibling that contains it.
    let mut nested: Vec<(usize, Location<'a>)> = Vec::new();
    if is_nested
        && let Some(inner) = parent
            .block
            .children("location")
            .find(|inner| inner.peek().concat().starts_with(['~', '^']))
    {
        parent.blocker =
            Some(inner.finding(
                "a nested `~` or `^~` location cannot be translated; move it to the server",
            ));
    }
    for block in parent.block.children("location") {
        let written = block.words().concat();
        let modifier = ["=", "^~", "~*", "~", "@"]
            .into_iter()
            .find(|modifier| written.starts_with(modifier))
            .unwrap_or("");
        let text = &written[modifier.len()..];
        let mut scope = parent.enter(block, Context::Location, output);
        let (stage, path) = match modifier {
            "@" => {
                output.report(block.finding(
                    "named locations have no equivalent; import with `--keep-nginx FILE`",
                ));
                continue;
            }
            "~" | "~*" if is_nested => continue,
            "~" | "~*" => (Stage::Regex, Pattern::decoded_regex(text, modifier == "~*")),
            _ if !is_plain_path(&encode(text).replace(['%', ';'], "_")) => (Stage::Exact, None),
            "=" => (Stage::Exact, Some(Pattern::Exact(text.to_owned()))),
            "^~" => (Stage::BeforeRegexes, Some(Pattern::path_prefix(text, false))),
            _ => (prefix_stage, Some(Pattern::path_prefix(text, false))),
        };
        let path = match path {
            // tidegate rejects a second route for all paths, so no fallback may follow this location.
            Some(path)
                if path.is_catch_all_regex() && path.groups() == 0 && !text.ends_with('$') =>
            {
                Pattern::Any
            }
            Some(path) => path,
            None => {
                output.note(block.finding(
                    "its route has a wider pattern, which also takes requests from other locations",
                ));
                scope.blocker = Some(block.unsupported("match"));
                wider_pattern(text, stage)
            }
        };
        if stage != Stage::Regex {
            let inner = list_locations(&mut scope, stage, depth + 1, output);
            nested.extend(inner.into_iter().map(|inner| (siblings.len(), inner)));
        } else if let Some(inner) = block.children("location").next() {
            scope.blocker = Some(inner.unsupported("match"));
        }
        siblings.push(Location { scope, path, depth, stage });
    }
    // The caller closes a server with too many locations, so they are not compared in pairs.
    if siblings.len() + nested.len() <= priority::MAX_ROUTES {
        nested.retain(|(outer, inner)| is_reachable(inner, &siblings[*outer], &siblings));
    }
    nested.into_iter().map(|(_, inner)| inner).chain(siblings).collect()
}

/// Whether nginx can select `inner`, which is nested in `outer`. nginx searches only the longest prefix
/// among the `siblings` of `outer` for nested locations.
fn is_reachable(inner: &Location<'_>, outer: &Location<'_>, siblings: &[Location<'_>]) -> bool {
    !siblings.iter().any(|other| {
        other.stage != Stage::Regex
            && other.path.covers(&inner.path)
            && !other.path.covers(&outer.path)
    })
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
        Some((start, _)) if !text.contains('|') => {
            Pattern::decoded_regex(start, true).unwrap_or_default()
        }
        _ => Pattern::Any,
    }
}
