//! Recognizes a list that was written as one string, such as `backends: a:1, b:2`.

use super::values::check_scalar;
use crate::error::Problem;
use crate::schema::Kind;
use crate::syntax::yaml::{self, SpannedNode, Value};

const HINT: &str = "write several values as the items of a list in brackets";

/// The error for `node` if it is not a valid list item of type `item`, but each of its
/// comma-separated parts is.
pub(super) fn problem(item: &Kind, node: &SpannedNode) -> Option<Problem> {
    let Value::Scalar { text, .. } = &node.value else { return None };
    if !text.contains(',') {
        return None;
    }
    let original = check_item(item, node, text).err()?;
    // The key's own hint already suggests a list.
    if original.hint.contains("]`") {
        return None;
    }
    let parts: Vec<&str> = text.split(',').map(str::trim).collect();
    if parts.iter().any(|part| part.is_empty() || check_item(item, node, part).is_err()) {
        return None;
    }
    let list = format!("[{text}]");
    // The example repeats the text unchanged, and only if the original error does too, so that it
    // cannot reveal a secret.
    let hint = if original.message.contains(&format!("`{text}`")) && is_list_of(&list, &parts) {
        format!("{HINT}: `{list}`")
    } else {
        format!("{HINT}, each in its own quotes")
    };
    Some(Problem { hint, ..original })
}

/// Checks `text` as a list item at the position of `node`.
fn check_item(kind: &Kind, node: &SpannedNode, text: &str) -> Result<(), Problem> {
    match kind {
        Kind::Shorthand([key, ..]) => check_item(key.kind(), node, text),
        Kind::TextOr(validate, _) => validate(text),
        _ => {
            let value = Value::Scalar { text: text.to_owned(), plain: true };
            check_scalar(kind, &SpannedNode { position: node.position, value }).map(drop)
        }
    }
}

/// Whether the YAML `text` is a list of `parts`. Some values need quotes, such as `[::1]:80`.
fn is_list_of(text: &str, parts: &[&str]) -> bool {
    let Ok(SpannedNode { value: Value::List(items), .. }) = yaml::read(text) else { return false };
    let texts = items.iter().map(|item| match &item.value {
        Value::Scalar { text, .. } => text.as_str(),
        _ => "",
    });
    texts.eq(parts.iter().copied())
}
