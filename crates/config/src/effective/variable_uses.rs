//! Records which settings use each variable, so that equal text elsewhere is not mistaken for it.

use std::collections::HashMap;

use crate::source::Source;
use crate::syntax::variables;
use crate::syntax::yaml::{SpannedNode, Value};

/// The uses by variable and by lowercase key. A use counts for every key that encloses it.
#[derive(Default)]
pub(super) struct VariableUses(HashMap<(String, String), Placement>);

/// The sides on which a variable's value can be part of a longer word, as in `lb${NODE}`.
#[derive(Clone, Copy, Default)]
pub(super) struct Placement {
    joins_before: bool,
    joins_after: bool,
}

impl VariableUses {
    pub(super) fn new(source: &Source) -> Self {
        let mut uses = VariableUses::default();
        // The source of a plan has been parsed before, so this cannot fail.
        let _ = source.expand(|tree, _| uses.collect(tree, &mut Vec::new()));
        uses
    }

    /// How the settings called `key` use `variable`, or `None` if they do not.
    pub(super) fn placement(&self, variable: &str, key: &str) -> Option<Placement> {
        self.0.get(&(variable.to_owned(), key.to_ascii_lowercase())).copied()
    }

    /// Records the variables in every string below `node`. `keys` is the stack of mapping keys that
    /// lead to `node`.
    fn collect<'n>(&mut self, node: &'n SpannedNode, keys: &mut Vec<&'n str>) {
        match &node.value {
            Value::Scalar { text, .. } => self.collect_text(text, keys),
            Value::List(items) => items.iter().for_each(|item| self.collect(item, keys)),
            Value::Map(pairs) => {
                for (key, value) in pairs {
                    let Value::Scalar { text, .. } = &key.value else { continue };
                    keys.push(text);
                    self.collect(value, keys);
                    keys.pop();
                }
            }
            Value::Null | Value::Unresolved(_) => {}
        }
    }

    /// Records each variable in `text` as used by all of `keys`, and notes on which sides it
    /// touches other text.
    fn collect_text(&mut self, text: &str, keys: &[&str]) {
        // Another variable or a placeholder can also expand to letters.
        let joins = |c: char| c.is_ascii_alphanumeric() || "${}".contains(c);
        let mut rest = text;
        while let Some(variable) = variables::find_first(rest) {
            let before = &text[..text.len() - rest.len() + variable.before.len()];
            rest = variable.after;
            // These placeholders start with a separator, so they do not extend the variable's
            // value.
            let ends_word =
                ["{path}", "{query}", "{uri}"].iter().any(|name| rest.starts_with(name));
            for key in keys {
                let entry = self.0.entry((variable.name.to_owned(), key.to_ascii_lowercase()));
                let placement = entry.or_default();
                placement.joins_before |= before.ends_with(joins);
                placement.joins_after |= rest.starts_with(joins) && !ends_word;
            }
        }
    }
}

impl Placement {
    /// Whether the variable can have produced the bytes of `text` from `start` to `end`.
    pub(super) fn allows(self, text: &[u8], start: usize, end: usize) -> bool {
        let splits_word = |index: usize| {
            text[..index].last().is_some_and(u8::is_ascii_alphanumeric)
                && text.get(index).is_some_and(u8::is_ascii_alphanumeric)
        };
        (self.joins_before || !splits_word(start)) && (self.joins_after || !splits_word(end))
    }
}
