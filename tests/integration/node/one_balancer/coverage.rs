//! Checks the table against the configuration schema, so that a new feature cannot lack a row.

use std::collections::BTreeSet;

use serde_json::Value;
use tidegate_config::json_schema;
use tidegate_test_support::pages::manual_pages;

use super::table::{ALGORITHMS, quick_rows, slow_rows};

#[test]
fn every_section_with_a_scope_has_a_row() {
    let schema = json_schema(manual_pages());
    let tested = quick_rows().into_iter().chain(slow_rows()).map(|row| row.section);
    assert_eq!(
        sections_with_scope("the top level", &schema),
        BTreeSet::from_iter(tested),
        "each section with a `scope` key needs a row in table.rs"
    );
}

#[test]
fn every_algorithm_has_rows() {
    let schema = json_schema(manual_pages());
    let names = schema["$defs"]["rules"]["properties"]["balance"]["anyOf"][0]["enum"].as_array();
    let names = names.unwrap().iter().map(|name| name.as_str().unwrap());
    // The aliases follow the algorithms, and start with this name.
    let algorithms = Vec::from_iter(names.take_while(|name| *name != "round_robin"));
    assert_eq!(algorithms, ALGORITHMS, "add the new algorithm to table.rs");
}

/// The names of all mappings with a `scope` key in `schema`, whose own name is `name`.
fn sections_with_scope<'a>(name: &'a str, schema: &'a Value) -> BTreeSet<&'a str> {
    let mut sections = BTreeSet::new();
    if schema.pointer("/properties/scope").is_some() {
        sections.insert(name);
    }
    for (key, child) in schema.as_object().into_iter().flatten() {
        sections.extend(sections_with_scope(key, child));
    }
    for child in schema.as_array().into_iter().flatten() {
        sections.extend(sections_with_scope(name, child));
    }
    sections
}
