//! Builds the `block` entries of a rule and of its routes.

use std::collections::HashSet;

use tidegate_http::route::{MAX_REGEXES, Router};
use tidegate_http::uri::path::PathMatching;
use tidegate_proxy::HttpPlanError;
use tidegate_proxy::http::match_plans;
use tidegate_proxy::plan::http_plan::{BlockPlan, RouteMatch};

use super::{Diagnostics, RouteRecord, RuleContext};
use crate::error::quote;
use crate::file::{self, Items};
use crate::validate::http::{conditions, route_match};
use crate::validate::likely_mistakes::matches::check_match;

/// Maximum number of entries in one list. A request is tested against all of them.
const MAX_ENTRIES: usize = MAX_REGEXES;

/// The rule or the route that has a list.
struct Owner<'a> {
    name: &'a str,
    /// The field path.
    path: &'a str,
    route: Option<usize>,
    matching: PathMatching,
}

/// The entries of the rule, followed by the entries of its `routes`.
pub(super) fn plans(
    routes: &[RouteRecord<'_>],
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> Vec<BlockPlan> {
    let matching = context.rule.http.path_matching();
    let rule = Owner { name: context.rule_name, path: context.path, route: None, matching };
    let mut plans = list(&context.rule.block, &rule, diagnostics);
    for (index, route) in routes.iter().enumerate() {
        if !route.config.block.is_empty() {
            let name = format!("{}/{}", rule.name, route.name);
            let owner = Owner { name: &name, path: &route.path, route: Some(index), matching };
            plans.extend(list(&route.config.block, &owner, diagnostics));
        }
    }
    plans
}

fn list(
    entries: &Items<file::Block>,
    owner: &Owner<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> Vec<BlockPlan> {
    let list_field = format!("{}.block", owner.path);
    if entries.len() > MAX_ENTRIES {
        let hint = format!("keep at most {MAX_ENTRIES}; one condition can list many values");
        diagnostics.error(&list_field, format!("has {} entries", entries.len()), hint);
        return Vec::new();
    }
    let (mut plans, mut names) = (Vec::new(), HashSet::new());
    for (index, entry) in entries.iter().enumerate() {
        let Some(entry) = entry else { continue };
        let mut field = format!("{list_field}[{index}]");
        // A single entry may lack brackets.
        if !diagnostics.positions.has(&field) {
            field.clone_from(&list_field);
        }
        let (message, hint) =
            ("has no condition, so it would reject every request", "add `match:`");
        diagnostics.error_unless_set(&field, &["match", "unless"], message, hint);
        let name = entry.name.clone().unwrap_or_else(|| format!("block[{index}]"));
        if !names.insert(name.clone()) {
            let message = format!("{} is already the name of another entry", quote(&name));
            diagnostics.error(&format!("{field}.name"), message, "rename one of them");
        }
        let mut build = |config: Option<&file::Match>, key: &str| {
            Some(condition(config?, &format!("{field}.{key}"), owner.matching, diagnostics))
        };
        plans.push(BlockPlan {
            name: format!("{}/{name}", owner.name),
            route: owner.route,
            matches: build(entry.matches.as_ref(), "match"),
            unless: build(entry.unless.as_ref(), "unless"),
            status: entry.status,
        });
    }
    plans
}

/// Builds and validates the `match` or the `unless` at `field`.
fn condition(
    config: &file::Match,
    field: &str,
    matching: PathMatching,
    diagnostics: &mut Diagnostics<'_>,
) -> RouteMatch {
    conditions::check_tests(config, field, diagnostics);
    let matches = route_match(config, field, diagnostics);
    check_match(&matches, matching, None, field, diagnostics);
    let plans = match_plans(&matches, matching);
    if let Err(error) = plans.and_then(|plans| Router::new(plans).map_err(HttpPlanError::from)) {
        diagnostics.error(field, error.to_string(), "see docs/reference/routes.md for the syntax");
    }
    matches
}
