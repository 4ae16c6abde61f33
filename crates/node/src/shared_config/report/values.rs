//! Finds and abbreviates the old and new value of a changed setting.

use std::collections::{BTreeMap, HashSet};
use std::path::Path;
use std::sync::LazyLock;

use regex::Regex;
use serde_json::Value;

/// Values up to this length are shown in full, in bytes. Longer values omit their unchanged parts.
const SHORT_VALUE_BYTES: usize = 300;
/// Maximum length of a value in a difference, in bytes.
const MAX_VALUE_BYTES: usize = 1000;
/// Number of unchanged bytes that are kept before the first difference.
const CONTEXT_BYTES: usize = 40;

static PLACEHOLDER: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"\(hidden [0-9]+\)").expect("the pattern is valid"));

/// The value at a path such as `routes[0].auth`. The path and `value` may disagree on whether a
/// single item is a list.
pub(super) fn value_at<'v>(value: &'v Value, path: &str) -> Option<&'v Value> {
    let path = path.strip_prefix('.').unwrap_or(path);
    if path.is_empty() {
        return Some(value);
    }
    if let Some((index, rest)) = path.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        let items = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
        return value_at(items.get(index.parse::<usize>().ok()?)?, rest);
    }
    match value {
        Value::Array(items) if items.len() == 1 => value_at(&items[0], path),
        // A plain string is the short form of an object that has only an `address`.
        Value::String(_) if path == "address" => Some(value),
        // The name of a header or a parameter can contain separators.
        _ => {
            let mut ends = path.match_indices(['.', '[']).map(|(end, _)| end).chain([path.len()]);
            ends.find_map(|end| value_at(value.get(&path[..end])?, &path[end..]))
        }
    }
}

/// The key at the end of `path`, or `None` if it names a list item or a whole rule.
pub(super) fn last_key(path: &str) -> Option<&str> {
    path.rsplit('.').next().filter(|key| !key.is_empty() && !key.ends_with(']'))
}

/// Makes the values of two revisions comparable. Replaces the paths of extracted files with their
/// `originals`, and removes the numbers of hidden secrets, which shift when a secret is added.
pub(super) fn normalize(value: &mut Value, originals: &BTreeMap<&Path, &Path>) {
    match value {
        Value::String(text) => {
            if let Some(original) = originals.get(Path::new(text.as_str())) {
                *text = original.display().to_string();
            } else if PLACEHOLDER.is_match(text) {
                *text = PLACEHOLDER.replace_all(text, "(hidden)").into_owned();
            }
        }
        Value::Array(items) => items.iter_mut().for_each(|item| normalize(item, originals)),
        Value::Object(map) => map.values_mut().for_each(|item| normalize(item, originals)),
        _ => {}
    }
}

/// Formats the old and the new value as JSON of limited length that includes their difference.
pub(super) fn abbreviate(values: [Option<&Value>; 2]) -> [Option<String>; 2] {
    let mut texts = values.map(|value| value.map(Value::to_string));
    if let [Some(old), Some(new)] = &texts
        && old.len().max(new.len()) > SHORT_VALUE_BYTES
        && old != new
    {
        texts = changed_items(values).unwrap_or_else(|| without_common_start(old, new)).map(Some);
    }
    for text in texts.iter_mut().flatten().filter(|text| text.len() > MAX_VALUE_BYTES) {
        text.truncate(text.floor_char_boundary(MAX_VALUE_BYTES));
        text.push('…');
    }
    texts
}

/// The items that only one of two lists contains, or `None` if there are no such items.
fn changed_items([old, new]: [Option<&Value>; 2]) -> Option<[String; 2]> {
    let [old, new] = [old?.as_array()?, new?.as_array()?]
        .map(|items| items.iter().map(Value::to_string).collect::<Vec<_>>());
    let texts = [(&old, &new), (&new, &old)].map(|(items, others)| {
        let others: HashSet<&str> = others.iter().map(String::as_str).collect();
        let mut changed: Vec<_> =
            items.iter().map(String::as_str).filter(|item| !others.contains(item)).collect();
        if changed.len() < items.len() {
            changed.insert(0, "…");
        }
        format!("[{}]", changed.join(","))
    });
    (texts[0] != texts[1]).then_some(texts)
}

fn without_common_start(old: &str, new: &str) -> [String; 2] {
    let common = old.bytes().zip(new.bytes()).take_while(|(a, b)| a == b).count();
    let start = old.floor_char_boundary(common.saturating_sub(CONTEXT_BYTES));
    let ellipsis = if start > 0 { "…" } else { "" };
    [old, new].map(|text| format!("{ellipsis}{}", &text[start..]))
}
