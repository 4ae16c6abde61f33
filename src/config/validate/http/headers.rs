//! Validation of the header edits of rules and routes.

use super::super::Diagnostics;
use crate::config::file;
use crate::config::validate::context::RuleContext;
use crate::http::field_name::names_equal;
use crate::proxy::HttpRule;
use crate::proxy::http_plan::HeaderEdits;

/// Builds the edits under `key`, without inherited edits.
pub(super) fn plan(
    written: &file::Headers,
    key: &str,
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> HeaderEdits {
    let edits = HeaderEdits {
        set: written.set.clone().into_iter().collect(),
        add: written.add.clone().into_iter().collect(),
        remove: written.remove.iter().flatten().map(|name| name.to_ascii_lowercase()).collect(),
    };
    if let Err(error) = HttpRule::validate_edits(&edits) {
        let hint = "see docs/routing.md for the syntax";
        diagnostics.error(&context.field(key), error.to_string(), hint);
        return HeaderEdits::default();
    }
    edits
}

/// Combines two sets of edits into one that applies the rule's first and then the route's.
pub(super) fn joined(rule: &HeaderEdits, route: &HeaderEdits) -> HeaderEdits {
    let names = || route.set.iter().map(|(name, _)| name).chain(&route.remove);
    let stays = |name: &str| !names().any(|own| names_equal(own, name));
    let with = |of_rule: &[(String, String)], own: &[(String, String)]| {
        let of_rule = of_rule.iter().filter(|(name, _)| stays(name));
        of_rule.chain(own).cloned().collect()
    };
    let removed = rule.remove.iter().filter(|name| stays(name));
    HeaderEdits {
        set: with(&rule.set, &route.set),
        add: with(&rule.add, &route.add),
        remove: removed.chain(&route.remove).cloned().collect(),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Applies `edits` to `fields` and sorts the result by name.
    fn applied(edits: &HeaderEdits, mut fields: Vec<(String, String)>) -> Vec<(String, String)> {
        let gone = |name: &str| {
            edits
                .remove
                .iter()
                .chain(edits.set.iter().map(|(set, _)| set))
                .any(|own| names_equal(own, name))
        };
        fields.retain(|(name, _)| !gone(name));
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
        fn joined_changes_do_what_both_do_one_after_the_other(
            rule in any_edits(),
            route in any_edits(),
            names in prop::collection::vec(prop::sample::select(vec!["A", "b", "c", "c-d", "F"]), 0..6),
        ) {
            let came: Vec<_> = names.iter().map(|name| ((*name).to_owned(), "x".to_owned())).collect();
            let joined = joined(&rule, &route);
            prop_assert!(HttpRule::validate_edits(&joined).is_ok(), "{:?}", joined);
            let one_by_one = applied(&route, applied(&rule, came.clone()));
            prop_assert_eq!(applied(&joined, came), one_by_one);
        }
    }
}
