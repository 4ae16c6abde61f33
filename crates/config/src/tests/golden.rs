//! Compares `config show` and `config schema` with recorded output.
//!
//! After adding a key, run these tests with `UPDATE_GOLDEN=1` and review the difference.

use std::fs;
use std::path::PathBuf;

use serde_json::Value;

use super::*;
use crate::effective::{ShowOptions, show};

const INPUTS: [&str; 7] = [
    "every-key",
    "sample-http",
    "sample-node1",
    "sample-single",
    "sample-system",
    "sample-tls-modes",
    "sample-vm",
];

/// The path of the recorded input or output file `name`.
fn golden(name: &str) -> PathBuf {
    tidegate_test_support::repository().join("tests/integration/configuration/golden").join(name)
}

#[track_caller]
fn assert_golden(name: &str, actual: &str) {
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        fs::write(golden(name), actual).unwrap();
    }
    let expected = fs::read_to_string(golden(name)).unwrap();
    for (index, (actual, expected)) in actual.lines().zip(expected.lines()).enumerate() {
        assert_eq!(actual, expected, "{name}:{}", index + 1);
    }
    assert_eq!(actual.lines().count(), expected.lines().count(), "{name}");
}

#[test]
fn config_show_is_unchanged() {
    // The padding before a comment depends on the length of the temporary path.
    let padding = regex::Regex::new(r"(\S) +# ").unwrap();
    for name in INPUTS {
        let text = fs::read_to_string(golden(&format!("{name}.yaml"))).unwrap();
        let dir = tempfile::tempdir().unwrap();
        write_referenced_files(&text, dir.path());
        let plan = &parse(&text, name, dir.path()).unwrap_or_else(|errors| panic!("{errors}")).plan;
        let [full, changed] = [false, true].map(|changed| {
            show(plan, &ShowOptions { changed, rule: None }, &[]).unwrap().to_yaml()
        });
        let shown = format!("{full}--- changed\n{changed}");
        let shown = shown.replace(plan.written.dir().to_str().unwrap(), "DIR");
        assert_golden(&format!("{name}.shown"), &padding.replace_all(&shown, "$1 # "));
    }
}

#[test]
fn config_schema_is_unchanged_apart_from_descriptions() {
    let mut root = json_schema(tidegate_test_support::pages::manual_pages());
    let definitions = take_members(&mut root, "$defs");
    let mut lines = String::new();
    for (name, mut definition) in [("root".to_owned(), root)].into_iter().chain(definitions) {
        for (key, mut property) in take_members(&mut definition, "properties") {
            property.as_object_mut().unwrap().remove("description");
            lines += &format!("{name} {key} {property}\n");
        }
        lines += &format!("{name} {definition}\n");
    }
    assert_golden("schema.txt", &lines);
}

/// Removes the object under `key` and returns its members.
fn take_members(schema: &mut Value, key: &str) -> serde_json::Map<String, Value> {
    match schema.as_object_mut().unwrap().remove(key) {
        Some(Value::Object(members)) => members,
        _ => serde_json::Map::new(),
    }
}
