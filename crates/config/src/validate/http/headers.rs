//! Validation of the header edits of rules and routes.

use std::collections::BTreeMap;

use tidegate_http::message::field_name::names_equal;
use tidegate_http::template::Template;
use tidegate_proxy::HttpRule;
use tidegate_proxy::plan::http_plan::HeaderEdits;

use super::super::Diagnostics;
use crate::file;
use crate::validate::context::RuleContext;

/// Builds the edits under `key`, without inherited edits.
pub(super) fn plan(
    config: &file::Headers,
    key: &str,
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> HeaderEdits {
    checked(convert(&config.set, &config.add, &config.remove), key, context, diagnostics)
}

/// Converts the keys of a section without validating them.
pub(super) fn convert(
    set: &BTreeMap<String, String>,
    add: &BTreeMap<String, String>,
    remove: &[Option<String>],
) -> HeaderEdits {
    HeaderEdits {
        set: set.clone().into_iter().collect(),
        add: add.clone().into_iter().collect(),
        remove: remove.iter().flatten().map(|name| name.to_ascii_lowercase()).collect(),
    }
}

/// Returns `edits` if they are valid. Otherwise it reports an error at `key`, and returns no edits.
pub(super) fn checked(
    edits: HeaderEdits,
    key: &str,
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> HeaderEdits {
    if let Err(error) = HttpRule::validate_edits(&edits) {
        let hint = "see docs/reference/routes.md for the syntax";
        diagnostics.error(&context.field(key), error.to_string(), hint);
        return HeaderEdits::default();
    }
    // A rule's edits also apply to routes without a `path_regex`.
    let has_capture = |(_, value): &(String, String)| {
        Template::parse_edit(value).is_ok_and(|template| template.max_group() > 0)
    };
    if context.path == context.rule_path && edits.set.iter().chain(&edits.add).any(has_capture) {
        let message = "a rule's headers cannot use regex captures";
        diagnostics.error(
            &context.field(key),
            message,
            "move the header to a route with `path_regex`",
        );
        return HeaderEdits::default();
    }
    edits
}

/// Combines two sets of edits into one that applies the rule's first and then the route's.
pub(super) fn merge(rule: &HeaderEdits, route: &HeaderEdits) -> HeaderEdits {
    let mut merged = rule.clone();
    merged.set.retain(|(name, _)| !overrides(route, name));
    merged.add.retain(|(name, _)| !overrides(route, name));
    merged.remove.retain(|name| !overrides(route, name));
    merged.set.extend_from_slice(&route.set);
    merged.add.extend_from_slice(&route.add);
    merged.remove.extend_from_slice(&route.remove);
    merged
}

/// Whether `route` replaces the inherited edits of the header `name`. Adding a value keeps them.
fn overrides(route: &HeaderEdits, name: &str) -> bool {
    route.set.iter().any(|(other, _)| names_equal(other, name))
        || route.remove.iter().any(|other| names_equal(other, name))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Applies `edits` to `fields` and sorts the result by name.
    fn apply(edits: &HeaderEdits, mut fields: Vec<(String, String)>) -> Vec<(String, String)> {
        let is_removed = |name: &str| {
            edits
                .remove
                .iter()
                .chain(edits.set.iter().map(|(set, _)| set))
                .any(|other| names_equal(other, name))
        };
        fields.retain(|(name, _)| !is_removed(name));
        fields.extend(edits.set.iter().chain(&edits.add).cloned());
        fields.sort_by_key(|(name, _)| name.to_lowercase());
        fields
    }

    /// Generates valid edits, in which no name is set or removed twice.
    fn any_edits() -> impl Strategy<Value = HeaderEdits> {
        let name = || prop::sample::select(vec!["a", "b", "C", "c-d", "C_D", "e"]);
        let pairs = || prop::collection::vec((name(), "[0-9]"), 0..4);
        let edits = (pairs(), pairs(), prop::collection::vec(name(), 0..3));
        let edits = edits.prop_map(|(set, add, remove)| {
            let owned = |pairs: Vec<(&str, String)>| {
                pairs.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
            };
            let remove = remove.into_iter().map(str::to_lowercase).collect();
            HeaderEdits { set: owned(set), add: owned(add), remove }
        });
        edits.prop_filter("twice", |edits| HttpRule::validate_edits(edits).is_ok())
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..Default::default() })]

        #[test]
        fn merged_edits_equal_sequential_edits(
            rule in any_edits(),
            route in any_edits(),
            names in prop::collection::vec(prop::sample::select(vec!["A", "b", "c", "c-d", "F"]), 0..6),
        ) {
            let original: Vec<_> = names.iter().map(|name| ((*name).to_owned(), "x".to_owned())).collect();
            let merged = merge(&rule, &route);
            prop_assert!(HttpRule::validate_edits(&merged).is_ok(), "{:?}", merged);
            let sequential = apply(&route, apply(&rule, original.clone()));
            prop_assert_eq!(apply(&merged, original), sequential);
        }
    }
}
