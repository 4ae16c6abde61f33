//! Rejects protective keys that have no value, because the user would get less protection than the
//! file suggests.

use super::error::Problem;
use super::scalars::{boolean, is_word};
use super::schema::{Key, Kind, Presence};
use super::yaml::{SpannedNode, Value};

/// The error for a protective key without a value. `siblings` contains all pairs of its section.
pub(super) fn empty_guard(
    key: &Key,
    value: &SpannedNode,
    siblings: &[(SpannedNode, SpannedNode)],
) -> Option<Problem> {
    let Presence::Guard(kind, guard) = &key.presence else { return None };
    let closed = guard.unless.is_some_and(|(key, word)| {
        siblings
            .iter()
            .any(|(name, value)| has_text(name, key) && word.is_none_or(|w| has_text(value, w)))
    });
    if closed || !is_empty_value(kind, value) {
        return None;
    }
    let hint = match kind {
        Kind::AnyOf(keys, _) => format!("add `{}`", keys.join("` or `")),
        Kind::List(_) | Kind::NonEmptyList(_) | Kind::OneOrMore(_) => {
            "add at least one item".to_owned()
        }
        Kind::Section(_) => "add its keys".to_owned(),
        _ => "add a value".to_owned(),
    };
    let message = format!("is empty, and without it {}", guard.without);
    Some(Problem::new(message, format!("{hint}, or remove the key if that is intended")))
}

fn is_empty_value(kind: &Kind, value: &SpannedNode) -> bool {
    match (kind, &value.value) {
        (_, Value::Null) => true,
        (Kind::NonEmptyList(_) | Kind::OneOrMore(_), Value::List(items)) => items.is_empty(),
        (Kind::AnyOf(wanted, keys), Value::Map(pairs)) => {
            // An unknown key may be a misspelling of a wanted one, and is reported separately.
            let idle = |key: &Key| !wanted.contains(&key.name);
            !is_disabled(value)
                && pairs
                    .iter()
                    .all(|(name, _)| keys.iter().any(|key| has_text(name, key.name) && idle(key)))
        }
        _ => false,
    }
}

/// Whether a section is disabled.
pub(super) fn is_disabled(node: &SpannedNode) -> bool {
    let Value::Map(pairs) = &node.value else { return false };
    let no = |value: &SpannedNode| matches!(&value.value, Value::Scalar { text, .. } if boolean(text.trim()) == Some(false));
    pairs.iter().any(|(key, value)| has_text(key, "enabled") && no(value))
}

fn has_text(node: &SpannedNode, word: &str) -> bool {
    matches!(&node.value, Value::Scalar { text, .. } if is_word(text.trim(), word))
}
