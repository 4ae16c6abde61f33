//! Shows the change of a setting as lines of YAML.

use std::time::Duration;

use serde_json::Value;
use similar::{Algorithm, ChangeTag, capture_diff_slices_deadline, group_diff_ops};
use tidegate_base::common::time;

use crate::file::{Mapping, Yaml};

/// Number of unchanged lines around each change.
const CONTEXT_LINES: usize = 2;
/// Maximum number of lines for one setting.
const MAX_LINES: usize = 200;
/// Maximum length of a line, in bytes.
const MAX_LINE_BYTES: usize = 1000;
/// After this time, the remaining lines are shown as replaced instead of being compared.
const TIMEOUT: Duration = Duration::from_millis(500);
/// The keys that identify a section, and therefore come first.
const LEADING_KEYS: [&str; 4] = ["name", "match", "listen", "address"];

/// Compares the old and the new value of `key`. Each line starts with `-`, `+` or a space. A value
/// that is `None` has no lines.
pub fn changed_lines(key: Option<&str>, values: [Option<&Value>; 2]) -> Vec<String> {
    let texts = values.map(|value| value.map(|value| to_text(key, value)).unwrap_or_default());
    let [old, new] = texts.each_ref().map(|text| Vec::from_iter(text.lines()));
    // This algorithm aligns unique lines first, such as the hosts of otherwise equal routes.
    let edits =
        capture_diff_slices_deadline(Algorithm::Patience, &old, &new, Some(time::now() + TIMEOUT));
    let mut lines = Vec::new();
    for group in group_diff_ops(edits, CONTEXT_LINES) {
        if !lines.is_empty() {
            lines.push("    …".to_owned());
        }
        for change in group.iter().flat_map(|edit| edit.iter_changes(&old, &new)) {
            lines.push(format_line(change.tag(), change.value()));
        }
    }
    if lines.len() > MAX_LINES {
        let omitted = lines.split_off(MAX_LINES).len();
        lines.push(format!("    … and {omitted} more lines"));
    }
    lines
}

fn format_line(tag: ChangeTag, text: &str) -> String {
    let ellipsis = if text.len() > MAX_LINE_BYTES { "…" } else { "" };
    format!("{tag}   {}{ellipsis}", &text[..text.floor_char_boundary(MAX_LINE_BYTES)])
}

fn to_text(key: Option<&str>, value: &Value) -> String {
    let yaml = match key {
        Some(key) => Yaml::Mapping(Mapping::from_iter([(key.into(), to_yaml(value))])),
        None => to_yaml(value),
    };
    serde_yaml::to_string(&yaml).unwrap_or_default()
}

fn to_yaml(value: &Value) -> Yaml {
    match value {
        Value::Array(items) => items.iter().map(to_yaml).collect(),
        Value::Object(map) => {
            let mut entries = Vec::from_iter(map);
            entries.sort_by_key(|(key, _)| {
                LEADING_KEYS
                    .iter()
                    .position(|leading| *leading == key.as_str())
                    .unwrap_or(usize::MAX)
            });
            let entries =
                entries.into_iter().map(|(key, item)| (Yaml::from(key.as_str()), to_yaml(item)));
            Yaml::Mapping(entries.collect())
        }
        scalar => serde_yaml::to_value(scalar).unwrap_or_default(),
    }
}
