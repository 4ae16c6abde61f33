//! Rewrites `overrides: { KEY: { limit: 5 } }` as `overrides: [{ key: KEY, limit: 5 }]`.
//!
//! The keys are credentials. As names in a mapping they would become part of field paths, which
//! appear in errors, logs and lists of changes. As values they are redacted like any other secret.
//! For the same reason, no error in this file quotes its input.

use super::has_section_key;
use crate::error::Problem;
use crate::guard::has_text;
use crate::schema::Kind;
use crate::syntax::yaml::{SpannedNode, Value};

const HINT: &str = "write `KEY: { limit: 1000 }` or `KEY: { exempt: true }`";

/// The items of `node`, which is a mapping by key or a list of sections of `kind`.
pub(super) fn items(kind: &Kind, node: &SpannedNode) -> Result<Vec<SpannedNode>, Problem> {
    match &node.value {
        Value::Map(pairs) => Ok(pairs.iter().map(|(key, value)| from_pair(key, value)).collect()),
        Value::List(items) => Ok(items.iter().map(|item| from_item(kind, item)).collect()),
        _ => Err(Problem::new("is not a mapping", HINT)),
    }
}

/// Converts a list item to a section of `kind`. The item is either such a section already, or a
/// single `KEY: { … }` pair.
fn from_item(kind: &Kind, item: &SpannedNode) -> SpannedNode {
    let Value::Map(pairs) = &item.value else { return invalid(item) };
    match &pairs[..] {
        _ if has_section_key(kind, pairs) => item.clone(),
        [(key, value)] if matches!(value.value, Value::Map(_)) => from_pair(key, value),
        _ => invalid(item),
    }
}

/// Builds the item for `key`. A number is short for `limit`, and `exempt` for `exempt: true`.
fn from_pair(key: &SpannedNode, value: &SpannedNode) -> SpannedNode {
    let word = |text: &str| SpannedNode {
        position: key.position,
        value: Value::Scalar { text: text.to_owned(), plain: true },
    };
    if matches!(&key.value, Value::Scalar { text, .. } if text.contains("${")) {
        let hint = "write a list instead: `- { key: \"${NAME}\", limit: 1000 }`";
        let problem = Problem::new("variables are not substituted in the names of a mapping", hint);
        return SpannedNode { position: key.position, value: Value::Unresolved(problem) };
    }
    let mut pairs = vec![(word("key"), key.clone())];
    match &value.value {
        Value::Map(settings) => pairs.extend(settings.iter().cloned()),
        Value::Scalar { .. } if has_text(value, "exempt") => {
            pairs.push((word("exempt"), word("true")))
        }
        Value::Scalar { text, .. } if text.parse::<u32>().is_ok() => {
            pairs.push((word("limit"), value.clone()));
        }
        _ => return invalid(key),
    }
    SpannedNode { position: key.position, value: Value::Map(pairs) }
}

/// An item for which the schema check reports an error at the position of `node`.
fn invalid(node: &SpannedNode) -> SpannedNode {
    let problem = Problem::new("is not a key with its settings", HINT);
    SpannedNode { position: node.position, value: Value::Unresolved(problem) }
}
